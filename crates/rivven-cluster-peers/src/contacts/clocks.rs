//! [`Clocks`]: the time by the clocks of the other members, so that no single wrong clock decides.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use rivven_types::NodeId;
use tokio::time::Instant;

/// Age up to which the reading of a clock counts.
const MAX_AGE: Duration = Duration::from_secs(60);

/// Difference between the progress of the two local clocks from which the wall clock counts as stepped.
const MAX_DRIFT: Duration = Duration::from_secs(1);

/// Local monotonic time, and local wall-clock time in milliseconds since 1970.
pub(super) type Now = (Instant, u64);

/// Last reading of the clock of each member, with the local time of that.
#[derive(Debug, Default)]
pub(super) struct Clocks(BTreeMap<NodeId, (Now, u64)>);

impl Clocks {
    pub(super) fn note(&mut self, node: NodeId, unix_ms: u64, now: Now) {
        self.0.retain(|_, ((at, _), _)| now.0 < *at + MAX_AGE);
        self.0.insert(node, (now, unix_ms));
    }

    /// Time of `node`. `None` if its reading is old, or the local wall clock has stepped or the machine was suspended
    /// since.
    pub(super) fn of(&self, node: NodeId, (now, own_ms): Now) -> Option<u64> {
        let ((at, own_then_ms), unix_ms) = *self.0.get(&node)?;
        let age = now - at;
        let passed_ms = own_ms.checked_sub(own_then_ms)?;
        let is_valid = age < MAX_AGE && age.abs_diff(Duration::from_millis(passed_ms)) < MAX_DRIFT;
        is_valid.then(|| unix_ms.saturating_add(passed_ms))
    }

    /// Median of the local clock and the valid readings; of an even number, the range between the two in the middle.
    pub(super) fn median(&self, now: Now) -> RangeInclusive<u64> {
        let mut times: Vec<u64> = self.0.keys().filter_map(|node| self.of(*node, now)).collect();
        let others = times.len();
        times.push(now.1);
        times.sort_unstable();
        let at = |index: usize| times.get(index).copied().unwrap_or(now.1);
        at(others / 2)..=at(others.div_ceil(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Median once the monotonic clock and the wall clock have advanced by these seconds.
    fn median(own: u64, others: &[u64], (monotonic, wall): (u64, u64)) -> RangeInclusive<u64> {
        let mut clocks = Clocks::default();
        let start = Instant::now();
        for (node, time) in (2..).zip(others) {
            clocks.note(node, *time, (start, own));
        }
        clocks.median((start + Duration::from_secs(monotonic), own + 1_000 * wall))
    }

    #[test]
    fn one_wrong_clock_is_outvoted_by_two_and_leaves_a_range_with_one() {
        assert_eq!(median(5, &[90_000, 90_010], (2, 2)), 92_000..=92_000);
        assert_eq!(median(90_000, &[90_010, u64::MAX], (0, 0)), 90_010..=90_010);
        assert_eq!(median(5, &[90_000], (0, 0)), 5..=90_000);
    }

    #[test]
    fn readings_end_with_their_age_and_with_a_step_of_the_local_clock() {
        assert_eq!(median(0, &[500_000, 500_000], (60, 60)), 60_000..=60_000);
        assert_eq!(median(0, &[500_000, 500_000], (1, 9)), 9_000..=9_000);
    }
}
