//! Reads of a `KvStore`: current state, old revisions, changes and leases.

use std::{cmp::Ordering, iter::from_fn};

use rivven_types::explain;

use crate::{KeyRange, KvEntry, KvStore, LeaseId, MAX_HISTORY_BYTES, MAX_HISTORY_EVENTS, history::Change};

/// Reason why a revision cannot be read or watched from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum KvReadError {
    /// The history before `oldest` was dropped. Read the current state and continue from its revision.
    Compacted {
        /// Oldest readable revision. Later changes can be watched.
        oldest: u64,
    },
    /// This node has not applied the revision yet. Retry later or read from another node.
    FutureRevision {
        /// Current revision of this node.
        current: u64,
    },
}

explain! {
    impl KvReadError -> &'static str {
        Self::Compacted { oldest } => COMPACTED("revisions before {oldest} are compacted")
            remedy(
                "read the current state and go on from there (the history has fixed limits of \
                 {MAX_HISTORY_EVENTS} changes and {} MiB)",
                MAX_HISTORY_BYTES >> 20,
            ),
        Self::FutureRevision { current } => FUTURE_REVISION("this node is at revision {current}")
            remedy("read later, or linearizably"),
    }
}

/// Change of one key.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct KvEvent {
    /// Revision of the change. Events with the same revision took effect together.
    pub revision: u64,
    /// The key.
    pub key: String,
    /// New entry; `None` if the key was removed.
    pub entry: Option<KvEntry>,
    /// Previous entry; `None` if the key did not exist.
    pub previous: Option<KvEntry>,
}

impl KvEvent {
    fn of(revision: u64, change: &Change) -> Self {
        Self {
            revision,
            key: (*change.key).to_owned(),
            entry: change.entry.as_deref().cloned(),
            previous: change.previous.as_deref().cloned(),
        }
    }
}

/// Changes in revision order, with the revision to continue from.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvChanges {
    /// The changes. Those of one revision are never split.
    pub events: Vec<KvEvent>,
    /// First revision that was not read.
    pub next: u64,
}

/// Position in the sequence of all changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ChangePosition {
    /// Revision of the next change.
    pub revision: u64,
    /// Number of changes of this revision to skip, counting keys of all ranges.
    pub skip: u64,
}

impl ChangePosition {
    /// Position before the first change of `revision`.
    pub const fn at(revision: u64) -> Self {
        Self { revision, skip: 0 }
    }
}

/// State of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct KvLease {
    /// Lease id.
    pub id: LeaseId,
    /// Time to live in milliseconds, restarted by a renewal.
    pub ttl_ms: u64,
    /// Expiry in log time; `None` until the next tick starts the time to live.
    pub ends_at_ms: Option<u64>,
    /// Number of attached keys.
    pub keys: usize,
    /// Milliseconds until the lease ends without a renewal, as of the last tick of log time, which comes every 500 ms.
    /// `None` from a node of release 0.1.5, and between the loading of a snapshot and the next tick.
    pub remaining_ms: Option<u64>,
}

