//! [`PartitionError`]: reasons for refusing a command or a placement.

use rivven_settings::{MAX_REPLICATION_FACTOR, SettingError};
use rivven_types::{BootEpoch, InstanceId, NodeId, internal::rounded_size};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{
    MAX_BOOT_EPOCH, MAX_CHANGES_PER_COMMAND, MAX_ENDPOINT_NAME_LEN, MAX_ENDPOINTS, MAX_INSTANCES_PER_NODE,
    MAX_NODES, MAX_PARTITIONS, MAX_PARTITIONS_PER_TOPIC, MAX_REASON_LEN, MAX_TOPIC_NAME_LEN, MAX_TOPICS,
    MAX_WEIGHT, MAX_ZONE_LEN, RebalanceStatus, TopicId,
};

/// Reason for refusing a command.
///
/// Commands are checked completely before anything changes, so an error always means that nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PartitionError {
    /// The topic name is empty, too long, or contains an invalid character.
    #[error(
        "the topic name is not 1 to {MAX_TOPIC_NAME_LEN} characters of a-z A-Z 0-9 . _ -; choose another"
    )]
    InvalidTopicName,
    /// A topic of that name exists. Use it, or choose another name.
    #[error("topic {name} exists already; choose another name or delete it first")]
    TopicExists {
        /// Topic name.
        name: String,
    },
    /// The topic does not exist. Create it first.
    #[error("there is no topic of that name; create it or check the name")]
    UnknownTopic,
    /// The number of partitions is zero or too large.
    #[error(
        "{partitions} partitions are not from 1 to {MAX_PARTITIONS_PER_TOPIC}, a fixed limit; choose another number"
    )]
    InvalidPartitionCount {
        /// Requested number.
        partitions: usize,
    },
    /// The replication factor is zero or too large.
    #[error("a replication factor of {replication_factor} is not from 1 to {MAX_REPLICATION_FACTOR}")]
    InvalidReplicationFactor {
        /// Requested factor.
        replication_factor: u16,
    },
    /// The cluster has reached the maximum number of topics. Delete one first.
    #[error("the cluster has {MAX_TOPICS} topics, a fixed limit; delete some first")]
    TooManyTopics,
    /// The cluster would exceed the maximum number of partitions. Request fewer, or delete a topic first.
    #[error(
        "the cluster would have more than {MAX_PARTITIONS} partitions, a fixed limit; ask for fewer or delete some first"
    )]
    TooManyPartitions,
    /// The cluster has reached the maximum number of nodes.
    #[error("the cluster has {MAX_NODES} nodes, a fixed limit")]
    TooManyNodes,
    /// Too few nodes can take replicas for the replication factor.
    ///
    /// Start more nodes, lower the factor, or allow fewer replicas.
    #[error(
        "{wanted} replicas need as many live and active nodes, and there are {available}; start more nodes, \
         lower the replication factor, or allow fewer replicas"
    )]
    NotEnoughNodes {
        /// Replicas per partition.
        wanted: u16,
        /// Nodes that can take replicas.
        available: usize,
    },
    /// The number of replicas in the assignment differs from the replication factor.
    #[error("partition {partition} is given {replicas} replicas; place the topic again")]
    WrongReplicaCount {
        /// Partition number.
        partition: usize,
        /// Number of replicas in the command.
        replicas: usize,
    },
    /// The assignment names a node twice for one partition.
    #[error("partition {partition} is given node {node} twice; place the topic again")]
    DuplicateReplica {
        /// Partition number.
        partition: usize,
        /// Duplicate node.
        node: NodeId,
    },
    /// The node is not registered.
    #[error("node {node} is not registered; start it first or check the number")]
    UnknownNode {
        /// Node id.
        node: NodeId,
    },
    /// The node was removed from the cluster. Start it with an empty data directory to join again.
    #[error(
        "node {node} was removed from the cluster; start it with an empty data directory to join anew, and keep the former one"
    )]
    NodeRemoved {
        /// Node id.
        node: NodeId,
    },
    /// The node leads partitions and cannot be removed yet. Drain it first.
    #[error("node {node} leads {partitions} partitions; drain it first")]
    NodeLeads {
        /// Node id.
        node: NodeId,
        /// Number of partitions that it leads.
        partitions: usize,
    },
    /// The node registered with another data directory than the known one: its disk was lost or swapped.
    ///
    /// Restore its directory, or remove the old instance so that this one may join.
    #[error(
        "node {node} arrived with data directory {offered} but is known with {registered}; give it back its \
         directory, or replace the member"
    )]
    InstanceMismatch {
        /// Node id.
        node: NodeId,
        /// Known instance.
        registered: InstanceId,
        /// Instance in the command.
        offered: InstanceId,
    },
    /// The command refers to another start of the node than the registered one.
    ///
    /// A registration with a lower epoch comes from a rolled-back disk or an outdated command. A decision about another
    /// start must be made again.
    #[error(
        "node {node} is registered with boot epoch {registered}, not {offered}; read the current state and retry"
    )]
    StaleBootEpoch {
        /// Node id.
        node: NodeId,
        /// Registered epoch.
        registered: BootEpoch,
        /// Epoch in the command.
        offered: BootEpoch,
    },
    /// The zone name is empty, too long, or contains control characters.
    #[error(
        "the zone of node {node} is not 1 to {MAX_ZONE_LEN} bytes of printable text; correct its configuration"
    )]
    InvalidZone {
        /// Node id.
        node: NodeId,
    },
    /// The weight of a node is too large.
    #[error("a weight of {weight} percent is not from 0 to {MAX_WEIGHT}; choose another")]
    InvalidWeight {
        /// Requested weight.
        weight: u16,
    },
    /// A node registers too many endpoints, or one with an empty, too long or invalid name.
    #[error(
        "node {node} has more than {MAX_ENDPOINTS} endpoints, or one whose name is not 1 to \
         {MAX_ENDPOINT_NAME_LEN} characters of a-z A-Z 0-9 . _ -; correct its configuration"
    )]
    InvalidEndpoints {
        /// Node id.
        node: NodeId,
    },
    /// The boot epoch of a node exceeds the recordable maximum; its data directory is damaged.
    #[error(
        "boot epoch {offered} of node {node} is larger than {MAX_BOOT_EPOCH}; run `rivven-node reset --data-dir DIR` on it"
    )]
    BootEpochTooLarge {
        /// Node id.
        node: NodeId,
        /// Epoch in the command.
        offered: BootEpoch,
    },
    /// The node id has been used with too many data directories. Give the node another id.
    #[error("node {node} has had {MAX_INSTANCES_PER_NODE} data directories; give it another number")]
    TooManyInstances {
        /// Node id.
        node: NodeId,
    },
    /// The decision refers to another start of a node than the registered one. Read the state again and retry.
    #[error(
        "node {node} has restarted in the meantime, or has another data directory; read the current state and retry"
    )]
    StaleStart {
        /// Node id.
        node: NodeId,
    },
    /// A setting does not exist, or its value is invalid.
    #[error(transparent)]
    Setting(#[from] SettingError),
    /// The number of partitions differs from the one in the command. Read the state again and retry.
    #[error("the topic has {partitions} partitions by now; read the current state and retry")]
    PartitionCountChanged {
        /// Current number.
        partitions: u32,
    },
    /// The number of partitions cannot be reduced, since their records would be lost.
    #[error("the topic has {partitions} partitions and cannot have fewer; create another topic")]
    PartitionsOnlyGrow {
        /// Current number.
        partitions: u32,
    },
    /// Replicas must be in distinct zones, and there are too few zones.
    #[error(
        "{wanted} replicas in zones of their own need as many zones, and there are {zones}; add zones, lower the \
         replication factor, or set `zones` to `preferred`"
    )]
    NotEnoughZones {
        /// Replicas per partition.
        wanted: u16,
        /// Zones with nodes that can take replicas.
        zones: usize,
    },
    /// The plan is based on an older state. Plan again.
    #[error(
        "the plan was made against generation {against}, and nodes or replicas changed at {placed}; plan again"
    )]
    StalePlan {
        /// Generation that the plan is based on.
        against: u64,
        /// Placement generation of the state.
        placed: u64,
    },
    /// Another rebalance is running. Wait for its end, or cancel it.
    #[error("rebalance {id} is under way; wait for its end or cancel it")]
    RebalanceUnderWay {
        /// Id of the running rebalance.
        id: u64,
    },
    /// The rebalance does not exist, or has ended.
    #[error("there is no rebalance {id}; check the current one")]
    UnknownRebalance {
        /// Id in the command.
        id: u64,
    },
    /// The status of the rebalance does not permit the action.
    #[error("the rebalance is {}, which does not allow this; check its status", .status.as_str())]
    RebalanceStatus {
        /// Status of the rebalance.
        status: RebalanceStatus,
    },
    /// The reason exceeds the maximum length.
    #[error("the reason is longer than {MAX_REASON_LEN} bytes; shorten it")]
    ReasonTooLong,
    /// No topic ids are left: 2^50 topics have been created.
    #[error("no topic ids are left")]
    TopicNumbersUsedUp,
    /// The batch is empty or too long.
    #[error("{changes} changes are not from 1 to {MAX_CHANGES_PER_COMMAND}; split the batch")]
    InvalidBatchSize {
        /// Number of changes in the batch.
        changes: usize,
    },
    /// The batch is not strictly ascending by topic and partition, so it may contain a partition twice.
    #[error("the batch is out of order at partition {partition} of topic {topic}; sort it")]
    UnorderedBatch {
        /// Topic of the misplaced change.
        topic: TopicId,
        /// Partition of the misplaced change.
        partition: u32,
    },
    /// The partition does not exist, or was deleted.
    #[error("there is no partition {partition} of topic {topic}; read the current state and retry")]
    UnknownPartition {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
    },
    /// The change is based on outdated epochs. Decide again on the current state.
    #[error(
        "partition {partition} of topic {topic} has changed in the meantime; read the current state and retry"
    )]
    StaleEpoch {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
    },
    /// The change would make a partition invalid: no in-sync replica, an in-sync node without a replica, or a leader
    /// that is not in sync.
    #[error(
        "the change of partition {partition} of topic {topic} breaks a rule: {rule}; read the state again"
    )]
    IllegalChange {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
        /// Violated rule.
        rule: Rule,
    },
    /// The stored state is invalid: no commands can lead to it. Restore another snapshot.
    #[error("the stored partition state is damaged ({what}); restore another snapshot")]
    DamagedState {
        /// Description of the damage.
        what: String,
    },
    /// The replica that an operator has named cannot move to that node.
    #[error("the partition cannot move: {reason}")]
    InvalidMove {
        /// Cause and remedy.
        reason: String,
    },
    /// A move would fill a node beyond 85 % of its capacity.
    #[error(
        "node {node} has no room for a replica of {}: moves fill it up to {}, which is 85 % of its capacity; choose \
         another node, or make room",
        rounded_size(*.bytes),
        rounded_size(*.limit)
    )]
    NoRoom {
        /// Node that was to take the replica.
        node: NodeId,
        /// Size of the replica.
        bytes: u64,
        /// Size up to which moves fill the node.
        limit: u64,
    },
    /// The command would change the count or the replicas of a set of shards, or turn a topic into such a set or back.
    #[error(
        "a set of shards keeps its count and its one replica, and never becomes a topic or the reverse; create a set with \
         another name"
    )]
    FixedShardSet,
}

