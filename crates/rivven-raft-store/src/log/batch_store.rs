//! [`BatchStore`]: makes batches durable in the journal, and moves them to redb later.

use std::{io, sync::Arc, thread::JoinHandle};

use openraft::RaftTypeConfig;
use rivven_types::internal::ensure_invariant;
use tokio::time::Instant;

use super::{
    batch_bytes::BatchBytes,
    checkpoint::{Checkpoint, begin_journal, end_journal, put_journal},
    journal::{FIRST_BLOCKS, Frames, Journal, Share, max_journal_bytes},
    options::WriterMode,
    shared::Shared,
    tables::{LOG, apply},
};
use crate::error::StoreError;

/// Smallest file that is compacted unless the log is nearly empty.
/// A log under steady writes with a small state stays below it.
const MIN_COMPACTED_FILE_BYTES: u64 = 32 << 20;

/// A file is compacted if it is this many times as large as its entries. A fuller one is needed for the next writes.
const MIN_FILE_PER_LOG: u64 = 8;

/// Largest log whose file is compacted, because reads of the file wait while its pages are moved.
const MAX_COMPACTED_LOG_BYTES: u64 = 32 << 20;

/// Size of the entries up to which a log is nearly empty. A purge under steady writes leaves 8 MiB or more.
const NEARLY_EMPTY_BYTES: u64 = 512 << 10;

/// Size of redb's file and the journal together from which those of a nearly empty log shrink.
const MIN_SHRUNK_BYTES: u64 = 3 << 20;

/// Stores batches in the journal, or in redb if the log has no journal or the batch is too large for it.
pub(super) struct BatchStore<C: RaftTypeConfig> {
    shared: Arc<Shared<C>>,
    /// `None` until the first batch.
    journal: Option<Journal>,
    /// Checkpoint that runs in a thread of its own.
    running: Option<(Frames, JoinHandle<Result<(), StoreError>>)>,
    /// Whether the journal is to shrink after the running checkpoint.
    is_shrinking: bool,
    mode: WriterMode,
    tail_bytes: usize,
}

impl<C: RaftTypeConfig> BatchStore<C> {
    pub(super) const fn new(shared: Arc<Shared<C>>, mode: WriterMode, tail_bytes: usize) -> Self {
        Self {
            shared,
            journal: None,
            running: None,
            is_shrinking: false,
            mode,
            tail_bytes,
        }
    }

    /// Makes a batch durable, and records the progress. `appends` is the number of its newest append, if it has any,
    /// and `vote` the record of its last vote, if that is for another term or candidate than the vote before.
    pub(super) fn store(
        &mut self,
        batch: &mut BatchBytes,
        appends: Option<u64>,
        vote: Option<Vec<u8>>,
    ) -> Result<(), StoreError> {
        let _write = self.shared.activity.write();
        self.shrink_journal()?;
        self.make_durable(batch, appends)?;
        let extent = self.journal.as_ref().map(Journal::extent).unwrap_or_default();
        self.shared.with_progress(|file| {
            // Both are rare, and must survive a power cut.
            let is_urgent = vote.is_some() || extent.blocks != file.progress.journal.blocks;
            file.progress.journal = extent;
            if let Some(vote) = vote {
                file.progress.vote = vote;
            }
            self.shared.activity.answered(file.write())?;
            if is_urgent { file.sync() } else { Ok(()) }
        })
    }

    /// Starts to shrink the file if a purge has left it nearly empty. Otherwise the purge of an idle log would stay in
    /// the journal, and its space in the file.
    pub(super) fn reclaim(&mut self) -> Result<(), StoreError> {
        let file_bytes = self.shared.file_bytes();
        let Some(journal) = &self.journal else {
            return Ok(());
        };
        self.is_shrinking = self.is_nearly_empty() && file_bytes + journal.file_bytes() >= MIN_SHRUNK_BYTES;
        if file_bytes < MIN_COMPACTED_FILE_BYTES && !self.is_shrinking {
            return Ok(());
        }
        let _write = self.shared.activity.write();
        self.finish_checkpoint()?;
        let log_bytes = (file_bytes / MIN_FILE_PER_LOG).clamp(NEARLY_EMPTY_BYTES, MAX_COMPACTED_LOG_BYTES);
        let share = if self.is_shrinking {
            Share::All
        } else {
            Share::Nothing
        };
        self.start_checkpoint(share, Some(log_bytes))?;
        self.shrink_journal()
    }

    /// Whether [`Self::shrink_journal`] has to be called again.
    pub(super) const fn is_shrinking(&self) -> bool {
        self.is_shrinking
    }

    /// Cuts the journal back to its first size, once the checkpoint of [`Self::reclaim`] has ended. No write waits for that.
    pub(super) fn shrink_journal(&mut self) -> Result<(), StoreError> {
        if !self.is_shrinking
            || self
                .running
                .as_ref()
                .is_some_and(|(_, thread)| !thread.is_finished())
        {
            return Ok(());
        }
        self.is_shrinking = false;
        let file = self.journal.as_ref().map(|journal| Arc::clone(&journal.file));
        let Some(file) = file.filter(|file| file.blocks() > FIRST_BLOCKS && self.is_nearly_empty()) else {
            return Ok(());
        };
        self.empty_journal()?;
        let is_empty = self.journal.as_ref().is_some_and(Journal::is_empty);
        ensure_invariant(is_empty, "only an empty journal may shrink").map_err(|error| self.failed(error))?;
        // A journal that is shorter than the progress says counts as damaged.
        self.shared.with_progress(|file| {
            file.progress.journal.blocks = FIRST_BLOCKS;
            self.shared.activity.answered(file.write())?;
            file.sync()
        })?;
        file.shrink().map_err(|error| self.failed(error))
    }

