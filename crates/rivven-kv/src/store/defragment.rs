//! Defragmentation of a store after a large delete.

use crate::{
    KvStore,
    shared_map::heap::{Blocks as _, Heap},
};

/// Cost of one step, in copied bytes that take as long: below a millisecond.
const STEP_BUDGET: usize = 2 << 20;

/// Moves the keys that a delete has left to fewer pages of memory. Changes nothing that a reader can see.
///
/// Needs memory for a second copy of the moved keys. Dropping it frees the old copy, which takes long for a large store.
#[derive(Debug, Default)]
pub struct Defragmenter(Heap);

impl Defragmenter {
    /// Does a bounded part of the work, and returns whether more is left. The store may change between steps.
    pub fn step(&mut self, store: &mut KvStore) -> bool {
        self.0.budget = STEP_BUDGET;
        store.visit(&mut self.0).is_err() || self.0.start_moving()
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, ptr};

    use super::*;
    use crate::{KvCommand, Lifetime, shared_map::heap::REGION_BYTES};

    const KEYS: usize = 30_000;

    /// Key in another order than its allocation.
    fn key(number: usize) -> String {
        format!("k{}", number * 7_919 % KEYS)
    }

    /// Store in which only every `nth` key is left. Some have a lease, an empty value or a large one.
    fn thinned(nth: usize) -> KvStore {
        let mut store = KvStore::new();
        for number in 0..KEYS {
            let (repeats, lifetime) = match number % 10_000 {
                0 => (20_000, Lifetime::Unlimited),
                1..100 => (0, Lifetime::Ttl(1_000)),
                _ => (32, Lifetime::Unlimited),
            };
            let value = number.to_le_bytes().repeat(repeats);
            store.execute(KvCommand::put_for(key(number), value, lifetime));
        }
        for number in (0..KEYS).filter(|number| number % nth != 0) {
            store.execute(KvCommand::delete(key(number)));
        }
        store
    }

    /// Number of regions with a key, an entry or a value.
    fn regions(store: &KvStore) -> usize {
        let blocks = store
            .prefix("")
            .flat_map(|(key, entry)| [key.as_ptr(), ptr::from_ref(entry).cast(), entry.value.as_ptr()]);
        let regions: BTreeSet<usize> = blocks.map(|block| block.addr() / REGION_BYTES).collect();
        regions.len()
    }

    fn encoded(store: &KvStore) -> Vec<u8> {
        let mut bytes = Vec::new();
        store.encode(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn scattered_keys_move_to_fewer_regions() {
        for (nth, percent) in [(10, 35), (2, 75)] {
            let mut store = thinned(nth);
            let revision = store.revision();
            store.execute(KvCommand::Compact { revision });
            let before = regions(&store);
            let mut defragmenter = Defragmenter::default();
            while defragmenter.step(&mut store) {}
            let after = regions(&store);
            assert!(after * 100 < before * percent, "{before} regions, then {after}");
        }
    }

    #[test]
    fn commands_between_the_steps_have_their_usual_effect() {
        let mut store = thinned(10);
        let revision = store.revision() - 2_000;
        store.execute(KvCommand::Compact { revision });
        let mut untouched = store.clone();
        let mut defragmenter = Defragmenter::default();
        let mut steps = 0;
        while defragmenter.step(&mut store) {
            steps += 1;
            let put = KvCommand::put(key(steps * 5), steps.to_string());
            for command in [put, KvCommand::delete(key(steps * 70))] {
                assert_eq!(store.execute(command.clone()), untouched.execute(command));
            }
            store.expire(steps as u64 * 50);
            untouched.expire(steps as u64 * 50);
        }
        assert!(steps > 10, "{steps} steps");
        assert!(encoded(&store) == encoded(&untouched));
        assert!(
            untouched
                .prefix("")
                .all(|(key, entry)| store.get(key) == Some(entry))
        );
    }

    #[test]
    fn the_history_still_shares_keys_and_entries_with_the_map() {
        let mut store = KvStore::new();
        store.execute(KvCommand::put("k", "v"));
        let before = store.clone();
        let mut defragmenter = Defragmenter::default();
        while defragmenter.step(&mut store) {}
        let (key, entry) = store.prefix("").next().unwrap();
        let change = store.history.changes(0..1).next().unwrap();
        assert!(!ptr::eq(entry, before.get("k").unwrap()), "it was moved");
        assert!(ptr::eq(entry, change.entry.as_deref().unwrap()) && ptr::eq(key, &*change.key));
    }
}
