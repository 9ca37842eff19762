//! [`SyncTime`]: how long an entry may have to wait for a disk, judging by the leader's own disk.

use std::time::Duration;

use tokio::time::Instant;

/// Number of syncs that an entry may wait for at a follower: one until the pipeline has room for it, the sync in
/// progress when it arrives, and its own.
const SYNCS: u32 = 3;

/// Longest sync that is taken into account. The size of the entries may be the reason why a sync is slow, and a longer
/// allowance would let even more of them be in flight.
const MAX_SYNC: Duration = Duration::from_secs(1);

/// Time for which a slow sync outweighs faster ones. The syncs of an overloaded disk vary widely.
const MEMORY: Duration = Duration::from_secs(2);

/// Slowest recent sync of this node's log.
///
/// The leader does not know how long the syncs of its followers take, so it assumes that their disks are like its own.
/// A single follower with a slower disk does not delay the quorum.
#[derive(Debug, Default)]
pub(super) struct SyncTime {
    slowest: Duration,
    /// Time at which `slowest` was last observed.
    observed: Option<Instant>,
}

impl SyncTime {
    /// Records the duration of the latest sync, and returns the time that an entry may have to wait for a disk.
    pub(super) fn wait_for_disk(&mut self, now: Instant, latest: Duration) -> Duration {
        let latest = latest.min(MAX_SYNC);
        let is_outdated = self.observed.is_none_or(|observed| now >= observed + MEMORY);
        if is_outdated || latest >= self.slowest {
            self.slowest = latest;
            self.observed = Some(now);
        }
        self.slowest * SYNCS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_sync_counts_for_two_seconds_and_as_one_second_at_most() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let mut time = SyncTime::default();
        // Time of the observation, latest sync, and expected wait, all in ms.
        for (at, latest, wait) in [
            (0, 1, 3),
            (100, 600, 1_800),
            (2_000, 200, 1_800),
            (2_100, 200, 600),
            (2_200, 60_000, 3_000),
        ] {
            assert_eq!(
                time.wait_for_disk(start + ms(at), ms(latest)),
                ms(wait),
                "at {at} ms"
            );
        }
    }
}
