//! Errors of received datagrams.

use rivven_types::explain;

/// Reason why a datagram was dropped. No state was changed; send no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The datagram is shorter than header and tag.
    TooShort,
    /// The datagram is longer than [`MAX_DATAGRAM`](super::MAX_DATAGRAM).
    TooLong,
    /// Another release with another layout sealed the datagram. Run the same release on all nodes.
    Version(u8),
    /// This node has no key of that epoch: this node or the sender has missed a key rotation. The node that
    /// is behind fetches the newer keys from a peer.
    UnknownKey(u32),
    /// The datagram was altered, or sealed under another key or for another cluster. Check `gossip.key` on both nodes.
    NotAuthentic,
    /// The datagram was opened before, or is too old to tell (outside the replay window).
    Replayed,
    /// The datagram was sent before the latest known restart of its sender.
    StaleEpoch,
}

explain! {
    impl OpenError -> &'static str {
        Self::TooShort => DATAGRAM_TOO_SHORT("the datagram is too short"),
        Self::TooLong => DATAGRAM_TOO_LONG("the datagram is too long"),
        Self::Version(version) =>
            DATAGRAM_VERSION("the datagram has version {version}, which this release does not know"),
        Self::UnknownKey(epoch) => DATAGRAM_UNKNOWN_KEY(
                "the datagram is sealed under a key of epoch {epoch}, which this node does not have",
            ),
        Self::NotAuthentic => DATAGRAM_NOT_AUTHENTIC(
                "the datagram is not authentic: another gossip key, another cluster, or altered",
            ),
        Self::Replayed => DATAGRAM_REPLAYED("the datagram was received before"),
        Self::StaleEpoch => DATAGRAM_STALE_EPOCH("the datagram comes from an earlier start of its sender"),
    }
}
