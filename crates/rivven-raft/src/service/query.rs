//! Handlers for the reads of external clients. Only the leader or a relay answers reads that must not be stale.

use std::{sync::Arc, time::Duration};

use rivven_kv::{Refusal, internal::RestrictedReader};
use rivven_raft_client::{
    Consistency, ReadError,
    machine::not_allowed,
    wire::{QueryMany, WireQueries, WireQuery, WireQueryResponse, WireWait},
};
use rivven_transport_rpc::{Caller, Rejection, identity::Role};
use tokio::time::{Instant, timeout};

use crate::{
    node::Inner,
    service::{
        client::Via,
        observer::Observer,
        reject::{malformed, stopped},
        relay,
    },
    state::erased::ErasedMachine,
};

/// Longest delay of an answer.
const MAX_QUERY_WAIT_MS: u32 = 30_000;

/// Answers one query.
pub(super) async fn one(
    node: Arc<Inner>,
    caller: Caller,
    query: WireQuery,
    via: Via,
) -> Result<WireQueryResponse, Rejection> {
    let Some(role) = caller.role else {
        return Ok(WireQueryResponse::Refused(not_allowed(None)));
    };
    if let Some(elsewhere) = send_elsewhere(&node, query.consistency, query.wait, via) {
        return Ok(elsewhere);
    }
    let limits = node.shared.numbers().client_limits;
    let loads = Arc::clone(&node.client_loads);
    let admitted = match caller.rights.sender() {
        Some(client) => {
            let waits = query.wait.is_some();
            loads.read(&client.name, waits, &limits, caller.deadline).await
        }
        None => Ok(None),
    };
    let _watch = match admitted {
        Ok(watch) => watch,
        Err(refusal) => return Ok(WireQueryResponse::Refused(refusal)),
    };
    let node = applied_beyond(node, query.wait).await;
    let node = node.ok_or_else(|| stopped("it has been dropped"))?;
    let left = caller.deadline.saturating_duration_since(Instant::now());
    let within = match via {
        Via::Relay => left.min(relay::READ_TIMEOUT),
        Via::Leader => left,
    };
    let answer = |machine: &dyn ErasedMachine| answer(&node, &caller, role, machine, &query.body);
    Ok(match node.read_erased(query.consistency, within, answer).await {
        Ok(read) => respond(&node, &caller, &query.body, read.value, read.applied_index),
        Err(ReadError::Refused(refusal)) => WireQueryResponse::Refused(refusal),
        Err(error) => WireQueryResponse::Failed {
            cause: error.to_string(),
        },
    })
}

/// Answers the first of `queries`. Answers none if they fail together, because [`one`] then tells each of them why.
pub(super) async fn many(
    node: Arc<Inner>,
    caller: Caller,
    queries: WireQueries,
) -> Result<Vec<WireQueryResponse>, Rejection> {
    let count = queries.bodies.len();
    if count > QueryMany::MAX_QUERIES {
        let limit = QueryMany::MAX_QUERIES;
        return Err(malformed(format!("{count} queries, the limit is {limit}")));
    }
    let is_for_this_node = send_elsewhere(&node, queries.consistency, None, Via::Leader).is_none();
    let Some(role) = caller.role.filter(|_| is_for_this_node) else {
        return Ok(Vec::new());
    };
    if let Some(client) = caller.rights.sender() {
        let per_second = node.shared.numbers().client_limits.requests_per_second;
        let turn = node
            .client_loads
            .pace(&client.name, count, per_second, caller.deadline);
        if turn.await.is_err() {
            return Ok(Vec::new());
        }
    }
    // All queries have begun before this read, so any later state is recent enough for them.
    let left = caller.deadline.saturating_duration_since(Instant::now());
    if node.read_erased(queries.consistency, left, |_| ()).await.is_err() {
        return Ok(Vec::new());
    }
    let mut responses = Vec::with_capacity(count);
    let mut bytes = 0;
    for query in &queries.bodies {
        // The state is locked for each query, so that commands wait no longer than behind single calls.
        let answer = |machine: &dyn ErasedMachine| answer(&node, &caller, role, machine, query);
        let (answer, applied_index) = node.shared.read_erased(answer).await;
        bytes += match &answer {
            Ok(body) => body.len(),
            Err(refusal) => refusal.code.len() + refusal.message.len(),
        };
        responses.push(respond(&node, &caller, query, answer, applied_index));
        if bytes >= QueryMany::ENOUGH_ANSWER_BYTES {
            break;
        }
    }
    Ok(responses)
}

