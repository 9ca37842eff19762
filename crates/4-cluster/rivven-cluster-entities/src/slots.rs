//! [`Slots`]: the entities that a node has in memory, each with the queue of its calls.
//!
//! A call runs in its own task, while it holds the [`Turn`] of its entity. Calls of other entities pass ordinary ones, because
//! each of them keeps its own entity waiting.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_client::entity::{handling::Handling, wire::CallId};
use rivven_types::internal::lock;
use tokio::{
    sync::{Mutex as AsyncMutex, MutexGuard},
    time::Instant,
};

use crate::{circles::Wait, program::Instance};

/// Most calls that one entity has at a time.
pub(crate) const MAX_CALLS: usize = 1_024;

/// Memory for the entities of one type. Beyond it, those that were not called for the longest time are dropped.
const MAX_MEMORY: usize = 32 << 20;

/// Memory of an entity without its state and its key.
const SLOT_BYTES: usize = 768;

/// Most calls of one handler that a search for circles follows.
const MAX_AWAITED: usize = 128;

/// Entity in memory, and the number of the ledger's copy that it equals.
pub(crate) struct Cached {
    pub(crate) copy: u64,
    pub(crate) instance: Box<dyn Instance>,
}

/// Place of one entity.
pub(crate) struct Slot {
    pub(crate) key: Arc<str>,
    /// Lets one ordinary call at a time queue for `cached`.
    gate: AsyncMutex<()>,
    /// Empty while a handler runs, so that a handler that fails or is dropped leaves nothing of its change.
    cached: AsyncMutex<Option<Cached>>,
    activity: Mutex<Activity>,
}

#[derive(Default)]
struct Activity {
    running: Option<Arc<Handling>>,
    /// Calls of other entities that wait for their turn.
    queued: BTreeSet<CallId>,
}

/// Right to run a handler of an entity.
pub(crate) struct Turn<'a> {
    pub(crate) cached: MutexGuard<'a, Option<Cached>>,
    _gate: Option<MutexGuard<'a, ()>>,
}

/// Shows a call to the searches for circles, until it is dropped.
pub(crate) struct Shown<'a> {
    slot: &'a Slot,
    /// The queued call, or `None` for the running one.
    queued: Option<CallId>,
}

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        let mut activity = lock(&self.slot.activity);
        match self.queued {
            Some(call) => drop(activity.queued.remove(&call)),
            None => activity.running = None,
        }
    }
}

impl Slot {
    /// Waits for the turn of an ordinary call.
    pub(crate) async fn turn(&self) -> Turn<'_> {
        let gate = self.gate.lock().await;
        Turn {
            cached: self.cached.lock().await,
            _gate: Some(gate),
        }
    }

    /// Waits for the turn of the `call` of another entity.
    pub(crate) async fn nested_turn(&self, call: CallId) -> Turn<'_> {
        lock(&self.activity).queued.insert(call);
        let _shown = Shown {
            slot: self,
            queued: Some(call),
        };
        Turn {
            cached: self.cached.lock().await,
            _gate: None,
        }
    }

    /// Shows `run` as the handler that has the turn.
    pub(crate) fn show_running(&self, run: &Arc<Handling>) -> Shown<'_> {
        lock(&self.activity).running = Some(Arc::clone(run));
        Shown {
            slot: self,
            queued: None,
        }
    }

    /// Reason why `call` has no answer yet. `None` unless it depends on a running handler.
    pub(crate) fn wait_of(&self, call: CallId) -> Option<Wait> {
        let activity = lock(&self.activity);
        let running = activity.running.as_ref()?;
        let is_queued = activity.queued.contains(&call);
        (is_queued || running.call() == call).then(|| Wait {
            is_queued,
            awaited: running.awaited(MAX_AWAITED),
        })
    }
}

struct Entry {
    slot: Arc<Slot>,
    /// Key of the entry in [`Slots::by_use`].
    last_use: u64,
    used: Instant,
    memory: usize,
}

/// Entities of one type in memory.
#[derive(Default)]
pub(crate) struct Slots {
    entries: HashMap<Arc<str>, Entry>,
    /// Keys, from the least recently used one.
    by_use: BTreeMap<u64, Arc<str>>,
    uses: u64,
    memory: usize,
}

impl Slots {
    /// Slot of the entity in `key`, for one more call. `None` if it has [`MAX_CALLS`].
    pub(crate) fn enter(&mut self, key: &str, now: Instant) -> Option<Arc<Slot>> {
        let slot = self.touch(key, now).unwrap_or_else(|| self.add(key.into(), now));
        // The table has one reference too.
        (Arc::strong_count(&slot) <= MAX_CALLS + 1).then_some(slot)
    }

