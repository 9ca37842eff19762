//! Values at which ids and fencing tokens continue after a restore or recovery.

use std::ops::Range;

/// Number of ids that a refounding skips without a usable clock, for revisions, sessions and leases. See
/// [`ApplyCtx::after_refounding`](crate::ApplyCtx::after_refounding).
///
/// Entries after the backup, or those that the surviving member lacked, are lost. The ids they assigned may
/// still be in use as names or fencing tokens and must not be assigned again. The gap is larger than any lost
/// part of the log.
pub const REFOUNDING_GAP: u64 = 1 << 40;

/// Times of a plausible clock in microseconds since 1970: the years 2020 to 2199. They leave room below 2^53, up to
/// which JSON numbers are exact.
const PLAUSIBLE_US: Range<u64> = 1_577_836_800_000_000..7_258_118_400_000_000;

/// Number at which a counter continues that has reached `last`, after a refounding at `at_ms`.
///
/// Only the clock can order two histories that do not know of each other. A history that begins at the time in
/// microseconds stays below the time, because it issues fewer than a million numbers per second, and so below the start
/// of every later one. With a clock that is visibly wrong the counter skips a gap, whose length still tells two
/// refoundings of one state apart.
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
