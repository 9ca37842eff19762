//! Handles replicas whose files are deleted or replaced while the node runs. Writes to the open file handles still
//! succeed, but the data would be lost at the next restart, so such a replica must be rebuilt.
//!
//! If all replicas of a partition have lost their files, the open handles hold the only copies of the records. So the
//! followers are rebuilt first, by copying from the leader's open files. The leader is rebuilt last.

use std::{collections::BTreeMap, io, sync::Arc};

use rivven_types::internal::lock;

use super::state::{Condition, Node, Replica, Replicas};
use crate::{protocol::Storage, store::Key};

/// A leader whose files were deleted keeps serving from its open file handles for this many runs of the periodic file
/// check. Only then is it marked as failed. The delay lets the followers find out first whether their own files are
/// gone too.
const LEADER_CHECKS: u32 = 2;

impl Node {
    /// Finds the replicas whose files were deleted or replaced, and marks them as failed. If a replica must keep its
    /// open files for now, it is reported in the status instead.
    pub(super) async fn review_files(self: Arc<Self>) {
        let replicas = Arc::clone(&self.replicas);
        let suspects = self.tasks.blocking(move || {
            let mut all = replicas.assigned();
            all.retain(|replica| replicas.has_lost_files(replica));
            all
        });
        let mut waiting = BTreeMap::new();
        for replica in suspects.await.unwrap_or_default() {
            // The first check ran without the replica's lock, so it may have seen the node itself removing a file.
            // Repeat the check under the lock.
            let key = replica.key;
            let replicas = Arc::clone(&self.replicas);
            let locked = Arc::clone(&replica);
            let is_lost = self.inspect(&replica, move |_| replicas.has_lost_files(&locked));
            let is_lost = match is_lost.await {
                Some(is_lost) => is_lost,
                // The replica has failed or is closed, so the check under the lock could not run. If the replica is the
                // partition's last copy and is still open, rely on the earlier check without the lock, which found that
                // files were lost.
                None => self.is_last_copy(key) && self.is_open(&replica).await,
            };
            if !is_lost {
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

    /// Decides whether a failed replica must stay open instead of being reopened. If the replica's files were deleted,
    /// its open handles may hold the partition's last copy, and reopening would lose those records. Blocks.
    ///
    /// Returns:
    ///
    /// - `Some(true)` if the replica stays open and serves again;
    /// - `Some(false)` if the replica stays open but does not serve;
    /// - `None` if the replica has to be reopened.
    pub(super) fn keep_open(&self, replica: &Replica, storage: &mut Storage) -> Option<bool> {
        if !(self.replicas.has_lost_files(replica) && storage.forget_failed_write()) {
            return None;
        }
        // Until the cluster has recorded a replica's failure, the replica is presumed to be the partition's last copy,
        // so this function is called for it too. Serve from the replica only if the partition map confirms that no
        // other replica is in sync. Otherwise just keep it open: the next repair attempt checks the map again.
        let is_last_copy = self.is_last_copy(replica.key);
        if is_last_copy {
            self.change_faults(|faults| _ = faults.lost_files.insert(replica.key, 0));
            let mut state = lock(&replica.state);
            (state.condition, state.summary) = (Condition::Intact, Some(storage.summary()));
        }
        Some(is_last_copy)
    }

    /// Whether a newly appended record would be lost at the next restart. That is so if this replica is the partition's
    /// last copy and its files were deleted.
    pub(super) fn would_lose_appends(&self, key: Key) -> bool {
        let is_lost = lock(&self.faults).lost_files.contains_key(&key);
        is_lost && self.is_last_copy(key)
    }
}

impl Replicas {
    /// Whether a replica has records, and their files were deleted or replaced. Blocks.
    pub(super) fn has_lost_files(&self, replica: &Replica) -> bool {
        let summary = lock(&replica.state).summary;
        summary.is_some_and(|summary| summary.start < summary.last.offset)
            && self.store.has_lost_files(replica.key)
    }
}
