//! History of the `KvStore`: recent changes with the previous and the new entry of each key.

mod link;
mod queue;

use std::{ops::Range, sync::Arc};

use self::queue::SharedQueue;
use crate::{
    KeyRange, KvEntry,
    shared_map::{SharedMap, heap::blocks},
};

/// Maximum number of changes in the history. Beyond it, the oldest revisions are dropped.
pub const MAX_HISTORY_EVENTS: usize = 100_000;

/// Size limit in bytes of the history, mainly previous values. Beyond it, the oldest revisions are dropped.
pub const MAX_HISTORY_BYTES: usize = 16 << 20;

/// Bytes counted per change in addition to key and previous value: the queue element (40), the numbers of the
/// previous entry (88) and allocator overhead.
///
/// A constant instead of `size_of`, so that replicas on all platforms drop the same revisions.
const CHANGE_BYTES: usize = 160;

/// Additional bytes counted per removal: its index entry, and the key, which only the history still holds.
const REMOVAL_BYTES: usize = 64;

/// Change of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Change {
    /// The revision.
    pub(super) at: u64,
    pub(super) key: Arc<str>,
    /// Previous entry; `None` if the key did not exist.
    pub(super) previous: Option<Arc<KvEntry>>,
    /// New entry; `None` if the key was removed.
    pub(super) entry: Option<Arc<KvEntry>>,
}

/// Size limits of the history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) changes: usize,
    pub(super) bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            changes: MAX_HISTORY_EVENTS,
            bytes: MAX_HISTORY_BYTES,
        }
    }
}

/// All changes since the oldest readable revision.
///
/// Changes are not indexed by key. The [`KvEntry::mod_revision`] of an entry leads to the change that wrote
/// it; the previous entry stored there leads to the change before, and so on. Only removals are indexed,
/// because no current entry leads to them. Recording a put therefore costs a single push to the queue.
///
/// The new entry of one change and the previous entry of the next share one allocation.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Sorted by revision, then by key. Every revision after `oldest` has at least one change.
    changes: SharedQueue<Change>,
    /// Changes that removed a key.
    removals: SharedMap<(Arc<str>, u64), ()>,
    /// Oldest readable revision. All later changes are in `changes`.
    oldest: u64,
    bytes: usize,
    limits: Limits,
    /// Newest revision with its keys, if it alone exceeds the limits. Not replicated.
    oversized: Option<(u64, Arc<[Arc<str>]>)>,
}

blocks!(Change, previous, entry, key);
blocks!(History, changes, removals, oversized);

impl History {
    pub(super) fn starting_at(oldest: u64, limits: Limits) -> Self {
        Self {
            oldest,
            limits,
            ..Self::default()
        }
    }

    /// Adds a change of the newest or the next revision. The changes of one revision must be added in key
    /// order. Call [`Self::limit`] afterwards.
    pub(super) fn record(&mut self, change: Change) {
        self.oversized = None;
        if change.entry.is_none() {
            self.index_removal(&change.key, change.at);
        }
        self.push(change);
    }

    /// Drops the oldest revisions until the history is within its limits.
    pub(super) fn limit(&mut self) {
        while self.changes.len() > self.limits.changes || self.bytes > self.limits.bytes {
            let Some(revision) = self.changes.front().map(|change| change.at) else {
                return;
            };
            if self.changes.back().is_some_and(|change| change.at == revision) {
                let keys = self
                    .changes(0..self.changes.len())
                    .map(|change| Arc::clone(&change.key));
                self.oversized = Some((revision, keys.collect()));
            }
            self.compact(revision);
        }
    }

    /// Drops all changes up to revision `oldest`, which stays readable.
    pub(super) fn compact(&mut self, oldest: u64) {
        while self.changes.front().is_some_and(|change| change.at <= oldest) {
            let Some(change) = self.changes.pop_front() else {
                break;
            };
            self.bytes -= change_bytes(&change);
            if change.entry.is_none() && self.removals.remove(&(change.key, change.at)).is_some() {
                self.bytes -= REMOVAL_BYTES;
            }
        }
        self.oldest = self.oldest.max(oldest);
    }

    pub(super) const fn oldest(&self) -> u64 {
        self.oldest
    }

    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keys of `revision`, if it is the newest one and was too large to be kept.
    pub(super) fn oversized(&self, revision: u64) -> Option<&[Arc<str>]> {
        let (at, keys) = self.oversized.as_ref()?;
        (*at == revision).then_some(keys)
    }

