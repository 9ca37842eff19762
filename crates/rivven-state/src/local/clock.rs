//! [`Clock`]: the time that this node gives to commands.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::transport::CallCtx;
use rivven_cluster_runtime::bootstrap::HostParts;
use rivven_types::internal::lock;
use tokio::time::Instant;

use crate::wire::AskTime;

/// If the last measurement of the voters' clocks is this old, a new measurement begins in the background.
const REFRESH_AGE: Duration = Duration::from_secs(10);

/// If the last measurement of the voters' clocks is this old, a command waits for a new measurement.
const MAX_AGE: Duration = Duration::from_mins(1);

// Otherwise commands would wait for each measurement, instead of using the previous one meanwhile.
const _: () = assert!(MAX_AGE.as_millis() > REFRESH_AGE.as_millis());

/// Base timeout for asking a voter for its current time. Four times the round-trip time to that voter is added.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Two clocks count as agreeing if they differ by at most this many milliseconds.
const TOLERANCE_MS: u64 = 1_000;

/// Median of the clocks of the voters.
///
/// The time of a state never goes back. A single clock that is a year ahead would therefore fire all timers of the
/// state, and the wrong time would stay in the data. To prevent that, the node asks the voters for their times, takes
/// the median, and advances the median by its own monotonic clock. With an even number of answers it takes the earlier
/// middle value, because a time that is too early can be corrected. An idle node sends no requests.
pub(crate) struct Clock {
    node: Arc<HostParts>,
    last: Mutex<Option<Measurement>>,
    /// Held during a measurement.
    measuring: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    at: Instant,
    time_ms: u64,
}

impl Clock {
    pub(crate) fn new(node: &Arc<HostParts>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            last: Mutex::default(),
            measuring: Arc::default(),
        })
    }

    /// Returns the current time according to the median of the voters' clocks, in milliseconds since 1970. Returns
    /// `None` until a majority of the voters has reported its time at least once.
    pub(crate) async fn now_ms(self: &Arc<Self>) -> Option<u64> {
        if self.is_older_than(MAX_AGE) {
            let _measuring = self.measuring.lock().await;
            // Another command may have measured while this one waited for the lock.
            if self.is_older_than(MAX_AGE) {
                self.measure().await;
            }
        } else if self.is_older_than(REFRESH_AGE)
            && let Ok(measuring) = Arc::clone(&self.measuring).try_lock_owned()
        {
            let this = Arc::clone(self);
            self.node.tasks.spawn(async move {
                this.measure().await;
                drop(measuring);
            });
        }
        let last = (*lock(&self.last))?;
        Some(last.time_ms.saturating_add(millis(last.at.elapsed())))
    }

    fn is_older_than(&self, age: Duration) -> bool {
        lock(&self.last).is_none_or(|last| last.at.elapsed() >= age)
    }

    async fn measure(&self) {
        let Some(raft) = self.node.raft.get() else { return };
        let voters = raft.status().voters;
        let context = &self.node.context;
        let at = Instant::now();
        let ask = |voter| async move {
            let limit = TIMEOUT + context.round_trip(voter) * 4;
            let answer = context
                .transport
                .call::<AskTime>(voter, &(), CallCtx::timeout(limit))
                .await;
            // Discard a late answer. If this process was suspended, it may see an answer long after the answer arrived.
            let time_ms = answer.ok().filter(|_| at.elapsed() <= limit)?;
            // Estimate what the voter's clock showed at `at`. The voter read its clock at some moment between `at` and
            // now. Subtracting the whole elapsed time may give an estimate that is too early, but never one that is too
            // late.
            Some(time_ms.saturating_sub(millis(at.elapsed())))
        };
        let mut answers: FuturesUnordered<_> = voters.iter().copied().map(ask).collect();
        let mut times = Vec::new();
        while let Some(answer) = answers.next().await {
            times.extend(answer);
            times.sort_unstable();
            if is_decided(&times, voters.len()) {
                break;
            }
        }
        if let Some(time_ms) = median(&times, voters.len()) {
            *lock(&self.last) = Some(Measurement { at, time_ms });
        }
    }
}

/// Whether the sorted `times` come from a majority of the voters and agree. If so, there is no need to wait for the
/// other voters.
fn is_decided(times: &[u64], voters: usize) -> bool {
    let spread = times.first().zip(times.last()).map(|(first, last)| last - first);
    times.len() > voters / 2 && spread <= Some(TOLERANCE_MS)
}

/// Lower median of the sorted `times`. `None` unless the times come from a majority of the voters.
fn median(times: &[u64], voters: usize) -> Option<u64> {
    let middle = times.len().checked_sub(1)? / 2;
    times.get(middle).copied().filter(|_| times.len() > voters / 2)
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_clock_of_three_that_is_ahead_never_counts() {
        const AHEAD: u64 = 1 << 40;
        for (times, decided, expected) in [
            (&[AHEAD][..], false, None),
            (&[5, AHEAD], false, Some(5)),
            (&[5, 7], true, Some(5)),
            (&[5, 7, AHEAD], false, Some(7)),
        ] {
            assert_eq!((is_decided(times, 3), median(times, 3)), (decided, expected));
        }
    }
}
