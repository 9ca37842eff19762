//! Figures of the records and the consumer groups on one node, as `rivven-log` and `rivven-group` report them.

use serde::{Deserialize, Serialize};

/// Store of records on one node.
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
    /// Number of records that can be read. A node counts the partitions that it leads.
    pub records: u64,
    /// Size of all replicas.
    pub bytes: u64,
    /// Replication lag in records: the sum, over all partitions, of the records that the slowest running follower
    /// lacks.
    pub lag: u64,
    /// Time of the last backup of the topic's records, in seconds since 1970-01-01 UTC; `None` if there is no backup.
    pub backup_taken_s: Option<u64>,
    /// Number of partitions of the topic. Nodes of release 0.1.3 or earlier report 0.
    pub partitions: u32,
    /// Number of partitions whose records are fully counted in `records`, because their leader knows the end of the
    /// log. `None` if a node of release 0.1.3 or earlier has contributed to these figures.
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
    /// Number of records after the group's committed offsets. A node counts only the partitions that it leads.
    pub lag: u64,
    /// Number of groups that this row sums up; `None` for the row of a single group. One summary row covers all groups
    /// that have neither members nor a row of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summed_groups: Option<u64>,
}