    /// Returns the entry of `key` at `revision`, given its current entry.
    pub(super) fn at<'a>(
        &'a self,
        key: &str,
        revision: u64,
        current: Option<&'a KvEntry>,
    ) -> Option<&'a KvEntry> {
        let removed = self
            .removals
            .iter_from(|(name, at)| (&**name, *at) <= (key, revision));
        match removed.map(|(removal, ())| removal).next() {
            Some((name, at)) if &**name == key => self.before(key, *at, revision),
            Some(_) | None => self.back(key, current, revision),
        }
    }

    /// Returns the entry of `key` at `revision`, which must be before the change at revision `changed`.
    pub(super) fn before(&self, key: &str, changed: u64, revision: u64) -> Option<&KvEntry> {
        self.back(key, self.find(key, changed)?.previous.as_deref(), revision)
    }

    /// Returns the entry of `key` at `revision`, given a later one. The key must not have been removed in
    /// between.
    pub(super) fn back<'a>(
        &'a self,
        key: &str,
        mut entry: Option<&'a KvEntry>,
        revision: u64,
    ) -> Option<&'a KvEntry> {
        // Terminates because the previous entry of a change is always older than the change.
        while let Some(newer) = entry.filter(|entry| entry.mod_revision > revision) {
            let change = self.find(key, newer.mod_revision)?;
            entry = change.previous.as_deref();
        }
        entry
    }

    /// Returns the keys of `range` that were removed after `revision`, sorted, each with its first removal.
    pub(super) fn removed_since<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> impl Iterator<Item = (&'a str, u64)> {
        let mut last: Option<&str> = None;
        self.removals
            .iter_from(|(key, _)| &**key < range.start())
            .map(|((key, at), ())| (&**key, *at))
            .take_while(|(key, _)| !range.is_before(key))
            .filter(move |(key, at)| *at > revision && last.replace(key) != Some(key))
    }

    /// Iterates over the revisions from `from` on, each with the index range of its changes.
    pub(super) fn revisions_from(&self, from: u64) -> impl Iterator<Item = (u64, Range<usize>)> {
        let last = self.changes.back().map_or(0, |change| change.at);
        let revisions = from.max(self.oldest.saturating_add(1))..=last;
        revisions.scan(self.up_to(from.saturating_sub(1)), |start, revision| {
            let indexes = *start..self.up_to(revision);
            *start = indexes.end;
            Some((revision, indexes))
        })
    }

    pub(super) fn changes(&self, indexes: Range<usize>) -> impl Iterator<Item = &Change> {
        self.changes.range(indexes)
    }

    fn push(&mut self, change: Change) {
        self.bytes += change_bytes(&change);
        self.changes.push_back(change);
    }

    fn index_removal(&mut self, key: &Arc<str>, at: u64) {
        self.removals.insert((Arc::clone(key), at), ());
        self.bytes += REMOVAL_BYTES;
    }

    /// Finds the change of `key` at `revision`.
    fn find(&self, key: &str, revision: u64) -> Option<&Change> {
        let indexes = self.up_to(revision.checked_sub(1)?)..self.up_to(revision);
        let index = self.changes.partition_point(indexes, |change| &*change.key < key);
        let change = self.changes.get(index)?;
        (change.at == revision && &*change.key == key).then_some(change)
    }

    /// Number of stored changes up to and including `revision`.
    fn up_to(&self, revision: u64) -> usize {
        let len = self.changes.len();
        let last = self.changes.back().map_or(0, |change| change.at);
        if revision <= self.oldest || revision >= last {
            return if revision <= self.oldest { 0 } else { len };
        }
        // Every revision has at least one change, which narrows the search. With exactly one change per
        // revision, a single index remains.
        let count = |revisions: u64| usize::try_from(revisions).unwrap_or(len).min(len);
        let indexes = count(revision - self.oldest)..len - count(last - revision);
        self.changes
            .partition_point(indexes, |change| change.at <= revision)
    }
}

fn change_bytes(change: &Change) -> usize {
    let value = change.previous.as_ref().map_or(0, |entry| entry.value.len());
    change.key.len() + value + CHANGE_BYTES
}
