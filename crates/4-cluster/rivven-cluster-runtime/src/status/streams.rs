//! Figures of the records and the consumer groups on one node, as `rivven-log` and `rivven-group` report them.

use serde::{Deserialize, Serialize};

/// Size and free space of one node's record store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StoreStatus {
    /// Size of all replicas.
    pub bytes: u64,
    /// Free space on the store's disk; `None` if the store or the platform does not report it.
    pub free_bytes: Option<u64>,
    /// Size of the store's disk; `None` if the store or the platform does not report it.
    pub disk_bytes: Option<u64>,
    /// Maximum size of all replicas together, given the store's limit and its disk; `None` if unknown.
    pub capacity_bytes: Option<u64>,
}

/// Records of one topic, on one node or in the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TopicStatus {
    /// Name of the topic.
    pub name: String,
    /// Number of records that can be read. In the status of a single node, this covers only the partitions that the
    /// node leads.
    pub records: u64,
    /// Size of all replicas.
    pub bytes: u64,
    /// Replication lag in records: the sum, over all partitions, of the records that the slowest running follower
    /// lacks.
    pub lag: u64,
    /// Time of the last backup of the topic's records, in seconds since 1970-01-01 UTC; `None` if there is no backup.
    pub backup_taken_s: Option<u64>,
    /// Number of partitions of the topic.
    pub partitions: u32,
    /// Number of partitions for which `records` is complete. A partition's count is complete if its leader knows the
    /// end of the log.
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
    /// Number of records after the group's committed offsets. In the status of a single node, this covers only the
    /// partitions that the node leads.
    pub lag: u64,
    /// `None` in the row of a single group.
    ///
    /// If many groups have no members, only some of them get their own row. The rest share one summary row. In that
    /// row, this field is the number of groups that the row stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summed_groups: Option<u64>,
}
