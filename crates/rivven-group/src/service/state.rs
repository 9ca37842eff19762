//! State that the handler of heartbeats shares with the job of the coordinator.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{Kv, NodeId, SingletonRun, WeakCluster, transport::Rejection};
use rivven_types::{codes, internal::lock};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::{
    coordinator::{Coordinator, Room, Timers},
    types::TIMEOUTS,
    wire::{Answer, Request, Step},
};

rivven_types::define_metrics! {
    MEMBERS = "rivven_group_members", Gauge, &[], "Members of all groups, on the node that coordinates them.";
    LAG = "rivven_group_lag_records", Gauge, &["group"],
        "Records after the committed offsets of a group, summed over the partitions that this node leads.";
    IDLE = "rivven_group_idle", Gauge, &[], "Groups without members, on the node that coordinates them.";
    SUMMED_LAG = "rivven_group_summed_lag_records", Gauge, &[],
        "Lag of the groups without members that have no series of their own, in the partitions that this node leads.";
    EXPIRED = "rivven_group_expired_sessions_total", Counter, &[], "Members of groups that were silent for a session.";
}

/// Pause after a scan of all groups that `took` this long. The pause is 100 times the scan's duration, but between 5 s
/// and a minute.
pub(super) fn pause_after_scan(took: Duration) -> Duration {
    took.saturating_mul(100)
        .clamp(Duration::from_secs(5), Duration::from_mins(1))
}

pub(super) struct Service {
    pub(super) cluster: WeakCluster,
    pub(super) kv: Kv,
    /// Coordinator, if it runs on this node.
    pub(super) active: Mutex<Option<Arc<Active>>>,
    /// Timers of the last coordinator on this node, once it has ended.
    pub(super) timers: Mutex<Option<Timers>>,
}

/// One run of the coordinator.
pub(super) struct Active {
    pub(super) run: SingletonRun,
    pub(super) state: Mutex<State>,
    /// Wakes the writer.
    pub(super) work: Notify,
}

pub(super) struct State {
    pub(super) core: Coordinator,
    /// Waiting requests, by group and member. Writing a member drops its entry, which wakes the requests. No entry
    /// leaks, because the removal of a member is a write too.
    pub(super) waiting: BTreeMap<(String, String), watch::Sender<()>>,
    /// See [`Reply::nodes`](crate::wire::Reply::nodes).
    pub(super) nodes: Vec<NodeId>,
    pub(super) has_ended: bool,
    /// Troubles that members have reported in their last heartbeats, by group and member. Writing a member removes its
    /// entry.
    pub(super) troubles: BTreeMap<(String, String), Trouble>,
}

/// Counts from [`Request::untaken`] and [`Request::failing`].
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Trouble {
    pub(super) untaken: Option<u32>,
    pub(super) failing: Option<u32>,
}

impl Active {
    /// Applies a request, and waits until there is news for its member or [`Request::wait`] is over.
    pub(super) async fn answer(&self, request: &Request, room: Option<Room>) -> Result<Answer, Rejection> {
        let now = Instant::now();
        let handled = {
            let State {
                core,
                troubles,
                waiting,
                ..
            } = &mut *lock(&self.state);
            let timeout = core.poll_timeout();
            let fits = room.map_or(Ok(()), |room| core.check_room(request, room));
            let handled = fits.and_then(|()| core.handle_request(now, request));
            if core.has_work() || core.poll_timeout() != timeout {
                self.work.notify_one();
            }
            // A successor or an eviction is news for the member's waiting heartbeat, although nothing is written.
            if matches!(handled, Err(Answer::Taken(_))) || matches!(request.step, Step::Evict) {
                waiting.remove(&(request.group.clone(), request.member.name.clone()));
            }
            let trouble = Trouble {
                untaken: request.untaken,
                failing: request.failing,
            };
            let has_trouble = trouble != Trouble::default() && matches!(request.step, Step::Renew { .. });
            if handled.is_ok() && (has_trouble || !troubles.is_empty()) {
                let key = (request.group.clone(), request.member.name.clone());
                match has_trouble {
                    true => troubles.insert(key, trouble),
                    false => troubles.remove(&key),
                };
            }
            handled
        };
        // If this check passes, a quorum has confirmed that the next coordinator begins only after this moment, and
        // therefore after the request was sent.
        let ended = || Rejection::new(codes::NO_COORDINATOR, "the coordinator is moving to another node");
        self.run.check().map_err(|_| ended())?;
        if let Err(refusal) = handled {
            return Ok(refusal);
        }
        let until = now + request.wait.min(*TIMEOUTS.end());
        loop {
            let is_over = Instant::now() >= until;
            let mut written = {
                let mut state = lock(&self.state);
                if state.has_ended {
                    return Err(ended());
                }
                if let Some(answer) = state.core.answer(request, is_over) {
                    return Ok(answer);
                }
                let key = (request.group.clone(), request.member.name.clone());
                state.waiting.entry(key).or_default().subscribe()
            };
            if is_over {
                let _ = written.changed().await;
            } else {
                let _ = timeout_at(until, written.changed()).await;
            }
        }
    }
}
