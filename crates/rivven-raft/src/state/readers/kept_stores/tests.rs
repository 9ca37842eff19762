//! Tests of kept stores, which measure the values that are really alive.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use rivven_kv::{KvCommand, KvQuery};
use rivven_transport_rpc::admission::Admission;

use super::*;

const MIB: usize = 1 << 20;

/// Store with its kept clones, and a budget.
#[derive(Default)]
struct Node {
    store: KvStore,
    kept: Arc<KeptStores>,
    admission: Admission,
    /// Bytes of all values that have not been freed.
    alive: Arc<AtomicUsize>,
}

/// Value that counts in [`Node::alive`].
struct Value {
    bytes: Bytes,
    alive: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for Value {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Value {
    fn drop(&mut self) {
        self.alive.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

impl Node {
    fn with_budget(bytes: usize) -> Self {
        let node = Self::default();
        node.admission.set_memory_limit(bytes);
        node.kept.charge_to(WatchMemory::of_node(&node.admission, "kept"));
        node
    }

    fn execute(&mut self, command: KvCommand) {
        self.store.execute(command);
        self.kept.observe(&self.store);
    }

    /// Puts a value of 1 MiB.
    fn put(&mut self, key: impl ToString) {
        static ZEROS: [u8; MIB] = [0; MIB];
        self.alive.fetch_add(MIB, Ordering::Relaxed);
        let value = Bytes::from_owner(Value {
            bytes: Bytes::from_static(&ZEROS),
            alive: Arc::clone(&self.alive),
        });
        self.execute(KvCommand::put(key.to_string(), value));
    }

    /// Bytes of the values that only kept stores have.
    fn kept_bytes(&self, now: Instant) -> usize {
        drop(self.kept.expire(now));
        let changes = self
            .store
            .changes(&KeyRange::all(), self.store.oldest_revision() + 1, usize::MAX);
        let events = changes.unwrap().events;
        let in_history = events.iter().filter(|event| event.previous.is_some()).count();
        self.alive.load(Ordering::Relaxed) - (self.store.len() + in_history) * MIB
    }
}

#[test]
fn the_revision_of_a_listing_is_kept_until_it_is_unused_too_expensive_or_compacted() {
    let now = Instant::now();
    let query = KvQuery::Range {
        range: KeyRange::all(),
        limit: 1,
        revision: Some(300),
    };
    let query = postcard::to_vec(&query).unwrap();
    for (budget, puts, compacts, idle, is_kept) in [
        (usize::MAX, 100, false, KEPT_FOR, true),
        (usize::MAX, 100, false, 2 * KEPT_FOR, false),
        (usize::MAX, 260, false, Duration::ZERO, false),
        (usize::MAX, 100, true, Duration::ZERO, false),
        (1_024 * MIB, 260, false, Duration::ZERO, true),
        (128 * MIB, 100, false, Duration::ZERO, false),
    ] {
        let mut node = Node::with_budget(budget);
        (0..300).for_each(|key| node.put(key));
        assert!(node.kept.source(&node.store, &query, now).is_none());
        (0..puts).for_each(|key| node.put(key));
        if compacts {
            node.execute(KvCommand::Compact { revision: 400 });
        }
        node.kept.expire(now + idle);
        assert_eq!(
            node.kept.source(&node.store, &query, now).is_some(),
            is_kept,
            "{budget} {puts} {compacts} {idle:?}"
        );
    }
}

#[test]
fn a_key_that_changes_often_costs_one_value() {
    let mut node = Node::with_budget(8 * MIB);
    node.put("hot");
    let kept = node.kept.keep(&node.store);
    (0..100).for_each(|_| node.put("hot"));
    assert_eq!(kept.get().unwrap().get("hot").unwrap().mod_revision, 1);
    assert_eq!(node.admission.memory_used() / MIB, 1);
    drop(kept);
    assert_eq!(node.admission.memory_used(), 0);
}

#[test]
fn a_store_that_a_snapshot_has_replaced_counts_whole() {
    for (keys, is_kept) in [(3, true), (5, false)] {
        let mut node = Node::with_budget(8 * MIB);
        (0..keys).for_each(|key| node.put(key));
        let kept = node.kept.keep(&node.store);
        let mut restored = KvStore::new();
        restored.skip(1_000);
        node.kept.observe(&restored);
        assert_eq!(kept.get().is_some(), is_kept);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Overwrite { first: usize, count: usize },
    DeleteAll,
    Watch,
    EndWatch(usize),
    List,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..40_usize, 1..30_usize).prop_map(|(first, count)| Step::Overwrite { first, count }),
        1 => Just(Step::DeleteAll),
        3 => Just(Step::Watch),
        1 => any::<usize>().prop_map(Step::EndWatch),
        2 => Just(Step::List),
    ]
}

proptest! {
    #[test]
    fn what_stalled_readers_keep_alive_is_counted_and_fits(steps in vec(step(), 1..30), budget in 1..200_usize) {
        let mut node = Node::with_budget(budget * MIB);
        let now = Instant::now();
        let mut watches = Vec::new();
        for step in steps {
            match step {
                Step::Overwrite { first, count } => (first..first + count).for_each(|key| node.put(key % 40)),
                Step::DeleteAll => node.execute(KvCommand::DeleteRange { range: KeyRange::all() }),
                Step::Watch => watches.push(node.kept.keep(&node.store)),
                Step::EndWatch(_) if watches.is_empty() => {}
                Step::EndWatch(index) => drop(watches.remove(index % watches.len())),
                Step::List => drop(node.kept.source_at(&node.store, node.store.revision(), now)),
            }
            let kept = node.kept_bytes(now);
            let counted = node.admission.memory_used();
            prop_assert!(kept <= counted, "{kept} bytes are alive, and {counted} are counted");
            prop_assert!(counted <= budget * MIB / 2);
        }
    }
}
