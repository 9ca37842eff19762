//! State shared by the store, its readers and its writer thread.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering},
        mpsc::Receiver,
    },
};

use openraft::{
    RaftTypeConfig,
    type_config::alias::{LogIdOf, VoteOf},
};
use redb::{CompactionError, CompactionMode, Database, WriteTransaction};

use super::{
    activity::LogActivity,
    metrics::LogMetrics,
    options::LogOwner,
    progress::{ProgressFile, progress_path},
    queue::{Queued, Records},
};
use crate::{error::StoreError, log_cache::LogCache};

pub(super) struct Shared<C: RaftTypeConfig> {
    pub(super) path: PathBuf,
    /// Path of the journal; `None` if the log has none.
    pub(super) journal: Option<PathBuf>,
    /// Number of journals that the log had ended when it was opened.
    pub(super) ended_journals: u64,
    /// `None` if the log has no journal, is only read, or is closed.
    progress: Mutex<Option<ProgressFile>>,
    /// `None` once the store is closed. Readers hold the lock while they use the database, but never across an await.
    db: RwLock<Option<Database>>,
    /// Whether `db` is `None`, for readers that do not need its lock.
    is_closed: AtomicBool,
    state: Mutex<State<C>>,
    pub(super) metrics: LogMetrics,
    pub(super) activity: LogActivity,
    /// First error, which has stopped the store.
    failure: OnceLock<Arc<StoreError>>,
}

/// Log as its callers see it, including changes that are not on disk yet.
pub(super) struct State<C: RaftTypeConfig> {
    pub(super) cache: LogCache<C>,
    /// Vote on disk. Changes only when a new vote is durable.
    pub(super) vote: Option<VoteOf<C>>,
    pub(super) committed: Option<LogIdOf<C>>,
    /// Owner of the log, if it has one.
    pub(super) owner: Option<LogOwner>,
    /// True if the log may lack entries that it has acknowledged.
    pub(super) is_incomplete: bool,
    /// Number of the newest append.
    pub(super) appends: u64,
    /// Number of the newest append that redb has, unless it is purged. Later entries must stay in memory.
    pub(super) in_redb: u64,
    /// Buffers for later appends.
    pub(super) spare: Vec<Records>,
    pub(super) pending_committed: PendingCommitted,
}

/// Newest committed id that the writer has not taken yet. While the writer polls for it, a new id does not wake the
/// writer: each batch of commits would otherwise wake it once more, for no additional write.
#[derive(Debug, Default)]
pub(super) struct PendingCommitted {
    /// Id for the next transaction that empties the queue; the inner `None` erases the recorded id.
    waiting: Option<Option<Vec<u8>>>,
    /// True if the writer polls for the id.
    is_polled: bool,
}

impl PendingCommitted {
    /// Stores `bytes` for the writer. Returns them if the writer does not poll, so that the caller can queue them.
    pub(super) fn offer(&mut self, bytes: Option<Vec<u8>>) -> Result<(), Option<Vec<u8>>> {
        if !self.is_polled {
            return Err(bytes);
        }
        self.waiting = Some(bytes);
        Ok(())
    }

    /// Called by the writer when it starts to poll.
    pub(super) const fn start_polling(&mut self) {
        self.is_polled = true;
    }

    /// Stops polling, unless an id is pending or the writer is `busy`. Returns whether the writer still polls.
    pub(super) const fn stop_polling_unless(&mut self, busy: bool) -> bool {
        self.is_polled = busy || self.waiting.is_some();
        self.is_polled
    }

    pub(super) const fn take(&mut self) -> Option<Option<Vec<u8>>> {
        self.waiting.take()
    }
}

impl<C: RaftTypeConfig> State<C> {
    /// Notes that redb has all appends up to this number.
    pub(super) fn reach_redb(&mut self, appends: u64) {
        self.in_redb = self.in_redb.max(appends);
    }

    /// Adds all entries to the cache, or none if they are out of order. `records` are their encoded form. Returns the
    /// number of the append.
    pub(super) fn push(&mut self, entries: Vec<C::Entry>, records: &Records) -> Result<u64, StoreError> {
        self.cache.check_run(&entries)?;
        self.appends = self.appends.saturating_add(1);
        for (entry, (_, bytes)) in entries.into_iter().zip(&records.entries) {
            self.cache.push(entry, *bytes, self.appends);
        }
        Ok(self.appends)
    }
}

impl<C: RaftTypeConfig> Shared<C> {
    pub(super) fn new(
        path: PathBuf,
        journal: Option<PathBuf>,
        ended_journals: u64,
        db: Database,
        state: State<C>,
    ) -> Self {
        Self {
            path,
            journal,
            ended_journals,
            progress: Mutex::default(),
            db: RwLock::new(Some(db)),
            is_closed: AtomicBool::new(false),
            state: Mutex::new(state),
            metrics: LogMetrics::new(),
            activity: LogActivity::default(),
            failure: OnceLock::new(),
        }
    }