/// Rule for partitions that a change would violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Rule {
    /// The in-sync replicas are a non-empty subset of the replicas, in their order.
    #[error("the in-sync replicas must be a non-empty part of the replicas, in their order")]
    InSyncWithinReplicas,
    /// The leader is in sync.
    #[error("the leader must be in sync")]
    LeaderInSync,
    /// The leader has not been removed from the cluster.
    #[error("the leader must not have been removed from the cluster")]
    LeaderNotRemoved,
    /// A change must have an effect.
    #[error("a change must have an effect")]
    SomethingChanges,
    /// Only the leader may report or release a partition, in its own epoch.
    #[error("only the leader may report or release a partition")]
    ByLeader,
    /// The command names the [`Start`](crate::Start) of every node that becomes in sync, and it is the current one.
    #[error("the command must name the start of every node that becomes in sync")]
    StartNamed,
    /// Replicas are distinct registered nodes that were not removed, up to the maximum replication factor.
    #[error(
        "replicas must be distinct registered nodes that were not removed, at most as many as a topic may have"
    )]
    SoundTarget,
    /// The step fits the phase of the move.
    #[error("the step must fit the phase of the move")]
    StepInOrder,
    /// Replicas are removed only when all their replacements are in sync.
    #[error("replicas are removed only when all their replacements are in sync")]
    SuccessorsInSync,
    /// A move keeps the minimum number of in-sync replicas of the topic.
    #[error("a move must leave as many in-sync replicas as the topic requires")]
    EnoughInSync,
    /// Leadership is handed over only to another in-sync replica.
    #[error("leadership may be handed over only to another in-sync replica")]
    HandOverToInSync,
    /// A failed replica neither leads nor becomes in sync.
    // `rivven-node topic elect` of release 0.1.4 searches an answer for this text, so keep it.
    #[error("a failed replica must be repaired before it leads or becomes in sync")]
    NotFailed,
}

