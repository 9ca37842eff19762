//! [`LinkFault`]: the known causes for which a peer is unreachable.

use serde::{Deserialize, Serialize};

/// Cause for which no connection to a peer can be made, if it has a remedy of its own.
///
/// [`CallError::Unreachable`](crate::CallError::Unreachable) has only a text, and cannot get a further field. So a network
/// reports the cause separately, in [`Network::link_fault`](crate::Network::link_fault).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum LinkFault {
    /// The certificate of this node or of the peer has expired, or is not valid yet.
    CertificateExpired,
    /// One side does not trust the authority of the other side's certificate.
    OtherAuthority,
    /// The MTU of the path is too small for QUIC.
    MtuTooSmall,
    /// This node has already seen a later start of the peer, so the peer runs on an old copy of its data directory.
    PeerRolledBack,
    /// A cause that only a later release knows.
    #[serde(other)]
    Unknown,
}
