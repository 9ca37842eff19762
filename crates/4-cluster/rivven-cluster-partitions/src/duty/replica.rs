//! [`Replica`]: a partition of which this node holds or held a replica.

use std::fmt;

use rivven_partition::{TopicId, TopicName};

/// Partition number and the id of its topic.
pub type PartitionKey = (TopicId, u32);

/// Replica of a partition that this node holds or held.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    /// Topic name.
    pub topic: TopicName,
    /// Topic id; never reused.
    pub topic_id: TopicId,
    /// Partition number.
    pub partition: u32,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.topic, self.partition)
    }
}

impl From<&Replica> for (TopicId, u32) {
    fn from(replica: &Replica) -> Self {
        replica.key()
    }
}

impl Replica {
    /// Topic id and partition number, by which other nodes know the partition too.
    #[must_use]
    pub const fn key(&self) -> (TopicId, u32) {
        (self.topic_id, self.partition)
    }
}
