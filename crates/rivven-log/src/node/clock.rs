//! Cluster time for record timestamps and retention. It is the median of the members' clocks, so that one wrong clock
//! neither deletes records early nor keeps them forever.

use std::time::Duration;

use rivven_cluster::monitoring::unix_ms;
use rivven_types::internal::lock;
use tokio::time::Instant;

use super::state::{Node, Reading};
use crate::protocol::CLOCK_MARGIN_MS;

/// Two clocks count as equal if they differ by less than this.
const TOLERANCE: Duration = Duration::from_secs(1);

// Two leaders can differ from the median in opposite directions. With a smaller margin, the second could take a
// forgotten producer for a new one, and store its batch twice.
const _: () = assert!(2 * TOLERANCE.as_millis() <= CLOCK_MARGIN_MS as u128);

impl Node {
    /// Returns the timestamp for new records. Usually returns at once. It waits to read the members' clocks only on the
    /// first call, and after the local clock has jumped.
    pub(super) async fn time_ms(&self) -> u64 {
        let known = || lock(&self.clock).and_then(|reading| reading.advanced(Instant::now(), unix_ms()));
        if let Some(time_ms) = known() {
            return time_ms;
        }
        self.read_clocks().await;
        known().unwrap_or_else(unix_ms)
    }

    /// Reads the members' clocks to determine the cluster time. Returns the time to use for retention, or `None` unless
    /// a majority of the voters has answered.
    pub(super) async fn read_clocks(&self) -> Option<u64> {
        if rivven_types::internal::is_planted("own-clock") {
            return Some(unix_ms());
        }
        let agreed = self.cluster.agreed_time_ms().await;
        let at = Instant::now();
        let own_ms = unix_ms();
        let mut clock = lock(&self.clock);
        let before = clock.and_then(|reading| reading.advanced(at, own_ms));
        let agreed_ms = agreed.as_ref().map(|agreed| *agreed.end()).or(before);
        *clock = Some(Reading {
            at,
            own_ms,
            agreed_ms: agreed_ms.unwrap_or(own_ms),
        });
        agreed.map(|agreed| *agreed.start())
    }
}

impl Reading {
    /// Converts the local time `own_ms` to cluster time, using the clock difference that this reading has measured. A
    /// difference below `TOLERANCE` is ignored. Returns `None` if the local clock has jumped since the reading.
    fn advanced(self, now: Instant, own_ms: u64) -> Option<u64> {
        let drift =
            Duration::from_millis(own_ms).abs_diff(Duration::from_millis(self.own_ms) + (now - self.at));
        let agrees = Duration::from_millis(self.own_ms.abs_diff(self.agreed_ms)) < TOLERANCE;
        let agreed_ms = self.agreed_ms.saturating_add(own_ms.saturating_sub(self.own_ms));
        (drift < TOLERANCE).then_some(if agrees { own_ms } else { agreed_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_is_corrected_and_a_step_needs_a_new_reading() {
        const HOUR: u64 = 3_600_000;
        let at = Instant::now();
        let later = |own_ms, own_later_ms| {
            let agreed_ms = 5 * HOUR;
            Reading {
                at,
                own_ms,
                agreed_ms,
            }
            .advanced(at + Duration::from_secs(2), own_later_ms)
        };
        assert_eq!(later(5 * HOUR + 7, 5 * HOUR + 2_007), Some(5 * HOUR + 2_007));
        for wrong in [3 * HOUR, 9 * HOUR] {
            assert_eq!(later(wrong, wrong + 2_000), Some(5 * HOUR + 2_000));
            assert_eq!(later(5 * HOUR, wrong), None);
        }
    }
}
