//! Rate limit for snapshots that a node sends to its peers.

use std::{num::NonZeroU64, time::Duration};

use tokio::{
    sync::Mutex,
    time::{Instant, sleep_until},
};

/// Lowest limit for `RaftBuilder::max_snapshot_rate`, in bytes per second.
/// Lower values count as this one.
///
/// Below it, the message overhead would exceed the data.
pub const MIN_SNAPSHOT_RATE: NonZeroU64 = NonZeroU64::MIN.saturating_add((64 << 10) - 1);

/// Chunks sent per second at the limit, so a chunk has 1 KiB at the lowest rate. Each of 640 followers then gets a
/// chunk within the idle timeout of 10 s.
const PIECES_PER_SECOND: u64 = 64;

/// Time for which unused bandwidth can be used later, so that reading a chunk from disk and waking up do not lower
/// the rate.
const CREDIT: Duration = Duration::from_millis(100);

/// Token bucket that fills at `rate` and holds the amount of [`CREDIT`]. Initially empty.
///
/// In any period, at most the rate times the sum of that period and [`CREDIT`] leaves the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bucket {
    rate: NonZeroU64,
    /// Time since which the tokens in the bucket have accumulated.
    since: Instant,
}

impl Bucket {
    const fn new(now: Instant, rate: NonZeroU64) -> Self {
        Self { rate, since: now }
    }

    /// Time at which `bytes` are available for a sender that waits since `now`.
    fn due(&self, now: Instant, bytes: u64) -> Instant {
        let flowed_over = now.checked_sub(CREDIT);
        let since = flowed_over.map_or(self.since, |full| self.since.max(full));
        since + self.takes(bytes)
    }

    /// Takes the bytes that were [due](Self::due) at that time.
    const fn take(&mut self, due: Instant) {
        self.since = due;
    }

    /// Time in which this many bytes flow into the bucket.
    fn takes(&self, bytes: u64) -> Duration {
        let nanos = u128::from(bytes) * 1_000_000_000;
        let nanos = nanos.div_ceil(self.rate.get().into());
        // A chunk takes less than a second at any rate.
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// Limit for all snapshots that a node sends, to all peers together. The images of states have a second one.
#[derive(Debug)]
pub struct SnapshotRate {
    /// `None` without a limit. The sender that waits for the bucket holds the lock; the others queue in order.
    bucket: Option<Mutex<Bucket>>,
    piece_bytes: usize,
}

impl SnapshotRate {
    /// Creates a limit of `limit` bytes per second, or no limit.
    #[must_use]
    pub fn new(limit: Option<NonZeroU64>) -> Self {
        let limit = limit.map(|rate| rate.max(MIN_SNAPSHOT_RATE));
        let piece = limit.map_or(u64::MAX, |rate| rate.get() / PIECES_PER_SECOND);
        Self {
            bucket: limit.map(|rate| Mutex::new(Bucket::new(Instant::now(), rate))),
            piece_bytes: usize::try_from(piece).unwrap_or(usize::MAX),
        }
    }

    /// Chunk size under this limit, for chunks of otherwise `most` bytes.
    pub(crate) fn piece_bytes(&self, most: usize) -> usize {
        most.min(self.piece_bytes)
    }

    /// Waits until `bytes` may be sent.
    ///
    /// Cancel safety: a dropped call takes no bytes, and loses its place in the queue.
    pub async fn admit(&self, bytes: usize) {
        let Some(bucket) = &self.bucket else { return };
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let mut bucket = bucket.lock().await;
        let due = bucket.due(Instant::now(), bytes);
        sleep_until(due).await;
        bucket.take(due);
    }
}

#[cfg(test)]
mod tests;
