//! Detects whether a bandwidth measurement was slowed down by a lack of CPU time rather than by the link.
//!
//! A CPU quota can pause the process in the middle of a measurement, even if the quota suffices for the usual load.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, timeout_at};

use crate::condition::STARVED;

/// Interval at which a measurement checks whether the process has stalled.
const INTERVAL: Duration = Duration::from_millis(10);

/// Runs `work`, and checks meanwhile whether this process stalls. Returns the result of `work` and the length of the
/// longest stall.
///
/// If the stalls add up to less than half of the duration of `work`, they do not explain that duration. The returned
/// length is then zero.
pub(super) async fn during<T>(work: impl Future<Output = T>) -> (T, Duration) {
    let began = Instant::now();
    let mut work = pin!(work);
    let mut stalled = Duration::ZERO;
    let mut longest = Duration::ZERO;
    loop {
        let due = Instant::now() + INTERVAL;
        let result = timeout_at(due, &mut work).await;
        let late = due.elapsed();
        if late >= STARVED {
            stalled += late;
            longest = longest.max(late);
        }
        if let Ok(result) = result {
            let is_cause = stalled * 2 >= began.elapsed();
            return (result, if is_cause { longest } else { Duration::ZERO });
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_only_if_it_explains_the_time() {
        let ms = Duration::from_millis;
        for (waited, stall) in [(20, 90), (500, 0)] {
            let work = async {
                advance(ms(100)).await;
                sleep(ms(waited)).await;
            };
            assert_eq!(during(work).await.1, ms(stall));
        }
    }
}
