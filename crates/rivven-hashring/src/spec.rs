//! Hash specification V1, which is frozen: tokens and positions. `spec/SPEC.md` is the normative text.

use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::{RingError, RingNode};

/// Version of the hash specification that a ring follows.
///
/// All nodes of a cluster must use the same version. Every change to the specification gets a new version number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[non_exhaustive]
pub enum SpecVersion {
    /// XXH3-64 with domain seeds and the finaliser of MurmurHash3.
    #[default]
    V1,
}

impl SpecVersion {
    /// Number of this version in serialised data.
    #[must_use]
    pub const fn number(self) -> u16 {
        match self {
            Self::V1 => 1,
        }
    }
}

impl TryFrom<u16> for SpecVersion {
    type Error = RingError;

    fn try_from(version: u16) -> Result<Self, RingError> {
        match version {
            1 => Ok(Self::V1),
            version => Err(RingError::UnsupportedSpec { version }),
        }
    }
}

/// Hash seeds, one per kind of data: a node and a topic of the same name hash differently.
const SEED_NODE: u64 = u64::from_le_bytes(*b"rvn-node");
const SEED_TOPIC: u64 = u64::from_le_bytes(*b"rvntopic");
const SEED_MEMBER: u64 = u64::from_le_bytes(*b"rvn-memb");
const SEED_RING: u64 = u64::from_le_bytes(*b"rvn-ring");
const SEED_TABLE: u64 = u64::from_le_bytes(*b"rvn-slot");
const SEED_RECORD: u64 = u64::from_le_bytes(*b"rvn-reco");

/// 2^64 divided by the golden ratio, made odd.
const PHI: u64 = 0x9e37_79b9_7f4a_7c15;

/// 64-bit finaliser of MurmurHash3: a bijection in which each input bit flips half of the output bits on average.
const fn fmix64(mut x: u64) -> u64 {
    x ^= x >> 33;
    x = x.wrapping_mul(0xff51_afd7_ed55_8ccd);
    x ^= x >> 33;
    x = x.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    x ^ (x >> 33)
}

/// Derives the `index`-th number from a hash.
const fn derive(hash: u64, index: u32) -> u64 {
    fmix64(hash ^ (index as u64 + 1).wrapping_mul(PHI))
}

/// Position on the ring, from 0 to 2^64 - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Position(pub u64);

impl Position {
    /// Position of a key, which may be any bytes. It is that of partition 0 of a topic with the key as its name.
    #[must_use]
    pub fn of(key: impl AsRef<[u8]>) -> Self {
        TopicKey(xxh3_64_with_seed(key.as_ref(), SEED_TOPIC)).partition(0)
    }
}

/// Hash of a topic name, for callers that look up many partitions of one topic.
///
/// ```
/// use rivven_hashring::{Ring, TopicKey};
/// let mut ring = Ring::new(128);
/// ring.add("node1")?;
/// let orders = TopicKey::new("orders");
/// assert_eq!(ring.owner_at(orders.partition(7))?, ring.owner("orders", 7)?);
/// # Ok::<(), rivven_hashring::RingError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TopicKey(u64);

impl TopicKey {
    /// Hashes the name of a topic.
    #[must_use]
    pub fn new(topic: &str) -> Self {
        Self(xxh3_64_with_seed(topic.as_bytes(), SEED_TOPIC))
    }

    /// Position of a partition of the topic.
    #[must_use]
    pub const fn partition(self, partition: u32) -> Position {
        Position(derive(self.0, partition))
    }
}

/// Maps a record key to one of `partitions` partitions; 0 if there are none.
///
/// Depends only on the key and the number of partitions, never on the ring or its nodes. A different number of
/// partitions moves most keys.
#[must_use]
#[expect(
    clippy::cast_possible_truncation,
    reason = "less than `partitions`, which is a u32"
)]
pub fn key_partition(key: &[u8], partitions: u32) -> u32 {
    let hash = xxh3_64_with_seed(key, SEED_RECORD);
    ((u128::from(hash) * u128::from(partitions)) >> 64) as u32
}

/// Tokens of a node, ordered by virtual node index, not by value.
pub(crate) fn tokens(node: &RingNode, virtual_nodes: u32) -> impl ExactSizeIterator<Item = u64> + use<> {
    let hash = xxh3_64_with_seed(node.name.as_bytes(), SEED_NODE);
    (0..node.weight.tokens(virtual_nodes)).map(move |index| derive(hash, index))
}

/// Digest of one node: its name, zone and weight, and its tokens.
///
/// The tokens are included so that a build with a faulty hash gets a different digest.
pub(crate) fn node_digest(node: &RingNode, tokens: &[u64]) -> u64 {
    let zone = node.zone.as_ref().map_or("", |zone| zone.as_str());
    let mut bytes = Vec::with_capacity(16 + node.name.len() + zone.len() + 8 * tokens.len());
    for text in [node.name.as_str(), zone] {
        // `RingNode::check` limits names to 255 bytes.
        let len = u16::try_from(text.len()).unwrap_or(u16::MAX);
        bytes.extend_from_slice(&len.to_le_bytes());
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes.extend_from_slice(&node.weight.as_percent().to_le_bytes());
    for token in tokens {
        bytes.extend_from_slice(&token.to_le_bytes());
    }
    xxh3_64_with_seed(&bytes, SEED_MEMBER)
}

/// Digest of a ring. `digests` are those of its nodes, sorted by name.
pub(crate) fn fingerprint(spec: SpecVersion, virtual_nodes: u32, digests: impl Iterator<Item = u64>) -> u64 {
    let mut bytes = Vec::new();
    bytes.extend_from_slice(&spec.number().to_le_bytes());
    bytes.extend_from_slice(&virtual_nodes.to_le_bytes());
    for digest in digests {
        bytes.extend_from_slice(&digest.to_le_bytes());
    }
    xxh3_64_with_seed(&bytes, SEED_RING)
}

/// Digest of a table of 2^`bits` slots, compiled from a ring with the fingerprint `ring`.
///
/// Excludes the number of replicas, because a shorter replica set is a prefix of a longer one.
pub(crate) fn table_fingerprint(ring: u64, bits: u32) -> u64 {
    let mut bytes = [0; 12];
    let (left, right) = bytes.split_at_mut(8);
    left.copy_from_slice(&ring.to_le_bytes());
    right.copy_from_slice(&bits.to_le_bytes());
    xxh3_64_with_seed(&bytes, SEED_TABLE)
}

#[cfg(test)]
mod tests;
