//! [`Tails`]: the batches that are in the journal and not yet in segments. No I/O happens here.

use std::collections::{BTreeMap, VecDeque};

use super::file::{Entry, Key};
use crate::Batch;

/// Memory that a batch takes besides its bytes.
const BATCH_OVERHEAD: usize = 160;

/// Size from which a tail is worth a sync of its own.
const RIPE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Tails {
    tails: BTreeMap<Key, Tail>,
    /// Entries for the next commit.
    staged: Vec<Entry>,
    /// Number of entries that were ever staged, and of those that are durable.
    count: u64,
    durable: u64,
    /// Number of the file that takes commits.
    pub(super) file: u64,
    /// Memory of all batches.
    pub(super) bytes: usize,
    /// Files below this number have batches that were removed from their replica, or come before such a file.
    pub(super) obsolete_below: u64,
}

/// Last batches of a replica. It exists as long as a file may have an entry of the replica.
#[derive(Debug, Default)]
struct Tail {
    /// Ascending; consecutive unless the journal is damaged.
    batches: VecDeque<Batch>,
    bytes: usize,
    /// No file before this one has the only copy of one of the batches.
    first_file: u64,
    /// No file after this one has an entry of the replica.
    last_file: u64,
    /// Offset of the first batch of the replica in each file, flushed or not.
    first_offsets: BTreeMap<u64, u64>,
    /// Value of [`Tails::count`] after the last entry.
    ticket: u64,
}

impl Tail {
    fn note_offset(&mut self, file: u64, batch: &Batch) {
        let first = self.first_offsets.entry(file).or_insert(u64::MAX);
        *first = batch.offset().min(*first);
    }
}

fn memory(batch: &Batch) -> usize {
    batch.bytes().len() + BATCH_OVERHEAD
}

impl Tails {
    /// Applies an entry of the current file. A batch may be repeated, but only a reset changes the one at an offset.
    pub(super) fn apply(&mut self, (key, batch): Entry) {
        let Some(batch) = batch else {
            return self.remove_below(key, u64::MAX, self.file);
        };
        let tail = self.tails.entry(key).or_default();
        if tail.batches.is_empty() {
            tail.first_file = self.file;
        }
        tail.last_file = self.file;
        tail.note_offset(self.file, &batch);
        let is_before = |known: &Batch| known.offset() < batch.offset();
        let at = match tail.batches.back().is_none_or(is_before) {
            true => tail.batches.len(),
            false => tail.batches.partition_point(is_before),
        };
        if at == tail.batches.len()
            || tail
                .batches
                .get(at)
                .is_some_and(|next| next.offset() != batch.offset())
        {
            (tail.bytes, self.bytes) = (tail.bytes + memory(&batch), self.bytes + memory(&batch));
            tail.batches.insert(at, batch);
        }
    }

    /// Applies a new entry, and adds it to the next commit.
    pub(super) fn stage(&mut self, entry: Entry) {
        self.apply(entry.clone());
        self.count += 1;
        self.tails.entry(entry.0).or_default().ticket = self.count;
        self.staged.push(entry);
    }

    /// Stages the batches of a replica again, so that no earlier file is needed for them.
    pub(super) fn carry_over(&mut self, key: Key) {
        let batches = self.batches(key);
        self.remove_below(key, u64::MAX, self.file);
        batches
            .into_iter()
            .for_each(|batch| self.stage((key, Some(batch))));
    }

    /// Entries for a commit to the current file. They stay staged until [`Self::committed`].
    pub(super) fn begin_commit(&mut self) -> Vec<Entry> {
        for (key, batch) in &self.staged {
            let tail = self.tails.entry(*key).or_default();
            tail.last_file = self.file;
            if let Some(batch) = batch {
                tail.note_offset(self.file, batch);
            }
        }
        self.staged.clone()
    }

    pub(super) fn committed(&mut self, entries: usize) {
        self.staged.drain(..entries);
        self.durable += entries as u64;
    }

    /// Whether all entries of a replica are durable; those of all replicas for `None`.
    pub(super) fn is_durable(&self, key: Option<Key>) -> bool {
        let ticket = |key| self.tails.get(&key).map_or(0, |tail| tail.ticket);
        key.map_or(self.count, ticket) <= self.durable
    }

    /// Removes the batches that end at or below `offset`. The others are in `file` or later.
    pub(super) fn remove_below(&mut self, key: Key, offset: u64, file: u64) {
        if let Some(tail) = self.tails.get_mut(&key) {
            let count = tail.batches.partition_point(|batch| batch.end() <= offset);
            let bytes: usize = tail.batches.drain(..count).map(|batch| memory(&batch)).sum();
            (tail.bytes, self.bytes) = (tail.bytes - bytes, self.bytes - bytes);
            tail.first_file = tail.first_file.max(file);
            tail.batches.shrink_to_fit();
        }
    }

    /// Forgets the replicas whose entries have gone with the files up to `removed`.
    pub(super) fn forget(&mut self, removed: u64) {
        let is_needed =
            |tail: &Tail| !tail.batches.is_empty() || tail.last_file > removed || tail.ticket > self.durable;
        self.tails.retain(|_, tail| {
            tail.first_offsets.retain(|file, _| *file > removed);
            is_needed(tail)
        });
    }

    /// Marks the files as obsolete that have batches of a replica below `offset`.
    pub(super) fn note_removed(&mut self, key: Key, offset: u64) {
        let mut files = self
            .tails
            .get(&key)
            .into_iter()
            .flat_map(|tail| &tail.first_offsets);
        if let Some((file, _)) = files.rfind(|(_, first)| **first < offset) {
            self.obsolete_below = self.obsolete_below.max(file + 1);
        }
    }

    /// Memory of the batches of these replicas, which exceeds the size of their entries.
    pub(super) fn bytes_of(&self, keys: &[Key]) -> u64 {
        let tails = keys.iter().filter_map(|key| self.tails.get(key));
        tails.map(|tail| tail.bytes as u64).sum()
    }

    /// Whether a file may have an entry of the replica.
    pub(super) fn has_entries(&self, key: Key) -> bool {
        self.tails.contains_key(&key)
    }

    pub(super) fn has_batches(&self, key: Key) -> bool {
        self.tails.get(&key).is_some_and(|tail| !tail.batches.is_empty())
    }

    pub(super) fn batches(&self, key: Key) -> Vec<Batch> {
        let tail = self.tails.get(&key);
        tail.into_iter().flat_map(|tail| &tail.batches).cloned().collect()
    }

    /// Batch that contains `offset`, and those that follow while all have at most `max_bytes`.
    pub(super) fn read(&self, key: Key, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
        let batches = &self.tails.get(&key)?.batches;
        let first = batches.partition_point(|batch| batch.end() <= offset);
        batches.get(first).filter(|batch| batch.offset() <= offset)?;
        Some(Batch::first_within(batches.range(first..), max_bytes))
    }

    /// Replicas with batches for which a file up to `file` is needed.
    pub(super) fn needing(&self, file: u64) -> Vec<Key> {
        self.select(|tail| tail.first_file <= file)
    }

    /// Replicas with many batches.
    pub(super) fn ripe(&self) -> Vec<Key> {
        self.select(|tail| tail.bytes >= RIPE_BYTES)
    }

    fn select(&self, is_wanted: impl Fn(&Tail) -> bool) -> Vec<Key> {
        let tails = self.tails.iter();
        let wanted = tails.filter(|(_, tail)| !tail.batches.is_empty() && is_wanted(tail));
        wanted.map(|(key, _)| *key).collect()
    }
}
