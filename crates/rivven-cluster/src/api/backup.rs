//! Methods of [`Cluster`] for backups.

use std::time::Duration;

use rivven_cluster_runtime::BackupError;
use rivven_raft::{Backup, Consistency, recovery::Refounding};

use crate::Cluster;

impl Cluster {
    /// Takes a consistent snapshot of the replicated state, including every write acknowledged before this call:
    /// key-value map, partitions, sessions, leases and settings. Works on any node; the cluster keeps serving.
    /// Fails after 10 s without a quorum; [`Self::backup_stale`] needs none.
    ///
    /// Read it in chunks and store it; [`offline::verify_backup`](crate::offline::verify_backup) checks the file,
    /// [`offline::restore_from`](crate::offline::restore_from) creates a new cluster from it. The backup contains no keys and no
    /// certificates; values of the map are not encrypted. It is signed with the certificate of this node.
    ///
    /// The parts of the [services](crate::services) are added afterwards, within the same time again. Such a backup takes
    /// its size in the data directory until it is dropped, and a second one waits for that. If a service of your program
    /// fails, the backup lacks its parts: the node reports `service-failed`, and `verify_backup` names the service.
    ///
    /// Cancel safety: a dropped future leaves at most a newer snapshot on disk.
    ///
    /// # Errors
    /// No backup was ready within `within`; [`BackupError`] names the cause.
    pub async fn backup(&self, within: Duration) -> Result<Backup, BackupError> {
        self.0
            .context
            .backup(self.raft(), Consistency::Linearizable, within)
            .await
    }

    /// Like [`Self::backup`], with the state that this node has applied: it needs no quorum and writes no file, but may
    /// lack acknowledged writes. Among several nodes, prefer the highest [`Backup::last_index`].
    ///
    /// The encoded state is in memory while the backup exists, unless the newest snapshot is current.
    ///
    /// # Errors
    /// The node has no state, or no backup was ready within `within`.
    pub async fn backup_stale(&self, within: Duration) -> Result<Backup, BackupError> {
        self.0
            .context
            .backup(self.raft(), Consistency::Stale, within)
            .await
    }

    /// Like [`Self::backup`], or with [`Consistency::Stale`] like [`Self::backup_stale`], without the states of
    /// `rivven-state`. It saves the keys while a state cannot be saved. After a restore, the states have no data, and take
    /// no commands until they are [deleted](Self::delete_state) and begin again.
    ///
    /// # Errors
    /// No backup was ready within `within`; [`BackupError`] names the cause.
    pub async fn backup_without_states(
        &self,
        consistency: Consistency,
        within: Duration,
    ) -> Result<Backup, BackupError> {
        self.0
            .context
            .backup_without_states(self.raft(), consistency, within)
            .await
    }

    /// Like [`Self::backup`], without each state that cannot be saved. `verify_backup` names these states.
    ///
    /// # Errors
    /// As [`Self::backup`].
    pub async fn backup_available(&self, within: Duration) -> Result<Backup, BackupError> {
        self.0.context.backup_available(self.raft(), within).await
    }

    /// Current certificate of this node, with which it signs its backups.
    #[must_use]
    pub fn identity(&self) -> crate::identity::NodeIdentity {
        self.0.context.identity.current()
    }

    /// Restores from a backup and recoveries from a single survivor that this cluster went through, newest first. Empty
    /// until the cluster is founded.
    pub async fn refoundings(&self) -> Vec<Refounding> {
        match self.raft().running() {
            Ok(raft) => raft.refoundings().await,
            Err(_) => Vec::new(),
        }
    }
}
