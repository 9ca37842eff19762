//! Errors of received datagrams.

/// Reason why a datagram was dropped. No state was changed; send no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The datagram is shorter than header and tag.
    #[error("the datagram is too short")]
    TooShort,
    /// The datagram is longer than [`MAX_DATAGRAM`](super::MAX_DATAGRAM).
    #[error("the datagram is too long")]
    TooLong,
    /// Another release with another layout sealed the datagram. Run the same release on all nodes.
    #[error("the datagram has version {0}, which this release does not know")]
    Version(u8),
    /// This node has no key of that epoch: this node or the sender has missed a key rotation. The node that
    /// is behind fetches the newer keys from a peer.
    #[error("the datagram is sealed under a key of epoch {0}, which this node does not have")]
    UnknownKey(u32),
    /// The datagram was altered, or sealed under another key or for another cluster. Check `gossip.key` on both nodes.
    #[error("the datagram is not authentic: another gossip key, another cluster, or altered")]
    NotAuthentic,
    /// The datagram was opened before, or is too old to tell (outside the replay window).
    #[error("the datagram was received before")]
    Replayed,
    /// The datagram was sent before the latest known restart of its sender.
    #[error("the datagram comes from an earlier start of its sender")]
    StaleEpoch,
}

impl OpenError {
    /// Stable code in kebab case.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::TooShort => "datagram-too-short",
            Self::TooLong => "datagram-too-long",
            Self::Version(_) => "datagram-version",
            Self::UnknownKey(_) => "datagram-unknown-key",
            Self::NotAuthentic => "datagram-not-authentic",
            Self::Replayed => "datagram-replayed",
            Self::StaleEpoch => "datagram-stale-epoch",
        }
    }
}
