//! [`SharedRate`]: one measurement of a voter's link, with which the voter answers all learners that ask for it.

use std::time::Duration;

use tokio::{sync::Mutex, time::Instant};

/// Time for which a measurement is used again.
const SHARED_FOR: Duration = Duration::from_secs(3);

/// Latest measurement that a voter has made because a learner has asked for it.
///
/// Over a hundred learners may find their links full at the same time. If the voter measured once for each of them, it
/// would fill its own link with echo calls.
#[derive(Debug, Default)]
pub(crate) struct SharedRate(Mutex<Option<Measurement>>);

#[derive(Clone, Copy, Debug)]
struct Measurement {
    /// `None` if the measurement has failed.
    bytes_per_second: Option<u64>,
    ended: Instant,
}

impl SharedRate {
    /// Returns the result of a recent or running measurement. Runs `measure` only if there is none.
    pub(crate) async fn get_or_measure(&self, measure: impl Future<Output = Option<u64>>) -> Option<u64> {
        let mut latest = self.0.lock().await;
        if let Some(recent) = latest.filter(|latest| latest.ended.elapsed() < SHARED_FOR) {
            return recent.bytes_per_second;
        }
        let bytes_per_second = measure.await;
        *latest = Some(Measurement {
            bytes_per_second,
            ended: Instant::now(),
        });
        bytes_per_second
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_hundred_learners_cause_one_measurement_until_it_is_old() {
        let shared = SharedRate::default();
        let count = Cell::new(0);
        let ask = || {
            shared.get_or_measure(async {
                sleep(Duration::from_millis(50)).await;
                count.set(count.get() + 1);
                Some(count.get())
            })
        };
        assert_eq!(join_all((0..100).map(|_| ask())).await, [Some(1); 100]);
        sleep(SHARED_FOR / 2).await;
        assert_eq!(ask().await, Some(1));
        sleep(SHARED_FOR / 2).await;
        assert_eq!(ask().await, Some(2));
    }
}
