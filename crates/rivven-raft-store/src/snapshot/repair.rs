//! Recovery of a node whose snapshots no longer reach the start of its log.

use std::{fmt, io};

use openraft::{
    LogState, RaftLogReader, RaftTypeConfig,
    entry::RaftEntry,
    storage::{RaftLogStorage, RaftLogStorageExt},
    type_config::alias::LogIdOf,
};

use super::{DamagedSnapshot, SnapshotError, SnapshotFile, SnapshotStore};
use crate::codec::EntryCodec;

/// Gap between the snapshots and the log: entries up to `purged` were removed because snapshots covered them, but these
/// snapshots are lost.
///
/// A node with a gap must not start its Raft core, because it would start with an empty state machine and miss the
/// purged entries. Its vote and its remaining log are intact, so it need not be replaced. It recovers with a snapshot
/// of any peer that reaches `purged` or further, whether or not that peer is the leader, because snapshots contain
/// committed entries only. [`SnapshotStore::repair`] installs such a snapshot.
pub struct SnapshotGap<C: RaftTypeConfig> {
    /// Id of the last purged entry.
    pub purged: LogIdOf<C>,
    /// Id of the last entry in the newest valid snapshot, if there is one.
    pub latest: Option<LogIdOf<C>>,
    /// Snapshots that were set aside.
    pub damaged: Vec<DamagedSnapshot>,
}

impl<C: RaftTypeConfig> fmt::Debug for SnapshotGap<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotGap")
            .field("purged", &self.purged)
            .field("latest", &self.latest)
            .field("damaged", &self.damaged)
            .finish()
    }
}

impl<C: RaftTypeConfig> fmt::Display for SnapshotGap<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { purged, damaged, .. } = self;
        write!(
            f,
            "the log was purged up to {purged}, and no snapshot reaches that far"
        )?;
        for DamagedSnapshot { path, reason, .. } in damaged {
            write!(f, "; {} was set aside: {reason}", path.display())?;
        }
        Ok(())
    }
}

impl<C, K> SnapshotStore<C, K>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    /// Returns the gap between the snapshots and `log`, or `None` if the node can start.
    #[must_use]
    pub fn gap(&self, log: &LogState<C>) -> Option<SnapshotGap<C>> {
        let purged = log.last_purged_log_id.clone()?;
        let latest = self
            .latest()
            .and_then(|snapshot| snapshot.meta().last_log_id.clone());
        if latest.as_ref().is_some_and(|latest| latest.index >= purged.index) {
            return None;
        }
        Some(SnapshotGap {
            purged,
            latest,
            damaged: self.damaged(),
        })
    }

    /// Installs a snapshot received from a peer and adjusts the log to it. The Raft core of this node must not be
    /// running. The vote and all entries that agree with the snapshot are kept.
    ///
    /// If the log has another entry at the snapshot's last index, that entry was never committed: it and its successors
    /// are removed first. After an interruption, call this again with the same or another snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::TooOld`] if the snapshot leaves a gap; the errors of [`Self::keep`] and of the log.
    pub async fn repair<L>(&self, log: &mut L, snapshot: &SnapshotFile<C>) -> Result<(), SnapshotError>
    where
        L: RaftLogStorage<C>,
    {
        let at = |source| SnapshotError::Io {
            path: snapshot.path(),
            source,
        };
        let state = log.get_log_state().await.map_err(at)?;
        let needed = state.last_purged_log_id.as_ref().map(|purged| purged.index);
        let reaches = snapshot.meta().last_log_id.clone();
        let (Some(reaches), true) = (reaches, snapshot.index() >= needed) else {
            return Err(SnapshotError::TooOld {
                path: snapshot.path(),
                found: snapshot.index(),
                needed: needed.unwrap_or_default(),
            });
        };
        // The truncation must be durable before the snapshot is kept.
        remove_conflict(log, &reaches).await.map_err(at)?;
        self.keep(snapshot.meta(), snapshot)
    }

    /// Removes the entries of `log` that conflict with the newest snapshot. The Raft core of this node must not be
    /// running.
    ///
    /// A process that ends right after it has received a snapshot leaves such entries behind, and the core does not
    /// start with them.
    ///
    /// # Errors
    /// The errors of the log.
    pub async fn reconcile<L>(&self, log: &mut L) -> io::Result<()>
    where
        L: RaftLogStorage<C>,
    {
        let latest = self.latest();
        match latest.and_then(|snapshot| snapshot.meta().last_log_id.clone()) {
            Some(reaches) => remove_conflict(log, &reaches).await,
            None => Ok(()),
        }
    }
}

/// Durably removes the entries of `log` if it has another entry than the committed `reaches` at that index. That entry
/// and its successors were never committed, and a snapshot contains its predecessors.
async fn remove_conflict<C, L>(log: &mut L, reaches: &LogIdOf<C>) -> io::Result<()>
where
    C: RaftTypeConfig,
    L: RaftLogStorage<C>,
{
    let mut reader = log.get_log_reader().await;
    let found = reader.try_get_log_entries(reaches.index..=reaches.index).await?;
    if found.first().is_none_or(|found| found.log_id() == *reaches) {
        return Ok(());
    }
    let purged = log.get_log_state().await?.last_purged_log_id;
    log.truncate_after(purged).await?;
    // An append completes only after all earlier operations.
    log.blocking_append(Vec::new()).await.map_err(io::Error::other)
}
