//! Handles replicas that stay out of sync because their store is full.
//!
//! The node marks such a replica as failed, so that the cluster rebuilds it on another node. Retention continues
//! meanwhile. If retention frees enough space, the node repairs the replica and uses it again.

use std::sync::Arc;

use rivven_cluster::{disk::FileSystem, topics::NodeStatus};
use rivven_types::internal::lock;

use super::{
    capacity::{Capacity, HiddenLimit},
    state::{Faults, Node, Replica},
};
use crate::store::Key;

/// The node marks a replica as failed after the replica has lacked disk space for this many upkeep intervals.
const FULL_INTERVALS: u32 = 3;

/// The store's memory limit is the node's memory budget divided by this number.
const BUDGET_SHARES: usize = 4;

impl Node {
    /// Measures the size of the store and the free disk space. Also updates the store's size limit, its memory limit,
    /// and the disk space that it must leave free.
    ///
    /// If the disk hangs, this call occupies a blocking thread until the disk recovers.
    pub(super) async fn review_capacity(&self) -> Option<Capacity> {
        let replicas = Arc::clone(&self.replicas);
        let raft_reserve = self.raft_reserve.clone();
        let max_bytes = self.options.max_bytes;
        let memory_bytes = self.cluster.router().admission().memory_limit() / BUDGET_SHARES;
        let measure = move || {
            let store = &replicas.store;
            store.limit_memory(memory_bytes);
            let raft_bytes = store.dir().map_or(0, |dir| raft_reserve.bytes_at(dir));
            let has_hidden_limit = store.find_hidden_limit();
            let mut empty = Capacity::new(0, max_bytes, store.space(), raft_bytes);
            if has_hidden_limit {
                let limit = match store.dir().is_some_and(|dir| FileSystem::of(dir).lacks_inodes) {
                    true => HiddenLimit::Inodes,
                    false => HiddenLimit::Quota,
                };
                empty = empty.within(limit, max_bytes);
            }
            store.keep_free(empty.reserve);
            empty
        };
        let empty = self.tasks.blocking(measure).await.ok()?;
        let size = |replica: &Arc<Replica>| lock(&replica.state).summary.map_or(0, |summary| summary.bytes);
        Some(self.usage.recount(|| Capacity {
            used: self.replicas.all().iter().map(size).sum(),
            ..empty
        }))
    }

    /// Renews or clears the status warnings about writes that were refused because the store was full.
    ///
    /// - If a full store has room again, clears all these warnings. A stale warning could lead an operator to delete
    ///   more records than necessary.
    /// - If appends would still be refused, and this node has the last copy of a partition, renews the warning about a
    ///   refused append.
    ///
    /// A warning that is neither cleared nor renewed expires after some time. That happens if `capacity` does not show
    /// why the write was refused, for example with a quota that the store cannot find.
    pub(super) fn review_refusals(&self, capacity: &Capacity) {
        let was_full = std::mem::replace(&mut lock(&self.faults).was_full, capacity.is_full());
        if was_full && !capacity.is_full() && !capacity.would_refuse() {
            self.change_faults(Faults::end_refusals);
        }
        let has_refused = lock(&self.faults).refused_append.is_some();
        let is_needed = |replica: &Arc<Replica>| self.is_last_copy(replica.key);
        if capacity.would_refuse() && has_refused && self.replicas.assigned().iter().any(is_needed) {
            self.note_refused_append();
        }
    }

    /// Marks follower replicas as failed if they have lacked disk space for a while and another node can take them.
    pub(super) fn give_up_full_replicas(&self, capacity: &Capacity) {
        if !capacity.is_full() {
            return;
        }
        let grace = FULL_INTERVALS * self.options.upkeep_interval;
        for replica in self.replicas.assigned() {
            let is_stuck = lock(&replica.state)
                .full_since
                .is_some_and(|since| since.elapsed() >= grace);
            if is_stuck
                && self.can_move(replica.key)
                && !std::mem::replace(&mut lock(&replica.state).is_given_up, true)
            {
                // There is no need to await the returned future: the call itself marks the replica as failed.
                drop(
                    self.cluster
                        .fail_replica(replica.key, "its store of records is full"),
                );
            }
        }
    }

    /// Whether a failed replica may be repaired now. Returns `false` only if all of these conditions hold:
    ///
    /// - The replica was marked as failed for lack of space.
    /// - The store is still full.
    /// - The cluster can rebuild the replica on another node instead.
    pub(super) async fn may_take_back(&self, replica: &Replica) -> bool {
        let is_given_up = lock(&replica.state).is_given_up;
        let is_full = |capacity: Capacity| capacity.is_full();
        if is_given_up && self.can_move(replica.key) && self.review_capacity().await.is_some_and(is_full) {
            return false;
        }
        let mut state = lock(&replica.state);
        (state.is_given_up, state.full_since) = (false, None);
        true
    }

    /// Whether the cluster can rebuild this replica elsewhere: the partition has a leader, this replica is out of sync,
    /// and another node could hold it.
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
