//! [`serve`]: the handler of heartbeats on a node.

mod writer;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, Consistency, Kv, LockError, NodeId, Singleton, SingletonRun, WeakCluster,
    identity::Principal,
    transport::{CallCtx, CallError, Rejection},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout_at},
};

use crate::{
    coordinator::Coordinator,
    error::GroupError,
    lock,
    record::{HEAD, Head, decode, group_prefix},
    types::TIMEOUTS,
    wire::{Answer, Heartbeat, NO_COORDINATOR, Reply, Request},
};

rivven_types::define_metrics! {
    MEMBERS = "group_members", Gauge, &[], "Members of all groups, on the node that coordinates them.";
    EXPIRED = "group_expired_sessions_total", Counter, &[], "Members of groups that were silent for a session.";
}

/// Name of the singleton.
const SINGLETON: &str = "rivven.groups";

/// Offers groups on this node. Call it once on every node of the cluster.
///
/// One node at a time is the coordinator, and the others pass requests on to it. The result can be dropped;
/// [`Singleton::stop`] keeps the coordinator away from this node.
///
/// # Errors
/// As [`Cluster::singleton`].
pub fn serve(cluster: &Cluster) -> Result<Singleton, LockError> {
    let service = Arc::new(Service {
        cluster: cluster.downgrade(),
        kv: cluster.kv(),
        active: Mutex::new(None),
    });
    let handler = Arc::clone(&service);
    cluster
        .router()
        .register::<Heartbeat, _, _>(move |caller, request| {
            Arc::clone(&handler).handle(request, caller.deadline)
        });
    let partitions = cluster.partitions();
    cluster.singleton(SINGLETON, move |run| {
        writer::coordinate(Arc::clone(&service), partitions.clone(), run)
    })
}

struct Service {
    cluster: WeakCluster,
    kv: Kv,
    /// Coordinator, if it runs on this node.
    active: Mutex<Option<Arc<Active>>>,
}

/// One run of the coordinator.
struct Active {
    run: SingletonRun,
    state: Mutex<State>,
    /// Wakes the writer.
    work: Notify,
}

struct State {
    core: Coordinator,
    /// Waiting requests by group and member. An entry is dropped, which wakes them, when the member is written. Every
    /// member is written a last time.
    waiting: BTreeMap<(String, String), watch::Sender<()>>,
    /// See [`Reply::nodes`].
    nodes: Vec<NodeId>,
    has_ended: bool,
}

impl Service {
    async fn handle(self: Arc<Self>, request: Request, deadline: Instant) -> Result<Reply, Rejection> {
        let checked = request.check().and_then(|()| check_access(&request.group));
        checked.map_err(|error| Rejection::new(error.code(), error.to_string()))?;
        let active = lock(&self.active).clone();
        let Some(active) = active else {
            return self.relay(request, deadline).await;
        };
        let answer = active.answer(&request).await?;
        Ok(Reply {
            answer,
            coordinator: self.cluster.me().node,
            nodes: lock(&active.state).nodes.clone(),
        })
    }

    /// Passes a request on to the coordinator. It does not wait there, because nodes have few calls to each other.
    async fn relay(&self, mut request: Request, deadline: Instant) -> Result<Reply, Rejection> {
        let me = self.cluster.me().node;
        let head = self.kv.get(HEAD, Consistency::Stale).await.ok().flatten();
        let head = head.and_then(|entry| decode::<Head>(HEAD, &entry.value).ok());
        let Some(Head { node, .. }) = head.filter(|head| head.node != me && !request.is_relayed) else {
            return Err(Rejection::new(NO_COORDINATOR, format!("node {me} knows of none")));
        };
        (request.wait, request.is_relayed) = (Duration::ZERO, true);
        let reply = self
            .cluster
            .call::<Heartbeat>(node, &request, CallCtx::until(deadline));
        reply.await.map_err(|error| match error {
            CallError::Rejected(rejection) => rejection,
            error => Rejection::maybe_executed(error),
        })
    }
}

/// Refuses a client that may not write the keys of `group`.
fn check_access(group: &str) -> Result<(), GroupError> {
    let prefix = group_prefix(group);
    match Principal::current().filter(|caller| !caller.access.allows_keys(&prefix, true)) {
        None => Ok(()),
        Some(caller) => Err(GroupError::NotAllowed {
            cause: format!(
                "{} may not join the group {group}; issue it a certificate that may write the keys {prefix}",
                caller.name
            ),
        }),
    }
}

impl Active {
    /// Applies a request, and waits until there is news for its member or [`Request::wait`] is over.
    async fn answer(&self, request: &Request) -> Result<Answer, Rejection> {
        let now = Instant::now();
        let handled = {
            let core = &mut lock(&self.state).core;
            let timeout = core.poll_timeout();
            let handled = core.handle_request(now, request);
            if core.has_work() || core.poll_timeout() != timeout {
                self.work.notify_one();
            }
            handled
        };
        // A quorum has confirmed that the next coordinator begins after this moment, and so after the request was sent.
        let ended = || Rejection::new(NO_COORDINATOR, "the coordinator is moving to another node");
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
