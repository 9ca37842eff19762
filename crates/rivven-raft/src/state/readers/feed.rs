//! [`Feed`]: hands each change of a store to the watches of its key, and wakes no other.
//!
//! A watch has a short queue. When that is full, the watch notes the revision and reads on from the history of the
//! store. So a watch that is up to date does not depend on the history, which a large deletion can empty.
//!
//! All queues count against the memory budget. A queue is also full if the budget has no room for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex, OnceLock},
};

use rivven_kv::{KeyRange, KvEvent, KvStore};
use rivven_transport_rpc::admission::WatchMemory;
use rivven_types::internal::{encoding, lock};
use tokio::sync::Notify;

use super::{demand::CommitDemand, range_index::RangeIndex, size::event_bytes};

/// Size limit in bytes of the queue of one watch.
const MAX_QUEUE_BYTES: usize = 256 << 10;

/// Size limit in bytes of all queues of a node.
const MAX_QUEUED_BYTES: usize = 16 << 20;

/// Watches of one store.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    watches: Mutex<Watches>,
    /// Renewed when a watch begins, and when it gets a change.
    pub(crate) demand: CommitDemand,
}

#[derive(Debug, Default)]
struct Watches {
    /// Revision of the store at the last [`Feed::observe`].
    revision: u64,
    queues: BTreeMap<u64, Queue>,
    index: RangeIndex,
    next_id: u64,
    queued_bytes: usize,
    /// Reservation of `queued_bytes`.
    memory: WatchMemory,
}

/// All changes of a range from revision `since` on, or only those before `overflow`.
#[derive(Debug)]
struct Queue {
    since: u64,
    overflow: Option<u64>,
    changes: Vec<Arc<Change>>,
    bytes: usize,
    signal: Arc<Signal>,
    tag: u64,
}

/// Change that the queues of all its watches share.
#[derive(Debug)]
pub(crate) struct Change {
    event: KvEvent,
    encoded: OnceLock<Vec<u8>>,
}

impl Change {
    /// Bytes of the event on the wire. They are made once, for all watches.
    pub(crate) fn encoded(&self) -> &[u8] {
        // An event has no field that can fail.
        self.encoded
            .get_or_init(|| encoding::to_vec(&self.event).unwrap_or_default())
    }
}

/// Content of a queue: all changes before the revision `next`; possibly none.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) changes: Vec<Arc<Change>>,
    pub(crate) next: u64,
    /// Size of the queue, by [`event_bytes`].
    pub(crate) bytes: usize,
}

/// Tags of the watches of one reader that may have something to take.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    tags: Mutex<BTreeSet<u64>>,
    /// Notified when a tag is added.
    pub(crate) raised: Notify,
}

impl Signal {
    pub(super) fn raise(&self, tag: u64) {
        lock(&self.tags).insert(tag);
        self.raised.notify_waiters();
    }

    /// Removes all tags.
    pub(super) fn take(&self) -> BTreeSet<u64> {
        mem::take(&mut lock(&self.tags))
    }
}

/// Result of [`Subscription::take`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// All changes before the revision `next`; possibly none.
    Changes {
        /// Changes of whole revisions.
        events: Vec<KvEvent>,
        /// Revision to continue from.
        next: u64,
    },
    /// The changes from this revision on must be read from the history. There are none before it.
    Behind(u64),
}

impl Feed {
    /// Counts the queues against `memory`.
    pub(super) fn charge_to(&self, memory: WatchMemory) {
        lock(&self.watches).memory = memory;
    }

    /// Adds a watch of `range` that raises `signal` with `tag`. Commands must not be applied to `store` meanwhile.
    pub(crate) fn subscribe(
        self: &Arc<Self>,
        store: &KvStore,
        range: KeyRange,
        signal: Arc<Signal>,
        tag: u64,
    ) -> Subscription {
        self.observe(store);
        self.demand.renew();
        let mut watches = lock(&self.watches);
        let id = watches.next_id;
        let since = watches.revision + 1;
        watches.next_id += 1;
        watches.index.insert(&range, id);
        let queue = Queue {
            since,
            overflow: None,
            changes: Vec::new(),
            bytes: 0,
            signal,
            tag,
        };
        watches.queues.insert(id, queue);
        let feed = Arc::clone(self);
        Subscription { feed, id, range }
    }

    /// Distributes the changes since the last call. Must be called after each command.
    pub(crate) fn observe(&self, store: &KvStore) {
        let watches = &mut *lock(&self.watches);
        let from = mem::replace(&mut watches.revision, store.revision()) + 1;
        if watches.queues.is_empty() || from > watches.revision {
            return;
        }
        let overflown: BTreeSet<u64> = match store.changes(&KeyRange::all(), from, usize::MAX) {
            Ok(changes) => return watches.distribute_all(&changes.events, &self.demand),
            Err(_) => match store.oversized_revision().filter(|_| from == watches.revision) {
                Some(keys) => keys.flat_map(|key| watches.index.containing(key)).collect(),
                // A snapshot has replaced the store.
                None => watches.queues.keys().copied().collect(),
            },
        };
        for id in overflown {
            if let Some(queue) = watches.queues.get_mut(&id) {
                queue.overflow.get_or_insert(from);
                queue.signal.raise(queue.tag);
            }
        }
    }
}

