//! This node's part in draining: hands over Raft leadership, and keeps the mark.

use std::{collections::BTreeSet, time::Duration};

use rivven_partition::{Node, NodeStatus, PartitionCommand, PartitionMap};
use rivven_raft::{RaftNode, Role};
use rivven_types::NodeId;
use tokio::time::{MissedTickBehavior, interval};

use super::led::Led;
use crate::{WriteError, clock, local_raft::LocalRaft, state::ClusterState, status::Stage};

/// Interval at which a drained node checks whether it leads Raft.
const TICK: Duration = Duration::from_millis(250);

/// Timeout for committing the mark.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows the mark of this process. Never returns.
pub(crate) async fn run(raft: &LocalRaft, node: &RaftNode<ClusterState>) {
    let mut mark = Mark::default();
    let mut changes = raft.published.subscribe();
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let seen = raft.own_node(Node::clone);
        if raft.context.stage() == Stage::Up
            && let Some(seen) = seen
        {
            if mark.is_lost(&seen) {
                let marked = raft.mark_draining(MARK_TIMEOUT).await;
                tracing::info!(node_id = seen.id(), error = ?marked.err(), "drained again after an interruption");
            } else if seen.status == NodeStatus::Draining && node.status().role == Role::Leader {
                hand_over(raft, node).await;
            }
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = tick.tick() => {}
        }
    }
}

/// Transfers Raft leadership to a voter that is not drained, once the partition leaders have moved.
async fn hand_over(raft: &LocalRaft, node: &RaftNode<ClusterState>) {
    let local = raft.context.local.node;
    if raft.movable() > 0 {
        return;
    }
    for to in raft.successors(local, &node.status().voters) {
        match node.transfer_leader(to).await {
            Ok(()) => {
                tracing::info!(
                    node_id = local,
                    to,
                    "this node is drained: handed over Raft leadership"
                );
                return;
            }
            Err(error) => tracing::info!(node_id = local, to, %error, "Raft leadership was not handed over"),
        }
    }
}

/// Memory that this process was drained. The controller marks a node that it cannot reach as down, and as active once it
/// is back.
#[derive(Debug, Default)]
struct Mark {
    /// While drained: time of the last failure before.
    last_down_ms: Option<u64>,
}

impl Mark {
    /// Whether the mark was lost through a failure, not through an operator.
    fn is_lost(&mut self, node: &Node) -> bool {
        match node.status {
            NodeStatus::Draining => self.last_down_ms = Some(node.last_down_ms),
            NodeStatus::Joining | NodeStatus::Active => {
                let failed = self.last_down_ms.is_some_and(|last| last != node.last_down_ms);
                if !failed {
                    self.last_down_ms = None;
                }
                return failed;
            }
            NodeStatus::Down | NodeStatus::Removed => {}
        }
        false
    }
}

impl LocalRaft {
    /// Reads the registration of this process, if it is registered.
    fn own_node<T>(&self, read: impl FnOnce(&Node) -> T) -> Option<T> {
        let local = &self.context.local;
        self.published.read(|state| {
            let node = state.map().node(local.node);
            let own = (local.instance, local.boot_epoch);
            node.filter(|node| (node.registration.instance, node.registration.boot_epoch) == own)
                .map(read)
        })
    }

    /// Whether this process is marked as draining.
    pub(crate) fn is_draining(&self) -> bool {
        self.own_node(|node| node.status == NodeStatus::Draining) == Some(true)
    }

    /// Marks this process as draining. The mark ends with the process in any case.
    pub(crate) async fn mark_draining(&self, timeout: Duration) -> Result<(), WriteError> {
        let mark = PartitionCommand::SetNodeStatus {
            node: self.context.local.node,
            boot_epoch: self.context.local.boot_epoch,
            status: NodeStatus::Draining,
            at_ms: clock::unix_ms(),
        };
        self.propose_partitions(mark, timeout).await.map(drop)
    }

    /// Whether `node` can become the leader of partitions, as far as this node knows.
    pub(crate) fn may_lead(&self, map: &PartitionMap, node: NodeId) -> bool {
        let active = map
            .node(node)
            .is_some_and(|node| node.status == NodeStatus::Active && node.weight() > 0);
        active && self.context.may_be_alive(node)
    }

    /// Number of partitions that this node leads and another node could take over.
    pub(crate) fn movable(&self) -> u64 {
        self.published.read(|state| {
            let map = state.map();
            Led::of(map, self.context.local.node, |node| self.may_lead(map, node)).movable
        })
    }

    /// Live voters other than `leader` that keep leadership, because they are neither drained nor unfit.
    pub(crate) fn successors(&self, leader: NodeId, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let gives_way = |voter: NodeId| {
            self.published.read(|state| {
                let node = state.map().node(voter);
                node.is_some_and(|node| matches!(node.status, NodeStatus::Draining | NodeStatus::Down))
            })
        };
        let others = voters.iter().copied().filter(|voter| *voter != leader);
        others
            .filter(|voter| self.context.may_be_alive(*voter) && !gives_way(*voter))
            .collect()
    }
}
