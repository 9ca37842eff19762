//! Takes a backup for a caller: the snapshot, the parts of the services, and the signature.

use std::time::Duration;

use rivven_raft::Backup;
use rivven_types::explain;

use crate::{
    context::{BackupStates, Context},
    raft_handle::RaftHandle,
};

/// Options of a backup. A [`Duration`] converts to those of a current and complete backup with that time limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Time limit that applies to the snapshot, and again to the parts of the services.
    pub within: Duration,
    /// Whether the backup has only what this node has applied. It then needs no quorum, but may lack acknowledged writes.
    pub is_stale: bool,
    /// States that the backup must have.
    pub states: BackupStates,
}

impl BackupOptions {
    /// Options of a backup with all acknowledged writes and all states.
    #[must_use]
    pub const fn within(within: Duration) -> Self {
        Self {
            within,
            is_stale: false,
            states: BackupStates::All,
        }
    }

    /// Sets [`Self::is_stale`].
    #[must_use]
    pub const fn stale(mut self) -> Self {
        self.is_stale = true;
        self
    }

    /// Sets [`Self::states`].
    #[must_use]
    pub const fn states(mut self, states: BackupStates) -> Self {
        self.states = states;
        self
    }
}

impl From<Duration> for BackupOptions {
    fn from(within: Duration) -> Self {
        Self::within(within)
    }
}

/// Failure to back up a running cluster. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster is not founded yet, or this node is stopping. Wait, or ask another node.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// No quorum confirmed the commit index to include, or the snapshot could not be written.
    #[error(transparent)]
    Raft(#[from] rivven_raft::recovery::BackupError),
    /// This node cannot add a state of `rivven-state`. Ask another node, or make room in the data directory.
    States {
        /// State and reason.
        cause: String,
    },
}

explain! {
    impl BackupError -> &'static str {
        Self::NotReady { cause } => NOT_READY("this node has no state to back up: {cause}"),
        Self::Raft(error) => from(error),
        Self::States { cause } => STATES_NOT_BACKED_UP("the states cannot be backed up: {cause}")
            remedy("mend that, ask another node, or save the rest with `--without-states`"),
    }
}

impl Context {
    /// Takes a backup.
    ///
    /// # Errors
    /// [`BackupError`] names the cause.
    pub async fn backup(&self, raft: &RaftHandle, options: BackupOptions) -> Result<Backup, BackupError> {
        let BackupOptions {
            within,
            is_stale,
            states,
        } = options;
        let raft = raft.running().map_err(|cause| BackupError::NotReady { cause })?;
        let mut of_snapshot = rivven_raft::recovery::BackupOptions::within(within);
        of_snapshot.is_stale = is_stale;
        let snapshot = raft.backup(of_snapshot).await?;
        let added = Box::pin(self.services.add_parts(snapshot, states, is_stale, within)).await;
        let not_added = |cause| match states {
            BackupStates::All | BackupStates::Available => BackupError::States { cause },
            BackupStates::None => BackupError::NotReady { cause },
        };
        let backup = added.map_err(not_added)?.backup;
        let unread = |error: std::io::Error| BackupError::NotReady {
            cause: format!("its snapshot cannot be read: {error}"),
        };
        backup.signed_by(&self.identity.current()).await.map_err(unread)
    }
}