impl PartitionError {
    /// Stable code of the error, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::InvalidTopicName => "invalid-topic-name",
            Self::TopicExists { .. } => "topic-exists",
            Self::UnknownTopic => "unknown-topic",
            Self::InvalidPartitionCount { .. } => "invalid-partition-count",
            Self::InvalidReplicationFactor { .. } => "invalid-replication-factor",
            Self::TooManyTopics => "too-many-topics",
            Self::TooManyPartitions => "too-many-partitions",
            Self::TooManyNodes => "too-many-nodes",
            Self::NotEnoughNodes { .. } => "not-enough-nodes",
            Self::WrongReplicaCount { .. } => "wrong-replica-count",
            Self::DuplicateReplica { .. } => "duplicate-replica",
            Self::UnknownNode { .. } => "unknown-node",
            Self::NodeRemoved { .. } => "node-removed",
            Self::NodeLeads { .. } => "node-leads",
            Self::InstanceMismatch { .. } => "instance-mismatch",
            Self::StaleBootEpoch { .. } => "stale-boot-epoch",
            Self::InvalidZone { .. } => "invalid-zone",
            Self::InvalidWeight { .. } => "invalid-weight",
            Self::InvalidEndpoints { .. } => "invalid-endpoints",
            Self::BootEpochTooLarge { .. } => "boot-epoch-too-large",
            Self::TooManyInstances { .. } => "too-many-instances",
            Self::StaleStart { .. } => "stale-start",
            Self::Setting(error) => error.code(),
            Self::PartitionCountChanged { .. } => "partition-count-changed",
            Self::PartitionsOnlyGrow { .. } => "partitions-only-grow",
            Self::NotEnoughZones { .. } => "not-enough-zones",
            Self::StalePlan { .. } => "stale-plan",
            Self::RebalanceUnderWay { .. } => "rebalance-under-way",
            Self::UnknownRebalance { .. } => "unknown-rebalance",
            Self::RebalanceStatus { .. } => "rebalance-status",
            Self::ReasonTooLong => "reason-too-long",
            Self::TopicNumbersUsedUp => "topic-numbers-used-up",
            Self::InvalidBatchSize { .. } => "invalid-batch-size",
            Self::UnorderedBatch { .. } => "unordered-batch",
            Self::UnknownPartition { .. } => "unknown-partition",
            Self::StaleEpoch { .. } => "stale-epoch",
            Self::IllegalChange { .. } => "illegal-change",
            Self::DamagedState { .. } => "damaged-state",
            Self::InvalidMove { .. } => "invalid-move",
            Self::NoRoom { .. } => "no-room",
            Self::FixedShardSet => "fixed-shard-set",
        }
    }
}
