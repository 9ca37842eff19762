//! Ids and epochs of topics and partitions.

pub(super) mod position;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::MAX_PARTITIONS_PER_TOPIC;

/// Topic id, never reused: a topic that is deleted and created again gets a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TopicId(pub u64);

/// Number of changes of a partition's leader, including changes to no leader.
///
/// Fencing token of the leadership: leaders send it with every request, and receivers reject lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaderEpoch(pub u64);

/// Number of changes of a partition: its leader, its replicas and its in-sync replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PartitionEpoch(pub u64);

impl LeaderEpoch {
    /// Epoch of the first leader.
    pub const FIRST: Self = Self(1);

    pub(crate) const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl PartitionEpoch {
    /// Epoch of a new partition.
    pub const FIRST: Self = Self(1);

    pub(crate) const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

macro_rules! display_number {
    ($($name:ident)*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

display_number!(TopicId LeaderEpoch PartitionEpoch);

/// Topic id and partition number in one integer. Sorts by topic, then by partition, like batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct PartitionKey(u64);

/// Bits of a [`PartitionKey`] that hold the partition number.
const PARTITION_BITS: u32 = 14;

const _: () = assert!(MAX_PARTITIONS_PER_TOPIC <= 1 << PARTITION_BITS);

/// Upper bound of topic ids: 2^50, which is unreachable in practice.
pub(crate) const MAX_TOPIC_ID: u64 = 1 << (u64::BITS - PARTITION_BITS);

impl PartitionKey {
    /// Key of a partition; `None` for numbers out of range.
    pub(crate) const fn new(topic: TopicId, partition: u32) -> Option<Self> {
        if topic.0 < MAX_TOPIC_ID && partition < MAX_PARTITIONS_PER_TOPIC {
            Some(Self(topic.0 << PARTITION_BITS | partition as u64))
        } else {
            None
        }
    }

    pub(crate) const fn topic(self) -> TopicId {
        TopicId(self.0 >> PARTITION_BITS)
    }

    pub(crate) const fn partition(self) -> u32 {
        (self.0 & ((1 << PARTITION_BITS) - 1)) as u32
    }
}
