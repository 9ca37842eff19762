//! [`Clocks`]: tracks the wall clocks of the other members. The node uses the median of all clocks, so that a single
//! wrong clock cannot distort the time.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use rivven_types::NodeId;
use tokio::time::Instant;

/// Maximum age at which a reading of another member's clock is still used.
pub(super) const MAX_AGE: Duration = Duration::from_secs(60);

/// Threshold for detecting a jump of the local wall clock. The wall clock has jumped if it has advanced by at least
/// this much more, or less, than the monotonic clock.
const MAX_DRIFT: Duration = Duration::from_secs(1);

/// One moment, as read from both the monotonic clock and the wall clock of this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Now {
    pub(super) monotonic: Instant,
    /// Wall-clock time in milliseconds since 1970.
    pub(super) unix_ms: u64,
}

/// Reading of the wall clock of a member.
#[derive(Clone, Copy, Debug)]
struct Reading {
    unix_ms: u64,
    received: Now,
}

/// Last reading of the clock of each member.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    readings: BTreeMap<NodeId, Reading>,
}

impl Clocks {
    pub(super) fn note(&mut self, node: NodeId, unix_ms: u64, now: Now) {
        self.readings
            .retain(|_, reading| now.monotonic < reading.received.monotonic + MAX_AGE);
        self.readings.insert(
            node,
            Reading {
                unix_ms,
                received: now,
            },
        );
    }

    /// Estimates the current time on the clock of `node`, in milliseconds since 1970.
    ///
    /// Returns `None` if the last reading of that clock is too old. Also returns `None` if, since that reading, the
    /// local wall clock has jumped or the machine was suspended.
    pub(super) fn of(&self, node: NodeId, now: Now) -> Option<u64> {
        let reading = self.readings.get(&node)?;
        let age = now.monotonic - reading.received.monotonic;
        let passed_ms = now.unix_ms.checked_sub(reading.received.unix_ms)?;
        let is_valid = age < MAX_AGE && age.abs_diff(Duration::from_millis(passed_ms)) < MAX_DRIFT;
        is_valid.then(|| reading.unix_ms.saturating_add(passed_ms))
    }

    /// Median of the local clock and of all members' clocks that have a valid reading. For an even number of clocks,
    /// returns the range between the two middle values.
    pub(super) fn median(&self, now: Now) -> RangeInclusive<u64> {
        let mut times: Vec<u64> = self
            .readings
            .keys()
            .filter_map(|node| self.of(*node, now))
            .collect();
        let others = times.len();
        times.push(now.unix_ms);
        times.sort_unstable();
        let at = |index: usize| times.get(index).copied().unwrap_or(now.unix_ms);
        at(others / 2)..=at(others.div_ceil(2))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Median once the monotonic clock and the wall clock have advanced by these seconds.
    fn median(own: u64, others: &[u64], (monotonic, wall): (u64, u64)) -> RangeInclusive<u64> {
        let mut clocks = Clocks::default();
        let start = Now {
            monotonic: Instant::now(),
            unix_ms: own,
        };
        for (node, time) in (2..).zip(others) {
            clocks.note(node, *time, start);
        }
        clocks.median(Now {
            monotonic: start.monotonic + Duration::from_secs(monotonic),
            unix_ms: own + 1_000 * wall,
        })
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
