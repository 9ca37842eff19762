//! Clock from which the leader takes the log time of its ticks.

use std::time::Duration;

use tokio::time::Instant;

/// Maximum time that one tick adds. After a leader was suspended for longer, leases and sessions that could not be
/// renewed meanwhile must not all expire at once.
pub(crate) const MAX_ADVANCE: Duration = Duration::from_secs(2);

/// Log time as the leader computes it: the last log time plus the elapsed time of its monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogClock {
    log_time_ms: u64,
    at: Instant,
}

impl LogClock {
    /// Starts a clock that shows `log_time_ms` at the time `at`.
    pub(crate) const fn new(log_time_ms: u64, at: Instant) -> Self {
        Self { log_time_ms, at }
    }

    /// Advances to `now` and returns the log time.
    pub(crate) fn advance(&mut self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.at).min(MAX_ADVANCE);
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        // Fractions of a millisecond are dropped, so durations get slightly longer.
        self.log_time_ms = self.log_time_ms.saturating_add(passed);
        self.at = now;
        self.log_time_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_passes_as_on_the_clock_but_never_in_leaps() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut clock = LogClock::new(1_000, start);
        assert_eq!(clock.advance(start), 1_000);
        assert_eq!(clock.advance(start + ms(500)), 1_500);
        assert_eq!(clock.advance(start + ms(60_000)), 3_500);
        assert_eq!(clock.advance(start + ms(60_001)), 3_501);
        assert_eq!(
            clock.advance(start),
            3_501,
            "a clock that goes back does not turn time back"
        );
    }
}
