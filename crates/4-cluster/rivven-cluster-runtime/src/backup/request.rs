//! Takes a backup for a caller: the snapshot, the parts of the services, and the signature.

use std::time::Duration;

use rivven_raft::{Backup, Consistency};

use crate::{
    context::{Context, States},
    raft_handle::RaftHandle,
};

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
    Raft(#[from] rivven_raft::recovery::BackupError),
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

impl Context {
    /// Takes a backup with all states.
    ///
    /// # Errors
    /// [`BackupError`] names the cause.
    pub async fn backup(
        &self,
        raft: &RaftHandle,
        consistency: Consistency,
        within: Duration,
    ) -> Result<Backup, BackupError> {
        self.take(raft, States::All, consistency, within).await
    }

    /// Takes a backup with the states that can be saved.
    ///
    /// # Errors
    /// As [`Self::backup`].
    pub async fn backup_available(&self, raft: &RaftHandle, within: Duration) -> Result<Backup, BackupError> {
        self.take(raft, States::Available, Consistency::Linearizable, within)
            .await
    }

    /// Takes a backup without states.
    ///
    /// # Errors
    /// As [`Self::backup`].
    pub async fn backup_without_states(
        &self,
        raft: &RaftHandle,
        consistency: Consistency,
        within: Duration,
    ) -> Result<Backup, BackupError> {
        self.take(raft, States::None, consistency, within).await
    }

    /// The snapshot and the parts may each take `within`.
    async fn take(
        &self,
        raft: &RaftHandle,
        states: States,
        consistency: Consistency,
        within: Duration,
    ) -> Result<Backup, BackupError> {
        let raft = raft.running().map_err(|cause| BackupError::NotReady { cause })?;
        let is_stale = consistency == Consistency::Stale;
        let snapshot = match is_stale {
            true => raft.backup_stale(within).await?,
            false => raft.backup(within).await?,
        };
        let added = Box::pin(self.services.add_parts(snapshot, states, is_stale, within)).await;
        let not_added = |cause| match states {
            States::All | States::Available => BackupError::States { cause },
            States::None => BackupError::NotReady {
                cause: format!("{cause}; make room, or ask another node"),
            },
        };
        let backup = added.map_err(not_added)?.backup;
        let unread = |error: std::io::Error| BackupError::NotReady {
            cause: format!("its snapshot cannot be read: {error}; ask another node"),
        };
        backup.signed_by(&self.identity.current()).await.map_err(unread)
    }
}