impl Watches {
    fn distribute_all(&mut self, events: &[KvEvent], demand: &CommitDemand) {
        let room = self.memory.room().unwrap_or(usize::MAX).min(MAX_QUEUED_BYTES);
        for event in events {
            if self.distribute(event, room) {
                demand.renew();
            }
        }
        self.memory.set(self.queued_bytes);
    }

    fn release(&mut self, bytes: usize) {
        self.queued_bytes -= bytes;
        self.memory.set(self.queued_bytes);
    }

    /// Queues `event` for the watches of its key, while all queues have at most `room` bytes. Returns whether any
    /// watch has got it.
    fn distribute(&mut self, event: &KvEvent, room: usize) -> bool {
        let bytes = event_bytes(event);
        let mut shared = None;
        for id in self.index.containing(&event.key) {
            let Some(queue) = self.queues.get_mut(&id).filter(|queue| queue.overflow.is_none()) else {
                continue;
            };
            if queue.changes.is_empty() {
                queue.signal.raise(queue.tag);
            }
            if queue.bytes + bytes > MAX_QUEUE_BYTES || self.queued_bytes + bytes > room {
                queue.overflow = Some(event.revision);
                continue;
            }
            let change = shared.get_or_insert_with(|| {
                let event = event.clone();
                let encoded = OnceLock::new();
                Arc::new(Change { event, encoded })
            });
            queue.changes.push(Arc::clone(change));
            queue.bytes += bytes;
            self.queued_bytes += bytes;
        }
        shared.is_some()
    }

    /// Empties the queue `id`, and returns its changes from revision `from` on.
    ///
    /// # Errors
    /// The revision from which the changes must be read from the history.
    fn take(&mut self, id: u64, from: u64) -> Result<Queued, u64> {
        let queue = self.queues.get_mut(&id).filter(|queue| queue.since <= from);
        let queue = queue.ok_or(from)?;
        let end = queue.overflow.unwrap_or(self.revision + 1);
        let mut changes = mem::take(&mut queue.changes);
        let bytes = mem::take(&mut queue.bytes);
        changes.retain(|change| (from..end).contains(&change.event.revision));
        queue.since = self.revision + 1;
        let next = from.max(end);
        let is_behind = queue.overflow.take().is_some() && changes.is_empty() && next < queue.since;
        self.release(bytes);
        match is_behind {
            true => Err(next),
            false => Ok(Queued { changes, next, bytes }),
        }
    }
}

/// Watch of a [`Feed`], until it is dropped.
#[derive(Debug)]
pub(crate) struct Subscription {
    feed: Arc<Feed>,
    id: u64,
    range: KeyRange,
}

impl Subscription {
    /// Range that is watched.
    pub(crate) const fn range(&self) -> &KeyRange {
        &self.range
    }

    /// Takes the changes from revision `from` on. The signal is raised by the first change after that.
    pub(crate) fn take(&self, from: u64) -> Taken {
        let taken = lock(&self.feed.watches).take(self.id, from);
        match taken {
            Ok(Queued { changes, next, .. }) => Taken::Changes {
                events: changes.iter().map(|change| change.event.clone()).collect(),
                next,
            },
            Err(revision) => Taken::Behind(revision),
        }
    }

    /// Like [`Self::take`], but takes nothing unless the queue has all changes, in at most `room` bytes.
    pub(crate) fn take_within(&self, from: u64, room: usize) -> Option<Queued> {
        let mut watches = lock(&self.feed.watches);
        let queue = watches.queues.get(&self.id)?;
        if queue.overflow.is_some() || queue.bytes > room {
            return None;
        }
        watches.take(self.id, from).ok()
    }

