//! [`Tails`]: the batches that are in the journal and not yet in segments. No I/O happens here.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
};

use rivven_types::internal::ensure_invariant;

use super::file::Entry;
use crate::{Batch, store::Key};

/// Memory overhead of each batch, which is counted in addition to the batch's bytes.
const BATCH_OVERHEAD: usize = 160;

/// When a replica's unflushed batches take this much memory, they are flushed to its segments. Each flush costs a sync,
/// which is worthwhile at this size.
const RIPE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Tails {
    tails: BTreeMap<Key, Tail>,
    /// Entries for the next commit.
    staged: Vec<Entry>,
    /// `count` is the total number of entries that have been queued for a commit. `durable` is the number of those
    /// entries that are synced.
    count: u64,
    durable: u64,
    /// Number of the journal file to which commits are currently written.
    pub(super) file: u64,
    /// Memory that all unflushed batches take, in bytes.
    pub(super) bytes: usize,
    /// Journal files with a number below this should be removed soon, so that deleted batches do not stay on the disk.
    /// The limit lies just above the newest file that contains deleted batches. All older files must go too, because
    /// journal files can only be removed oldest first.
    pub(super) obsolete_below: u64,
}

/// Journal state of one replica: its batches that are not flushed to its segments yet, and the journal files that hold
/// its entries. A `Tail` without batches is still kept while any journal file may have an entry of the replica.
#[derive(Debug, Default)]
struct Tail {
    /// Sorted by offset. The batches are consecutive unless the journal is damaged.
    batches: VecDeque<Batch>,
    bytes: usize,
    /// Number of the oldest journal file that may be needed to recover `batches`. Older files can be removed without
    /// losing any of these batches.
    first_file: u64,
    /// Number of the newest journal file that may have an entry of the replica.
    last_file: u64,
    /// For each journal file, by number: the offset of the replica's first batch in that file. Includes flushed
    /// batches.
    first_offsets: BTreeMap<u64, u64>,
    /// Serial number of the last entry that was queued for this replica. [`Tails::count`] numbers the entries of all
    /// replicas in the order in which they are queued. Once `Tails::durable` has reached this number, all entries of
    /// this replica are durable.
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
    /// Applies an entry of the current journal file to the unflushed batches in memory. An entry with a batch adds that
    /// batch. A reset entry, which has no batch, removes all batches of its replica.
    ///
    /// If the replica already has a batch at the same offset, the new batch is ignored as a duplicate. It cannot be a
    /// different batch, because an offset is reused only after a reset entry.
    pub(super) fn apply(&mut self, Entry { key, batch }: Entry) {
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

    /// Updates the batches in memory with a new entry, and queues the entry for the next commit.
    pub(super) fn stage(&mut self, entry: Entry) {
        self.apply(entry.clone());
        self.count += 1;
        self.tails.entry(entry.key).or_default().ticket = self.count;
        self.staged.push(entry);
    }

    /// Adds the unflushed batches of a replica to the next commit again, so that they no longer depend on older journal
    /// files.
    pub(super) fn carry_over(&mut self, key: Key) {
        let batches = self.batches(key);
        self.remove_below(key, u64::MAX, self.file);
        batches
            .into_iter()
            .for_each(|batch| self.stage(Entry::of_batch(key, batch)));
    }

    /// Returns the queued entries, for a commit to the current journal file. They stay queued until [`Self::committed`]
    /// is called.
    pub(super) fn begin_commit(&mut self) -> io::Result<Vec<Entry>> {
        let is_complete = self.durable + self.staged.len() as u64 == self.count;
        ensure_invariant(is_complete, "each entry is either durable or queued for a commit")?;
        for Entry { key, batch } in &self.staged {
            let tail = self.tails.entry(*key).or_default();
            tail.last_file = self.file;
            if let Some(batch) = batch {
                tail.note_offset(self.file, batch);
            }
        }
        Ok(self.staged.clone())
    }

    pub(super) fn committed(&mut self, entries: usize) {
        self.staged.drain(..entries);
        self.durable += entries as u64;
    }

    /// Whether all journal entries of the replica `key` are durable. With `None`, checks the entries of all replicas.
    pub(super) fn is_durable(&self, key: Option<Key>) -> bool {
        let ticket = |key| self.tails.get(&key).map_or(0, |tail| tail.ticket);
        key.map_or(self.count, ticket) <= self.durable
    }

    /// Removes a replica's batches that end at or below `offset`. The caller guarantees that the remaining batches are
    /// in journal file number `file` or later.
    pub(super) fn remove_below(&mut self, key: Key, offset: u64, file: u64) {
        if let Some(tail) = self.tails.get_mut(&key) {
            let count = tail.batches.partition_point(|batch| batch.end() <= offset);
            let bytes: usize = tail.batches.drain(..count).map(|batch| memory(&batch)).sum();
            (tail.bytes, self.bytes) = (tail.bytes - bytes, self.bytes - bytes);
            debug_assert_eq!(
                tail.bytes == 0,
                tail.batches.is_empty(),
                "only unflushed batches count as memory"
            );
            tail.first_file = tail.first_file.max(file);
            tail.batches.shrink_to_fit();
        }
    }

    /// Call this after the journal files up to number `removed` were removed. Forgets the replicas that have no journal
    /// entries left.
    pub(super) fn forget(&mut self, removed: u64) {
        let is_needed =
            |tail: &Tail| !tail.batches.is_empty() || tail.last_file > removed || tail.ticket > self.durable;
        self.tails.retain(|_, tail| {
            tail.first_offsets.retain(|file, _| *file > removed);
            is_needed(tail)
        });
    }

    /// Marks as obsolete each journal file that contains a batch of the replica `key` below `offset`.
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

    /// Memory that the unflushed batches of these replicas take. This is an upper bound for the size of their journal
    /// entries.
    pub(super) fn bytes_of(&self, keys: &[Key]) -> u64 {
        let tails = keys.iter().filter_map(|key| self.tails.get(key));
        tails.map(|tail| tail.bytes as u64).sum()
    }

    /// Whether any journal file may have an entry of the replica.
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

    /// Returns the batch that contains `offset`, and the following batches as long as the total stays within
    /// `max_bytes`.
    pub(super) fn read(&self, key: Key, offset: u64, max_bytes: usize) -> Option<Vec<Batch>> {
        let batches = &self.tails.get(&key)?.batches;
        let first = batches.partition_point(|batch| batch.end() <= offset);
        batches.get(first).filter(|batch| batch.offset() <= offset)?;
        Some(Batch::first_within(batches.range(first..), max_bytes))
    }

    /// Returns the replicas that may still have unflushed batches in journal file number `file`, or in an older file.
    pub(super) fn needing(&self, file: u64) -> Vec<Key> {
        self.select(|tail| tail.first_file <= file)
    }

    /// Replicas whose unflushed batches have reached `RIPE_BYTES`, and so are worth a flush.
    pub(super) fn ripe(&self) -> Vec<Key> {
        self.select(|tail| tail.bytes >= RIPE_BYTES)
    }

    fn select(&self, is_wanted: impl Fn(&Tail) -> bool) -> Vec<Key> {
        let tails = self.tails.iter();
        let wanted = tails.filter(|(_, tail)| !tail.batches.is_empty() && is_wanted(tail));
        wanted.map(|(key, _)| *key).collect()
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::TopicId;

    use super::*;
    use crate::conformance::operation::batch;

    const KEY: Key = (TopicId(7), 3);

    fn commit(tails: &mut Tails) {
        let entries = tails.begin_commit().unwrap();
        tails.committed(entries.len());
    }

    #[test]
    fn a_replica_is_forgotten_only_after_its_reset_is_durable_and_that_file_is_removed() {
        let mut tails = Tails::default();
        tails.stage(Entry::of_batch(KEY, batch(0, 0, &[vec![1]])));
        commit(&mut tails);
        tails.file = 1;
        tails.stage(Entry::reset(KEY));
        tails.forget(0);
        assert!(!tails.is_durable(Some(KEY)));

        commit(&mut tails);
        tails.forget(0);
        assert!(tails.is_durable(Some(KEY)) && tails.has_entries(KEY));
        tails.forget(1);
        assert!(!tails.has_entries(KEY));
    }
}