/// Answer of `machine` to a `query`, within the rights of `caller`.
fn answer(
    node: &Inner,
    caller: &Caller,
    role: Role,
    machine: &dyn ErasedMachine,
    query: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let keys = caller.rights.keys();
    let answer = machine.query(role, keys, query)?;
    let restricted = caller.rights.sender().zip(keys);
    let restricted = restricted.map(|(client, keys)| RestrictedReader {
        name: &client.name,
        prefixes: keys.list().iter().map(|grant| &*grant.prefix).collect(),
    });
    if let Some((reader, store)) = restricted.as_ref().zip(machine.queried_store())
        && let Some(answer) = store.answer_restricted(reader, query)?
    {
        return Ok(answer);
    }
    let kept = node.shared.readers.kept_store(machine, query);
    kept.map_or(Ok(answer), |kept| kept.answer(query))
}

/// Response with `answer`. Charges its bytes to the client, or reports the refusal.
fn respond(
    node: &Inner,
    caller: &Caller,
    query: &[u8],
    answer: Result<Vec<u8>, Refusal>,
    applied_index: Option<u64>,
) -> WireQueryResponse {
    match answer {
        Ok(body) => {
            if let Some(client) = caller.rights.sender() {
                node.charge_answer(&client.name, body.len());
            }
            let body = body.into();
            WireQueryResponse::Answer { applied_index, body }
        }
        Err(refusal) => {
            if let Some(observer) = Observer::of(node.driver.observer.get(), caller) {
                observer.refused_query(query, &refusal);
            }
            WireQueryResponse::Refused(refusal)
        }
    }
}

/// Response that makes the client ask another node, if this one must not answer such a query.
fn send_elsewhere(
    node: &Inner,
    consistency: Consistency,
    wait: Option<WireWait>,
    via: Via,
) -> Option<WireQueryResponse> {
    let is_stale = consistency == Consistency::Stale;
    let abandoned = node.abandoned.message();
    if let Some(cause) = abandoned.filter(|_| !is_stale || wait.is_some()) {
        return Some(WireQueryResponse::Failed { cause });
    }
    let leader = node.leader().ok().flatten();
    let needs_leader = via == Via::Leader && !is_stale;
    // A node with an empty disk would answer that nothing exists.
    let is_empty = leader.is_none() && node.source.addresses().is_empty();
    (is_empty || (needs_leader && leader != Some(node.node_id)))
        .then_some(WireQueryResponse::NotLeader { leader })
}

/// Waits until `node` has applied more entries or stops, or until the time is over. Holds the node only weakly
/// meanwhile.
async fn applied_beyond(node: Arc<Inner>, wait: Option<WireWait>) -> Option<Arc<Inner>> {
    let Some(wait) = wait else { return Some(node) };
    let at_most = Duration::from_millis(wait.at_most_ms.min(MAX_QUERY_WAIT_MS).into());
    node.shared.readers.feed.demand.renew();
    let mut applied = node.shared.watch_applied();
    let source = Arc::clone(&node.source);
    let waiting = Arc::downgrade(&node);
    drop(node);
    let moved = async {
        tokio::select! {
            _ = applied.wait_for(|applied| *applied > wait.beyond) => {}
            () = source.until_stopped() => {}
        }
    };
    // On a timeout the query is answered from the unchanged state.
    let _ = timeout(at_most, moved).await;
    waiting.upgrade()
}

#[cfg(test)]
mod tests;