    /// State of the log. Lock it only briefly.
    pub(super) fn state(&self) -> MutexGuard<'_, State<C>> {
        // No code panics in the middle of a state change.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Progress file, if the log has one.
    pub(super) fn progress(&self) -> MutexGuard<'_, Option<ProgressFile>> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the progress file, if the log has one.
    pub(super) fn with_progress(
        &self,
        change: impl FnOnce(&mut ProgressFile) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let changed = self.progress().as_mut().map_or(Ok(()), change);
        changed.map_err(|error| StoreError::from_redb(&progress_path(&self.path), redb::Error::Io(error)))
    }

    /// Removes the oldest entries from memory until at most `tail_bytes` remain, but only entries that redb has.
    pub(super) fn evict(&self, tail_bytes: usize) {
        let evicted = {
            let mut state = self.state();
            let in_redb = state.in_redb;
            state.cache.evict(in_redb, tail_bytes)
        };
        drop(evicted);
    }

    /// Takes the pending committed id if `queue` is empty: all entries up to it are then on disk or in the caller's
    /// batch. Otherwise returns the next queued operation.
    pub(super) fn take_committed(
        &self,
        queue: &Receiver<Queued<C>>,
    ) -> Result<Option<Option<Vec<u8>>>, Queued<C>> {
        let mut state = self.state();
        match queue.try_recv() {
            Ok(waiting) => Err(waiting),
            Err(_) => Ok(state.pending_committed.take()),
        }
    }

    /// Database; `None` once the store is closed.
    pub(super) fn db(&self) -> RwLockReadGuard<'_, Option<Database>> {
        self.db.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the database out for closing; later callers of [`Self::db`] get `None`.
    pub(super) fn take_db(&self) -> Option<Database> {
        // The next store of this log owns the file from now on.
        *self.progress() = None;
        self.is_closed.store(true, Ordering::SeqCst);
        self.db.write().unwrap_or_else(PoisonError::into_inner).take()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Size of the file; 0 if it cannot be measured.
    pub(super) fn file_bytes(&self) -> u64 {
        let file = rivven_disk::File::open(&self.path);
        file.and_then(|file| file.size()).unwrap_or(0)
    }

    /// Returns the free pages of the file to the file system. Reads of the file and transactions wait meanwhile.
    pub(super) fn compact(&self) -> Result<(), StoreError> {
        let mut guard = self.db.write().unwrap_or_else(PoisonError::into_inner);
        let Some(db) = guard.as_mut() else { return Ok(()) };
        catch_panic(&self.path, || match db.compact(CompactionMode::Balanced) {
            Err(CompactionError::Storage(error)) => Err(StoreError::from_redb(&self.path, error)),
            // The other errors change nothing, and the next purge tries again.
            Ok(_) | Err(_) => Ok(()),
        })
    }

    /// Removes the journal of a log that was closed. The log does not refer to it any more.
    pub(super) fn remove_journal(&self) {
        if let Some(journal) = &self.journal {
            drop(rivven_disk::remove(journal));
        }
    }

    /// Returns an error if the store has stopped.
    pub(super) fn check(&self) -> Result<(), StoreError> {
        match self.failure.get() {
            Some(cause) => Err(StoreError::Poisoned {
                cause: Arc::clone(cause),
            }),
            None => Ok(()),
        }
    }

    pub(super) fn failure(&self) -> Option<Arc<StoreError>> {
        self.failure.get().cloned()
    }

    /// Stops the store and returns the first error, which later errors do not replace.
    pub(super) fn fail(&self, error: StoreError) -> Arc<StoreError> {
        let cause = self.failure.get_or_init(|| {
            tracing::error!(path = %self.path.display(), code = error.code(), %error, "the log has stopped");
            LogMetrics::failed(error.code());
            Arc::new(error)
        });
        Arc::clone(cause)
    }

    /// Error for calls on a closed store.
    pub(super) fn closed(&self) -> StoreError {
        match self.check() {
            Err(poisoned) => poisoned,
            Ok(()) => StoreError::Closed {
                path: self.path.clone(),
            },
        }
    }

    /// Runs `change` in a transaction and commits it durably.
    pub(super) fn transact(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), StoreError> {
        let guard = self.db();
        let db = guard.as_ref().ok_or_else(|| StoreError::Closed {
            path: self.path.clone(),
        })?;
        catch_panic(&self.path, || transact(db, &self.path, change))
    }
}

/// Runs `change` in a transaction and commits it durably, with one sync (redb's default).
pub(super) fn transact(
    db: &Database,
    path: &Path,
    change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
) -> Result<(), StoreError> {
    let write = || -> Result<(), redb::Error> {
        let txn = db.begin_write()?;
        change(&txn)?;
        txn.commit()?;
        Ok(())
    };
    write().map_err(|error| StoreError::from_redb(path, error))
}

/// Runs redb code and converts a panic to an error; redb panics on some damaged pages.
///
/// Sound, because the store stops after an error: no code uses state that a panic has left inconsistent.
pub(super) fn catch_panic<T>(
    path: &Path,
    run: impl FnOnce() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .map(ToString::to_string)
            .or_else(|| panic.downcast_ref::<String>().cloned());
        Err(StoreError::Damaged {
            path: path.to_path_buf(),
            detail: format!("redb panicked: {}", text.as_deref().unwrap_or("no message")),
        })
    })
}
