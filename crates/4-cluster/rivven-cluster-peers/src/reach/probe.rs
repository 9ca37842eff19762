//! Liveness probes of a node over its authenticated connection, from this node and from the other voters.

use std::{collections::BTreeSet, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, future::FusedFuture as _, stream::FuturesUnordered};
use rivven_cluster_runtime::{
    context::Context,
    founding::{Founders, FoundingId},
};
use rivven_transport::{CallCtx, CallError, Rejection, Router, Transport, methods};
use rivven_types::{NodeId, codes};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout_at};

use crate::reach::{Check, Finding, PINGS, ProbeResult, Tally, Timing};

/// Longest time that a host gets to refuse a packet, before the next one is sent.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(20);

/// Shortest pause between two calls or two packets to the port.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Longest time for which another voter may ask this node to wait for an answer.
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum number of round trips that a node gets to answer: enough for a new connection and a call.
const ROUND_TRIPS: u32 = 4;

/// Additional time for the answer of another voter to arrive, besides the round trip.
const ANSWER_TIME: Duration = Duration::from_millis(100);

methods! {
    /// Probe call. Also checks that both nodes belong to the same founding.
    Ping = 0x0203, "cluster.ping", Control, 64 => 64, Option<FoundingId> => Option<FoundingId>;
    /// Request to another voter to probe a node.
    ProbeFor = 0x0207, "cluster.probe-for", Control, 64 => 16, ProbeRequest => ProbeResult;
}

/// Node to probe, and how long to wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ProbeRequest {
    node: NodeId,
    refused_timeout_ms: u32,
    silent_timeout_ms: u32,
}

impl ProbeRequest {
    fn new(node: NodeId, refused_timeout: Duration, silent_timeout: Duration) -> Self {
        let millis = |time: Duration| u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        Self {
            node,
            refused_timeout_ms: millis(refused_timeout),
            silent_timeout_ms: millis(silent_timeout),
        }
    }

    fn refused_timeout(self) -> Duration {
        Duration::from_millis(self.refused_timeout_ms.into()).min(MAX_PROBE_TIMEOUT)
    }

    fn silent_timeout(self) -> Duration {
        Duration::from_millis(self.silent_timeout_ms.into()).min(MAX_PROBE_TIMEOUT)
    }
}

/// Answers the probes of other nodes.
pub(crate) fn serve(router: &Router, founders: &Arc<Founders>) {
    let founders = Arc::clone(founders);
    router.register::<Ping, _, _>(move |_caller, theirs: Option<FoundingId>| {
        let mine = founders.accepted().map(|founding| founding.id);
        async move {
            match (mine, theirs) {
                (Some(mine), Some(theirs)) if mine != theirs => Err(Rejection::new(
                    codes::OTHER_FOUNDING,
                    format!("this node belongs to founding {mine}, the caller to {theirs}"),
                )),
                _ => Ok(mine),
            }
        }
    });
}

/// Probes nodes for the controller, which cannot reach them.
pub(crate) fn serve_others(router: &Router, transport: &Transport, founders: &Arc<Founders>) {
    let transport = transport.clone();
    let founders = Arc::clone(founders);
    router.register::<ProbeFor, _, _>(move |_caller, request: ProbeRequest| {
        let transport = transport.clone();
        let founders = Arc::clone(&founders);
        async move {
            let result = probe(&transport, &founders, request).await;
            tracing::debug!(
                node_id = transport.local().node,
                peer = request.node,
                ?result,
                "probed a node for the controller"
            );
            Ok::<_, Rejection>(result)
        }
    });
}

/// Checks a node from this node, and with the help of the other `voters` if it does not answer soon.
pub(crate) async fn check(
    context: &Context,
    check: Check,
    voters: &BTreeSet<NodeId>,
    timing: &Timing,
) -> Finding {
    let involved = voters.iter().chain([&check.node]);
    let round_trip = involved
        .map(|node| context.round_trip(*node))
        .max()
        .unwrap_or_default();
    let refused = timing.refused_timeout.max(round_trip * ROUND_TRIPS);
    let silent = check.silent_timeout.max(round_trip * ROUND_TRIPS);
    let request = ProbeRequest::new(check.node, refused, silent);
    let others = voters.iter().copied();
    let others =
        others.filter(|voter| check.asks_voters && ![context.local.node, check.node].contains(voter));
    let ask = |voter| async move {
        // Most checks end with the answer to this node's own call, and then cost the other voters nothing.
        sleep(timing.head_start).await;
        let ctx = CallCtx::timeout(silent + round_trip * 2 + ANSWER_TIME);
        context
            .transport
            .call::<ProbeFor>(voter, &request, ctx)
            .await
            .ok()
    };
    let mut answers: FuturesUnordered<_> = others.map(ask).collect();
    let mut own = pin!(probe(&context.transport, &context.founders, request).fuse());
    let mut tally = Tally::new(voters.len());
    loop {
        let finding = tokio::select! {
            biased;
            result = &mut own, if !own.is_terminated() => tally.add_own(result),
            Some(answer) = answers.next() => answer.and_then(|result| tally.add(result)),
            else => return Finding::Unreachable,
        };
        if let Some(finding) = finding {
            return finding;
        }
    }
}

/// Whether this node can call `node`, and `node` can call this one, in time.
pub(crate) async fn is_linked(context: &Context, node: NodeId, within: Duration) -> bool {
    let request = ProbeRequest::new(context.local.node, within, within);
    let deadline = Instant::now() + within;
    let call = || async {
        let result = context
            .transport
            .call::<ProbeFor>(node, &request, CallCtx::until(deadline));
        matches!(result.await, Ok(ProbeResult::Answered))
    };
    timeout_at(deadline, repeat(within, call)).await.is_ok()
}

/// Starts `call` [`PINGS`] times within `time_limit`, and further on at that pace, until one returns `true`.
async fn repeat<F: Future<Output = bool>>(time_limit: Duration, call: impl Fn() -> F) {
    let mut calls = FuturesUnordered::new();
    // `interval` panics if the period is zero.
    let mut next = interval((time_limit / PINGS).max(RETRY_PAUSE));
    // After a long pause of the process, a call for each missed tick would exhaust the memory.
    next.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            biased;
            Some(answered) = calls.next() => if answered { return },
            _ = next.tick() => calls.push(call()),
        }
    }
}

/// Calls a node repeatedly until it answers, and probes its port in the meantime. A rejected call is an answer too.
async fn probe(transport: &Transport, founders: &Founders, request: ProbeRequest) -> ProbeResult {
    let founding = founders.accepted().map(|founding| founding.id);
    let deadline = Instant::now() + request.silent_timeout();
    let ping = || async {
        let ctx = CallCtx::until(deadline);
        let reply = transport.call::<Ping>(request.node, &founding, ctx).await;
        matches!(reply, Ok(_) | Err(CallError::Rejected(_)))
    };
    let answered = repeat(request.silent_timeout(), ping);
    let refused = async {
        while !transport.refused(request.node, REFUSAL_TIMEOUT).await {
            sleep(RETRY_PAUSE).await;
        }
        sleep(request.refused_timeout()).await;
    };
    tokio::select! {
        biased;
        () = answered => ProbeResult::Answered,
        () = refused => ProbeResult::Refused,
        () = sleep_until(deadline) => ProbeResult::Silent,
    }
}
