//! [`StartError`]: errors of starting a member.

use std::io;

use rivven_crypto::EntropyError;
use rivven_transport_seal::datagram::GossipKeyError;
use rivven_types::PeerAddr;

use crate::ConfigError;

/// Error of starting a [`SwimNode`](crate::SwimNode). Nothing keeps running, and nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid. Correct it; a retry cannot succeed.
    #[error("gossip configuration: {0}")]
    Config(#[from] ConfigError),
    /// Another process, or another node in this one, uses the gossip port.
    ///
    /// Stop it or choose another port, then try again.
    #[error("gossip port {addr} (UDP) is in use; stop the process that has it or choose another port")]
    PortInUse {
        /// Configured address.
        addr: PeerAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The gossip address cannot be bound: it does not belong to this machine, does not resolve, or its port is
    /// privileged.
    ///
    /// Bind an address of this machine, or 0.0.0.0 for all of them.
    #[error("cannot bind gossip address {addr} (UDP): {source}; bind an address of this machine or 0.0.0.0")]
    Bind {
        /// Configured address.
        addr: PeerAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// No key was given, and unsealed datagrams were not permitted with
    /// [`SwimBuilder::insecure`](crate::SwimBuilder::insecure).
    #[error("no gossip key: call key(..) with the cluster's gossip.key, or insecure() to run in the clear")]
    NoKey,
    /// The key for [`SwimNode::new`](crate::SwimNode::new) is malformed, or its file is unreadable or not private.
    #[error(transparent)]
    Key(#[from] GossipKeyError),
    /// The operating system returned no random bytes, which a member without a durable boot epoch needs.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// A key was given without an identity.
    #[error("a gossip key needs an identity: call identity(..)")]
    NoIdentity,
}

impl StartError {
    /// Stable code of the error.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Config(error) => error.code(),
            Self::PortInUse { .. } => "port-in-use",
            Self::Bind { .. } => "gossip-bind",
            Self::NoKey => "gossip-no-key",
            Self::Key(error) => error.code(),
            Self::Entropy(error) => error.code(),
            Self::NoIdentity => "gossip-no-identity",
        }
    }
}
