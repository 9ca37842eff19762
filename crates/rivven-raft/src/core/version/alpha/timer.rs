//! Runs the core's timer only when an election may be due.
//!
//! That timer fires about five times per heartbeat interval on every node, which would be a large part of the CPU time
//! of an idle one. It also writes to a queue of 65,536 notifications. The core is its only reader, but writes to it too
//! after it has saved a vote, so with a full queue it would wait for itself forever.

use std::{pin::pin, time::Duration};

use openraft::{RaftState, ServerState, async_runtime::watch::WatchReceiver as _, errors::Fatal};
use rivven_raft_client::config::Timing;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until, timeout};

use crate::{
    core::{Core, CoreHandle},
    types::TypeConfig,
};

/// Time after which the timer of a core that does not answer is paused, for example because its disk hangs. Meanwhile a
/// timer with a period of 1 ms fills less than a sixth of the queue.
const BLOCKED_AFTER: Duration = Duration::from_secs(10);

/// State of a core, as far as it concerns the timer.
#[derive(Clone, Copy, Debug)]
enum Role {
    Leader,
    /// Has accepted a message of another node as its leader at this time.
    Follower(Instant),
    Leaderless,
}

impl Role {
    fn of(state: &RaftState<TypeConfig>, node_id: NodeId) -> Self {
        let vote = state.vote_ref();
        match state.vote_last_modified() {
            _ if state.server_state == ServerState::Leader => Self::Leader,
            Some(heard) if vote.committed && vote.leader_id.voted_for != node_id => {
                Self::Follower(heard.to_tokio())
            }
            Some(_) | None => Self::Leaderless,
        }
    }
}

pub(crate) fn start_election_timer(core: &Core, node_id: NodeId, timing: Timing, ticks: Ticks) {
    let timer = CoreTimer {
        node_id,
        core: core.raft.clone(),
        timing,
        ticks,
    };
    drop(core.group.spawn_essential("raft-election-timer", timer.run()));
}

/// Task beside a core.
struct CoreTimer {
    node_id: NodeId,
    core: CoreHandle,
    timing: Timing,
    ticks: Ticks,
}

impl CoreTimer {
    /// Runs until the core ends.
    async fn run(self) -> Option<()> {
        let speed = self.core.scope.clock_speed();
        let [lease, interval] =
            [self.timing.lease(), self.timing.heartbeat()].map(|time| speed.real_time(time));
        let mut servers = self.core.server_metrics();
        let started = Instant::now();
        let mut is_on = true;
        loop {
            drop(servers.borrow_and_update());
            let role = self.observe(&mut is_on).await.ok()?;
            let (is_needed, next) = match role {
                Role::Leader => (false, None),
                // No election starts within the lease and one heartbeat interval. A stored vote has no lease.
                Role::Follower(heard) if heard > started && heard.elapsed() < lease => {
                    let left = lease.saturating_sub(heard.elapsed());
                    (false, Some(self.ticks.after(left.max(interval))))
                }
                Role::Follower(_) | Role::Leaderless => (true, Some(self.ticks.after(lease))),
            };
            self.switch(&mut is_on, is_needed);
            tokio::select! {
                biased;
                changed = servers.changed() => changed.ok()?,
                () = sleep_until(next.unwrap_or(started)), if next.is_some() => {}
            }
        }
    }

    /// Asks the core for its role. Switches the timer off if the core is blocked.
    async fn observe(&self, is_on: &mut bool) -> Result<Role, Fatal<TypeConfig>> {
        let node_id = self.node_id;
        let mut answer =
            pin!(self.core.call(|raft| async move {
                raft.with_raft_state(move |state| Role::of(state, node_id)).await
            }));
        if *is_on && let Ok(answer) = timeout(BLOCKED_AFTER, &mut answer).await {
            return answer;
        }
        self.switch(is_on, false);
        answer.await
    }

    fn switch(&self, is_on: &mut bool, to: bool) {
        if std::mem::replace(is_on, to) != to {
            self.core.raft.runtime_config().tick(to);
        }
    }
}
