//! Keeps the leader's lease valid where a round trip takes much of it.
//!
//! The core accepts proposals only while a quorum has answered a heartbeat that is younger than one lease. It has one
//! heartbeat in flight to each follower, so that age grows to two round trips, plus the time for which the heartbeat
//! waited for its predecessor. Here that wait is kept short, and proposals wait for the next answer.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use rivven_raft_client::config::Timing;
use tokio::time::{Instant, timeout_at};

use crate::status::StatusSource;

/// Age of the last confirmation, in leases, from which a long round trip no longer explains it.
const MAX_LEASES: u32 = 2;

/// Time until a leader whose last confirmation has this `age` renews its waiting heartbeats, because the confirmation is
/// older than on a short link. `None` once it is too old for that.
pub(crate) fn renewal_in(age: Duration, timing: Timing) -> Option<Duration> {
    let usual = (timing.lease() / 2).max(timing.heartbeat() * 5 / 4);
    (age < timing.lease() * MAX_LEASES).then(|| usual.saturating_sub(age))
}

/// Waits for the answer that renews a lease that has just ended, or is about to. A refused proposal would return
/// a round trip later, and might meet the same gap. Leaves half of the time until `deadline`.
pub(crate) async fn await_renewal(source: &StatusSource, lease: Duration, deadline: Instant) {
    let gap = lease * 19 / 20..lease * MAX_LEASES;
    let in_gap = || source.quorum_age().filter(|age| gap.contains(age));
    let Some(age) = in_gap() else { return };
    let now = Instant::now();
    let until = now + (gap.end - age).min(deadline.saturating_duration_since(now) / 2);
    let mut metrics = source.metrics();
    while in_gap().is_some() && matches!(timeout_at(until, metrics.changed()).await, Ok(Ok(()))) {}
}
