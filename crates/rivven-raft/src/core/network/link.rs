//! Sizes and time limits of replication, derived from the measured link to a follower.

use std::time::Duration;

use rivven_transport_rpc::LinkEstimate;

use crate::wire::MAX_APPEND_BYTES;

/// Size in bytes up to which a request is sent as it is, whatever the link.
pub(super) const SMALL_APPEND_BYTES: usize = 16 << 10;

/// Time limit for entries that have arrived to become durable at a peer. Longer than the usual stall of a disk,
/// because a repeated request would only queue behind the first. Liveness does not depend on it: heartbeats use a
/// separate stream.
pub(super) const APPEND_TIMEOUT: Duration = Duration::from_secs(1);

/// Transmission time of one request on a short link. Entries commit request by request, so the first ones do not wait
/// much longer than this for those behind them.
const APPEND_TIME: Duration = Duration::from_millis(100);

/// Factor by which a request may be slower than the estimated rate, which varies.
const RATE_MARGIN: f64 = 3.0;

/// Size limit in bytes of a request with several entries. The requests of a full pipeline fill four round trips.
pub(super) fn append_bytes(link: Option<LinkEstimate>) -> usize {
    let bytes = link.and_then(|link| {
        let time = APPEND_TIME.max(link.round_trip / 2);
        usize::try_from(u128::from(link.bytes_per_second?) * time.as_millis() / 1_000).ok()
    });
    bytes.map_or(MAX_APPEND_BYTES, |bytes| {
        bytes.clamp(SMALL_APPEND_BYTES, MAX_APPEND_BYTES)
    })
}

/// Estimates of how fast a follower receives and stores entries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Follower {
    pub(super) link: Option<LinkEstimate>,
    /// Time that an entry may have to wait for the follower's disk.
    pub(super) wait_for_disk: Duration,
}

/// Time limit for the answer to a request of `bytes`, from the answer to the request before it.
///
/// The limit allows for slow disks. After a timeout the core backs off and sends the entries again, which would delay
/// every write further if all disks are slow.
pub(super) fn append_timeout(follower: Follower, bytes: usize) -> Duration {
    let to_store = APPEND_TIMEOUT + follower.wait_for_disk;
    let Some(link) = follower.link else {
        return to_store;
    };
    let seconds = |rate: u64| RATE_MARGIN * bytes as f64 / rate.max(1) as f64;
    link.answer_timeout(to_store) + Duration::from_secs_f64(link.bytes_per_second.map_or(0.0, seconds))
}

/// Time limit for the answer to a heartbeat, of which the follower may take `base`.
///
/// An answer confirms the leader as of the time of sending, so a late one is safe. But the core sends the next
/// heartbeat only afterwards, and a fresh one is worth more: so the limit allows for the link, and not for a stalled
/// disk.
pub(super) fn heartbeat_timeout(link: Option<LinkEstimate>, base: Duration, lease: Duration) -> Duration {
    let longest = lease * 2;
    link.map_or(longest, |link| link.answer_timeout(base).min(longest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(round_trip_ms: u64, rate: Option<u64>) -> Option<LinkEstimate> {
        Some(LinkEstimate::new(Duration::from_millis(round_trip_ms), rate))
    }

    #[test]
    fn sizes_and_time_limits_follow_the_link() {
        // Link; size of a request; time limits in ms of a request with 1 MB, and of a heartbeat.
        for (link, expected) in [
            (None, (MAX_APPEND_BYTES, 1_000, 800)),
            (link(0, None), (MAX_APPEND_BYTES, 1_000, 75)),
            (link(0, Some(250_000)), (25_000, 13_000, 75)),
            (link(10, Some(10_000)), (SMALL_APPEND_BYTES, 301_030, 105)),
            (link(300, Some(3_000_000)), (450_000, 2_900, 800)),
        ] {
            let heartbeat = heartbeat_timeout(link, Duration::from_millis(75), Duration::from_millis(400));
            let follower = Follower {
                link,
                ..Follower::default()
            };
            let append = append_timeout(follower, 1_000_000);
            assert_eq!(
                (append_bytes(link), append.as_millis(), heartbeat.as_millis()),
                expected
            );
        }
    }
}
