//! [`CopyThrottle`]: limits the rate at which stored batches are sent to lagging followers. The batches are sent in
//! *pieces*, one per call.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// A throttled transfer checks at least this often whether the rate limit has changed.
const RATE_INTERVAL: Duration = Duration::from_millis(250);

/// Largest timer delay that the throttle makes up for. If a transfer starts late by at most this much, the pause before
/// the next transfer is shortened by that delay.
const SLACK: Duration = Duration::from_millis(5);

/// Number of calls into which one second of rate-limited traffic to a lagging follower is split. This keeps each call
/// small, so that new appends do not wait long behind it.
const PIECES_PER_SECOND: u64 = 32;

/// However low the rate limit is, one call to a lagging follower may carry this many bytes. Each call costs a round
/// trip and a sync, so calls must not be too small.
const MIN_PIECE_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Instant,
    bytes: usize,
}

/// Rate limiter for the batches that are sent to lagging followers. The mutex holds the time and size of the last
/// transfer. It also serves as the queue of the waiting transfers.
#[derive(Debug, Default)]
pub(in crate::node) struct CopyThrottle(Mutex<Option<Sent>>);

impl CopyThrottle {
    /// Size limit of one call to a lagging follower, if the rate limit is `rate` bytes per second.
    pub(in crate::node) fn piece_bytes(rate: u64) -> usize {
        usize::try_from(rate / PIECES_PER_SECOND)
            .unwrap_or(usize::MAX)
            .max(MIN_PIECE_BYTES)
    }

    /// Waits until `bytes` may be sent. The delay after the previous transfer is that transfer's size divided by the
    /// current `rate`. Cancel safe.
    pub(in crate::node) async fn admit(&self, bytes: usize, rate: impl Fn() -> u64) {
        if bytes == 0 {
            return;
        }
        let mut last = self.0.lock().await;
        loop {
            let now = Instant::now();
            let time = |sent: Sent| Duration::from_nanos(sent.bytes as u64 * 1_000_000_000 / rate().max(1));
            let due = last.map_or(now, |sent| sent.at + time(sent));
            if due <= now {
                let at = if now - due <= SLACK { due } else { now };
                *last = Some(Sent { at, bytes });
                return;
            }
            sleep(RATE_INTERVAL.min(due - now)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_pieces_follow_a_changed_rate() {
        let throttle = CopyThrottle::default();
        let began = Instant::now();
        let rate = || {
            if began.elapsed().as_secs() < 10 {
                1_000
            } else {
                1 << 20
            }
        };
        join_all((0..8).map(|_| throttle.admit(1 << 20, rate))).await;
        assert_eq!(began.elapsed().as_secs(), 16);
    }
}
