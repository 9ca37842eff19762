//! Methods of [`Cluster`] for backups.

use std::time::Duration;

use rivven_raft::{Backup, Consistency, Refounding};

use crate::Cluster;

/// Failure to back up a running cluster. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster is not founded yet, or this node is stopping. Wait, or ask another node.
    #[error("this node has no state to back up: {cause}")]
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// No quorum confirmed the commit index to include, or the snapshot could not be written.
    #[error(transparent)]
    Raft(#[from] rivven_raft::BackupError),
    /// This node cannot add a state of `rivven-state`. Ask another node, or make room in the data directory.
    #[error(
        "the states cannot be backed up: {cause}; mend that, ask another node, or save the rest with `--without-states`"
    )]
    States {
        /// State and reason.
        cause: String,
    },
}

impl BackupError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotReady { .. } => "not-ready",
            Self::Raft(error) => error.code(),
            Self::States { .. } => "states-not-backed-up",
        }
    }
}

impl Cluster {
    /// Takes a consistent snapshot of the replicated state, including every write acknowledged before this call:
    /// key-value map, partitions, sessions, leases and settings. Works on any node; the cluster keeps serving.
    /// Fails after 10 s without a quorum; [`Self::backup_stale`] needs none.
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
    /// No backup was ready within `within`; [`BackupError`] names the cause.
    pub async fn backup(&self, within: Duration) -> Result<Backup, BackupError> {
        let raft = self.raft().running();
        let raft = raft.map_err(|cause| BackupError::NotReady { cause })?;
        self.complete(raft.backup(within).await?, false, within).await
    }

    /// Like [`Self::backup`], with the state that this node has applied: it needs no quorum and writes no file, but may
    /// lack acknowledged writes. Among several nodes, prefer the highest [`Backup::last_index`].
    ///
    /// The encoded state is in memory while the backup exists, unless the newest snapshot is current.
    ///
    /// # Errors
    /// The node has no state, or no backup was ready within `within`.
    pub async fn backup_stale(&self, within: Duration) -> Result<Backup, BackupError> {
        let raft = self.raft().running();
        let raft = raft.map_err(|cause| BackupError::NotReady { cause })?;
        self.complete(raft.backup_stale(within).await?, true, within)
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
        let raft = self.raft().running();
        let raft = raft.map_err(|cause| BackupError::NotReady { cause })?;
        let is_stale = consistency == Consistency::Stale;
        let backup = match is_stale {
            true => raft.backup_stale(within).await?,
            false => raft.backup(within).await?,
        };
        let added = Box::pin(
            self.0
                .context
                .services
                .add_optional_parts(backup, is_stale, within),
        );
        let not_written = |cause| BackupError::NotReady {
            cause: format!("{cause}; make room, or ask another node"),
        };
        self.sign(added.await.map_err(not_written)?.backup).await
    }

    /// Adds the parts of the services and the signature.
    async fn complete(
        &self,
        backup: Backup,
        is_stale: bool,
        within: Duration,
    ) -> Result<Backup, BackupError> {
        let added = Box::pin(self.0.context.services.add_parts(backup, is_stale, within));
        let backup = added.await.map_err(|cause| BackupError::States { cause })?.backup;
        self.sign(backup).await
    }

    async fn sign(&self, backup: Backup) -> Result<Backup, BackupError> {
        let unread = |error: std::io::Error| BackupError::NotReady {
            cause: format!("its snapshot cannot be read: {error}; ask another node"),
        };
        let signer = self.0.context.identity.current();
        backup.signed_by(&signer).await.map_err(unread)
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
