//! This node's part in draining: hands over Raft leadership, and keeps the mark.

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_controller::shard_servers;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_peers::hand_over::Reason;
use rivven_cluster_runtime::status::Stage;
use rivven_partition::{Node, NodeStatus, PartitionCommand};
use rivven_raft::{Consistency, RaftNode, Role};
use rivven_transport::Router;
use rivven_transport_rpc::internal::unix_ms;

use super::Drainer;

/// Interval at which a drained node checks whether it leads Raft.
const TICK: Duration = Duration::from_millis(250);

/// Timeout for committing the mark.
const MARK_TIMEOUT: Duration = Duration::from_secs(5);

impl Drainer<'_> {
    /// Follows the mark of this process. Never returns.
    pub async fn follow_mark(self, node: &RaftNode<ClusterState>, router: &Router) {
        tokio::join!(self.keep_mark(node), self.follow_phases(router));
    }

    async fn keep_mark(self, node: &RaftNode<ClusterState>) {
        let mut mark = Mark::default();
        let mut changes = self.published.subscribe();
        loop {
            let seen = self.published.own_node(&self.context.local, Node::clone);
            if self.context.stage() == Stage::Up
                && let Some(seen) = seen
            {
                if mark.is_lost(&seen) {
                    let marked = self.mark_draining(MARK_TIMEOUT).await;
                    tracing::info!(node_id = seen.id(), error = ?marked.err(), "drained again after an interruption");
                } else if seen.status == NodeStatus::Draining && node.status().role == Role::Leader {
                    self.hand_over().await;
                }
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = self.context.pause(TICK) => {}
            }
        }
    }

    /// Marks this process as draining. The mark ends with the process in any case.
    pub(crate) async fn mark_draining(&self, timeout: Duration) -> Result<(), WriteError> {
        let mark = PartitionCommand::SetNodeStatus {
            node: self.context.local.node,
            boot_epoch: self.context.local.boot_epoch,
            status: NodeStatus::Draining,
            at_ms: unix_ms(),
        };
        self.raft.propose_partitions(mark, timeout).await.map(drop)
    }

    /// Number of partitions and shards that this node has and another node could take over.
    pub(crate) async fn movable(&self) -> u64 {
        let map = self.published.read(|state| state.map().clone());
        let led = self.led_by(map, self.context.local.node, BTreeSet::new()).await;
        led.movable + self.movable_shards().await
    }

    /// Number of shards that this node owns and another node could take over.
    pub(crate) async fn movable_shards(&self) -> u64 {
        let node = self.context.local.node;
        let read = self.raft.read(Consistency::Stale, MARK_TIMEOUT, |state| {
            let map = state.partitions.map();
            shard_servers::movable(&state.kv, map, node, |other| self.peers.may_be_alive(other))
        });
        read.await.map_or(0, |read| read.value)
    }

    /// Transfers Raft leadership to a voter that is not drained, once the partition leaders have moved. Keeps it if
    /// every successor would cut off a node.
    async fn hand_over(&self) {
        let node_id = self.context.local.node;
        let peers = self.peers;
        if self.movable().await == 0
            && let Some(to) = peers.hand_over(node_id, Reason::Drained).await.run().await.to
        {
            tracing::info!(node_id, to, "this node is drained: handed over Raft leadership");
        }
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