    /// Notes the length of an entity's JSON.
    pub(crate) fn weigh(&mut self, key: &str, state_bytes: usize) {
        if let Some(entry) = self.entries.get_mut(key) {
            self.memory -= entry.memory;
            entry.memory = memory_of(key, state_bytes);
            self.memory += entry.memory;
        }
    }

    /// Removes the entities that were not called for `idle`, or exceed the memory, unless they have calls or `unload` refuses.
    ///
    /// Returns them, because dropping them runs the program's code.
    pub(crate) fn evict(
        &mut self,
        now: Instant,
        idle: Duration,
        mut unload: impl FnMut(&str) -> bool,
    ) -> Vec<Arc<Slot>> {
        let mut evicted = Vec::new();
        let last_use = self.uses;
        while let Some((_, key)) = self.by_use.range(..=last_use).next()
            && let Some(entry) = self.entries.get(key)
            && (self.memory > MAX_MEMORY || now.duration_since(entry.used) >= idle)
        {
            let key = Arc::clone(key);
            match Arc::strong_count(&entry.slot) == 1 && unload(&key) {
                true => evicted.extend(self.remove(&key)),
                false => drop(self.touch(&key, now)),
            }
        }
        if 8 * self.entries.len() < self.entries.capacity() {
            self.entries.shrink_to_fit();
        }
        evicted
    }

    pub(crate) const fn is_over_limit(&self) -> bool {
        self.memory > MAX_MEMORY
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Slot> {
        self.entries.get(key).map(|entry| &*entry.slot)
    }

    fn touch(&mut self, key: &str, now: Instant) -> Option<Arc<Slot>> {
        let entry = self.entries.get_mut(key)?;
        let key = self.by_use.remove(&entry.last_use)?;
        self.uses += 1;
        self.by_use.insert(self.uses, key);
        entry.last_use = self.uses;
        entry.used = now;
        Some(Arc::clone(&entry.slot))
    }

    fn add(&mut self, key: Arc<str>, now: Instant) -> Arc<Slot> {
        let slot = Arc::new(Slot {
            key: Arc::clone(&key),
            gate: AsyncMutex::default(),
            cached: AsyncMutex::default(),
            activity: Mutex::default(),
        });
        self.uses += 1;
        let entry = Entry {
            slot: Arc::clone(&slot),
            last_use: self.uses,
            used: now,
            memory: memory_of(&key, 0),
        };
        self.memory += entry.memory;
        self.by_use.insert(self.uses, Arc::clone(&key));
        self.entries.insert(key, entry);
        slot
    }

    fn remove(&mut self, key: &str) -> Option<Arc<Slot>> {
        let entry = self.entries.remove(key)?;
        self.by_use.remove(&entry.last_use);
        self.memory -= entry.memory;
        Some(entry.slot)
    }
}

/// Estimate for an entity, which is in memory as JSON and as its type.
const fn memory_of(key: &str, state_bytes: usize) -> usize {
    SLOT_BYTES + key.len() + 2 * state_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: Duration = Duration::from_secs(30);

    fn keys(slots: Vec<Arc<Slot>>) -> Vec<String> {
        slots.into_iter().map(|slot| slot.key.to_string()).collect()
    }

    #[test]
    fn an_idle_entity_leaves_nothing_unless_it_has_a_call_or_a_write() {
        let start = Instant::now();
        let mut slots = Slots::default();
        let call = slots.enter("called", start);
        slots.enter("writing", start);
        slots.enter("idle", start);
        slots.enter("recent", start + IDLE / 2);
        assert_eq!(
            keys(slots.evict(start + IDLE, IDLE, |key| key != "writing")),
            ["idle"]
        );

        drop(call);
        assert_eq!(slots.evict(start + 2 * IDLE, IDLE, |_| true).len(), 3);
        assert_eq!((slots.memory, slots.by_use.len()), (0, 0));
    }

    #[test]
    fn the_least_recently_called_entities_make_room() {
        let now = Instant::now();
        let mut slots = Slots::default();
        for key in ["a", "b", "c", "a"] {
            slots.enter(key, now);
            slots.weigh(key, MAX_MEMORY / 5);
        }
        assert!(slots.is_over_limit());
        assert_eq!(keys(slots.evict(now, IDLE, |_| true)), ["b"]);
    }

    /// Reaches the limit "calls of one entity at a time".
    #[test]
    fn an_entity_with_too_many_calls_refuses_more() {
        let now = Instant::now();
        let mut slots = Slots::default();
        let calls = Vec::from_iter(std::iter::from_fn(|| slots.enter("hot", now)));
        assert_eq!(calls.len(), MAX_CALLS);
        assert!(slots.enter("other", now).is_some());
    }
}
