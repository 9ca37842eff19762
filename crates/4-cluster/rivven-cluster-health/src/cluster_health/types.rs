//! Result of [`Cluster::health`](crate::Cluster::health). Also the JSON of the admin API, so fields are only added.

use std::collections::BTreeMap;

use rivven_cluster_runtime::{
    Action, GroupStatus, HealthState, Problem, ServiceStatus, StateStatus, StoreStatus, TopicStatus,
};
use rivven_partition::NodeProgress;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Health of a cluster at one moment, according to all members that answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// State of the cluster: the worst state among [`Self::findings`].
    pub state: HealthState,
    /// The state in one line. If the cluster is not healthy, it names the most important finding and its command.
    pub summary: String,
    /// Raft leader, survivable failures and partitions without leader, in one line. Part of [`Self::summary`] if the
    /// cluster is healthy.
    pub facts: String,
    /// Cluster id, as in every certificate.
    pub cluster_id: String,
    /// Time of the judgement by the clock of the asked node, in seconds since 1970-01-01 UTC.
    pub at_s: u64,
    /// Node that asked the others.
    pub asked: NodeId,
    /// Raft leader; `None` during an election, and without a quorum.
    pub leader: Option<NodeId>,
    /// Failures that the cluster survives.
    pub tolerance: FailureTolerance,
    /// Partitions of all topics.
    pub partitions: PartitionHealth,
    /// One finding for each fault, the most important first. Those with the state `healthy` are for information only.
    pub findings: Vec<HealthFinding>,
    /// Nodes that wait for copies of replicas, because of a move, a rebuild or a refill.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<NodeProgress>,
    /// All members, sorted by id, then addresses at which a founder is missing.
    pub nodes: Vec<NodeHealth>,
    /// Topics with records, by name, according to the nodes that answered. Up to 10 s old.
    pub topics: Vec<TopicStatus>,
    /// Consumer groups, likewise.
    pub groups: Vec<GroupStatus>,
    /// Age and room of the backups, for each kind of data and each schedule or job.
    pub backups: Vec<rivven_cluster_runtime::BackupNote>,
}

/// Number of nodes that may fail, whichever they are, while keys and all partitions stay writable and no acknowledged
/// data is lost. A node with a problem that keeps it from standing in for another one counts as failed already.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct FailureTolerance {
    /// Further failures that the cluster survives: the lowest of the limits below. `None` without a quorum.
    pub failures: Option<u64>,
    /// Further failures that leave a quorum; `None` without a quorum.
    pub quorum: Option<u64>,
    /// Further failures that leave each partition a replica with all acknowledged data; `None` without partitions.
    pub data: Option<u64>,
    /// Further failures that leave each partition its `min-in-sync-replicas`; `None` without partitions.
    pub writes: Option<u64>,
    /// Limit that is reached first.
    pub limited_by: FailureLimit,
    /// Explanation of that limit, such as `topic orders has 1 replica`.
    pub reason: String,
}

/// Limit of the failures that a cluster survives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FailureLimit {
    /// More than half of the voters must run.
    #[default]
    Quorum,
    /// A partition has few replicas with all acknowledged data, or few more than `min-in-sync-replicas`.
    Data,
}

/// Partitions of all topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PartitionHealth {
    /// Number of partitions.
    pub total: u64,
    /// Partitions without a leader that can serve them.
    pub leaderless: u64,
    /// Partitions with fewer live in-sync replicas than their topic asks for.
    pub under_replicated: u64,
}

/// Something that an operator should know, or must resolve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HealthFinding {
    /// Stable code in kebab case.
    pub code: String,
    /// State that the finding and its effects cause.
    pub state: HealthState,
    /// Nodes that it concerns.
    pub nodes: Vec<NodeId>,
    /// The problem in a few words.
    pub title: String,
    /// Cause, consequence and remedy.
    pub message: String,
    /// Command that resolves it, or shows more if nothing is left to do but to wait.
    pub command: String,
    /// Machine on which the command must run, such as `node 3 (10.0.0.3:9093)`; `None` if any will do.
    pub run_on: Option<String>,
    /// Remedy of its kind in general terms, or else the remedy that its source has named; empty if there is neither.
    pub remedy: String,
    /// Steps of the remedy as data, in the order in which to try them. Empty if the remedy is to wait, or if a person has to
    /// decide.
    pub actions: Vec<Action>,
    /// Findings that this one explains. They end when it is resolved.
    pub effects: Vec<Self>,
}

/// One node of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeHealth {
    /// Node id; `None` for an address at which a founder is missing.
    pub node_id: Option<NodeId>,
    /// Address for the other nodes, if it is known.
    pub address: Option<String>,
    /// Whether the node answered.
    pub answers: bool,
    /// Reason why the node did not answer.
    pub cause: Option<String>,
    /// Raft role: `leader`, `follower`, `candidate`, `learner`, `suspended` or `stopped`. Without a report from the
    /// node `voter` or `learner`.
    pub role: Option<String>,
    /// Whether the node is drained: it runs, and leads nothing that another node can lead.
    pub is_drained: bool,
    /// Number of committed log entries that the node has not applied.
    pub lag: Option<u64>,
    /// State according to gossip: `alive`, `suspect`, `dead` or `left`; `None` if gossip does not know the node.
    pub gossip: Option<String>,
    /// Round trip of a call from the asked node, in microseconds.
    pub round_trip_us: Option<u64>,
    /// Number of partitions that the node leads.
    pub partitions_led: u64,
    /// Number of partitions with a replica on the node.
    pub partitions_held: u64,
    /// Version of the program.
    pub version: Option<String>,
    /// Highest level that the node supports of each feature.
    pub feature_levels: BTreeMap<String, u32>,
    /// End of its certificate, in seconds since 1970-01-01 UTC.
    pub certificate_expires_s: Option<u64>,
    /// Time of its last scheduled backup, in seconds since 1970-01-01 UTC; `None` if it has made none.
    pub backup_taken_s: Option<u64>,
    /// Problems that the node reports.
    pub problems: Vec<Problem>,
    /// Its replicas of the states of `rivven-state`.
    pub states: Vec<StateStatus>,
    /// Its store of records, if it has one.
    pub store: Option<StoreStatus>,
    /// Tables of its other services.
    pub services: Vec<ServiceStatus>,
}
