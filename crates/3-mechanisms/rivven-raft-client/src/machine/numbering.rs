//! Values at which ids and fencing tokens continue after a restore or recovery.

use std::ops::Range;

/// Number of ids that a counter skips after a restore or recovery, if no usable clock is available. This applies to the
/// counters of revisions, sessions and leases.
///
/// See [`ApplyCtx::after_refounding`](crate::ApplyCtx::after_refounding).
///
/// A restore loses the log entries that were written after the backup. A recovery loses the entries that the surviving
/// member lacked. Ids that the lost entries have issued may still be in use as names or fencing tokens, so they must
/// not be issued again. The counter therefore skips more ids than any lost part of the log can have issued.
pub const REFOUNDING_GAP: u64 = 1 << 40;

/// Range of clock readings that count as plausible, in microseconds since 1970: the years 2020 to 2199. The range ends
/// well below 2^53, the limit up to which JSON numbers are exact.
const PLAUSIBLE_US: Range<u64> = 1_577_836_800_000_000..7_258_118_400_000_000;

/// Returns the value at which an id counter continues after a restore or recovery. `last` is the value that the counter
/// had reached, and `at_ms` is the time of the restore or recovery.
///
/// Normally the result is that time in microseconds. The same backup may be restored twice, and the second cluster must
/// then issue higher ids than the first, without knowing of it. The clock ensures this: a counter issues fewer than a
/// million ids per second, so the first cluster's ids always stay below the current time in microseconds.
///
/// If the clock is obviously wrong, the counter skips a large range of ids instead. The length of that range depends on
/// the clock, so two restores of the same state still continue at different values.
pub(crate) fn continue_at(last: u64, at_ms: u64) -> u64 {
    let at_us = at_ms.saturating_mul(1_000);
    if PLAUSIBLE_US.contains(&at_us) && at_us > last {
        return at_us;
    }
    last.saturating_add(REFOUNDING_GAP + at_us % REFOUNDING_GAP)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Noon of 1 January 2027 in milliseconds.
    const NOW_MS: u64 = 1_798_804_800_000;

    #[test]
    fn numbers_continue_at_a_plausible_time_and_otherwise_after_a_gap() {
        let now = NOW_MS * 1_000;
        for last in [0, 5 * REFOUNDING_GAP, now - 1] {
            assert_eq!(continue_at(last, NOW_MS), now);
        }
        // Clocks that were never set, that are centuries ahead, and that are behind the state.
        for (last, at_ms) in [
            (7, 0),
            (7, 60_000),
            (7, 9 * NOW_MS),
            (now, NOW_MS),
            (now + 7, NOW_MS - 1_000),
        ] {
            let first = continue_at(last, at_ms);
            let second = continue_at(last, at_ms + 1);
            assert!(
                (REFOUNDING_GAP..2 * REFOUNDING_GAP).contains(&(first - last)),
                "{last} at {at_ms}"
            );
            assert_ne!(first, second);
        }
        assert_eq!(continue_at(7, 0), 7 + REFOUNDING_GAP);
        assert_eq!(continue_at(u64::MAX - 1, u64::MAX), u64::MAX);
        assert!(continue_at(PLAUSIBLE_US.end, NOW_MS) < 1 << 53);
    }
}
