//! Takes a stopping node out of the in-sync sets, so that no write waits for it after it has stopped.
//!
//! The controller removes a stopped node from these sets too, but only once its calls to that node have failed. Writes
//! pause until then. So the node proposes the same change itself while it still answers.
//!
//! The node stays in a set if leaving would help no write, because it is then one more replica that may lead later:
//!
//! - The other replicas are fewer than `min-in-sync-replicas`. Only intact replicas on running, active nodes count.
//! - The other voters are too few for a quorum. Only running voters that are not drained or stopping count.
//!
//! Each change names the epochs of its partition, and is refused if the partition has changed since it was read. So two
//! nodes that stop at once cannot both leave a set that needs one of them.

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_controller::pace::Pace;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_partition::{
    InSyncRule, NodeStatus, Partition, PartitionChange, PartitionCommand, PartitionMap, Start, Step,
};
use rivven_raft::{Consistency, RaftNode};
use rivven_types::NodeId;

use super::Drainer;

/// Pause after a change that was refused.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

impl Drainer<'_> {
    /// Removes this node from the in-sync sets that can do without it. Repeats refused changes, so the caller must limit
    /// the time. `timeout` applies to each call of the quorum.
    pub(crate) async fn leave_in_sync_sets(
        self,
        raft: &RaftNode<ClusterState>,
        timeout: Duration,
    ) -> Result<(), String> {
        let mut pace = Pace::default();
        let propose = |part| self.raft.propose_partitions(part, timeout);
        // The local map spares a node without replicas, or without a quorum, every call.
        let local = self.published.read(|state| state.map().clone());
        if self.removals(raft, local).await.is_empty() {
            return Ok(());
        }
        loop {
            // The read follows this node's mark, so of two nodes that stop at once, one sees the mark of the other.
            let read = self.raft.read(Consistency::Linearizable, timeout, |state| {
                state.partitions.map().clone()
            });
            let map = read.await.map_err(|error| error.to_string())?.value;
            let changes = self.removals(raft, map).await;
            let starts = Vec::new();
            let command = PartitionCommand::ChangePartitions { starts, changes };
            match pace.propose(command, propose).await {
                Ok(()) => return Ok(()),
                // A partition has changed since the read, or the Raft leader has.
                Err(WriteError::Partition(_) | WriteError::Unknown { .. }) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    /// Changes that remove this node from the in-sync sets of `map`.
    async fn removals(self, raft: &RaftNode<ClusterState>, map: PartitionMap) -> Vec<PartitionChange> {
        let me = self.context.local.node;
        let others = map.nodes().filter(|node| node.id() != me);
        let staying =
            others.filter(|node| node.status == NodeStatus::Active && self.peers.may_be_alive(node.id()));
        let staying: BTreeSet<Start> = staying.map(|node| node.registration.start()).collect();
        let voters = raft.status().voters;
        let staying_voters = staying.iter().filter(|start| voters.contains(&start.node));
        if staying_voters.count() <= voters.len() / 2 {
            return Vec::new();
        }
        let work = move || removals(&map, me, &staying);
        self.context.scan(self.published, work).await
    }
}

/// Changes that remove `node` from each in-sync set in which enough replicas belong to the processes `staying`.
fn removals(map: &PartitionMap, node: NodeId, staying: &BTreeSet<Start>) -> Vec<PartitionChange> {
    let mut changes = Vec::new();
    // With the other rule, replicas hold no data and no write waits for them.
    if map.effective().in_sync() != InSyncRule::Reported || map.replicas_of(node) == 0 {
        return changes;
    }
    for topic in map.topics() {
        for (number, partition) in (0..).zip(topic.partitions()) {
            if can_do_without(partition, node, topic.min_in_sync(partition), staying) {
                changes.push(PartitionChange {
                    topic: topic.get().id,
                    partition: number,
                    leader_epoch: partition.leader_epoch(),
                    partition_epoch: partition.partition_epoch(),
                    in_sync: partition.in_sync().filter(|other| *other != node).collect(),
                    leader: partition.leader(),
                    step: Step::Stay,
                });
            }
        }
    }
    // A command names its partitions in order.
    changes.sort_by_key(|change| (change.topic, change.partition));
    changes
}

/// Whether `node` is an in-sync follower, and the partition has `minimum` reliable replicas without it.
fn can_do_without(partition: Partition<'_>, node: NodeId, minimum: usize, staying: &BTreeSet<Start>) -> bool {
    // An unverified replica is recorded under an earlier start, so it is not among `staying`.
    let is_reliable =
        |start: &Start| staying.contains(start) && partition.failed().all(|failed| failed != start.node);
    partition.leader().is_some_and(|leader| leader != node)
        && partition.in_sync().any(|replica| replica == node)
        && partition.in_sync_starts().filter(is_reliable).count() >= minimum.max(1)
}
