//! Commands that change the partition state, and their results.

use std::collections::BTreeMap;

use rivven_types::{BootEpoch, NodeId};
use serde::{Deserialize, Serialize};

use crate::{LeaderEpoch, NodeStatus, PartitionEpoch, PartitionError, Registration, Start, TopicId};

/// Change of the partition state, from the replicated log.
///
/// Commands contain decisions as data, so that applying them cannot give different results in different builds. Format
/// version 0: variants and fields are appended, never reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionCommand {
    /// Registers a node after its start. Repeating it changes nothing.
    RegisterNode(Registration),
    /// Sets the status of a node, by decision of the controller or an operator.
    SetNodeStatus {
        /// Node id.
        node: NodeId,
        /// Boot epoch that the decision refers to; refused if the node has restarted since.
        boot_epoch: BootEpoch,
        /// New status.
        status: NodeStatus,
        /// Time of the decision, in milliseconds of the proposer's wall clock.
        at_ms: u64,
    },
    /// Creates a topic, placed by [`place`](crate::place).
    CreateTopic {
        /// Topic name.
        name: String,
        /// Replicas per partition.
        replication_factor: u16,
        /// Whether `assignment` may contain fewer replicas than that.
        allow_fewer_replicas: bool,
        /// Settings of the topic.
        settings: BTreeMap<String, String>,
        /// Replicas of each partition, preferred leader first.
        assignment: Vec<Vec<NodeId>>,
    },
    /// Deletes a topic and its partitions.
    DeleteTopic {
        /// Topic name.
        name: String,
    },
    /// Changes leaders, in-sync replicas and moves of many partitions atomically. Proposed by the controller.
    ChangePartitions {
        /// Starts of the nodes that become or remain in sync; refused if one has restarted.
        starts: Vec<Start>,
        /// Changes, ascending by topic and partition, at most
        /// [`MAX_CHANGES_PER_COMMAND`](crate::MAX_CHANGES_PER_COMMAND).
        changes: Vec<PartitionChange>,
    },
    /// Sets the weight of a node, by an operator; `None` restores the weight that it registered with.
    SetNodeWeight {
        /// Node id.
        node: NodeId,
        /// Weight in percent of a normal node; 0 drains the node.
        weight: Option<u16>,
    },
    /// Adds partitions to a topic, placed by [`grow`](crate::grow).
    AddPartitions {
        /// Topic id.
        topic: TopicId,
        /// Current number of partitions; refused if it has changed.
        first: u32,
        /// Replicas of each new partition, preferred leader first.
        assignment: Vec<Vec<NodeId>>,
    },
    /// Changes the replication factor of a topic. The controller then adds or removes replicas.
    SetReplicationFactor {
        /// Topic id.
        topic: TopicId,
        /// New number of replicas per partition.
        replication_factor: u16,
    },
    /// Sets or removes settings of the cluster or of a topic.
    Configure {
        /// Topic id, or `None` for the cluster.
        topic: Option<TopicId>,
        /// Value of each key; `None` removes the setting.
        changes: BTreeMap<String, Option<String>>,
    },
    /// Reports the in-sync replicas of partitions, atomically. Proposed by their leader.
    ReportInSync {
        /// Leader; refused if it does not lead all of the partitions, or has restarted.
        leader: Start,
        /// Starts of the nodes that become or remain in sync; refused if one has restarted.
        starts: Vec<Start>,
        /// Reports, ascending by topic and partition, at most
        /// [`MAX_CHANGES_PER_COMMAND`](crate::MAX_CHANGES_PER_COMMAND).
        reports: Vec<InSyncReport>,
    },
    /// Releases partitions that the leader was asked to hand over.
    Release {
        /// Leader; refused if it does not lead all of the partitions, or has restarted.
        leader: Start,
        /// Topic, partition and ending leader epoch, ascending.
        released: Vec<(TopicId, u32, LeaderEpoch)>,
    },
    /// Elects a leader that is not in sync, by an operator; data that it lacks is lost.
    ElectUnclean(UncleanElection),
    /// Starts, fills, pauses, resumes or cancels a rebalance, by an operator; the controller ends it.
    Rebalance(RebalanceCommand),
    /// Records the lease of partition leaders. Proposed by the controller. The first one begins all effects of
    /// [level](Self::level) 2.
    SetLeaderLease {
        /// Minimum of the lease in milliseconds, from the election timeout.
        minimum_ms: u64,
        /// Generation of the last change of the lease, if the proposer has since waited for longer than any earlier
        /// lease lasts. `None`: leaders may still hold an earlier one.
        settled: Option<u64>,
    },
    /// Records that this process acknowledges writes only while `min-in-sync-replicas` are in sync. Proposed by the
    /// process before it registers.
    KeepsMinimum(Start),
    /// Sets or removes settings of the cluster like [`Self::Configure`], and also those in
    /// the [keys](crate::Key) of level 4.
    ConfigureQuotas {
        /// Value of each key; `None` removes the setting.
        changes: BTreeMap<String, Option<String>>,
    },
    /// Makes a majority of its replicas the default of a partition's `min-in-sync-replicas`. Proposed by the controller
    /// once its [level](Self::level) is finalised.
    RequireMajorities,
}

