//! Log time: the leader writes the elapsed time to the log, so that the replicated state can depend on it.

use std::{sync::Arc, time::Duration};

use rivven_raft_proto::system::SystemCommand;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until, timeout};

use crate::{core::CoreHandle, state::applied::Shared, status::StatusSource};

/// Interval at which the leader proposes ticks while the state depends on time.
///
/// A duration in log time lasts at least as long as requested, and at most two intervals longer. Time without a
/// leader does not count.
pub const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum time that one tick adds. After a leader was suspended for longer, leases and sessions that could not be
/// renewed meanwhile must not all expire at once.
const MAX_ADVANCE: Duration = Duration::from_secs(2);

/// Log time as the leader computes it: the last log time plus the elapsed time of its monotonic clock.
#[derive(Clone, Copy, Debug)]
struct LogClock {
    log_time_ms: u64,
    at: Instant,
}

impl LogClock {
    const fn new(log_time_ms: u64, at: Instant) -> Self {
        Self { log_time_ms, at }
    }

    /// Advances to `now` and returns the log time.
    fn advance(&mut self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.at).min(MAX_ADVANCE);
        let passed = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        // Fractions of a millisecond are dropped, so durations get slightly longer.
        self.log_time_ms = self.log_time_ms.saturating_add(passed);
        self.at = now;
        self.log_time_ms
    }
}

/// Proposes ticks while this node leads and the state depends on time. Ends with the node.
pub(crate) async fn propose_ticks(
    node_id: NodeId,
    raft: CoreHandle,
    shared: Arc<Shared>,
    source: Arc<StatusSource>,
    ticks: Ticks,
) {
    let mut running: Option<LogClock> = None;
    loop {
        sleep_until(ticks.next(TICK_INTERVAL)).await;
        let Ok(leader) = source.leader() else { return };
        let awaited = if leader == Some(node_id) {
            shared.awaited_time().await
        } else {
            None
        };
        let Some(log_time_ms) = awaited else {
            running = None;
            continue;
        };
        let now = Instant::now();
        let mut clock = running.take().unwrap_or(LogClock::new(log_time_ms, now));
        let now_ms = clock.advance(now);
        let Ok(command) = (SystemCommand::Tick { now_ms }).to_log() else {
            continue;
        };
        let written = raft.call(|raft| async move { raft.client_write(command).await });
        // Time in which nothing can be written does not count, because nothing could be renewed either.
        if let Ok(Ok(_)) = timeout(MAX_ADVANCE, written).await {
            running = Some(clock);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_passes_as_on_the_clock_but_never_in_leaps() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let mut clock = LogClock::new(1_000, start);
        assert_eq!(clock.advance(start), 1_000);
        assert_eq!(clock.advance(start + ms(500)), 1_500);
        assert_eq!(clock.advance(start + ms(60_000)), 3_500);
        assert_eq!(clock.advance(start + ms(60_001)), 3_501);
        assert_eq!(
            clock.advance(start),
            3_501,
            "a clock that goes back does not turn time back"
        );
    }
}