impl KvStore {
    /// Returns the current entry of `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&KvEntry> {
        self.map.get(key).map(|slot| &*slot.entry)
    }

    /// Returns the entry of `key` at `revision`.
    ///
    /// The time grows with the number of later changes of the key.
    ///
    /// # Errors
    /// The revision is compacted or does not exist yet.
    pub fn get_at(&self, key: &str, revision: u64) -> Result<Option<&KvEntry>, KvReadError> {
        self.check_revision(revision)?;
        Ok(self.history.at(key, revision, self.get(key)))
    }

    /// Iterates over the keys with this prefix and their entries, in order.
    pub fn prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a KvEntry)> {
        self.range_from(prefix)
            .take_while(move |(key, _)| key.starts_with(prefix))
    }

    /// Iterates over the keys from `start` on and their entries, in order.
    pub fn range_from<'a>(&'a self, start: &str) -> impl Iterator<Item = (&'a str, &'a KvEntry)> + use<'a> {
        let entries = self.map.iter_from(|key| &**key < start);
        entries.map(|(key, slot)| (&**key, &*slot.entry))
    }

    /// Iterates over the keys of `range` and their entries, in order.
    pub fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a str, &'a KvEntry)> {
        self.range_from(range.start())
            .take_while(move |(key, _)| !range.is_before(key))
    }

    /// Iterates over the keys of `range` and their entries at `revision`, in order.
    ///
    /// The time grows with the number of keys, their later changes, and all removals kept in the history of
    /// the range.
    ///
    /// # Errors
    /// The revision is compacted or does not exist yet.
    pub fn range_at<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: u64,
    ) -> Result<impl Iterator<Item = (&'a str, &'a KvEntry)>, KvReadError> {
        self.check_revision(revision)?;
        let mut current = self.range(range).peekable();
        let mut removed = self.history.removed_since(range, revision).peekable();
        let keys = from_fn(move || {
            // For an equal key, the removal comes first: it belongs to the older entry.
            let first = match (current.peek(), removed.peek()) {
                (Some((key, _)), Some((gone, _))) => gone.cmp(key),
                (None, Some(_)) => Ordering::Less,
                (_, None) => Ordering::Greater,
            };
            if first == Ordering::Greater {
                let (key, entry) = current.next()?;
                return Some((key, self.history.back(key, Some(entry), revision)));
            }
            if first == Ordering::Equal {
                current.next();
            }
            let (key, at) = removed.next()?;
            Some((key, self.history.before(key, at, revision)))
        });
        Ok(keys.filter_map(|(key, entry)| Some((key, entry?))))
    }

    /// Returns changes of keys in `range`, starting with revision `from`.
    ///
    /// Reads about `limit` changes per call, including those of other keys, so that the time of a call is
    /// bounded. Continue at [`KvChanges::next`] until it is greater than [`Self::revision`].
    ///
    /// # Errors
    /// [`KvReadError::Compacted`] if changes from `from` on were dropped.
    pub fn changes(&self, range: &KeyRange, from: u64, limit: usize) -> Result<KvChanges, KvReadError> {
        if from <= self.history.oldest() {
            let oldest = self.history.oldest();
            return Err(KvReadError::Compacted { oldest });
        }
        let mut events = Vec::new();
        let mut seen = 0;
        let mut next = from;
        for (revision, indexes) in self.history.revisions_from(from) {
            if seen > 0 && seen + indexes.len() > limit {
                return Ok(KvChanges { events, next });
            }
            seen += indexes.len();
            next = revision + 1;
            let changes = self.history.changes(indexes);
            let inside = changes.filter(|change| range.contains(&change.key));
            events.extend(inside.map(|change| KvEvent::of(revision, change)));
        }
        Ok(KvChanges { events, next })
    }

    /// Same as [`Self::changes`], but may split the changes of one revision. `hold` returns whether an event
    /// still fits into the answer; the first event is always included.
    pub(crate) fn changes_part(
        &self,
        range: &KeyRange,
        from: ChangePosition,
        limit: usize,
        mut hold: impl FnMut(&KvEvent) -> bool,
    ) -> Result<(Vec<KvEvent>, ChangePosition), KvReadError> {
        let oldest = self.history.oldest();
        if from.revision <= oldest {
            return Err(KvReadError::Compacted { oldest });
        }
        let mut events = Vec::new();
        let mut position = from;
        let mut seen = 0;
        for (revision, indexes) in self.history.revisions_from(from.revision) {
            let skip = if revision == from.revision { from.skip } else { 0 };
            let skipped = usize::try_from(skip).unwrap_or(usize::MAX).min(indexes.len());
            let rest = indexes.start + skipped..indexes.end;
            for (skip, change) in (skip..).zip(self.history.changes(rest)) {
                position = ChangePosition { revision, skip };
                if seen >= limit {
                    return Ok((events, position));
                }
                seen += 1;
                if range.contains(&change.key) {
                    let event = KvEvent::of(revision, change);
                    if !hold(&event) && !events.is_empty() {
                        return Ok((events, position));
                    }
                    events.push(event);
                }
            }
            position = ChangePosition::at(revision + 1);
        }
        Ok((events, position))
    }

    /// Returns the state of a lease, unless it has ended.
    #[must_use]
    pub fn lease(&self, id: LeaseId) -> Option<KvLease> {
        let (lease, deadline) = self.leases.get(id)?;
        Some(KvLease {
            id,
            ttl_ms: deadline.ttl_ms,
            ends_at_ms: deadline.at_ms,
            keys: lease.keys,
            remaining_ms: self.leases.remaining_ms(deadline),
        })
    }

    /// Number of leases, including those of keys with a time to live.
    #[must_use]
    pub const fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Current revision: the number of revisions so far.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Oldest readable revision. Later changes can be watched.
    #[must_use]
    pub const fn oldest_revision(&self) -> u64 {
        self.history.oldest()
    }

    /// Size of the history, as [`MAX_HISTORY_BYTES`](crate::MAX_HISTORY_BYTES) limits it.
    #[must_use]
    pub const fn history_bytes(&self) -> usize {
        self.history.bytes()
    }

    /// Number of keys.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether the store has no keys.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    fn check_revision(&self, revision: u64) -> Result<(), KvReadError> {
        let oldest = self.oldest_revision();
        let current = self.revision;
        if revision < oldest {
            return Err(KvReadError::Compacted { oldest });
        }
        if revision > current {
            return Err(KvReadError::FutureRevision { current });
        }
        Ok(())
    }
}
