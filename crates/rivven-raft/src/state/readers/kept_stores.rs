//! [`KeptStores`]: keeps a revision readable beside heavy writes, while a listing or the snapshot of a watch is read in
//! parts.
//!
//! A kept store is a clone, which shares all its data with the live store at first. It costs memory only as the live
//! store replaces that data:
//!
//! - each value that is overwritten or deleted, unless it was written after the newest clone was made
//! - each node of the tree that a change copies
//! - each change that the live history drops, if the clone has a history
//!
//! One counter adds up these bytes. All kept stores together cost at most what the counter has gained since the oldest
//! of them was made. That amount counts against the memory budget. While the budget has no room for it, the oldest
//! store is dropped. Its reader continues with the live history, and fails with `compacted` if that lacks the revision.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use rivven_kv::{KeyRange, KvEntry, KvStore};
use rivven_transport_rpc::admission::WatchMemory;
use rivven_types::internal::lock;
use tokio::{sync::Notify, time::Instant};

use super::size::{entry_bytes, event_bytes};

/// Maximum number of stores that are kept for listings. One serves the listings of every revision in its history.
const MAX_LISTINGS: usize = 16;

/// Time after the last page for which the store of a listing is kept.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// Size limit in bytes of all kept stores on a node that knows no memory limit.
const MAX_BYTES_WITHOUT_BUDGET: usize = 256 << 20;

/// Bytes of the tree that one change copies: a leaf, and on average less than one inner node.
const PATH_BYTES: usize = 1 << 10;

/// Bytes of the tree for each key, if its nodes are half full.
const TREE_BYTES_PER_KEY: usize = 64;

/// Clones of the store for the listings and snapshots in progress.
#[derive(Debug, Default)]
pub(crate) struct KeptStores {
    state: Mutex<State>,
    /// Notified when [`Self::expire`] has stores to return.
    pub(super) has_unused: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Stores by their id, which rises with time.
    kept: BTreeMap<u64, Kept>,
    next_id: u64,
    /// Stores that are no longer kept. Dropping one may take long, so commands and readers leave that to a thread.
    unused: Vec<KvStore>,
    /// Oldest and current revision of the live store, as last seen.
    revisions: (u64, u64),
    /// Counter of the bytes that the live store has replaced while a kept store had them.
    replaced_bytes: u64,
    /// Bytes of the tree that the live store may still share with a kept store.
    shared_tree_bytes: usize,
    /// Bytes of the history that the live store may still share with a kept store.
    shared_history_bytes: usize,
    memory: WatchMemory,
}

#[derive(Debug)]
struct Kept {
    store: KvStore,
    reader: Reader,
    /// [`State::replaced_bytes`] when the store was cloned.
    replaced_before: u64,
}

#[derive(Debug)]
enum Reader {
    /// Listings, the last page of which was read at `used`.
    Listing { used: Instant },
    /// The watch that has the [`KeptStore`].
    Watch,
}

fn has(store: &KvStore, revision: u64) -> bool {
    (store.oldest_revision()..=store.revision()).contains(&revision)
}

impl KeptStores {
    /// Counts the kept stores against `memory`.
    pub(super) fn charge_to(&self, memory: WatchMemory) {
        lock(&self.state).memory = memory;
    }

    /// Keeps the current keys of the live `store` for a watch.
    pub(crate) fn keep(self: &Arc<Self>, store: &KvStore) -> KeptStore {
        let id = lock(&self.state).keep(store, Reader::Watch);
        let stores = Arc::downgrade(self);
        KeptStore { stores, id }
    }

    /// Returns the store that answers `query`, if it continues a listing whose revision `store` has dropped.
    pub(crate) fn source(&self, store: &KvStore, query: &[u8], now: Instant) -> Option<KvStore> {
        self.source_at(store, KvStore::listed_revision(query)?, now)
    }

    /// Like [`Self::source`], for a page at `revision`.
    pub(crate) fn source_at(&self, store: &KvStore, revision: u64, now: Instant) -> Option<KvStore> {
        let state = &mut *lock(&self.state);
        let mut listings = 0;
        for kept in state.kept.values_mut().rev() {
            let Reader::Listing { used } = &mut kept.reader else {
                continue;
            };
            if has(&kept.store, revision) {
                *used = now;
                return (!has(store, revision)).then(|| kept.store.clone());
            }
            listings += 1;
        }
        if has(store, revision) && listings < MAX_LISTINGS {
            state.keep(store, Reader::Listing { used: now });
        }
        None
    }

    /// Counts the changes since the last call, and drops the stores that have become too expensive. Must be called
    /// after each command.
    pub(crate) fn observe(&self, store: &KvStore) {
        let state = &mut *lock(&self.state);
        let now = (store.oldest_revision(), store.revision());
        let (oldest, revision) = mem::replace(&mut state.revisions, now);
        if state.kept.is_empty() {
            return;
        }
        if revision == store.revision() && oldest != store.oldest_revision() {
            // A command has asked to compact the history.
            state.remove_listings(|_| true);
        }
        state.count_changes(store, revision + 1);
        state.fit_into_budget();
        if !state.unused.is_empty() {
            self.has_unused.notify_one();
        }
    }

