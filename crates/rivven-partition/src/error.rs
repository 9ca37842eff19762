//! [`PartitionError`]: reasons for refusing a command or a placement.

use rivven_settings::{MAX_REPLICATION_FACTOR, SettingError};
use rivven_types::{BootEpoch, InstanceId, NodeId, explain, internal::rounded_size};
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
    InvalidTopicName,
    /// A topic of that name exists. Use it, or choose another name.
    TopicExists {
        /// Topic name.
        name: String,
    },
    /// The topic does not exist. Create it first.
    UnknownTopic,
    /// The number of partitions is zero or too large.
    InvalidPartitionCount {
        /// Requested number.
        partitions: usize,
    },
    /// The replication factor is zero or too large.
    InvalidReplicationFactor {
        /// Requested factor.
        replication_factor: u16,
    },
    /// The cluster has reached the maximum number of topics. Delete one first.
    TooManyTopics,
    /// The cluster would exceed the maximum number of partitions. Request fewer, or delete a topic first.
    TooManyPartitions,
    /// The cluster has reached the maximum number of nodes.
    TooManyNodes,
    /// Too few nodes can take replicas for the replication factor.
    ///
    /// Start more nodes, lower the factor, or allow fewer replicas.
    NotEnoughNodes {
        /// Replicas per partition.
        wanted: u16,
        /// Nodes that can take replicas.
        available: usize,
    },
    /// The number of replicas in the assignment differs from the replication factor.
    WrongReplicaCount {
        /// Partition number.
        partition: usize,
        /// Number of replicas in the command.
        replicas: usize,
    },
    /// The assignment names a node twice for one partition.
    DuplicateReplica {
        /// Partition number.
        partition: usize,
        /// Duplicate node.
        node: NodeId,
    },
    /// The node is not registered.
    UnknownNode {
        /// Node id.
        node: NodeId,
    },
    /// The node was removed from the cluster. Start it with an empty data directory to join again.
    NodeRemoved {
        /// Node id.
        node: NodeId,
    },
    /// The node leads partitions and cannot be removed yet. Drain it first.
    NodeLeads {
        /// Node id.
        node: NodeId,
        /// Number of partitions that it leads.
        partitions: usize,
    },
    /// The node registered with another data directory than the known one: its disk was lost or swapped.
    ///
    /// Restore its directory, or remove the old instance so that this one may join.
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
    StaleBootEpoch {
        /// Node id.
        node: NodeId,
        /// Registered epoch.
        registered: BootEpoch,
        /// Epoch in the command.
        offered: BootEpoch,
    },
    /// The zone name is empty, too long, or contains control characters.
    InvalidZone {
        /// Node id.
        node: NodeId,
    },
    /// The weight of a node is too large.
    InvalidWeight {
        /// Requested weight.
        weight: u16,
    },
    /// A node registers too many endpoints, or one with an empty, too long or invalid name.
    InvalidEndpoints {
        /// Node id.
        node: NodeId,
    },
    /// The boot epoch of a node exceeds the recordable maximum; its data directory is damaged.
    BootEpochTooLarge {
        /// Node id.
        node: NodeId,
        /// Epoch in the command.
        offered: BootEpoch,
    },
    /// The node id has been used with too many data directories. Give the node another id.
    TooManyInstances {
        /// Node id.
        node: NodeId,
    },
    /// The decision refers to another start of a node than the registered one. Read the state again and retry.
    StaleStart {
        /// Node id.
        node: NodeId,
    },
    /// A setting does not exist, or its value is invalid.
    #[error(transparent)]
    Setting(#[from] SettingError),
    /// The number of partitions differs from the one in the command. Read the state again and retry.
    PartitionCountChanged {
        /// Current number.
        partitions: u32,
    },
    /// The number of partitions cannot be reduced, since their records would be lost.
    PartitionsOnlyGrow {
        /// Current number.
        partitions: u32,
    },
    /// Replicas must be in distinct zones, and there are too few zones.
    NotEnoughZones {
        /// Replicas per partition.
        wanted: u16,
        /// Zones with nodes that can take replicas.
        zones: usize,
    },
    /// The plan is based on an older state. Plan again.
    StalePlan {
        /// Generation that the plan is based on.
        against: u64,
        /// Placement generation of the state.
        placed: u64,
    },
    /// Another rebalance is running. Wait for its end, or cancel it.
    RebalanceUnderWay {
        /// Id of the running rebalance.
        id: u64,
    },
    /// The rebalance does not exist, or has ended.
    UnknownRebalance {
        /// Id in the command.
        id: u64,
    },
    /// The status of the rebalance does not permit the action.
    RebalanceStatus {
        /// Status of the rebalance.
        status: RebalanceStatus,
    },
    /// The reason exceeds the maximum length.
    ReasonTooLong,
    /// No topic ids are left: 2^50 topics have been created.
    TopicNumbersUsedUp,
    /// The batch is empty or too long.
    InvalidBatchSize {
        /// Number of changes in the batch.
        changes: usize,
    },
    /// The batch is not strictly ascending by topic and partition, so it may contain a partition twice.
    UnorderedBatch {
        /// Topic of the misplaced change.
        topic: TopicId,
        /// Partition of the misplaced change.
        partition: u32,
    },
    /// The partition does not exist, or was deleted.
    UnknownPartition {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
    },
    /// The change is based on outdated epochs. Decide again on the current state.
    StaleEpoch {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
    },
    /// The change would make a partition invalid: no in-sync replica, an in-sync node without a replica, or a leader
    /// that is not in sync.
    IllegalChange {
        /// Topic id.
        topic: TopicId,
        /// Partition number.
        partition: u32,
        /// Violated rule.
        rule: Rule,
    },
    /// The stored state is invalid: no commands can lead to it. Restore another snapshot.
    DamagedState {
        /// Description of the damage.
        what: String,
    },
    /// The replica that an operator has named cannot move to that node.
    InvalidMove {
        /// Cause and remedy.
        reason: String,
    },
    /// A move would fill a node beyond 85 % of its capacity.
    NoRoom {
        /// Node that was to take the replica.
        node: NodeId,
        /// Size of the replica.
        bytes: u64,
        /// Size up to which moves fill the node.
        limit: u64,
    },
    /// The command would change the count or the replicas of a set of shards, or turn a topic into such a set or back.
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
    #[error("a failed replica must be repaired before it leads or becomes in sync")]
    NotFailed,
}

