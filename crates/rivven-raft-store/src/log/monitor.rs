//! [`LogMonitor`]: condition of a log that openraft owns.

use std::{fmt, sync::Arc};

use openraft::RaftTypeConfig;

use super::{
    activity::LogActivity,
    shared::Shared,
    tables::{put, put_owner_version},
};
use crate::{error::StoreError, record::Record};

/// Reports whether a store works and its log is complete. Can outlive the store.
pub struct LogMonitor<C: RaftTypeConfig> {
    shared: Arc<Shared<C>>,
}

impl<C: RaftTypeConfig> LogMonitor<C> {
    pub(super) const fn new(shared: Arc<Shared<C>>) -> Self {
        Self { shared }
    }

    /// Writes in progress, to notice a disk that does not answer.
    #[must_use]
    #[doc(hidden)]
    pub fn activity(&self) -> LogActivity {
        self.shared.activity.clone()
    }

    /// Size of the file without the journal; 0 if it cannot be measured. Blocks.
    #[doc(hidden)]
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.shared.file_bytes()
    }

    /// Error that has stopped the store, if any.
    #[must_use]
    pub fn failure(&self) -> Option<Arc<StoreError>> {
        self.shared.failure()
    }

    /// Returns whether the log may lack entries that it has acknowledged: from its [`salvage`](super::salvage()) until
    /// [`Self::mark_complete`], also across restarts. Meanwhile its node must not help to elect a leader that may lack
    /// them.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        self.shared.state().is_incomplete
    }

    /// Durably ends [`Self::is_incomplete`]. Blocks.
    ///
    /// # Errors
    /// The store is closed, or has stopped.
    pub fn mark_complete(&self) -> Result<(), StoreError> {
        self.change(|shared| {
            shared.transact(|txn| {
                put(txn, Record::Incomplete, None)?;
                put_owner_version(txn)
            })?;
            shared.state().is_incomplete = false;
            Ok(())
        })
    }

    /// Durably records whether other nodes vote in the group, for [`is_refillable`](super::is_refillable): a damaged
    /// log cannot tell. Blocks.
    ///
    /// # Errors
    /// The store has stopped.
    pub fn set_replicated(&self, is_replicated: bool) -> Result<(), StoreError> {
        self.change(|shared| {
            shared.with_progress(|file| {
                if std::mem::replace(&mut file.progress.is_replicated, is_replicated) == is_replicated {
                    return Ok(());
                }
                file.write().and_then(|()| file.sync())
            })
        })
    }

    /// Makes a change beside the writer. An error stops the store.
    fn change(&self, change: impl FnOnce(&Shared<C>) -> Result<(), StoreError>) -> Result<(), StoreError> {
        self.shared.check()?;
        change(&self.shared).map_err(|error| match error {
            closed @ StoreError::Closed { .. } => closed,
            error => StoreError::Poisoned {
                cause: self.shared.fail(error),
            },
        })
    }
}

impl<C: RaftTypeConfig> Clone for LogMonitor<C> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared))
    }
}

impl<C: RaftTypeConfig> fmt::Debug for LogMonitor<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogMonitor")
            .field("failure", &self.failure())
            .finish_non_exhaustive()
    }
}
