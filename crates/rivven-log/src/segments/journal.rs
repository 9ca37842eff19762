//! [`Journal`]: the write-ahead log of a store. It lets all replicas share one sync.
//!
//! A batch in the journal is durable. The batch also stays in memory until it is *flushed*, which means copied to the
//! segments of its replica. A journal file is removed once all its batches are flushed.

mod file;
mod list;
mod replay;
mod tails;
mod writer;

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{
        Arc, Mutex, PoisonError, RwLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use rivven_types::internal::{ensure_invariant, lock};

pub(crate) use self::replay::journaled;
use self::{file::Entry, replay::Replayed, tails::Tails, writer::Writer};
use super::{
    dir::{self, Root},
    format,
    frame::Prefix,
    log::{Log, end_after},
    reserve::reserved,
    state::State,
};
use crate::{Batch, Retention, StoredLog as _, store::Key};

/// When a journal file reaches this size, the next commit goes to a new file.
pub(super) const FILE_BYTES: u64 = 32 << 20;

/// If the journal has more files than this, the batches of the oldest file are flushed, so that the file can be
/// removed.
const MAX_FILES: usize = 4;

/// Default and highest value of [`Journal::max_bytes`].
pub(super) const MAX_BYTES: usize = 192 << 20;

/// Segments of an open replica. `None` once the replica is closed.
pub(super) type Files = RwLock<Option<Log>>;

/// Write-ahead log that the replicas of a store share. Lock order: `flushing`, [`Files`], `writer`, `tails`.
#[derive(Debug)]
pub(super) struct Journal {
    root: Arc<Root>,
    flushing: Mutex<Flushing>,
    /// Writer of the journal files, which is locked during a commit. The callers that wait for this lock all share the
    /// next commit.
    writer: Mutex<Writer>,
    tails: Mutex<Tails>,
    open: Mutex<BTreeMap<Key, Weak<Files>>>,
    /// Whether the disk has room for a second copy of all unflushed batches, plus a margin, in addition to its reserved
    /// space. While this is `false`, the journal accepts no appends.
    has_room: AtomicBool,
    /// Memory limit for unflushed batches. At the limit, appends bypass the journal and go straight to their segments.
    pub(super) max_bytes: AtomicUsize,
    pub(super) file_bytes: u64,
}

#[derive(Debug)]
struct Flushing {
    /// Replicas to flush.
    due: Vec<Key>,
    /// Number of replicas that are being flushed.
    running: usize,
    /// Number of the journal file to remove once the replicas in `due` are flushed.
    removes: Option<u64>,
    /// Journal files with a number below this are flushed and removed without delay. There are three causes:
    ///
    /// - The file was written before the last restart.
    /// - The file has disappeared from the disk.
    /// - The file contains batches that their replica has since removed.
    urgent_below: u64,
}

impl Journal {
    /// Opens and replays the journal of a store. If damage to the journal may have cost a replica its last records,
    /// marks that replica as incomplete.
    pub(super) fn open(root: Arc<Root>, salt: u64) -> io::Result<Self> {
        format::check(&root)?;
        let Replayed {
            ends,
            mut tails,
            mut lost_batches,
            has_lost_bytes,
        } = root.write_essential(|| Replayed::recover(root.path()))?;
        lost_batches
            .retain(|key, end| State::peek(&root.path_of(*key)).is_none_or(|state| state.end.offset < *end));
        let mut writer = Writer::new(file::dir_in(root.path()), ends, salt);
        if has_lost_bytes || !lost_batches.is_empty() {
            tracing::warn!(
                "the journal is damaged, or lacks a file; its other files are kept as `*.damaged`"
            );
            root.write_essential(|| writer.keep_files())?;
        }
        for key in lost_batches.into_keys() {
            root.write_essential(|| dir::set_incomplete(root.path(), key, true))?;
        }
        if has_lost_bytes {
            root.write_essential(|| dir::set_all_incomplete(root.path()))?;
            root.write_essential(|| writer.write_list())?;
        }
        tails.file = writer.current.number;
        let flushing = Flushing {
            due: Vec::new(),
            running: 0,
            removes: None,
            urgent_below: tails.file,
        };
        let journal = Self {
            root,
            flushing: Mutex::new(flushing),
            writer: Mutex::new(writer),
            tails: Mutex::new(tails),
            open: Mutex::default(),
            has_room: AtomicBool::new(false),
            max_bytes: AtomicUsize::new(MAX_BYTES),
            file_bytes: FILE_BYTES,
        };
        journal.check_room();
        Ok(journal)
    }

    /// Replicas that have unflushed batches in the journal.
    pub(super) fn replicas(&self) -> Vec<Key> {
        lock(&self.tails).needing(u64::MAX)
    }

    /// Registers the segments of a replica that is being opened. Also syncs the batches that the journal has for this
    /// replica. Returns a shared handle of the segments, and those batches.
    pub(super) fn attach(&self, key: Key, log: Log) -> io::Result<(Arc<Files>, Vec<Batch>)> {
        let end = log.offsets().end;
        lock(&self.tails).remove_below(key, end, 0);
        let mut batches = self.batches(key);
        if end_after(end, &batches).is_none() {
            if log.is_stored() || batches.first().is_some_and(|first| first.offset() == end) {
                let path = self.root.path_of(key);
                let message = format!(
                    "{} and the journal lack batches from offset {end} on, or later",
                    path.display()
                );
                return Err(io::Error::new(ErrorKind::InvalidData, message));
            }
            // The replica's directory was removed, or its very first batch is damaged. The journal still has the
            // replica's newest batches, but the records before them are gone. Discard those batches too, so that the
            // replica starts empty.
            self.root.prepare()?;
            dir::set_incomplete(self.root.path(), key, true)?;
            lock(&self.writer).keep_files()?;
            self.reset(key)?;
            batches.clear();
        }
        self.sync(Some(key))?;
        let files = Arc::new(RwLock::new(Some(log)));
        lock(&self.open).insert(key, Arc::downgrade(&files));
        Ok((files, batches))
    }

    /// Closes the segments of a replica, as soon as no flush uses them.
    pub(super) fn detach(&self, key: Key, files: &Files) {
        lock(&self.open).remove(&key);
        files.write().unwrap_or_else(PoisonError::into_inner).take();
    }

    /// Whether the segments or the state file of a replica are lost. Waits for a running flush of the replica, because
    /// a flush creates and removes files.
    ///
    /// Lost journal files do not count. Their unflushed batches are still in memory, and the next flush writes them to
    /// the segments.
    pub(super) fn has_lost_files(&self, key: Key) -> bool {
        let files = self.files(key);
        let log = (files.as_ref()).map(|files| files.read().unwrap_or_else(PoisonError::into_inner));
        match log.as_deref() {
            Some(Some(log)) if !log.is_stored() => self.root.check_place().is_err(),
            _ => self.root.has_lost_files(key),
        }
    }

    /// Adds batches to the next commit. If the memory limit is reached or the disk is nearly full, adds nothing and
    /// returns `false`.
    pub(super) fn append(&self, key: Key, batches: &[Batch]) -> bool {
        if !self.has_room.load(Relaxed) {
            return false;
        }
        let mut tails = lock(&self.tails);
        let fits = tails.bytes < self.max_bytes.load(Relaxed);
        if fits {
            batches
                .iter()
                .for_each(|batch| tails.stage(Entry::of_batch(key, batch.clone())));
        }
        fits
    }

    /// Durably invalidates all journal entries of a replica. Call it before other batches are written at the same
    /// offsets.
    pub(super) fn reset(&self, key: Key) -> io::Result<()> {
        let mut tails = lock(&self.tails);
        if tails.has_entries(key) {
            tails.stage(Entry::reset(key));
        }
        drop(tails);
        self.sync(Some(key))
    }

    /// Makes the journal entries of the replica `key` durable. With `None`, makes the entries of all replicas durable.
    pub(super) fn sync(&self, key: Option<Key>) -> io::Result<()> {
        if lock(&self.tails).is_durable(key) {
            return Ok(());
        }
        let mut writer = lock(&self.writer);
        let mut tails = lock(&self.tails);
        if tails.is_durable(key) {
            return Ok(());
        }
        ensure_invariant(
            tails.file == writer.current.number,
            "entries must be noted under the file that they are written to",
        )?;
        let entries = tails.begin_commit()?;
        drop(tails);
        if writer.position == 0 {
            self.root.prepare()?;
        }
        let position_before = writer.position;
        self.root.write_essential(|| writer.commit(&entries))?;
        let written = writer.position.saturating_sub(position_before);
        self.root.hidden_limit.count_written(written);
        lock(&self.tails).committed(entries.len());
        if writer.position >= self.file_bytes {
            self.roll(&mut writer);
        }
        self.check_room();
        Ok(())
    }

    pub(super) fn has_batches(&self, key: Key) -> bool {
        lock(&self.tails).has_batches(key)
    }

    pub(super) fn batches(&self, key: Key) -> Vec<Batch> {
        lock(&self.tails).batches(key)
    }

    /// Reads a replica's unflushed batches from `offset` on. Returns `None` if no unflushed batch contains `offset`.
    pub(super) fn read(&self, key: Key, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
        lock(&self.tails).read(key, offset, max_bytes)
    }

    /// Durably moves the batches of a replica from the journal to the replica's segments.
    pub(super) fn flush(&self, key: Key, log: &mut Log) -> io::Result<()> {
        let tails = lock(&self.tails);
        let batches = tails.batches(key);
        let file = tails.file;
        drop(tails);
        // A flush can only append batches that begin exactly where the segments end. If the batches begin elsewhere, an
        // earlier flush has failed partway, and the replica must be opened again.
        if let Some(end) = end_after(log.offsets().end, &batches).filter(|_| !batches.is_empty()) {
            log.add(&batches, true)?;
            log.sync()?;
            lock(&self.tails).remove_below(key, end, file);
        } else if !batches.is_empty() {
            return Err(io::Error::other(
                "an earlier write to the replica has failed; open it again",
            ));
        }
        Ok(())
    }

    /// Applies `retention` to the batches that a replica has in the journal. The replica's segments must be empty. The
    /// removed batches are never flushed, so they need no disk space.
    pub(super) fn trim(&self, key: Key, log: &mut Log, retention: Retention) -> io::Result<()> {
        let batches = self.batches(key);
        let mut left = Prefix::size_of(&batches);
        let removed = batches.iter().take_while(|batch| {
            left -= Prefix::size_of([*batch]);
            batch.end() <= retention.up_to
                && (left >= retention.keep_bytes || batch.time_ms() < retention.keep_from_ms)
        });
        let Some(end) = removed.last().map(Batch::end) else {
            return Ok(());
        };
        // If the disk is nearly full, free some space by deleting the ballast file, which exists only to reserve space.
        // No journal file can be removed until the batches that it still holds are flushed to the segments, and that
        // flush needs free space.
        self.root.release_ballast();
        if log.skip_to(end)? {
            lock(&self.tails).remove_below(key, end, 0);
        }
        Ok(())
    }

    /// Tells the journal that a replica has removed its batches below `offset`. Journal files that still contain such
    /// batches are then removed without delay.
    pub(super) fn note_removed(&self, key: Key, offset: u64) {
        lock(&self.tails).note_removed(key, offset);
    }

    /// Runs one step of the journal's cleanup. A step chooses the replicas to flush, flushes one replica, or removes
    /// one journal file. Returns whether the calling thread should run another step.
    pub(super) fn tidy(&self) -> io::Result<bool> {
        let mut flushing = lock(&self.flushing);
        if let Some(key) = flushing.due.pop() {
            flushing.running += 1;
            drop(flushing);
            if let Some(files) = self.files(key)
                && let Some(log) = &mut *files.write().unwrap_or_else(PoisonError::into_inner)
                && let Err(error) = self.flush(key, log)
            {
                let (topic, partition) = key;
                tracing::debug!(topic_id = topic.0, partition, %error, "the batches of a replica stay in the journal");
            }
            let mut flushing = lock(&self.flushing);
            flushing.running -= 1;
            return Ok(!flushing.due.is_empty() || flushing.removes.is_some());
        }
        if flushing.running > 0 {
            return Ok(false);
        }
        match flushing.removes.take() {
            Some(file) => self.remove(file),
            None => Ok(self.plan(&mut flushing)),
        }
    }

    /// Chooses the next replicas to flush. Returns whether there is anything to do.
    fn plan(&self, flushing: &mut Flushing) -> bool {
        debug_assert!(
            flushing.due.is_empty() && flushing.running == 0 && flushing.removes.is_none(),
            "a new plan must not replace an unfinished one"
        );
        self.check_room();
        let mut writer = lock(&self.writer);
        let Some(oldest) = writer.ends.keys().next().map(|name| name.number) else {
            return false;
        };
        if writer.has_lost_files() {
            flushing.urgent_below = writer.current.number + 1;
        }
        let tails = lock(&self.tails);
        let needing = tails.needing(oldest);
        let is_too_large = tails.bytes >= self.max_bytes.load(Relaxed);
        flushing.urgent_below = flushing.urgent_below.max(tails.obsolete_below);
        drop(tails);
        let is_urgent = oldest < flushing.urgent_below || is_too_large || !self.has_room.load(Relaxed);
        if !(needing.is_empty() || is_urgent || writer.ends.len() > MAX_FILES) {
            flushing.due = lock(&self.tails).ripe();
            return !flushing.due.is_empty();
        }
        if writer.current.number <= oldest.max(flushing.urgent_below - 1) {
            self.roll(&mut writer);
        }
        (flushing.due, flushing.removes) = (needing, Some(oldest));
        true
    }

    /// Removes the oldest journal file. The file may still have batches of a replica that could not be flushed, because
    /// the replica is closed or cannot be written. Such batches are first copied to the newest journal file.
    fn remove(&self, file: u64) -> io::Result<bool> {
        self.root.check_place()?;
        let free = self.root.space().map_or(u64::MAX, |space| space.free);
        let mut tails = lock(&self.tails);
        let stuck = tails.needing(file);
        // The unflushed batches must be copied to the newest journal file. If the disk has no room for that copy, keep
        // the old file for now.
        //
        // Trying anyway could block the journal, because a failed commit must succeed before any later commit can. The
        // node could then not even free space by deleting a replica, because a deletion also needs a commit.
        if !stuck.is_empty() && free < tails.bytes_of(&stuck) + Batch::MAX_BYTES as u64 {
            return Ok(false);
        }
        stuck.iter().for_each(|key| tails.carry_over(*key));
        drop(tails);
        // Sync all queued entries, even if this call has queued none. An earlier call may have queued batches for
        // copying to the newest journal file, and then failed before they were synced.
        self.sync(None)?;
        let is_unneeded = lock(&self.tails).needing(file).is_empty();
        ensure_invariant(
            is_unneeded,
            "a file with the only copy of a batch must not be removed",
        )?;
        // Remove the file without holding the writer lock, because freeing its blocks is slow and commits must
        // continue.
        //
        // Files must be removed oldest first. A reset entry invalidates the earlier entries of its replica, so it must
        // stay on the disk for as long as they do.
        let oldest = lock(&self.writer).release_oldest()?;
        oldest.map_or(Ok(()), |path| writer::remove(&path))?;
        lock(&self.writer).ends.pop_first();
        lock(&self.tails).forget(file);
        self.check_room();
        Ok(stuck.is_empty())
    }

    fn roll(&self, writer: &mut Writer) {
        writer.roll();
        lock(&self.tails).file = writer.current.number;
    }

    fn files(&self, key: Key) -> Option<Arc<Files>> {
        lock(&self.open).get(&key)?.upgrade()
    }

    pub(super) fn check_room(&self) {
        let bytes = lock(&self.tails).bytes as u64;
        let reserve = &self.root.reserve;
        reserve.unflushed.store(bytes, Relaxed);
        let has_room = self.root.space().is_none_or(|space| {
            let above_reserve = space.free.saturating_sub(reserve.bytes(space.size));
            above_reserve > reserved(space.size) + bytes
        });
        self.has_room.store(has_room, Relaxed);
    }
}

impl Drop for Journal {
    /// If another program has removed journal files, writes the unflushed batches to a new journal file.
    fn drop(&mut self) {
        let mut writer = lock(&self.writer);
        if !writer.has_lost_files() {
            return;
        }
        let files: Vec<u64> = writer.ends.keys().map(|name| name.number).collect();
        self.roll(&mut writer);
        drop(writer);
        if let Err(error) = files.into_iter().try_for_each(|file| self.remove(file).map(drop)) {
            tracing::warn!(%error, "cannot write the journal again, whose files were removed");
        }
    }
}