    /// First revision from `from` on in which the range may have changed.
    pub(crate) fn quiet_until(&self, from: u64) -> u64 {
        let watches = lock(&self.feed.watches);
        let queue = watches.queues.get(&self.id).filter(|queue| queue.since <= from);
        let changed = |queue: &Queue| {
            queue
                .changes
                .first()
                .map(|change| change.event.revision)
                .or(queue.overflow)
        };
        queue.map_or(from, |queue| {
            changed(queue).unwrap_or(watches.revision + 1).max(from)
        })
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut watches = lock(&self.feed.watches);
        watches.index.remove(&self.range, self.id);
        let bytes = watches.queues.remove(&self.id).map_or(0, |queue| queue.bytes);
        watches.release(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use proptest::{collection::vec, prelude::*};
    use rivven_kv::{KvCommand, KvOp, KvTxn};
    use rivven_transport_rpc::admission::Admission;

    use super::*;

    fn execute(feed: &Feed, store: &mut KvStore, command: KvCommand) {
        store.execute(command);
        feed.observe(store);
    }

    #[test]
    fn a_deletion_that_empties_the_history_concerns_only_the_watches_of_its_keys() {
        let feed = Arc::<Feed>::default();
        let mut store = KvStore::new();
        let signal = Arc::<Signal>::default();
        let value = Bytes::from(vec![0; 1 << 20]);
        for number in 0..20 {
            store.execute(KvCommand::put(format!("old/{number}"), value.clone()));
        }
        let subscribe =
            |(tag, prefix)| feed.subscribe(&store, KeyRange::prefix(prefix), Arc::clone(&signal), tag);
        let [old, quiet, busy] = [(0, "old/"), (1, "quiet/"), (2, "busy/")].map(subscribe);
        execute(&feed, &mut store, KvCommand::put("busy/1", "v"));
        let range = KeyRange::prefix("old/");
        execute(&feed, &mut store, KvCommand::DeleteRange { range });
        assert_eq!((store.oldest_revision(), signal.take()), (22, [0, 2].into()));
        assert_eq!(old.take(21), Taken::Behind(22));
        let events = Vec::new();
        let next = 23;
        assert_eq!(quiet.take(21), Taken::Changes { events, next });
        assert_matches!(busy.take(21), Taken::Changes { events, next: 23 } if events.len() == 1);
    }

    #[test]
    fn the_watches_of_a_key_share_the_encoding_of_its_change() {
        let feed = Arc::<Feed>::default();
        let mut store = KvStore::new();
        let watches = [0, 1].map(|tag| feed.subscribe(&store, KeyRange::all(), Arc::default(), tag));
        execute(&feed, &mut store, KvCommand::put("k", "v"));
        assert!(watches[0].take_within(1, 10).is_none());
        let [first, second] = watches.map(|watch| watch.take_within(1, 1_000).unwrap());
        assert!(std::ptr::eq(
            first.changes[0].encoded(),
            second.changes[0].encoded()
        ));
    }

    #[test]
    fn readers_that_take_nothing_cost_bounded_memory_of_the_budget() {
        for (budget, limit) in [(usize::MAX, MAX_QUEUED_BYTES), (4 << 20, 2 << 20)] {
            let admission = Admission::default();
            admission.set_memory_limit(budget);
            let feed = Arc::<Feed>::default();
            feed.charge_to(WatchMemory::of_node(&admission, "queues"));
            let mut store = KvStore::new();
            let subscribe = |tag| feed.subscribe(&store, KeyRange::all(), Arc::default(), tag);
            let watches: Vec<_> = (0..100).map(subscribe).collect();
            for _ in 0..100 {
                execute(&feed, &mut store, KvCommand::put("k", vec![0; 10_000]));
            }
            assert!((limit / 2..=limit).contains(&admission.memory_used()));
            drop(watches);
            assert_eq!(admission.memory_used(), 0);
        }
    }

    proptest! {
        /// Each step is a revision of puts, small or too large for the queue, and tells whether the reader takes a turn.
        #[test]
        fn queue_and_history_together_deliver_each_change_once(
            steps in vec((vec((0_u8..4, any::<bool>()), 1..4), any::<bool>()), 1..25),
            from in 1_u64..6,
        ) {
            let feed = Arc::<Feed>::default();
            let mut store = KvStore::new();
            let signal = Arc::<Signal>::default();
            store.execute(KvCommand::put("k1", "before"));
            let range = KeyRange::from_to("k1", "k3");
            let watch = feed.subscribe(&store, range.clone(), Arc::clone(&signal), 0);
            signal.raise(0);
            let large = Bytes::from(vec![0; 70_000]);
            let mut position = from;
            let mut seen = Vec::new();
            for (puts, reads) in steps {
                let put = |(key, is_large)| KvOp::put(format!("k{key}"), large.slice(..if is_large { 70_000 } else { 1 }));
                execute(&feed, &mut store, KvCommand::Txn(puts.into_iter().map(put).fold(KvTxn::new(), KvTxn::then)));
                position = watch.quiet_until(position);
                let mut reading = reads && !signal.take().is_empty();
                while reading {
                    let (events, next) = match watch.take(position) {
                        Taken::Changes { events, next } => {
                            reading = !events.is_empty();
                            (events, next)
                        }
                        Taken::Behind(from) => {
                            let changes = store.changes(&range, from, 2).unwrap();
                            (changes.events, changes.next)
                        }
                    };
                    seen.extend(events.into_iter().map(|event| (event.revision, event.key)));
                    position = next;
                }
                let all = store.changes(&range, from, usize::MAX).unwrap().events.into_iter();
                let due = all.filter(|event| reads || event.revision < position);
                prop_assert_eq!(&seen, &due.map(|event| (event.revision, event.key)).collect::<Vec<_>>());
            }
        }
    }
}