    fn failed(&self, error: io::Error) -> StoreError {
        StoreError::from_redb(&self.shared.path, redb::Error::Io(error))
    }

    fn is_nearly_empty(&self) -> bool {
        let bytes = self.shared.state().cache.log_bytes();
        bytes.is_some_and(|bytes| bytes as u64 <= NEARLY_EMPTY_BYTES)
    }

    fn make_durable(&mut self, batch: &mut BatchBytes, appends: Option<u64>) -> Result<(), StoreError> {
        if self.journal.is_none() && self.shared.journal.is_some() {
            // The entries of the journal stay in memory.
            let max_bytes = max_journal_bytes(&self.shared.path).min(self.tail_bytes as u64);
            self.journal = Some(Journal::new(begin_journal(&self.shared)?, max_bytes));
        }
        if !self
            .journal
            .as_ref()
            .is_some_and(|journal| journal.accepts(batch))
        {
            self.empty_journal()?;
            let skip = |journal: &mut Journal| Ok((journal.file.id(), journal.skip(batch, appends)?));
            let next = self.journal.as_mut().map(skip).transpose();
            let next = next.map_err(|error| self.failed(error))?;
            self.shared.transact(|txn| {
                apply(txn, &mut txn.open_table(LOG)?, batch.changes(), None)?;
                next.map_or(Ok(()), |(id, next)| put_journal(txn, id, next))
            })?;
            self.shared.state().reach_redb(appends.unwrap_or_default());
            return Ok(());
        }
        while !self.write(batch, appends)? {
            // redb is slower than the callers, who have to wait.
            if self.running.is_none() {
                self.start_checkpoint(Share::OldestPart, None)?;
            }
            self.finish_checkpoint()?;
        }
        if self
            .running
            .as_ref()
            .is_some_and(|(_, thread)| thread.is_finished())
        {
            self.finish_checkpoint()?;
        }
        if self.running.is_none() && self.journal.as_ref().is_some_and(Journal::should_move) {
            self.start_checkpoint(Share::OldestPart, None)?;
        }
        Ok(())
    }

    /// Writes a batch to the journal. Returns `false` if the journal has no space for it.
    fn write(&mut self, batch: &mut BatchBytes, appends: Option<u64>) -> Result<bool, StoreError> {
        let begin = Instant::now();
        let written = self
            .journal
            .as_mut()
            .map_or(Ok(true), |journal| journal.write(batch, appends));
        if matches!(written, Ok(true)) {
            self.shared.metrics.synced(begin.elapsed());
        }
        written.map_err(|error| self.failed(error))
    }

    /// Starts to move frames to redb. Its file is then compacted if its entries have at most `compacts_up_to` bytes.
    fn start_checkpoint(&mut self, share: Share, compacts_up_to: Option<u64>) -> Result<(), StoreError> {
        let Some(journal) = &mut self.journal else {
            return Ok(());
        };
        let frames = journal.frames(share);
        let checkpoint = Checkpoint {
            shared: Arc::clone(&self.shared),
            file: Arc::clone(&journal.file),
            frames,
            purged: journal.purged_by(frames),
            tail_bytes: self.tail_bytes,
            compacts_up_to,
        };
        if self.mode == WriterMode::Thread {
            let thread = std::thread::Builder::new().name("rivven-raft-checkpoint".into());
            let thread = thread.spawn(move || checkpoint.run());
            self.running = Some((frames, thread.map_err(|error| self.failed(error))?));
            return Ok(());
        }
        checkpoint.run()?;
        journal.free(frames).map_err(|error| self.failed(error))
    }

    /// Waits for the running checkpoint, if there is one, and frees the space of its frames.
    fn finish_checkpoint(&mut self) -> Result<(), StoreError> {
        let (Some((frames, thread)), Some(journal)) = (self.running.take(), &mut self.journal) else {
            return Ok(());
        };
        let panicked = |_| {
            let error = io::Error::other("the thread that moves entries to redb panicked");
            Err(StoreError::from_redb(&self.shared.path, redb::Error::Io(error)))
        };
        thread.join().unwrap_or_else(panicked)?;
        journal.free(frames).map_err(|error| self.failed(error))
    }

    /// Moves all frames to redb.
    fn empty_journal(&mut self) -> Result<(), StoreError> {
        self.finish_checkpoint()?;
        if self.journal.as_ref().is_some_and(|journal| !journal.is_empty()) {
            self.start_checkpoint(Share::All, None)?;
            self.finish_checkpoint()?;
        }
        Ok(())
    }

    /// Moves all frames to redb and ends the journal, so that earlier releases can open the log. A store that has
    /// stopped writes nothing more, and leaves its journal to the next start.
    pub(super) fn close(&mut self) -> Result<(), StoreError> {
        self.finish_checkpoint()?;
        self.shared.check()?;
        match self.journal.take() {
            Some(mut journal) => end_journal(&self.shared, &mut journal),
            None => Ok(()),
        }
    }
}