explain! {
    impl PartitionError -> &'static str {
        Self::InvalidTopicName => INVALID_TOPIC_NAME(
                "the topic name is not 1 to {MAX_TOPIC_NAME_LEN} characters of a-z A-Z 0-9 . _ -",
            )
            remedy("choose another"),
        Self::TopicExists { name } => TOPIC_EXISTS("topic {name} exists already")
            remedy("choose another name or delete it first"),
        Self::UnknownTopic => UNKNOWN_TOPIC("there is no topic of that name")
            remedy("create it or check the name"),
        Self::InvalidPartitionCount { partitions } => INVALID_PARTITION_COUNT(
                "{partitions} partitions are not from 1 to {MAX_PARTITIONS_PER_TOPIC}, a fixed limit",
            )
            remedy("choose another number"),
        Self::InvalidReplicationFactor { replication_factor } => INVALID_REPLICATION_FACTOR(
                "a replication factor of {replication_factor} is not from 1 to {MAX_REPLICATION_FACTOR}",
            ),
        Self::TooManyTopics => TOO_MANY_TOPICS("the cluster has {MAX_TOPICS} topics, a fixed limit")
            remedy("delete some first"),
        Self::TooManyPartitions => TOO_MANY_PARTITIONS(
                "the cluster would have more than {MAX_PARTITIONS} partitions, a fixed limit",
            )
            remedy("ask for fewer or delete some first"),
        Self::TooManyNodes => TOO_MANY_NODES("the cluster has {MAX_NODES} nodes, a fixed limit"),
        Self::NotEnoughNodes { wanted, available } => NOT_ENOUGH_NODES(
                "{wanted} replicas need as many live and active nodes, and there are {available}",
            )
            remedy("start more nodes, lower the replication factor, or allow fewer replicas"),
        Self::WrongReplicaCount { partition, replicas } =>
            WRONG_REPLICA_COUNT("partition {partition} is given {replicas} replicas")
            remedy("place the topic again"),
        Self::DuplicateReplica { partition, node } =>
            DUPLICATE_REPLICA("partition {partition} is given node {node} twice")
            remedy("place the topic again"),
        Self::UnknownNode { node } => UNKNOWN_NODE("node {node} is not registered")
            remedy("start it first or check the number"),
        Self::NodeRemoved { node } => NODE_REMOVED("node {node} was removed from the cluster")
            remedy("start it with an empty data directory to join anew, and keep the former one"),
        Self::NodeLeads { node, partitions } => NODE_LEADS("node {node} leads {partitions} partitions")
            remedy("drain it first"),
        Self::InstanceMismatch { node, registered, offered } => INSTANCE_MISMATCH(
                "node {node} arrived with data directory {offered} but is known with {registered}",
            )
            remedy("give it back its directory, or replace the member"),
        Self::StaleBootEpoch { node, registered, offered } =>
            STALE_BOOT_EPOCH("node {node} is registered with boot epoch {registered}, not {offered}")
            remedy("read the current state and retry"),
        Self::InvalidZone { node } =>
            INVALID_ZONE("the zone of node {node} is not 1 to {MAX_ZONE_LEN} bytes of printable text")
            remedy("correct its configuration"),
        Self::InvalidWeight { weight } =>
            INVALID_WEIGHT("a weight of {weight} percent is not from 0 to {MAX_WEIGHT}")
            remedy("choose another"),
        Self::InvalidEndpoints { node } => INVALID_ENDPOINTS(
                "node {node} has more than {MAX_ENDPOINTS} endpoints, or one whose name is not 1 to \
                 {MAX_ENDPOINT_NAME_LEN} characters of a-z A-Z 0-9 . _ -",
            )
            remedy("correct its configuration"),
        Self::BootEpochTooLarge { node, offered } =>
            BOOT_EPOCH_TOO_LARGE("boot epoch {offered} of node {node} is larger than {MAX_BOOT_EPOCH}")
            remedy("run `rivven-node reset --data-dir DIR` on it"),
        Self::TooManyInstances { node } =>
            TOO_MANY_INSTANCES("node {node} has had {MAX_INSTANCES_PER_NODE} data directories")
            remedy("give it another number"),
        Self::StaleStart { node } =>
            STALE_START("node {node} has restarted in the meantime, or has another data directory")
            remedy("read the current state and retry"),
        Self::Setting(error) => from(error),
        Self::PartitionCountChanged { partitions } =>
            PARTITION_COUNT_CHANGED("the topic has {partitions} partitions by now")
            remedy("read the current state and retry"),
        Self::PartitionsOnlyGrow { partitions } =>
            PARTITIONS_ONLY_GROW("the topic has {partitions} partitions and cannot have fewer")
            remedy("create another topic"),
        Self::NotEnoughZones { wanted, zones } => NOT_ENOUGH_ZONES(
                "{wanted} replicas in zones of their own need as many zones, and there are {zones}",
            )
            remedy("add zones, lower the replication factor, or set `zones` to `preferred`"),
        Self::StalePlan { against, placed } => STALE_PLAN(
                "the plan was made against generation {against}, and nodes or replicas changed at \
                 {placed}",
            )
            remedy("plan again"),
        Self::RebalanceUnderWay { id } => REBALANCE_UNDER_WAY("rebalance {id} is under way")
            remedy("wait for its end or cancel it"),
        Self::UnknownRebalance { id } => UNKNOWN_REBALANCE("there is no rebalance {id}")
            remedy("check the current one"),
        Self::RebalanceStatus { status } =>
            REBALANCE_STATUS("the rebalance is {}, which does not allow this", status.as_str())
            remedy("check its status"),
        Self::ReasonTooLong => REASON_TOO_LONG("the reason is longer than {MAX_REASON_LEN} bytes")
            remedy("shorten it"),
        Self::TopicNumbersUsedUp => TOPIC_NUMBERS_USED_UP("no topic ids are left"),
        Self::InvalidBatchSize { changes } =>
            INVALID_BATCH_SIZE("{changes} changes are not from 1 to {MAX_CHANGES_PER_COMMAND}")
            remedy("split the batch"),
        Self::UnorderedBatch { topic, partition } =>
            UNORDERED_BATCH("the batch is out of order at partition {partition} of topic {topic}")
            remedy("sort it"),
        Self::UnknownPartition { topic, partition } =>
            UNKNOWN_PARTITION("there is no partition {partition} of topic {topic}")
            remedy("read the current state and retry"),
        Self::StaleEpoch { topic, partition } =>
            STALE_EPOCH("partition {partition} of topic {topic} has changed in the meantime")
            remedy("read the current state and retry"),
        Self::IllegalChange { topic, partition, rule } =>
            ILLEGAL_CHANGE("the change of partition {partition} of topic {topic} breaks a rule: {rule}")
            remedy("read the state again"),
        Self::DamagedState { what } => DAMAGED_STATE("the stored partition state is damaged ({what})")
            remedy("restore another snapshot"),
        Self::InvalidMove { reason } => INVALID_MOVE("the partition cannot move: {reason}"),
        Self::NoRoom { node, bytes, limit } => NO_ROOM(
                "node {node} has no room for a replica of {}: moves fill it up to {}, which is 85 % of \
                 its capacity",
                rounded_size(*bytes),
                rounded_size(*limit),
            )
            remedy("choose another node, or make room"),
        Self::FixedShardSet => FIXED_SHARD_SET(
                "a set of shards keeps its count and its one replica, and never becomes a topic or the \
                 reverse",
            )
            remedy("create a set with another name"),
    }
}
