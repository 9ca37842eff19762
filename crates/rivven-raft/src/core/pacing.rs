//! [`Pacing`]: holds back large proposals on the leader until its followers have stored the earlier ones.
//!
//! A quorum commits at the pace of its fastest members. Without pacing, a client that writes in bulk can leave another
//! follower seconds behind, even if that follower is equally fast. Small writes and a transfer of leadership then have
//! to wait for the follower's whole backlog.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::{ServerState, async_runtime::watch::WatchReceiver as _};
use rivven_transport_rpc::{FlowControl, FlowPermit, TaskGroup};
use rivven_types::{NodeId, internal::lock};
use tokio::time::{Instant, timeout_at};

use crate::{status::Metrics, types::RaftMetrics};

/// Time for which the leader waits for slow followers to store a large proposal that is already committed. After this
/// time, the leader releases the proposal's flow-control permit anyway.
///
/// If the commit itself took longer than this, the leader waits as long as the commit took.
const FOLLOWER_WAIT: Duration = Duration::from_secs(1);

/// Flow control for the large proposals that are in flight in one Raft core.
pub(crate) struct Pacing {
    pub(crate) flow: FlowControl,
    backlog: Mutex<Backlog>,
    metrics: Metrics,
    tasks: TaskGroup,
}

#[derive(Default)]
struct Backlog {
    /// Followers that the leader waits for, in addition to the quorum. They must store a large proposal before the
    /// leader releases its flow-control permit.
    awaited: BTreeSet<NodeId>,
    /// Large proposals that are in the log and still hold a flow-control permit. Each tuple has the last log index of
    /// the proposals, the time at which they were admitted, and the permit.
    written: VecDeque<(u64, Instant, FlowPermit)>,
    /// Time at which the leader stops waiting for slow followers to store the oldest proposal in `written`. `None`
    /// until that proposal is committed.
    until: Option<Instant>,
    is_followed: bool,
}

/// Proposals that flow control has admitted. They keep their flow-control permit until they are stored, even if this
/// value is dropped earlier.
pub(crate) struct Admitted {
    pacing: Arc<Pacing>,
    at: Instant,
    permit: Option<FlowPermit>,
    /// Log index of the last of these proposals, if it is known.
    pub(crate) index: Option<u64>,
}

impl Pacing {
    pub(crate) fn new(metrics: Metrics, tasks: TaskGroup) -> Arc<Self> {
        Arc::new(Self {
            flow: FlowControl::default(),
            backlog: Mutex::default(),
            metrics,
            tasks,
        })
    }

    /// Sets the followers that must store a large proposal, in addition to the quorum, before the leader releases the
    /// proposal's flow-control permit.
    pub(crate) fn await_followers(&self, followers: BTreeSet<NodeId>) {
        lock(&self.backlog).awaited = followers;
    }

    /// Returns all voters, together with the followers that were passed to `await_followers`.
    pub(crate) fn followers(&self) -> BTreeSet<NodeId> {
        let mut followers = lock(&self.backlog).awaited.clone();
        followers.extend(self.metrics.borrow_watched().membership_config.voter_ids());
        followers
    }

    /// Holds `permit` until the proposals that the caller is about to write are stored.
    pub(crate) fn track(self: &Arc<Self>, permit: FlowPermit) -> Admitted {
        Admitted {
            pacing: Arc::clone(self),
            at: Instant::now(),
            permit: Some(permit),
            index: None,
        }
    }

    /// Releases the permits of proposals as the proposals are stored. Returns when no proposal is left.
    async fn follow(self: Arc<Self>) {
        let mut metrics = self.metrics.clone();
        loop {
            let until = {
                let mut backlog = lock(&self.backlog);
                backlog.release(&metrics.borrow_and_update(), Instant::now());
                backlog.is_followed = !backlog.written.is_empty();
                if !backlog.is_followed {
                    return;
                }
                backlog.until.unwrap_or_else(|| Instant::now() + FOLLOWER_WAIT)
            };
            if let Ok(Err(_core_ended)) = timeout_at(until, metrics.changed()).await {
                let mut backlog = lock(&self.backlog);
                (backlog.written, backlog.is_followed) = Default::default();
                return;
            }
        }
    }
}

impl Backlog {
    fn release(&mut self, metrics: &RaftMetrics, now: Instant) {
        if metrics.state != ServerState::Leader {
            (self.written, self.until) = Default::default();
        }
        let committed = metrics.local_committed.map(|id| id.index);
        let stored = |node| Some(metrics.replication.as_ref()?.get(node)?.as_ref()?.index);
        let is_late = self.until.is_some_and(|until| now >= until);
        while let Some(&(index, admitted, _)) = self.written.front()
            && committed >= Some(index)
        {
            if !is_late
                && self
                    .awaited
                    .iter()
                    .filter_map(stored)
                    .any(|stored| stored < index)
            {
                self.until.get_or_insert(now + FOLLOWER_WAIT.max(now - admitted));
                return;
            }
            self.until = None;
            if let Some((_, _, permit)) = self.written.pop_front() {
                permit.complete();
            }
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        let (pacing, Some(permit)) = (&self.pacing, self.permit.take()) else {
            return;
        };
        let mut backlog = lock(&pacing.backlog);
        let metrics = pacing.metrics.borrow_watched();
        // `self.index` is unset if the caller has stopped waiting for its proposals. The proposals are in the log
        // nevertheless, so use the last index of the log as an upper bound.
        let index = self.index.or(metrics.last_log_index).unwrap_or_default();
        backlog.written.push_back((index, self.at, permit));
        backlog.release(&metrics, Instant::now());
        drop(metrics);
        if !backlog.written.is_empty() && !std::mem::replace(&mut backlog.is_followed, true) {
            drop(backlog);
            drop(
                pacing
                    .tasks
                    .spawn_essential("raft-pacing", Arc::clone(pacing).follow()),
            );
        }
    }
}
