//! Replicas that stay out of sync because their disk is full. They are failed, so that the cluster rebuilds them on
//! another node. Their retention goes on meanwhile, and they return if that frees enough.

use std::sync::Arc;

use rivven_cluster::{NodeStatus, disk::Space};

use super::state::{Key, Node, Replica, lock};
use crate::{Batch, segments::reserved};

/// Number of upkeep intervals for which a replica must have had no room.
const FULL_INTERVALS: u32 = 3;

/// Whether the disk has less than a quarter of its reserve left for appends.
fn is_full(space: Space) -> bool {
    space.free < reserved(space.size) + reserved(space.size) / 4
}

impl Node {
    /// Space of the store's disk. Keeps a thread while that hangs.
    pub(super) async fn space(&self) -> Option<Space> {
        let replicas = Arc::clone(&self.replicas);
        self.tasks.blocking(move || replicas.store.space()).await.ok()?
    }

    /// Goes on reporting a refused append while the next would be refused too, and no other replica can take it.
    pub(super) fn renew_refusal(&self, space: Option<Space>) {
        let has_no_room =
            space.is_some_and(|space| space.free < reserved(space.size) + Batch::MAX_BYTES as u64);
        let has_refused = lock(&self.faults).refused_append.is_some();
        let is_needed = |replica: &Arc<Replica>| self.is_last_copy(replica.key);
        if has_no_room && has_refused && self.replicas.assigned().iter().any(is_needed) {
            self.note_refused_append();
        }
    }

    /// Fails the followers that have had no room for a while, if another node can take them.
    pub(super) fn give_up_full_replicas(&self, space: Option<Space>) {
        if !space.is_some_and(is_full) {
            return;
        }
        let patience = FULL_INTERVALS * self.options.upkeep_interval;
        for replica in self.replicas.assigned() {
            let is_stuck = lock(&replica.state)
                .full_since
                .is_some_and(|since| since.elapsed() >= patience);
            if is_stuck
                && self.can_move(replica.key)
                && !std::mem::replace(&mut lock(&replica.state).is_given_up, true)
            {
                // The failure takes effect without waiting.
                drop(
                    self.cluster
                        .fail_replica(replica.key, "the disk of its records is full"),
                );
            }
        }
    }

    /// Whether a failed replica may be repaired. One that was given up needs room, or no other place to go.
    pub(super) async fn may_take_back(&self, replica: &Replica) -> bool {
        let is_given_up = lock(&replica.state).is_given_up;
        if is_given_up && self.can_move(replica.key) && self.space().await.is_some_and(is_full) {
            return false;
        }
        let mut state = lock(&replica.state);
        (state.is_given_up, state.full_since) = (false, None);
        true
    }

    /// Whether the partition has a leader that does without this replica, and a further node could hold it.
    fn can_move(&self, (topic, partition): Key) -> bool {
        let map = self.partitions.assignments();
        let me = self.cluster.me().node;
        let Some(partition) = map.partition_of(topic, partition) else {
            return false;
        };
        let mut spare = map
            .nodes()
            .filter(|node| node.status == NodeStatus::Active && node.weight() > 0);
        partition.leader().is_some()
            && partition.in_sync().all(|node| node != me)
            && (partition.replicas().len() > map.topic_of(topic).map_or(0, |of| of.replication_factor.into())
                || spare.any(|node| {
                    partition
                        .replicas()
                        .all(|holder| holder != node.registration.node)
                }))
            && map.effective().rebuilds()
    }
}
