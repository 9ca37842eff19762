//! [`StartError`]: errors of starting a member.

use std::io;

use rivven_crypto::EntropyError;
use rivven_transport_seal::datagram::GossipKeyError;
use rivven_types::{PeerAddr, explain};

use crate::ConfigError;

/// Error of starting a [`SwimNode`](crate::SwimNode). Nothing keeps running, and nothing was sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is invalid. Correct it; a retry cannot succeed.
    Config(#[from] ConfigError),
    /// Another process, or another node in this one, uses the gossip port.
    ///
    /// Stop it or choose another port, then try again.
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
    Bind {
        /// Configured address.
        addr: PeerAddr,
        /// Error of the operating system.
        source: io::Error,
    },
    /// No key was given, and unsealed datagrams were not permitted with
    /// [`SwimBuilder::insecure`](crate::SwimBuilder::insecure).
    NoKey,
    /// The key for [`SwimNode::new`](crate::SwimNode::new) is malformed, or its file is unreadable or not private.
    #[error(transparent)]
    Key(#[from] GossipKeyError),
    /// The operating system returned no random bytes, which a member without a durable boot epoch needs.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// A key was given without an identity.
    NoIdentity,
}

explain! {
    impl StartError -> &'static str {
        Self::Config(error) => from(error, "gossip configuration: "),
        Self::PortInUse { addr, .. } => PORT_IN_USE("gossip port {addr} (UDP) is in use")
            remedy("stop the process that has it or choose another port"),
        Self::Bind { addr, source } => GOSSIP_BIND("cannot bind gossip address {addr} (UDP): {source}")
            remedy("bind an address of this machine or 0.0.0.0"),
        Self::NoKey => GOSSIP_NO_KEY(
                "no gossip key: call key(..) with the cluster's gossip.key, or insecure() to run in the \
                 clear",
            ),
        Self::Key(error) => from(error),
        Self::Entropy(error) => from(error),
        Self::NoIdentity => GOSSIP_NO_IDENTITY("a gossip key needs an identity: call identity(..)"),
    }
}
