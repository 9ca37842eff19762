//! Writer of one revision: collects all changes of a command and commits them together.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{
    KeyRange, KvEntry, KvOp, KvOpResult, KvStore, LeaseId, Lifetime, Refusal,
    history::Change,
    lease::{self, MAX_LEASE_KEYS, MAX_LEASES},
    owner::{OwnerId, Slot, key_bytes},
};

/// Maximum number of keys that one command deletes by ranges. The response says whether keys are left.
pub const MAX_DELETED_KEYS: usize = 10_000;

/// Size limit in bytes of keys and values that the reads of one transaction return.
pub const MAX_TXN_READ_BYTES: usize = 2 << 20;

/// Bytes counted per read entry in addition to key and value.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// Applies the changes of one new revision. No method can fail: the caller has validated all leases with
/// [`check_lifetimes`].
pub(super) struct Writer<'a> {
    store: &'a mut KvStore,
    revision: u64,
    changed: Changed,
    /// Key leases that have lost their key. They end with the revision, unless a later put has named them again.
    vacated: Vec<LeaseId>,
    deletable: usize,
    readable: usize,
}

/// Changes of the revision in the order of execution. A single change, the most common case, needs no
/// allocation.
#[derive(Default)]
struct Changed {
    first: Option<Change>,
    others: Vec<Change>,
}

impl Changed {
    fn push(&mut self, change: Change) {
        match &self.first {
            None => self.first = Some(change),
            Some(_) => self.others.push(change),
        }
    }

    /// Merges the changes per key: the previous entry of the first change and the new entry of the last.
    /// Sorted by key.
    fn by_key(self) -> impl Iterator<Item = Change> {
        let mut first = self.first;
        let mut all = self.others;
        if !all.is_empty() {
            all.extend(first.take());
            all.rotate_right(1);
            // The sort is stable, so the changes of one key stay in order.
            all.sort_by(|a, b| a.key.cmp(&b.key));
            all.dedup_by(|later, earlier| {
                let same = later.key == earlier.key;
                if same {
                    earlier.entry = later.entry.take();
                }
                same
            });
            // A key that was created and removed in the same revision leaves no change.
            all.retain(|change| change.previous.is_some() || change.entry.is_some());
        }
        first.into_iter().chain(all)
    }
}

impl<'a> Writer<'a> {
    pub(super) fn new(store: &'a mut KvStore) -> Self {
        let revision = store.revision + 1;
        Self {
            store,
            revision,
            changed: Changed::default(),
            vacated: Vec::new(),
            deletable: MAX_DELETED_KEYS,
            readable: MAX_TXN_READ_BYTES,
        }
    }

    /// Deletes the keys of leases that have expired by `now_ms`, and stops after about `limit` keys.
    pub(super) fn expire(&mut self, now_ms: u64, limit: usize) {
        let urgent_first = self.store.separates_key_leases;
        self.deletable = limit;
        while self.deletable > 0
            && let Some(lease) = self.store.leases.next_expired(now_ms, urgent_first)
            && self.store.end_lease(lease).is_some()
        {
            self.delete_leased(lease);
        }
    }

    /// Commits the revision if anything changed. Returns the store's current revision.
    pub(super) fn finish(self) -> u64 {
        let Self {
            store,
            revision,
            changed,
            vacated,
            ..
        } = self;
        for lease in vacated {
            if store.leases.is_unused(lease) {
                store.end_lease(lease);
            }
        }
        for change in changed.by_key() {
            store.revision = revision;
            store.history.record(change);
        }
        store.history.limit();
        store.revision
    }

    /// Puts a key. Returns its previous `mod_revision` and its new lease.
    pub(super) fn put(
        &mut self,
        key: &str,
        value: Bytes,
        lifetime: Lifetime,
    ) -> (Option<u64>, Option<LeaseId>) {
        let lease = match lifetime {
            Lifetime::Unlimited => None,
            Lifetime::Lease(lease) => Some(lease),
            Lifetime::Ttl(ttl_ms) => {
                let owner = self.store.owners.granted(true);
                Some(self.store.leases.grant(ttl_ms, true, owner))
            }
            Lifetime::Keep => self.store.get(key).and_then(|entry| entry.lease),
        };
        let revision = self.revision;
        let owners = &mut self.store.owners;
        let (previous, (key, entry)) = self.store.map.put(key, |key, previous| {
            let owner = owners.put(key_bytes(key, &value), previous.map(|slot| counted(key, slot)));
            let (create_revision, version) = match previous.map(|slot| &slot.entry) {
                Some(entry) if entry.mod_revision == revision => (entry.create_revision, entry.version),
                Some(entry) => (entry.create_revision, entry.version + 1),
                None => (revision, 1),
            };
            let entry = Arc::new(KvEntry {
                value,
                create_revision,
                mod_revision: revision,
                version,
                lease,
            });
            let slot = Slot {
                entry: Arc::clone(&entry),
                owner,
            };
            (slot, (Arc::clone(key), entry))
        });
        let previous = previous.map(|slot| slot.entry);
        let replaced = previous.as_ref().map(|entry| entry.mod_revision);
        let earlier = previous.as_ref().and_then(|entry| entry.lease);
        if earlier != lease {
            self.detach_lease(&key, earlier);
            if let Some(lease) = lease {
                self.store.leases.attach(lease, &key);
            }
        }
        self.changed.push(Change {
            at: revision,
            key,
            previous,
            entry: Some(entry),
        });
        (replaced, lease)
    }

