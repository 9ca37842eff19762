//! Envelope of a payload: a seal that proves the sender, or a plain header that names it.

use std::{boxed::Box, vec::Vec};

use rivven_crypto::EntropyError;
use rivven_transport_rpc::LocalIdentity;
use rivven_transport_seal::datagram::{
    DatagramOpener, DatagramSealer, GossipKeys, OpenError, SEAL_OVERHEAD, SealError,
};
use rivven_types::{BootEpoch, InstanceId, NodeId, codes};

use crate::Identity;

/// Start of every plain datagram; the last byte is the version. Sealed datagrams start differently.
const PLAIN_MAGIC: [u8; 8] = *b"rv-open\0";

/// Length of the plain header: magic number, node id, instance id, boot epoch.
const PLAIN_OVERHEAD: usize = 8 + 8 + 16 + 8;

/// Envelope of this node's datagrams. A node with keys rejects plain datagrams, and one without keys rejects sealed
/// ones.
#[derive(Debug)]
pub(super) enum Envelope {
    /// Sealed with the cluster's keys.
    Sealed {
        keys: GossipKeys,
        sealer: Box<DatagramSealer>,
        opener: Box<DatagramOpener>,
    },
    /// Unsealed; the identity of the sender is not verified.
    Plain(Identity),
}

/// Rejected datagram: unsealed, sealed with another key, damaged or replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejected {
    Sealed(OpenError),
    Plain,
}

impl Rejected {
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Sealed(error) => error.code(),
            Self::Plain => codes::DATAGRAM_NOT_PLAIN.as_str(),
        }
    }
}

impl Envelope {
    /// Creates the envelope of `local`. `salted` is required if its boot epoch may not increase with every start.
    pub(super) fn sealed(
        keys: GossipKeys,
        local: &LocalIdentity,
        salted: bool,
    ) -> Result<Self, EntropyError> {
        let sealer = if salted {
            DatagramSealer::salted(&keys, local)?
        } else {
            DatagramSealer::new(&keys, local)
        };
        let opener = DatagramOpener::new(&keys, local.cluster);
        Ok(Self::Sealed {
            keys,
            sealer: Box::new(sealer),
            opener: Box::new(opener),
        })
    }

    /// Number of bytes that the envelope adds.
    pub(super) const fn overhead(&self) -> usize {
        match self {
            Self::Sealed { .. } => SEAL_OVERHEAD,
            Self::Plain(_) => PLAIN_OVERHEAD,
        }
    }

    /// Waits until [`Self::pack`] has the keys that it needs. Cancel safe.
    pub(super) async fn has_keys(&self) {
        if let Self::Sealed { keys, .. } = self {
            keys.present().await;
        }
    }

    /// Wraps `payload` and stores the result in `out`, replacing its content.
    pub(super) fn pack(&mut self, payload: &[u8], out: &mut Vec<u8>) -> Result<(), SealError> {
        match self {
            Self::Sealed { sealer, .. } => sealer.seal(payload, out),
            Self::Plain(me) => {
                out.clear();
                out.extend_from_slice(&PLAIN_MAGIC);
                out.extend_from_slice(&me.node.to_be_bytes());
                out.extend_from_slice(&me.instance.to_bytes());
                out.extend_from_slice(&me.boot_epoch.0.to_be_bytes());
                out.extend_from_slice(payload);
                Ok(())
            }
        }
    }

    /// Unwraps `datagram` and stores its payload in `out`, replacing the content. Returns the identity of the sender.
    pub(super) fn unpack(&mut self, datagram: &[u8], out: &mut Vec<u8>) -> Result<Identity, Rejected> {
        match self {
            Self::Sealed { keys, opener, .. } => {
                let peer = opener.open(datagram, out).map_err(|error| {
                    if let OpenError::UnknownKey(_) | OpenError::NotAuthentic = error {
                        // The keys may have been replaced while this node did not get the new ones.
                        keys.report_missing();
                    }
                    Rejected::Sealed(error)
                })?;
                Ok(Identity {
                    node: peer.node,
                    instance: peer.instance,
                    boot_epoch: peer.boot_epoch,
                })
            }
            Self::Plain(_) => {
                let (identity, payload) = split_plain(datagram).ok_or(Rejected::Plain)?;
                out.clear();
                out.extend_from_slice(payload);
                Ok(identity)
            }
        }
    }
}

fn split_plain(datagram: &[u8]) -> Option<(Identity, &[u8])> {
    let rest = datagram.strip_prefix(&PLAIN_MAGIC)?;
    let (node, rest) = rest.split_first_chunk()?;
    let (instance, rest) = rest.split_first_chunk()?;
    let (epoch, payload) = rest.split_first_chunk()?;
    let identity = Identity {
        node: NodeId::from_be_bytes(*node),
        instance: InstanceId::from_bytes(*instance),
        boot_epoch: BootEpoch(u64::from_be_bytes(*epoch)),
    };
    Some((identity, payload))
}
