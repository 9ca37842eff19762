//! Replicas whose files are deleted or replaced under the running node. Writes to an open file still succeed then.
//!
//! The open files may be the last copy, so followers are filled again first, and the leader after them.

use std::{collections::BTreeMap, io, sync::Arc};

use super::state::{Key, Node, Replica, lock};

/// Number of checks for which a leader keeps its open files, so that its followers have made theirs.
const LEADER_CHECKS: u32 = 2;

impl Node {
    /// Fails the replicas that have lost their files, and reports those that have to wait.
    pub(super) async fn review_files(self: Arc<Self>) {
        let replicas = Arc::clone(&self.replicas);
        let suspects = self.tasks.blocking(move || {
            let mut all = replicas.assigned();
            all.retain(|replica| has_records(replica) && replicas.store.has_lost_files(replica.key));
            all
        });
        let mut waiting = BTreeMap::new();
        for replica in suspects.await.unwrap_or_default() {
            // Checked again under the lock, since the node removes files too.
            let (key, replicas, locked) = (replica.key, Arc::clone(&self.replicas), Arc::clone(&replica));
            let is_lost = self.inspect(&replica, move |_| {
                has_records(&locked) && replicas.store.has_lost_files(key)
            });
            if is_lost.await != Some(true) {
                continue;
            }
            let checks = lock(&self.faults).lost_files.get(&key).copied().unwrap_or(0);
            let leads = lock(&replica.state).leading.is_some();
            if self.is_last_copy(key) || (leads && checks < LEADER_CHECKS) {
                waiting.insert(key, checks.saturating_add(1));
            } else {
                lock(&replica.state).scrubbed = None;
                self.fail(&replica, &io::Error::other("its files were deleted or replaced"));
            }
        }
        self.change_faults(|faults| faults.lost_files = waiting);
    }

    /// Whether a new record would be only in files that are deleted.
    pub(super) fn would_lose_appends(&self, key: Key) -> bool {
        let is_lost = lock(&self.faults).lost_files.contains_key(&key);
        is_lost && self.is_last_copy(key)
    }
}

pub(super) fn has_records(replica: &Replica) -> bool {
    lock(&replica.state)
        .summary
        .is_some_and(|summary| summary.start < summary.last.offset)
}
