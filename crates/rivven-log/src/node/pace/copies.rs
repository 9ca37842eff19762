//! [`CopyThrottle`]: the rate at which stored batches go to followers that are behind.

use std::time::Duration;

use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

/// Longest time until a waiting piece notices another rate.
const RATE_INTERVAL: Duration = Duration::from_millis(250);

/// Lateness of the timer that the next pieces make up for.
const SLACK: Duration = Duration::from_millis(5);

/// A piece has the bytes of this fraction of a second, so that appends wait little behind it.
const PIECES_PER_SECOND: u64 = 32;

/// Smallest limit of a piece. Each costs a call and a sync.
const MIN_PIECE_BYTES: usize = 32 << 10;

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Instant,
    bytes: usize,
}

/// Last piece. Waiting pieces queue for the lock.
#[derive(Debug, Default)]
pub(in crate::node) struct CopyThrottle(Mutex<Option<Sent>>);

impl CopyThrottle {
    /// Size of a piece at `rate` bytes per second.
    pub(in crate::node) fn piece_bytes(rate: u64) -> usize {
        usize::try_from(rate / PIECES_PER_SECOND)
            .unwrap_or(usize::MAX)
            .max(MIN_PIECE_BYTES)
    }

    /// Waits until the pieces before this one have had their time at the present `rate`. Cancel safe.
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
