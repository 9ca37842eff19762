//! [`QuickKinds`]: decides which queries of the node's own program run in the task that asks.
//!
//! A change of threads costs many times as much as most queries. But a query cannot be interrupted, and a slow one would
//! hold up a thread of the runtime. So queries have to earn that place, on the threads that may block.
//!
//! The *kind* of a query is the first byte of its encoding, which is the variant of an enum. A kind is *quick* once enough
//! of its queries in a row have been quick. That number grows with the square of the longest duration. A busy machine that
//! interrupts a query for some milliseconds thus costs little, and a kind that has taken a second is as good as banned.

use std::{
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

/// Longest duration of a quick query.
const QUICK: Duration = Duration::from_micros(100);

/// Least number of quick queries in a row that make their kind quick.
const MIN_PROOFS: u32 = 64;

/// For each kind, the number of quick queries that it still needs.
pub(super) struct QuickKinds([AtomicU32; 256]);

impl Default for QuickKinds {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU32::new(MIN_PROOFS)))
    }
}

impl QuickKinds {
    /// Whether the kind of the encoded `query` is quick.
    pub(super) fn includes(&self, query: &[u8]) -> bool {
        self.needed(query).is_some_and(|needed| needed.load(Relaxed) == 0)
    }

    /// Notes the duration of a query.
    pub(super) fn record(&self, query: &[u8], took: Duration) {
        let Some(needed) = self.needed(query) else { return };
        if took <= QUICK {
            // This fails at 0, so the callers of a quick kind write no shared memory.
            let _ = needed.try_update(Relaxed, Relaxed, |needed| needed.checked_sub(1));
            return;
        }
        let times = u32::try_from(took.as_micros() / QUICK.as_micros()).unwrap_or(u32::MAX);
        needed.fetch_max(times.saturating_mul(times).max(MIN_PROOFS), Relaxed);
    }

    /// Keeps the kind of `query` on the threads that may block.
    pub(super) fn ban(&self, query: &[u8]) {
        self.record(query, Duration::MAX);
    }

    fn needed(&self, query: &[u8]) -> Option<&AtomicU32> {
        self.0.get(query.first().copied().map_or(0, usize::from))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Number of quick queries after which the kind of `query` is quick.
    fn proofs(kinds: &QuickKinds, query: &[u8]) -> u32 {
        let mut count = 0;
        while !kinds.includes(query) && count < 100_000 {
            kinds.record(query, QUICK);
            count += 1;
        }
        count
    }

    #[test]
    fn a_kind_needs_more_proofs_the_slower_it_has_been() {
        let kinds = QuickKinds::default();
        assert_eq!(proofs(&kinds, &[1, 7]), 64);
        assert_eq!(proofs(&kinds, &[1, 8]), 0);
        assert_eq!(proofs(&kinds, &[]), 64);
        for (took_us, expected) in [(101, 64), (4_000, 1_600), (30_000, 90_000)] {
            kinds.record(&[1], Duration::from_micros(took_us));
            kinds.record(&[1], 2 * QUICK);
            assert_eq!(proofs(&kinds, &[1]), expected);
        }
        kinds.ban(&[1]);
        assert_eq!(proofs(&kinds, &[1]), 100_000);
        assert!(kinds.includes(&[]));
    }
}
