//! Log time: the leader writes the elapsed time to the log, so that the replicated state can depend on it.

use std::{mem, sync::Arc, time::Duration};

use rivven_raft_client::submit::may_retry;
use rivven_raft_client::system::SystemCommand;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::NodeId;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    core::{
        CoreHandle,
        log_clock::{LogClock, MAX_ADVANCE},
    },
    state::applied::Shared,
    status::StatusSource,
};

/// Interval at which the leader proposes ticks while the state depends on time.
///
/// A duration in log time lasts at least as long as requested, and at most two intervals longer. Time without a
/// leader does not count, nor that since the last tick of the previous leader.
pub const TICK_INTERVAL: Duration = Duration::from_millis(500);

// Otherwise every tick would be cut short, and leases and sessions would expire late.
const _: () = assert!(TICK_INTERVAL.as_millis() < MAX_ADVANCE.as_millis());

/// Proposes ticks while this node leads and the state depends on time. Ends with the node.
pub(crate) async fn propose_ticks(
    node_id: NodeId,
    raft: CoreHandle,
    shared: Arc<Shared>,
    source: Arc<StatusSource>,
    ticks: Ticks,
) {
    let mut running: Option<LogClock> = None;
    let mut leaders = source.watch_leader();
    let mut changed = Instant::now();
    let mut has_failed = false;
    loop {
        // A new leader starts its clock at once, but its core refuses ticks until a quorum has answered.
        let repeats = mem::take(&mut has_failed) && may_retry(changed + TICK_INTERVAL).await;
        // `source` keeps the sender alive.
        let change = timeout_at(ticks.next(TICK_INTERVAL), leaders.changed());
        if !repeats && change.await.is_ok() {
            (running, changed) = (None, Instant::now());
        }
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
        has_failed = !matches!(timeout(MAX_ADVANCE, written).await, Ok(Ok(_)));
        running = (!has_failed).then_some(clock);
    }
}
