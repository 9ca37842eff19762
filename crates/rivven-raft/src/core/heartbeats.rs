//! Makes a leader send its heartbeats.
//!
//! They leave at the ticks of the transport, so that an idle process wakes once for all its timers. A long round trip
//! needs further heartbeats (`leader_lease`).

use std::{sync::Arc, time::Duration};

use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use rivven_raft_client::config::Timing;
use rivven_transport_rpc::internal::Ticks;
use tokio::time::{Instant, sleep_until};

use crate::{
    core::{CoreHandle, leader_lease::renewal_in},
    status::StatusSource,
};

/// Heartbeats per interval while the last confirmation is old. Each replaces the one that waits.
const RENEWALS: u32 = 5;

/// Task beside a core.
pub(crate) struct Heartbeats {
    pub(crate) core: CoreHandle,
    pub(crate) source: Arc<StatusSource>,
    pub(crate) timing: Timing,
    pub(crate) ticks: Ticks,
}

impl Heartbeats {
    /// Runs until the core ends.
    pub(crate) async fn run(self) -> Option<()> {
        let interval = self.core.scope.clock_speed().real_time(self.timing.heartbeat());
        let mut servers = self.core.server_metrics();
        let mut regular = Instant::now();
        loop {
            let leads = servers.borrow_and_update().state == ServerState::Leader;
            let is_due = Instant::now() >= regular || self.renewal_in() == Some(Duration::ZERO);
            if leads && is_due {
                let sent = self
                    .core
                    .call(|raft| async move { raft.trigger().heartbeat().await });
                sent.await.ok()?;
                regular = self.ticks.next(interval);
            }
            tokio::select! {
                biased;
                changed = servers.changed() => changed.ok()?,
                () = sleep_until(self.next_send(regular)), if leads => {}
            }
        }
    }

    fn renewal_in(&self) -> Option<Duration> {
        renewal_in(self.source.quorum_age()?, self.timing)
    }

    /// Time of the next heartbeat: the `regular` one, unless the lease needs one clearly sooner.
    fn next_send(&self, regular: Instant) -> Instant {
        let least = self.timing.heartbeat() / RENEWALS;
        let renewal = self.renewal_in().map(|time| Instant::now() + time.max(least));
        renewal.filter(|at| *at + least / 2 < regular).unwrap_or(regular)
    }
}
