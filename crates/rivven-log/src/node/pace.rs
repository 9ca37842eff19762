//! [`Pace`]: flow control for large appends. It admits them at the rate at which this node commits them.

mod copies;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_cluster::transport::{FlowControl, FlowPermit};
use tokio::time::Instant;

pub(super) use self::copies::CopyThrottle;

/// Sets the target of flow control: appends should spend less than `lag_limit / QUEUE_SHARE` in queues.
const QUEUE_SHARE: u32 = 8;

/// Factor by which the followers' lag limit is raised while the network is saturated. Connections get unequal shares of
/// a saturated link, so even a healthy follower may be slow to receive a large record.
const FULL_LINK_LIMITS: u32 = 3;

/// Flow control for the large appends that are in flight.
#[derive(Debug)]
pub(super) struct Pace {
    /// Rate limiter for the catch-up traffic of this node: the stored batches that it sends to lagging followers.
    pub(super) copies: CopyThrottle,
    flow: FlowControl,
    lag_limit: Duration,
    /// Latency statistics. Each admitted append holds a clone of the `Arc`, so the reference count shows whether an
    /// append is the only one in flight.
    seen: Arc<Mutex<Seen>>,
}

/// Latency statistics of committed appends.
#[derive(Debug, Default)]
struct Seen {
    /// Latency of an append that does not wait in any queue.
    unqueued: Duration,
    /// Time at which the last slow append ended. An append is slow if it takes longer than `lag_limit / QUEUE_SHARE`.
    slow_at: Option<Instant>,
}

/// Permit of an append that flow control has admitted.
pub(super) struct AppendPermit {
    flow: FlowPermit,
    began: Instant,
    is_alone: bool,
    _in_flight: Arc<Mutex<Seen>>,
}

impl Pace {
    pub(super) fn new(lag_limit: Duration) -> Self {
        let (flow, seen) = Default::default();
        Self {
            copies: CopyThrottle::default(),
            flow,
            lag_limit,
            seen,
        }
    }

    /// Waits until an append is admitted. Cancel safe.
    pub(super) async fn admit(&self, bytes: usize) -> AppendPermit {
        let period = (self.seen().unqueued + self.lag_limit / QUEUE_SHARE).min(self.lag_limit / 2);
        AppendPermit {
            flow: self.flow.admit(bytes, period).await,
            began: Instant::now(),
            is_alone: Arc::strong_count(&self.seen) == 1,
            _in_flight: Arc::clone(&self.seen),
        }
    }

    /// Records that an append was committed. Also updates `unqueued`, the estimated latency of an append that waits in
    /// no queue.
    ///
    /// If no other append was in flight when this append was admitted, its latency becomes the new estimate. Otherwise
    /// this append may have queued behind the others, so its latency can only lower the estimate.
    ///
    /// If the network becomes slower, flow control admits fewer and fewer appends until one runs alone. That append
    /// then raises the estimate.
    pub(super) fn complete(&self, permit: AppendPermit) {
        let took = permit.began.elapsed();
        let now = Instant::now();
        {
            let mut seen = self.seen();
            seen.unqueued = if permit.is_alone {
                took
            } else {
                took.min(seen.unqueued)
            };
            if took > self.lag_limit / QUEUE_SHARE {
                seen.slow_at = Some(now);
            }
        }
        permit.flow.complete();
    }

    /// Current lag limit: the time that a follower may take to store a record. The limit is higher for a while after a
    /// slow append.
    pub(super) fn lag_limit(&self, now: Instant) -> Duration {
        let longest = self.lag_limit.saturating_mul(FULL_LINK_LIMITS);
        let is_full = self
            .seen()
            .slow_at
            .is_some_and(|at| now.saturating_duration_since(at) < longest);
        if is_full { longest } else { self.lag_limit }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::{sync::Mutex, time::sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(1);

    /// Number of appends that 64 writers complete in 20 s, and the longest time of one after its admission.
    async fn import(on_the_link: Duration, path: Duration) -> (usize, Duration) {
        let pace = Pace::new(LIMIT);
        let link = Mutex::new(());
        let until = Instant::now() + Duration::from_secs(20);
        let writer = async |_| {
            let mut times = Vec::new();
            while Instant::now() < until {
                let permit = pace.admit(100_000).await;
                let link = link.lock().await;
                sleep(on_the_link).await;
                drop(link);
                sleep(path).await;
                times.push(permit.began.elapsed());
                pace.complete(permit);
            }
            times
        };
        let times = join_all((0..64).map(writer)).await.concat();
        (times.len(), times.into_iter().max().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn queues_stay_short_and_a_long_path_is_still_filled() {
        let ms = Duration::from_millis;
        let (count, longest) = import(ms(20), ms(1)).await;
        assert!(count >= 900 && longest <= ms(250), "{count}, {longest:?}");
        let (count, longest) = import(ms(20), ms(300)).await;
        assert!(count >= 700 && longest <= ms(550), "{count}, {longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn followers_get_more_time_only_while_large_appends_are_slow() {
        let pace = Pace::new(LIMIT);
        for (took, limit) in [(LIMIT / 100, LIMIT), (LIMIT / 4, LIMIT * 3)] {
            let permit = pace.admit(100_000).await;
            sleep(took).await;
            pace.complete(permit);
            assert_eq!(pace.lag_limit(Instant::now()), limit);
        }
        assert_eq!(pace.lag_limit(Instant::now() + LIMIT * 3), LIMIT);
    }
}
