//! This node's part in draining: hands over Raft leadership, and keeps the mark.

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_peers::{hand_over::Reason, peers::Peers};
use rivven_cluster_runtime::{local_raft::LocalRaft, status::Stage};
use rivven_cluster_state::machine::ClusterState;
use rivven_partition::{Node, NodeStatus};
use rivven_raft::{RaftNode, Role};

use super::led_by;

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::drain::local";

/// Interval at which a drained node checks whether it leads Raft.
const TICK: Duration = Duration::from_millis(250);

/// Timeout for committing the mark.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

/// Follows the mark of this process. Never returns.
pub async fn run(raft: &LocalRaft, peers: &Peers, node: &RaftNode<ClusterState>) {
    let mut mark = Mark::default();
    let mut changes = raft.published.subscribe();
    loop {
        let seen = raft.own_node(Node::clone);
        if raft.context.stage() == Stage::Up
            && let Some(seen) = seen
        {
            if mark.is_lost(&seen) {
                let marked = raft.mark_draining(MARK_TIMEOUT).await;
                tracing::info!(target: LOG_TARGET, node_id = seen.id(), error = ?marked.err(), "drained again after an interruption");
            } else if seen.status == NodeStatus::Draining && node.status().role == Role::Leader {
                hand_over(raft, peers).await;
            }
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            () = raft.context.pause(TICK) => {}
        }
    }
}

/// Transfers Raft leadership to a voter that is not drained, once the partition leaders have moved. Keeps it if
/// every successor would cut off a node.
async fn hand_over(raft: &LocalRaft, peers: &Peers) {
    let node_id = raft.context.local.node;
    if movable(raft, peers).await == 0
        && let Some(to) = peers.hand_over(node_id, Reason::Drained).await.run().await.to
    {
        tracing::info!(target: LOG_TARGET, node_id, to, "this node is drained: handed over Raft leadership");
    }
}

/// Memory that this process was drained. The controller marks a node that it cannot reach as down, and as active once
/// it is back.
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

/// Number of partitions that this node leads and another node could take over.
pub(crate) async fn movable(raft: &LocalRaft, peers: &Peers) -> u64 {
    let map = raft.published.read(|state| state.map().clone());
    let led = led_by((raft, peers), map, raft.context.local.node, BTreeSet::new()).await;
    led.movable
}
