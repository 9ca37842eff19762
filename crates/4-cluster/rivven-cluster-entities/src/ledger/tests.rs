//! The ledger against a model of the store, whose writes succeed, fail and overtake each other at random.

use rivven_types::internal::SplitMix64;

use super::*;
use crate::receipts::Verdict;

const FENCE: Fence = Fence {
    shard: 0,
    revision: 1,
};
const NO_CALL: CallId = CallId([0; 16]);

fn ledger_of(keys: &[Arc<str>]) -> Ledger<u64> {
    let mut ledger = Ledger::default();
    ledger.claim(FENCE);
    for key in keys {
        ledger.load(key, FENCE, 0, None);
    }
    ledger
}

fn keys(count: usize) -> Vec<Arc<str>> {
    (0..count).map(|number| number.to_string().into()).collect()
}

fn put(ledger: &mut Ledger<u64>, key: &Arc<str>, state_bytes: usize, answer_bytes: usize) -> bool {
    let (latest, _) = ledger.latest(key, NO_CALL).unwrap();
    let receipt = Receipt {
        id: CallId([1; 16]),
        verdict: Verdict::Answer(vec![0; answer_bytes].into()),
    };
    let change = Change::Put(vec![0; state_bytes].into());
    ledger.stage((key, latest.copy), change, Some(receipt), 0)
}

fn lengths(ledger: &mut Ledger<u64>) -> Vec<usize> {
    std::iter::from_fn(|| ledger.poll_write().map(|items| items.len())).collect()
}

#[test]
fn calls_that_end_during_a_write_share_the_next() {
    let keys = keys(2);
    let mut ledger = ledger_of(&keys);
    put(&mut ledger, &keys[0], 1, 0);
    let first = ledger.poll_write().unwrap().remove(0);
    assert!(ledger.latest(&keys[0], CallId([1; 16])).unwrap().1);
    for key in [&keys[0], &keys[1], &keys[0]] {
        put(&mut ledger, key, 2, 0);
    }
    assert!(ledger.poll_write().is_none() && !ledger.unload(&keys[0]));

    ledger.commit(first, 7);
    ledger.end_write();
    let second = ledger.poll_write().unwrap();
    let summary = second
        .iter()
        .map(|item| (&*item.key, item.revision, item.calls.len()));
    assert_eq!(Vec::from_iter(summary), [("1", 0, 1), ("0", 7, 2)]);
}

#[test]
fn a_write_stays_within_the_limits_of_a_transaction() {
    let keys = keys(300);
    for (count, state_bytes, answer_bytes, expected) in [
        (300, 1, 1, vec![127, 127]),
        (3, MAX_VALUE_BYTES, 1, vec![1, 1]),
        (7, 1, 300 << 10, vec![3, 3]),
    ] {
        let mut ledger = ledger_of(&keys);
        for key in &keys[..count] {
            let is_backlog_full = put(&mut ledger, key, state_bytes, answer_bytes);
            assert_eq!(is_backlog_full, answer_bytes > MAX_BACKLOG_BYTES);
        }
        assert_eq!(
            lengths(&mut ledger),
            expected,
            "the rest waits until it fills a write"
        );
    }
}

#[test]
fn a_handler_that_outlasts_its_claim_stages_nothing() {
    let keys = keys(1);
    let mut ledger = ledger_of(&keys);
    let (before, _) = ledger.latest(&keys[0], NO_CALL).unwrap();
    let later = Fence {
        shard: 0,
        revision: 5,
    };
    ledger.claim(later);
    ledger.load(&keys[0], FENCE, 0, None);
    assert_eq!(ledger.latest(&keys[0], NO_CALL), None);

    ledger.load(&keys[0], later, 0, None);
    ledger.distrust(FENCE);
    ledger.stage((&keys[0], before.copy), Change::Delete, None, 1);
    assert!(ledger.poll_write().is_none());
    assert_eq!(ledger.fence(0), Some(later));
}

/// Store in which each state lists the calls that have changed it, one byte for each.
#[derive(Default)]
struct Model {
    revision: u64,
    fence: u64,
    states: BTreeMap<Arc<str>, (u64, Bytes)>,
}

impl Model {
    fn entry(&self, key: &str) -> (u64, Option<Bytes>) {
        let (revision, state) = self.states.get(key).cloned().unzip();
        (revision.unwrap_or(0), state)
    }

    fn claim(&mut self) -> Fence {
        self.revision += 1;
        self.fence = self.revision;
        Fence {
            shard: 0,
            revision: self.fence,
        }
    }

    /// Applies `item` if its comparisons hold.
    fn apply(&mut self, item: &Item<Bytes>) -> bool {
        let holds = item.fence.revision == self.fence && item.revision == self.entry(&item.key).0;
        self.revision += 1;
        if let (true, Change::Put(state)) = (holds, &item.change) {
            self.states
                .insert(Arc::clone(&item.key), (self.revision, state.clone()));
        }
        holds
    }
}

/// Each call waits with the state that it has left, which must be a part of the stored history when it is answered.
#[test]
fn no_answer_depends_on_a_write_that_fails() {
    let keys = keys(3);
    let mut answers = 0;
    for seed in 0..100 {
        let mut random = SplitMix64::new(seed, 0);
        let mut below = |bound: usize| usize::try_from(random.below(bound as u64)).unwrap();
        let mut store = Model::default();
        let mut ledger = Ledger::<Bytes>::default();
        let mut in_flight = Vec::<Vec<Item<Bytes>>>::new();
        for step in 0..=u8::MAX {
            let key = &keys[below(keys.len())];
            match (below(20), ledger.fence(0), ledger.latest(key, NO_CALL)) {
                (_, None, _) => ledger.claim(store.claim()),
                (_, Some(fence), None) => {
                    let (revision, state) = store.entry(key);
                    ledger.load(key, fence, revision, state);
                }
                (0, ..) => drop(store.claim()),
                (1, ..) => drop(ledger.unload(key)),
                (2..=6, ..) => in_flight.extend(ledger.poll_write()),
                (7..=11, ..) if !in_flight.is_empty() => {
                    for item in in_flight.swap_remove(below(in_flight.len())) {
                        let is_applied = store.apply(&item);
                        let is_lost = below(10) == 0;
                        if !is_applied || is_lost {
                            ledger.distrust(item.fence);
                            ledger.discard(item);
                            continue;
                        }
                        let stored = store.entry(&item.key).1.unwrap_or_default();
                        for seen in ledger.commit(item, store.revision) {
                            assert!(stored.starts_with(&seen), "seed {seed}");
                            answers += 1;
                        }
                    }
                    ledger.end_write();
                }
                (draw, _, Some((latest, _))) => {
                    let state = latest.state.unwrap_or_default();
                    let changed = Bytes::from([&state[..], &[step]].concat());
                    match draw % 3 {
                        0 => ledger.stage((key, latest.copy), Change::None, None, state),
                        _ => ledger.stage((key, latest.copy), Change::Put(changed.clone()), None, changed),
                    };
                }
            }
        }
    }
    assert!(answers > 1_000, "{answers}");
}