impl PartitionCommand {
    /// Level of the feature `rivven` that must be finalised before the command is proposed.
    #[must_use]
    pub const fn level(&self) -> u32 {
        match self {
            Self::RequireMajorities => rivven_settings::MAJORITY_LEVEL,
            Self::ConfigureQuotas { .. } => 4,
            Self::SetLeaderLease { .. } | Self::KeepsMinimum(_) => 2,
            Self::RegisterNode(_)
            | Self::SetNodeStatus { .. }
            | Self::CreateTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::ChangePartitions { .. }
            | Self::SetNodeWeight { .. }
            | Self::AddPartitions { .. }
            | Self::SetReplicationFactor { .. }
            | Self::Configure { .. }
            | Self::ReportInSync { .. }
            | Self::Release { .. }
            | Self::ElectUnclean(_)
            | Self::Rebalance(_) => 0,
        }
    }
}

/// New state of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionChange {
    /// Topic id.
    pub topic: TopicId,
    /// Partition number.
    pub partition: u32,
    /// Leader epoch that the decision is based on.
    pub leader_epoch: LeaderEpoch,
    /// Partition epoch that the decision is based on.
    pub partition_epoch: PartitionEpoch,
    /// New in-sync replicas, in the order of the replicas after `step`.
    pub in_sync: Vec<NodeId>,
    /// New leader, one of `in_sync`.
    pub leader: Option<NodeId>,
    /// Change of the replicas.
    pub step: Step,
}

/// Change of a partition's replicas or leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Keeps the replicas.
    #[default]
    Stay,
    /// Adds the replicas of this list that the partition lacks, which then catch up. Removes none.
    Begin(Vec<NodeId>),
    /// Removes the replicas outside the target, once all added ones are in sync.
    Finish,
    /// Removes the added replicas again.
    Revert,
    /// Removes the partition from the rebalance without further changes.
    Forget,
    /// Asks the leader to release the partition to another one. Changes nothing else.
    HandOver {
        /// Next leader, an in-sync replica.
        to: NodeId,
        /// Time of the request, in milliseconds of the proposer's wall clock.
        at_ms: u64,
    },
}

/// Leader's report about one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InSyncReport {
    /// Topic id.
    pub topic: TopicId,
    /// Partition number.
    pub partition: u32,
    /// Leader epoch of the reporting leader.
    pub leader_epoch: LeaderEpoch,
    /// Partition epoch that the report is based on.
    pub partition_epoch: PartitionEpoch,
    /// New in-sync replicas, in the order of the replicas, including the leader.
    pub in_sync: Vec<NodeId>,
}

/// Election of a leader that was not in sync, by an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanElection {
    /// Topic id.
    pub topic: TopicId,
    /// Partition number.
    pub partition: u32,
    /// Partition epoch that the decision is based on.
    pub partition_epoch: PartitionEpoch,
    /// Start of the new leader, which becomes the only in-sync replica.
    pub leader: Start,
    /// Time of the election, in milliseconds of the proposer's wall clock.
    pub at_ms: u64,
    /// Reason, as text of at most [`MAX_REASON_LEN`](crate::MAX_REASON_LEN) bytes.
    pub reason: String,
}

/// Change of a rebalance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RebalanceCommand {
    /// Starts a rebalance with its first moves. Only one can run at a time.
    Begin {
        /// Placement generation that the plan is based on; refused if it has changed.
        against: u64,
        /// Start time, in milliseconds of the proposer's wall clock.
        at_ms: u64,
        /// The first moves.
        moves: Vec<PlannedMove>,
        /// Whether more moves follow. No partition moves before all are committed.
        more: bool,
    },
    /// Adds moves to a rebalance that is being filled.
    Fill {
        /// Rebalance id.
        id: u64,
        /// More moves.
        moves: Vec<PlannedMove>,
        /// Whether more moves follow.
        more: bool,
    },
    /// Starts no further moves; running ones continue.
    Pause {
        /// Rebalance id.
        id: u64,
    },
    /// Continues a paused rebalance.
    Resume {
        /// Rebalance id.
        id: u64,
    },
    /// Returns every partition to its previous replicas, in their order.
    Cancel {
        /// Rebalance id.
        id: u64,
    },
    /// Ends a rebalance without remaining moves. Proposed by the controller.
    End {
        /// Rebalance id.
        id: u64,
    },
}

/// Planned replicas of a partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PlannedMove {
    /// Topic id.
    pub topic: TopicId,
    /// Partition number.
    pub partition: u32,
    /// Replicas, preferred leader first.
    pub target: Vec<NodeId>,
}

/// Result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// The state already matched.
    Unchanged {
        /// Generation of the state.
        generation: u64,
    },
    /// The command changed the state.
    Changed {
        /// Generation of the state: the log index of the change.
        generation: u64,
    },
    /// A topic was created.
    TopicCreated {
        /// Generation of the state: the log index of the change.
        generation: u64,
        /// Id of the topic.
        topic: TopicId,
    },
}

impl Applied {
    /// Generation of the state after the command.
    #[must_use]
    pub const fn generation(self) -> u64 {
        match self {
            Self::Unchanged { generation }
            | Self::Changed { generation }
            | Self::TopicCreated { generation, .. } => generation,
        }
    }
}

/// Result of a command, or the reason for its refusal. A refused command changes nothing.
pub type PartitionResponse = Result<Applied, PartitionError>;
