//! Common times for the periodic checks of a node, so that they wake its threads together.
//!
//! Waking a thread costs more than most checks do, and is most of the CPU time of an idle node.

use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

/// Times at a distance of [`Self::INTERVAL`].
#[derive(Clone, Copy, Debug)]
pub struct Ticks {
    first: Instant,
}

impl Ticks {
    /// Time between two ticks.
    pub const INTERVAL: Duration = Duration::from_millis(100);

    /// Ticks from `first` on.
    pub const fn starting_at(first: Instant) -> Self {
        Self { first }
    }

    /// Tick that is nearest to `time` from now. A time below one interval is kept exactly.
    pub fn after(self, time: Duration) -> Instant {
        let exact = Instant::now() + time;
        if time < Self::INTERVAL {
            return exact;
        }
        self.last_multiple(Self::INTERVAL, exact + Self::INTERVAL / 2)
    }

    /// Sleeps until the tick [`after`](Self::after) `time`.
    pub fn sleep(self, time: Duration) -> Sleep {
        sleep_until(self.after(time))
    }

    /// Next multiple of `period`, which is at most one period away. It is a tick if `period` is a multiple of the
    /// interval.
    pub fn next(self, period: Duration) -> Instant {
        self.last_multiple(period, Instant::now() + period)
    }

    fn last_multiple(self, period: Duration, latest: Instant) -> Instant {
        let beyond = (latest - self.first).as_nanos().checked_rem(period.as_nanos());
        latest - Duration::from_nanos(beyond.and_then(|nanos| nanos.try_into().ok()).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn times_are_moved_to_a_tick_and_periods_are_never_exceeded() {
        let first = Instant::now();
        let ms = Duration::from_millis;
        let ticks = Ticks::starting_at(first);
        tokio::time::advance(ms(1_030)).await;
        for (time, end) in [(0, 1_030), (99, 1_129), (100, 1_100), (120, 1_200), (750, 1_800)] {
            assert_eq!(ticks.after(ms(time)), first + ms(end), "{time}");
        }
        for (period, end) in [(0, 1_030), (10, 1_040), (100, 1_100), (140, 1_120)] {
            assert_eq!(ticks.next(ms(period)), first + ms(end), "{period}");
        }
    }
}
