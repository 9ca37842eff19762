//! Methods of [`Cluster`] for backups.

use rivven_cluster_runtime::{BackupError, BackupOptions};
use rivven_raft::{Backup, recovery::Refounding};

use crate::Cluster;

impl Cluster {
    /// Takes a consistent snapshot of the replicated state, including every write acknowledged before this call:
    /// key-value map, partitions, sessions, leases and settings. Works on any node; the cluster keeps serving.
    /// Fails after 10 s without a quorum.
    ///
    /// `options` is the time limit as a `Duration`, or [`BackupOptions`], with which a backup can do without a quorum or
    /// without replicated states.
    ///
    /// Read it in chunks and store it; [`offline::verify_backup`](crate::offline::verify_backup) checks the file,
    /// [`offline::restore`](crate::offline::restore) creates a new cluster from it. The backup contains no keys and no
    /// certificates; values of the map are not encrypted. It is signed with the certificate of this node.
    ///
    /// The parts of the [services](crate::services) are added afterwards, within the same time again. Such a backup takes
    /// its size in the data directory until it is dropped, and a second one waits for that. If a service of your program
    /// fails, the backup lacks its parts: the node reports `service-failed`, and `verify_backup` names the service.
    ///
    /// Cancel safety: a dropped future leaves at most a newer snapshot on disk.
    ///
    /// # Errors
    /// No backup was ready in time; [`BackupError`] names the cause.
    pub async fn backup(&self, options: impl Into<BackupOptions>) -> Result<Backup, BackupError> {
        self.0.context.backup(self.raft(), options.into()).await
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
