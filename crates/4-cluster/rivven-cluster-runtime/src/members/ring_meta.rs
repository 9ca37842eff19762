//! [`RingMeta`]: ring parameters that members exchange by gossip, so that differences are detected.

use rivven_cluster_config::validate::CheckedConfig;
use rivven_hashring::Ring;

/// Version of the metadata. 0 is unstable.
const VERSION: u8 = 0;

/// Parameters that determine the layout of a ring, besides its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RingMeta {
    pub(crate) spec: u16,
    pub(crate) virtual_nodes: u32,
}

impl RingMeta {
    /// Describes the ring that `config` sets up.
    pub(crate) fn of(config: &CheckedConfig) -> Self {
        Self {
            spec: Ring::new(config.virtual_nodes).spec().number(),
            virtual_nodes: config.virtual_nodes,
        }
    }

    /// Seven bytes: version, specification, virtual nodes; little-endian.
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        bytes.extend(self.spec.to_le_bytes());
        bytes.extend(self.virtual_nodes.to_le_bytes());
        bytes
    }

    /// Returns `None` for the format of another release, and for a member whose metadata has not arrived.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        Self::split(bytes).map(|(ring, _)| ring)
    }

    /// Like [`Self::decode`], and also returns the rest of the metadata.
    pub(super) fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (version, rest) = bytes.split_first()?;
        let (spec, rest) = rest.split_first_chunk()?;
        let (virtual_nodes, rest) = rest.split_first_chunk()?;
        let ring = Self {
            spec: u16::from_le_bytes(*spec),
            virtual_nodes: u32::from_le_bytes(*virtual_nodes),
        };
        (*version == VERSION).then_some((ring, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_reads_back_and_nothing_else_is_believed() {
        let meta = RingMeta {
            spec: 1,
            virtual_nodes: 128,
        };
        assert_eq!(meta.encode(), [0, 1, 0, 128, 0, 0, 0]);
        assert_eq!(RingMeta::decode(&meta.encode()), Some(meta));
        for other in [&[][..], &[0], &[1, 1, 0, 128, 0, 0, 0], &[0, 1, 0, 128, 0, 0]] {
            assert_eq!(RingMeta::decode(other), None, "{other:?}");
        }
    }
}
