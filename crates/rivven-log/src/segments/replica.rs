//! [`Replica`]: the segments of an open replica, followed by its batches in the journal.

use std::{
    io::{self, ErrorKind},
    ops::Range,
    sync::{
        Arc, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use super::{
    frame::Prefix,
    journal::{Files, Journal},
    log::{Log, end_after, not_continued},
};
use crate::{Batch, Retention, StoredLog, store::Key};

/// An append of at least this size bypasses the journal, and goes straight to the segments. The replica's earlier
/// batches must first be flushed from the journal, which costs an extra sync. For a large append, that cost is worth
/// paying.
const LARGE_APPEND_BYTES: u64 = 256 << 10;

#[derive(Debug)]
pub(super) struct Replica {
    key: Key,
    journal: Arc<Journal>,
    files: Arc<Files>,
    /// Offset range of the whole replica, which covers both its segments and its batches in the journal.
    ///
    /// This range and `size` are cached here, so that an append to the journal need not lock the segments. The append
    /// would otherwise have to wait for a flush, which holds that lock.
    offsets: Range<u64>,
    size: u64,
    /// Whether the segments have batches that are not synced.
    is_unsynced: AtomicBool,
}

impl Replica {
    pub(super) fn open(key: Key, journal: Arc<Journal>, log: Log) -> io::Result<Self> {
        let Range { start, end } = log.offsets();
        let size = log.size();
        let (files, batches) = journal.attach(key, log)?;
        Ok(Self {
            key,
            journal,
            files,
            offsets: start..batches.last().map_or(end, Batch::end),
            size: size + Prefix::size_of(&batches),
            is_unsynced: AtomicBool::new(false),
        })
    }

    fn inspect<T>(&self, work: impl FnOnce(&Log) -> io::Result<T>) -> io::Result<T> {
        let log = self.files.read().unwrap_or_else(PoisonError::into_inner);
        work(log.as_ref().ok_or(ErrorKind::NotConnected)?)
    }

    /// Runs `work` with exclusive access to the segments, and then updates the cached `offsets` and `size`.
    fn change(&mut self, work: impl FnOnce(&mut Log, &Journal, Key) -> io::Result<()>) -> io::Result<()> {
        let mut log = self.files.write().unwrap_or_else(PoisonError::into_inner);
        let log = log.as_mut().ok_or(ErrorKind::NotConnected)?;
        let done = work(log, &self.journal, self.key);
        let Range { start, end } = log.offsets();
        let batches = self.journal.batches(self.key);
        self.offsets = start..batches.last().map_or(end, Batch::end);
        self.size = log.size() + Prefix::size_of(&batches);
        done
    }

    fn append_to_segments(&mut self, batches: &[Batch]) -> io::Result<()> {
        self.is_unsynced.store(true, Relaxed);
        self.change(|log, journal, key| {
            journal.flush(key, log)?;
            log.append(batches)
        })
    }

    fn sync_segments(&self) -> io::Result<()> {
        if self.is_unsynced.load(Relaxed) {
            self.inspect(Log::sync)?;
            self.is_unsynced.store(false, Relaxed);
        }
        Ok(())
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        self.journal.detach(self.key, &self.files);
    }
}

impl StoredLog for Replica {
    fn offsets(&self) -> Range<u64> {
        self.offsets.clone()
    }

    fn size(&self) -> u64 {
        self.size
    }

    /// Normally appends directly to the segments, so that the records are not written twice (to the journal, and later
    /// to the segments). A small append goes to the journal instead if the replica already has unflushed batches there.
    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        match self.journal.has_batches(self.key) && Prefix::size_of(batches) < LARGE_APPEND_BYTES {
            true => self.append_shared(batches),
            false => self.append_to_segments(batches),
        }
    }

    fn append_shared(&mut self, batches: &[Batch]) -> io::Result<()> {
        let end = end_after(self.offsets.end, batches).ok_or_else(not_continued)?;
        // Sync the segments first. Otherwise a power cut could leave a gap between the segments and the batches in the
        // journal.
        self.sync_segments()?;
        if !self.journal.append(self.key, batches) {
            return self.append_to_segments(batches);
        }
        (self.offsets.end, self.size) = (end, self.size + Prefix::size_of(batches));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_segments()?;
        self.journal.sync(Some(self.key))
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        match self.journal.read(self.key, offset, max_bytes) {
            Some(batches) => Ok(batches),
            None => self.inspect(|log| log.read(offset, max_bytes)),
        }
    }

    fn damage_at(&self, offset: u64) -> io::Result<Range<u64>> {
        self.inspect(|log| log.damage_at(offset))
    }

    fn patch(&mut self, batches: &[Batch]) -> io::Result<()> {
        self.change(|log, _, _| log.patch(batches))
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        if offset == self.offsets.end {
            return Ok(());
        }
        self.change(|log, journal, key| {
            journal.flush(key, log)?;
            journal.reset(key)?;
            log.truncate(offset)
        })
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        self.change(|log, journal, key| {
            journal.note_removed(key, u64::MAX);
            journal.reset(key)?;
            log.clear(offset)
        })
    }

    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        self.change(|log, journal, key| {
            let start = log.offsets().start;
            log.trim(retention)?;
            if log.offsets().is_empty() {
                journal.trim(key, log, retention)?;
            }
            if log.offsets().start > start {
                journal.note_removed(key, log.offsets().start);
            }
            Ok(())
        })
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        self.inspect(Log::checkpoint)
    }

    /// Saves a checkpoint. Also flushes the replica's batches from the journal, so that the journal of an idle store
    /// becomes empty.
    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.change(|log, journal, key| match journal.flush(key, log) {
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error),
            Ok(()) | Err(_) => log.save_checkpoint(bytes),
        })
    }
}