    /// Removes the stores that are unused or too expensive, and returns them. Dropping one may take long.
    pub(crate) fn expire(&self, now: Instant) -> Vec<KvStore> {
        let state = &mut *lock(&self.state);
        state.remove_listings(|used| now > used + KEPT_FOR);
        state.fit_into_budget();
        mem::take(&mut state.unused)
    }
}

impl State {
    /// Adds a clone of the live `store`, and returns its id.
    fn keep(&mut self, store: &KvStore, reader: Reader) -> u64 {
        self.revisions = (store.oldest_revision(), store.revision());
        self.shared_tree_bytes = store.len().saturating_mul(TREE_BYTES_PER_KEY);
        let clone = match reader {
            Reader::Listing { .. } => {
                self.shared_history_bytes = store.history_bytes();
                store.keys_and_history()
            }
            Reader::Watch => store.current_keys(),
        };
        let kept = Kept {
            store: clone,
            reader,
            replaced_before: self.replaced_bytes,
        };
        let id = self.next_id;
        self.next_id += 1;
        self.kept.insert(id, kept);
        id
    }

    /// Removes the stores of listings for whose time of last use `is_over` holds.
    fn remove_listings(&mut self, is_over: impl Fn(Instant) -> bool) {
        self.kept.retain(|_, kept| {
            let is_removed = matches!(kept.reader, Reader::Listing { used } if is_over(used));
            if is_removed {
                self.unused.push(mem::take(&mut kept.store));
            }
            !is_removed
        });
    }

    /// Counts the bytes that the live `store` has replaced from revision `from` on.
    fn count_changes(&mut self, store: &KvStore, from: u64) {
        let Some((_, Kept { store: newest, .. })) = self.kept.last_key_value() else {
            return;
        };
        let kept_bytes = |key: &str, replaced: Option<&KvEntry>| {
            let kept = replaced.filter(|entry| entry.mod_revision <= newest.revision());
            kept.map_or(0, |entry| entry_bytes(key, entry))
        };
        let mut bytes = 0;
        if let Ok(changes) = store.changes(&KeyRange::all(), from, usize::MAX) {
            for event in &changes.events {
                bytes += kept_bytes(&event.key, event.previous.as_ref());
                bytes += take(&mut self.shared_tree_bytes, PATH_BYTES);
                bytes += take(&mut self.shared_history_bytes, event_bytes(event));
            }
        } else if let Some(keys) = store.oversized_revision().filter(|_| from == store.revision()) {
            // One revision has emptied the history.
            bytes += mem::take(&mut self.shared_history_bytes);
            for key in keys {
                bytes += kept_bytes(key, newest.get(key));
                bytes += take(&mut self.shared_tree_bytes, PATH_BYTES);
            }
        } else {
            // A snapshot has replaced the store, so nothing is shared any more.
            bytes += mem::take(&mut self.shared_history_bytes) + mem::take(&mut self.shared_tree_bytes);
            self.replaced_bytes += newest.used().bytes;
        }
        self.replaced_bytes += bytes as u64;
    }

    /// Drops the oldest stores until the others fit, and reserves the memory of these.
    fn fit_into_budget(&mut self) {
        let room = self.memory.room().unwrap_or(MAX_BYTES_WITHOUT_BUDGET);
        while let Some(oldest) = self.kept.first_entry() {
            let bytes = usize::try_from(self.replaced_bytes - oldest.get().replaced_before);
            match bytes {
                Ok(bytes) if bytes <= room => return self.memory.set(bytes),
                Ok(_) | Err(_) => self.unused.push(oldest.remove().store),
            }
        }
        self.shared_history_bytes = 0;
        self.memory.set(0);
    }
}

/// Subtracts up to `most` from `left`, and returns the subtracted amount.
fn take(left: &mut usize, most: usize) -> usize {
    let taken = most.min(*left);
    *left -= taken;
    taken
}

/// Keys that are kept for a watch until this value is dropped, or until the budget has no room for them.
#[derive(Debug)]
pub(crate) struct KeptStore {
    stores: Weak<KeptStores>,
    id: u64,
}

impl KeptStore {
    /// Store with the keys, unless it was dropped. Do not keep it across a wait.
    pub(crate) fn get(&self) -> Option<KvStore> {
        let stores = self.stores.upgrade()?;
        let state = lock(&stores.state);
        Some(state.kept.get(&self.id)?.store.clone())
    }
}

impl Drop for KeptStore {
    fn drop(&mut self) {
        let Some(stores) = self.stores.upgrade() else {
            return;
        };
        let state = &mut *lock(&stores.state);
        if let Some(kept) = state.kept.remove(&self.id) {
            state.unused.push(kept.store);
            state.fit_into_budget();
            stores.has_unused.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