    /// Deletes a key. Returns its previous `mod_revision`.
    pub(super) fn delete(&mut self, key: &str) -> Option<u64> {
        let (key, slot) = self.store.map.remove_entry(key)?;
        let (owner, bytes) = counted(&key, &slot);
        self.store.owners.removed(owner, bytes);
        let previous = slot.entry;
        let replaced = previous.mod_revision;
        self.detach_lease(&key, previous.lease);
        self.changed.push(Change {
            at: self.revision,
            key,
            previous: Some(previous),
            entry: None,
        });
        Some(replaced)
    }

    /// Deletes the keys of a range. Returns their number, and whether keys are left.
    pub(super) fn delete_range(&mut self, range: &KeyRange) -> (u32, bool) {
        let parts = match self.store.spares_own_keys {
            true => range.deletable_parts(),
            false => vec![range.clone()],
        };
        let entries = parts.iter().flat_map(|part| self.store.range(part));
        let keys = entries.map(|(key, _)| key.to_owned());
        let mut keys: Vec<String> = keys.take(self.deletable.saturating_add(1)).collect();
        let more = keys.len() > self.deletable;
        keys.truncate(self.deletable);
        self.deletable -= keys.len();
        for key in &keys {
            self.delete(key);
        }
        (u32::try_from(keys.len()).unwrap_or(u32::MAX), more)
    }

    /// Deletes the keys of an ended lease. Returns their number.
    pub(super) fn delete_leased(&mut self, lease: LeaseId) -> u32 {
        let keys: Vec<Arc<str>> = self.store.leases.keys(lease).cloned().collect();
        for key in &keys {
            self.delete(key);
        }
        self.deletable = self.deletable.saturating_sub(keys.len());
        u32::try_from(keys.len()).unwrap_or(u32::MAX)
    }

    /// Executes one operation of a transaction.
    pub(super) fn op(&mut self, op: KvOp) -> KvOpResult {
        match op {
            KvOp::Put { key, value, lifetime } => {
                let (previous, lease) = self.put(&key, value, lifetime);
                KvOpResult::Written { previous, lease }
            }
            KvOp::Delete { key } => {
                let deleted = u32::from(self.delete(&key).is_some());
                let more = false;
                KvOpResult::Deleted { deleted, more }
            }
            KvOp::DeleteRange { range } => {
                let (deleted, more) = self.delete_range(&range);
                KvOpResult::Deleted { deleted, more }
            }
            KvOp::Range { range, limit } => self.read(&range, limit),
        }
    }

    fn read(&mut self, range: &KeyRange, limit: u32) -> KvOpResult {
        let mut entries = Vec::new();
        let mut more = false;
        for (key, entry) in self.store.range(range) {
            let bytes = key.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES;
            more = entries.len() >= limit as usize || bytes > self.readable;
            if more {
                break;
            }
            self.readable -= bytes;
            entries.push((key.to_owned(), entry.clone()));
        }
        KvOpResult::Range { entries, more }
    }

    /// Detaches a key from its previous lease.
    fn detach_lease(&mut self, key: &Arc<str>, lease: Option<LeaseId>) {
        if let Some(lease) = lease
            && self.store.leases.detach(lease, key)
        {
            self.vacated.push(lease);
        }
    }
}

/// Owner of a key, and the bytes that it counts for.
fn counted(key: &str, slot: &Slot) -> (OwnerId, u64) {
    (slot.owner, key_bytes(key, &slot.entry.value))
}

/// Checks that the leases for all these puts exist and stay within their limits, taken together.
pub(super) fn check_lifetimes<'a>(
    store: &KvStore,
    puts: impl IntoIterator<Item = (&'a str, Lifetime)>,
) -> Result<(), Refusal> {
    let is_separate = store.separates_key_leases;
    let mut granted = 0;
    let mut attached: BTreeMap<LeaseId, usize> = BTreeMap::new();
    for (key, lifetime) in puts {
        let has = |id| store.get(key).is_some_and(|entry| entry.lease == Some(id));
        match lifetime {
            Lifetime::Unlimited | Lifetime::Keep => {}
            Lifetime::Ttl(_) if is_separate => {}
            Lifetime::Ttl(_) => {
                granted += 1;
                if store.leases.len() + granted > MAX_LEASES {
                    return Err(lease::too_many());
                }
            }
            Lifetime::Lease(id) if is_separate && has(id) => {}
            Lifetime::Lease(id) => {
                let (lease, _) = store.leases.get(id).ok_or_else(|| lease::not_found(id))?;
                if lease.of_key {
                    return Err(match is_separate {
                        true => lease::not_shared(id),
                        false => lease::not_granted(id),
                    });
                }
                let keys = attached.entry(id).or_insert(lease.keys);
                *keys += 1;
                if *keys > MAX_LEASE_KEYS {
                    return Err(lease::full(id));
                }
            }
        }
    }
    Ok(())
}
