//! Figures of the records and the consumer groups on one node, as `rivven-log` and `rivven-group` report them.

use serde::{Deserialize, Serialize};

/// Store of records on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreStatus {
    /// Size of all replicas.
    pub bytes: u64,
    /// Free space of its disk; `None` if the store or the platform does not tell it.
    pub free_bytes: Option<u64>,
    /// Size of its disk; `None` likewise.
    pub disk_bytes: Option<u64>,
    /// Size that all replicas may have, by the limit of the store and its disk; `None` if unknown.
    pub capacity_bytes: Option<u64>,
}

/// Records of one topic, on one node or in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopicStatus {
    /// Name of the topic.
    pub name: String,
    /// Number of records that can be read. A node counts the partitions that it leads.
    pub records: u64,
    /// Size of all replicas.
    pub bytes: u64,
    /// Records that the slowest running follower of each partition lacks, summed up.
    pub lag: u64,
    /// Time of the last backup of its records, in seconds since 1970-01-01 UTC; `None` if it has none.
    pub backup_taken_s: Option<u64>,
    /// Number of partitions of the topic; 0 from a release up to 0.1.3.
    pub partitions: u32,
    /// Number of partitions that `records` fully includes: those whose leader knows their end. `None` if such a release
    /// has a part in it.
    pub counted_partitions: Option<u32>,
}

/// Progress of one consumer group, on one node or in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupStatus {
    /// Name of the group.
    pub name: String,
    /// Number of members.
    pub members: u64,
    /// Records after its committed offsets. A node counts the partitions that it leads.
    pub lag: u64,
    /// Set in the one row that sums the groups without members which have no row of their own: their number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summed_groups: Option<u64>,
}
