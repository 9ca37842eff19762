//! Chooses the replica that serves a request: the local replica if it can serve, and otherwise the replica of another
//! node.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use rivven_cluster::{
    NodeId,
    transport::{CallCtx, Method},
};
use rivven_cluster_runtime::bootstrap::HostParts;
use rivven_types::codes;
use tokio::time::Instant;

use crate::{
    error::StateError,
    replica::Replica,
    wire::{AskReport, ReportRequest, Request},
};

/// Maximum time by which a node shortens the caller's deadline. The node gives up early so that the caller receives the
/// cause of a failure instead of a timeout.
const MARGIN: Duration = Duration::from_millis(100);

/// Timeout for asking the members which of them can serve requests for a state.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Function that executes a request on a replica of this node, within a deadline. `B` is the body of the request.
pub(super) type Here<B, R> =
    for<'a> fn(&'a Arc<Replica>, &'a B, Instant) -> BoxFuture<'a, Result<R, StateError>>;

/// Request on its way to a replica.
pub(super) struct Routed<B, R> {
    pub(super) request: Request<B>,
    pub(super) deadline: Instant,
    /// Whether the request may be sent to another replica after an attempt with an unknown outcome.
    pub(super) may_repeat: bool,
    /// Whether a result lacks an answer that another replica may still have. Gets the replica of this node.
    pub(super) lacks_answer: fn(Option<&Replica>, &Result<R, StateError>) -> bool,
}

impl<B, R> Routed<B, R> {
    pub(super) fn new(request: Request<B>, deadline: Instant) -> Self {
        let remaining = deadline.saturating_duration_since(Instant::now());
        Self {
            request,
            deadline: deadline - (remaining / 10).min(MARGIN),
            may_repeat: true,
            lacks_answer: |_, _| false,
        }
    }

    /// Serves the request on one replica. If that one has lost the answer to a repeated command, as after its restart,
    /// repeats the command on the others.
    pub(super) async fn serve<M>(
        mut self,
        node: &HostParts,
        replica: Result<Arc<Replica>, StateError>,
        here: Here<B, R>,
    ) -> Result<R, StateError>
    where
        M: Method<Request = Request<B>, Response = Result<R, StateError>>,
    {
        let was_relayed = self.request.is_relayed;
        let served = self.serve_once::<M>(node, &replica, here).await;
        if was_relayed || !(self.lacks_answer)(replica.as_deref().ok(), &served) {
            return served;
        }
        self.request.is_relayed = true;
        let context = &node.context;
        let members = node
            .raft
            .get()
            .into_iter()
            .flat_map(|raft| raft.members().nodes.into_keys());
        let others = Vec::from_iter(members.filter(|member| *member != context.local.node));
        for other in others {
            let limit = Instant::now() + SEARCH_TIMEOUT + context.round_trip(other) * 4;
            let call =
                context
                    .transport
                    .call::<M>(other, &self.request, CallCtx::until(limit.min(self.deadline)));
            if let Ok(there @ Ok(_)) = Box::pin(call).await
                && !(self.lacks_answer)(None, &there)
            {
                return there;
            }
        }
        served
    }

    /// Serves the request on `replica`. If that replica is missing or cannot serve, relays the request to another node.
    /// A request is relayed at most once.
    async fn serve_once<M>(
        &mut self,
        node: &HostParts,
        replica: &Result<Arc<Replica>, StateError>,
        here: Here<B, R>,
    ) -> Result<R, StateError>
    where
        M: Method<Request = Request<B>, Response = Result<R, StateError>>,
    {
        let error = match replica {
            Ok(replica) => {
                replica.check_caller_types(&self.request.types)?;
                match here(replica, &self.request.body, self.deadline).await {
                    Err(error) if error.is_transient() && (self.may_repeat || !error.may_have_acted()) => {
                        error
                    }
                    served => return served,
                }
            }
            Err(unknown) => unknown.clone(),
        };
        if self.request.is_relayed || Instant::now() + MARGIN >= self.deadline {
            return Err(error);
        }
        let other = match replica {
            // Relay to the leader, because its replica is the most likely one to be able to serve the request.
            Ok(replica) => replica.leader().filter(|leader| *leader != replica.local.me()),
            Err(_) if node.published.states().records.contains_key(&self.request.name) => {
                let cause = "this node does not run it, and no member that does serves at present";
                let found = find_serving(node, &self.request.name).await;
                Some(found.ok_or_else(|| StateError::unavailable(&self.request.name, cause))?)
            }
            Err(_) => None,
        };
        match other {
            Some(other) => self.relay::<M>(node, other, error).await,
            None => Err(error),
        }
    }

    /// Relays the request to the node `other`, after it has failed on this node with `error`.
    async fn relay<M>(&mut self, node: &HostParts, other: NodeId, error: StateError) -> Result<R, StateError>
    where
        M: Method<Request = Request<B>, Response = Result<R, StateError>>,
    {
        self.request.is_relayed = true;
        let request = &self.request;
        let ctx = CallCtx::until(self.deadline);
        let called = node.context.transport.call::<M>(other, request, ctx).await;
        let answer = called.unwrap_or_else(|failed| Err(StateError::of_call(&request.name, &failed)));
        answer.map_err(|there| match there.is(codes::STATE_UNKNOWN) {
            // Return this node's own error instead of `UnknownState`. That error would end the caller's retries,
            // although a third node may have the state. The request can reach a node whose program lacks the state if
            // that node is the cluster's leader.
            true => error,
            false => there.or_acted(error.may_have_acted()),
        })
    }
}

/// Returns the first member that reports that it can serve requests for the state `name`.
///
/// If no member can, returns any member whose program includes the state, because that member can explain the problem.
/// All members are asked in parallel, so that a slow member does not use up the request's timeout.
async fn find_serving(node: &HostParts, name: &str) -> Option<NodeId> {
    let context = &node.context;
    let request = &ReportRequest {
        name: name.to_owned(),
        checks_leader: false,
    };
    let ask = |member| async move {
        let ctx = CallCtx::timeout(SEARCH_TIMEOUT + context.round_trip(member) * 4);
        let report = context.transport.call::<AskReport>(member, request, ctx).await;
        Some((member, report.ok()??.is_serving))
    };
    let members = node.raft.get()?.members().nodes.into_keys();
    let mut answers: FuturesUnordered<_> = members.map(ask).collect();
    let mut running = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Some((member, true)) => return Some(member),
            Some((member, false)) => running = Some(member),
            None => {}
        }
    }
    running
}
