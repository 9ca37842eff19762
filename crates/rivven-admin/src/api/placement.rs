//! Plans and progress of rebalances.

use rivven_cluster::{
    NodeId,
    partition::{NodeProgress, PlanSizes},
};
use serde::{Deserialize, Serialize};

/// Progress of a rebalance. Each move in the counts is the move of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceStateBody {
    /// Id of the rebalance.
    pub id: u64,
    /// Phase of the rebalance: `filling` (moves are still being added), `running`, `paused` or `cancelling`.
    pub status: String,
    /// Total number of moves.
    pub moves: u32,
    /// Moves that have not started.
    pub queued: u32,
    /// Moves in progress.
    pub active: u32,
    /// Moves that are completed and have not been undone.
    pub done: u32,
    /// Moves that were abandoned or undone. A move is abandoned if its partition is deleted, or is repaired after a
    /// failure.
    pub dropped: u32,
}

/// Answer of `GET /v1/rebalance`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebalanceBody {
    /// Running rebalance; `null` if there is none.
    pub rebalance: Option<RebalanceStateBody>,
    /// Progress of each node that reports sizes. Counts all replicas that are being copied to the node, including those
    /// that are not part of a rebalance.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeProgress>,
    /// Nodes that the running rebalance waits for, including nodes that do not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<AwaitedNodeBody>,
}

/// Node for which a rebalance is waiting. Either a replica must be copied to this node, or a partition has no leader
/// and this node holds its last in-sync replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedNodeBody {
    /// Id of the node.
    pub node: NodeId,
    /// Status of the node, as in `GET /v1/nodes`.
    pub status: String,
    /// Number of moves that wait for the node.
    pub moves: u64,
}

/// Answer of `GET /v1/rebalance/plan` and `POST /v1/rebalance`. The `POST` returns the plan that it has started.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlanBody {
    /// Id of the started rebalance; missing for a plan that was not started, or if there is nothing to move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<u64>,
    /// Version (generation) of the partition assignments from which the plan was computed.
    pub against: u64,
    /// Number of partitions whose replicas or preferred leader change.
    pub partitions: u64,
    /// Number of replicas that are copied.
    pub replica_moves: u64,
    /// Fewest replicas that any plan must copy to spread the replicas as this plan does.
    pub lower_bound: u64,
    /// Number of planned copies (`replica_moves`) divided by the minimum number (`lower_bound`).
    pub ratio: f64,
    /// Partitions whose preferred leader changes.
    pub leader_moves: u64,
    /// Replicas that should move, but cannot.
    pub stuck: u64,
    /// Highest number of replicas on one node, divided by the mean of all nodes. The two values are before and
    /// after the plan.
    pub replicas_max_over_mean: (f64, f64),
    /// Highest number of preferred leaders on one node, divided by the mean of all nodes. The two values are
    /// before and after the plan.
    pub leaders_max_over_mean: (f64, f64),
    /// Bytes that the plan copies, and the time that this takes; missing if no node reports sizes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sizes: Option<PlanSizes>,
    /// Id of an earlier rebalance that is still running. This plan starts from the placement that the earlier
    /// rebalance will produce.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub under_way: Option<u64>,
}
