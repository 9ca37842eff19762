//! [`Listings`]: keeps the revision of a listing readable while its pages are fetched beside heavy writes.

use std::{sync::Mutex, time::Duration};

use rivven_kv::{KeyRange, KvQuery, KvStore};
use rivven_transport_rpc::internal::lock;
use tokio::time::Instant;

use super::size::event_bytes;

/// Maximum number of kept stores. One serves the listings of every revision in its history.
const MAX_KEPT: usize = 16;

/// Time after the last page for which a store is kept.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// Bytes of changes after which a store is dropped. A kept store shares all data that has not changed.
const MAX_CHANGED_BYTES: usize = 256 << 20;

/// Clones of the store for the listings in progress.
#[derive(Debug, Default)]
pub(crate) struct Listings(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    kept: Vec<Kept>,
    /// Oldest and current revision at the last [`Listings::observe`].
    revisions: (u64, u64),
}

#[derive(Debug)]
struct Kept {
    store: KvStore,
    used: Instant,
    changed_bytes: usize,
}

fn has(store: &KvStore, revision: u64) -> bool {
    (store.oldest_revision()..=store.revision()).contains(&revision)
}

impl Listings {
    /// Returns the store that answers `query`, if it continues a listing whose revision `store` has dropped.
    pub(crate) fn source(&self, store: &KvStore, query: &[u8], now: Instant) -> Option<KvStore> {
        let KvQuery::Range { revision, .. } = postcard::from_bytes(query).ok()? else {
            return None;
        };
        self.source_at(store, revision?, now)
    }

    /// Like [`Self::source`], for a page at `revision`.
    pub(crate) fn source_at(&self, store: &KvStore, revision: u64, now: Instant) -> Option<KvStore> {
        let kept = &mut lock(&self.0).kept;
        if let Some(kept) = kept.iter_mut().rev().find(|kept| has(&kept.store, revision)) {
            kept.used = now;
            return (!has(store, revision)).then(|| kept.store.clone());
        }
        if has(store, revision) && kept.len() < MAX_KEPT {
            kept.push(Kept {
                store: store.clone(),
                used: now,
                changed_bytes: 0,
            });
        }
        None
    }

    /// Counts the changes since the last call. Must be called after each command.
    pub(crate) fn observe(&self, store: &KvStore) {
        let state = &mut *lock(&self.0);
        let now = (store.oldest_revision(), store.revision());
        let (oldest, revision) = std::mem::replace(&mut state.revisions, now);
        if state.kept.is_empty() {
            return;
        }
        if revision == store.revision() && oldest != store.oldest_revision() {
            // A command has asked to compact the history.
            state.kept.clear();
        }
        let changes = store.changes(&KeyRange::all(), revision + 1, usize::MAX);
        let bytes: usize = changes
            .iter()
            .flat_map(|changes| &changes.events)
            .map(event_bytes)
            .sum();
        for kept in &mut state.kept {
            kept.changed_bytes += bytes;
        }
    }

    /// Removes the stores that are unused or too expensive, and returns them. Dropping one may take long.
    pub(crate) fn expire(&self, now: Instant) -> Vec<KvStore> {
        let is_over = |kept: &mut Kept| now > kept.used + KEPT_FOR || kept.changed_bytes > MAX_CHANGED_BYTES;
        let mut state = lock(&self.0);
        state
            .kept
            .extract_if(.., is_over)
            .map(|kept| kept.store)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rivven_kv::KvCommand;

    use super::*;

    #[test]
    fn a_revision_is_kept_until_it_is_unused_too_expensive_or_compacted() {
        let value = Bytes::from(vec![0; 1 << 20]);
        let now = Instant::now();
        let query = KvQuery::Range {
            range: KeyRange::all(),
            limit: 1,
            revision: Some(1),
        };
        let query = postcard::to_allocvec(&query).unwrap();
        for (puts, compacts, idle, is_kept) in [
            (100, false, KEPT_FOR, true),
            (100, false, 2 * KEPT_FOR, false),
            (130, false, Duration::ZERO, false),
            (100, true, Duration::ZERO, false),
        ] {
            let listings = Listings::default();
            let mut store = KvStore::new();
            store.execute(KvCommand::put("a", "v"));
            listings.observe(&store);
            assert!(listings.source(&store, &query, now).is_none());
            let compact = compacts.then_some(KvCommand::Compact { revision: 100 });
            for command in (0..puts)
                .map(|_| KvCommand::put("b", value.clone()))
                .chain(compact)
            {
                store.execute(command);
                listings.observe(&store);
            }
            listings.expire(now + idle);
            assert_eq!(
                listings.source(&store, &query, now).is_some(),
                is_kept,
                "{puts} {compacts} {idle:?}"
            );
        }
    }
}
