//! Handlers for the RPCs that handles and other nodes send to this node.

use std::{
    future::ready,
    sync::{Arc, Weak},
};

use futures_util::FutureExt as _;
use rivven_cluster::{
    identity::{Principal, Role},
    monitoring::unix_ms,
    transport::{Caller, Method, Rejection, Router},
};
use rivven_cluster_runtime::bootstrap::Locate;
use rivven_types::codes;

use super::{
    redirect::{self, AtStop},
    relay::{Here, Routed},
    replicas::Replicas,
};
use crate::{
    error::StateError,
    machine::Hashing,
    replica::Replica,
    wire::{
        Answered, AskAcknowledged, AskOrigin, AskReport, AskTime, Batch, Commands, Describe, FetchAnswers,
        GroupId, Image, MayJoin, PassEffects, Propose, ProposeJson, Proposed, Queries, Query, QueryJson,
        QueryMany, Read, Replies, Request, SendImage, Submission, Submit, Submitted,
    },
};

pub(super) fn register(router: &Router, host: &Weak<Replicas>) {
    register_commands(router, host);
    register_queries(router, host);
    register_members(router, host);
}

fn register_commands(router: &Router, host: &Weak<Replicas>) {
    serve_until_stop::<Propose, _>(router, host, AtStop::Finish, propose);
    serve_until_stop::<Submit, _>(router, host, AtStop::Finish, submit);
    serve_until_stop::<ProposeJson, _>(
        router,
        host,
        AtStop::Finish,
        |host, caller, mut request| async move {
            request.body.caller = name_of(&caller, request.body.caller.take());
            let mut routed = Routed::new(request, caller.deadline);
            routed.may_repeat = routed.request.body.key.is_some();
            if routed.may_repeat {
                routed.lacks_answer =
                    |_, served| served.as_ref().is_err_and(|error| error.is(codes::ANSWER_LOST));
            }
            let served = route::<ProposeJson, _, _>(&host, routed, |replica, command, deadline| {
                replica.propose_json(command.clone(), deadline).boxed()
            });
            served.await
        },
    );
    serve::<FetchAnswers, _>(router, host, |host, caller, request| async move {
        let routed = Routed::new(request, caller.deadline);
        let served = route::<FetchAnswers, _, _>(&host, routed, |replica, indexes, _| {
            ready(replica.answers(indexes.clone())).boxed()
        });
        served.await
    });
}

/// Handles [`Propose`] as a [`Submit`], because only that keeps the name of the caller when it is relayed to another node.
async fn propose(
    host: Arc<Replicas>,
    caller: Caller,
    request: Request<Batch>,
) -> Result<Proposed, StateError> {
    let request = Request {
        name: request.name,
        is_relayed: request.is_relayed,
        body: Submission {
            caller: None,
            commands: Commands::Batch(request.body),
        },
        types: request.types,
    };
    submit(host, caller, request).await.map(Proposed::from)
}

async fn submit(
    host: Arc<Replicas>,
    caller: Caller,
    mut request: Request<Submission>,
) -> Result<Submitted, StateError> {
    request.body.caller = name_of(&caller, request.body.caller.take());
    let mut routed = Routed::new(request, caller.deadline);
    routed.may_repeat = routed.request.body.commands.may_repeat();
    if matches!(routed.request.body.commands, Commands::Keyed { .. }) {
        routed.lacks_answer = lacks_answer;
    }
    let served = route::<Submit, _, _>(&host, routed, |replica, submission, deadline| {
        replica.submit(submission.clone(), deadline).boxed()
    });
    served.await
}

/// Whether an answer is missing from `served` that the handle cannot fetch from `replica` either.
fn lacks_answer(replica: Option<&Replica>, served: &Result<Submitted, StateError>) -> bool {
    let Ok(Submitted::Done(results)) = served else {
        return false;
    };
    let is_lost = |result: &&Answered| {
        result
            .answer
            .as_ref()
            .is_err_and(|error| error.is(codes::ANSWER_LOST))
    };
    let mut lost = results.iter().filter(is_lost);
    lost.any(|result| !replica.is_some_and(|replica| replica.has_answer(result.index)))
}

/// Returns the name of the client that has sent a command. `claimed` is the name that the request states. That name is
/// trusted only if the caller is a node, because a node relays commands on behalf of clients.
fn name_of(caller: &Caller, claimed: Option<String>) -> Option<String> {
    match caller.rights.sender() {
        Some(client) => Some(client.name.clone()),
        None => claimed.filter(|_| caller.role == Some(Role::Node)),
    }
}

fn register_queries(router: &Router, host: &Weak<Replicas>) {
    let located = Weak::clone(host);
    router.register::<Locate, _, _>(move |_, ()| {
        let host = located.upgrade().ok_or_else(stopped);
        ready(host.and_then(|host| host.contact().ok_or_else(redirect::rejection)))
    });
    serve_until_stop::<Query, _>(router, host, AtStop::Reject, |host, caller, request| async move {
        let routed = Routed::new(request, caller.deadline);
        let served = route::<Query, _, _>(&host, routed, |replica, body, deadline| {
            let asked = replica.query(body.freshness, body.query.clone(), Hashing::Off, deadline);
            asked
                .map(|replied| replied.map(|(_index, reply)| reply.bytes.into()))
                .boxed()
        });
        served.await
    });
    serve_until_stop::<QueryMany, _>(router, host, AtStop::Reject, query_many);
    serve_until_stop::<Read, _>(router, host, AtStop::Reject, |host, caller, request| async move {
        let client = caller.rights.sender().filter(|_| request.body.may_wait);
        let hold = |client: &Arc<Principal>| {
            let quotas = host.node.published.read(|state| state.map().effective().quotas());
            host.watches
                .hold(&request.name, &client.name, quotas.client_watches)
        };
        let _held = client.map(hold).transpose()?;
        let routed = Routed::new(request, caller.deadline);
        let served = route::<Read, _, _>(&host, routed, |replica, reading, deadline| {
            replica.read_changed(reading, deadline).boxed()
        });
        served.await
    });
    serve_until_stop::<QueryJson, _>(router, host, AtStop::Reject, |host, caller, request| async move {
        let routed = Routed::new(request, caller.deadline);
        let served = route::<QueryJson, _, _>(&host, routed, |replica, body, deadline| {
            replica
                .query_json(body.freshness, body.query.clone(), deadline)
                .boxed()
        });
        served.await
    });
    serve::<Describe, _>(router, host, |host, caller, request| async move {
        let routed = Routed::new(request, caller.deadline);
        let served = route::<Describe, _, _>(&host, routed, |replica, known, _| {
            ready(replica.describe(*known)).boxed()
        });
        served.await
    });
}

/// Handles [`QueryMany`] on the replica of this node. The caller repeats unanswered queries alone, and only those calls are
/// relayed.
async fn query_many(
    host: Arc<Replicas>,
    caller: Caller,
    request: Request<Queries>,
) -> Result<Replies, StateError> {
    let replica = host.find(&request.name)?;
    replica.check_caller_types(&request.types)?;
    let Queries { freshness, queries } = request.body;
    let queries = replica.quick_ones(queries);
    let count = queries.iter().flatten().count();
    // Each query counts against the client's quota. The call itself has counted as one.
    let admission = host.node.router.admission();
    if count == 0
        || admission
            .pace(&caller.rights, count - 1, caller.deadline)
            .await
            .is_err()
    {
        return Ok(Vec::new());
    }
    replica.query_many(freshness, queries, caller.deadline).await
}

async fn route<M, B, R>(host: &Replicas, routed: Routed<B, R>, here: Here<B, R>) -> Result<R, StateError>
where
    M: Method<Request = Request<B>, Response = Result<R, StateError>>,
{
    let replica = host.find(&routed.request.name);
    routed.serve::<M>(&host.node, replica, here).await
}

fn register_members(router: &Router, host: &Weak<Replicas>) {
    serve::<AskTime, _>(router, host, |_, _, ()| async { unix_ms() });
    serve::<PassEffects, _>(router, host, |host, _, (name, failed)| async move {
        if let Some(replica) = host.all.get(&name) {
            replica.local.effects.import(&failed);
        }
    });
    serve::<AskOrigin, _>(router, host, |host, _, name| async move {
        Some(host.all.get(&name)?.origin())
    });
    serve::<AskReport, _>(router, host, |host, _, request| async move {
        let replica = host.all.get(&request.name)?;
        if request.checks_leader {
            replica.group.request_leader_check();
        }
        Some(replica.report().await)
    });
    serve::<AskAcknowledged, _>(router, host, |host, _, GroupId { name, generation }| async move {
        let acknowledged = &host.all.get(&name)?.local.acknowledged;
        Some(acknowledged.highest(generation).unwrap_or(u64::MAX))
    });
    serve::<MayJoin, _>(
        router,
        host,
        |host, caller, GroupId { name, generation }| async move {
            host.all
                .get(&name)?
                .group
                .admit(caller.peer.node, generation)
                .await
        },
    );
    serve::<SendImage, _>(router, host, |host, caller, request| async move {
        let replica = host.all.get(&request.name).ok_or("it does not run the state")?;
        Arc::clone(replica).send(caller.peer.node, request).await
    });
    let host = Weak::clone(host);
    router.register_transfer::<Image, _, _>(move |_, request, offered| {
        let replica = host
            .upgrade()
            .and_then(|host| host.all.get(&request.name).cloned());
        async move { replica.ok_or_else(stopped)?.accept(&request, offered).await }
    });
}

fn serve<M: Method, F>(
    router: &Router,
    host: &Weak<Replicas>,
    handler: fn(Arc<Replicas>, Caller, M::Request) -> F,
) where
    F: Future<Output = M::Response> + Send + 'static,
{
    let host = Weak::clone(host);
    router.register::<M, _, _>(move |caller, request| {
        let answer = host.upgrade().map(|host| handler(host, caller, request));
        async move { Ok(answer.ok_or_else(stopped)?.await) }
    });
}

/// Like [`serve`], for a method that waits for a replica. A stopping node redirects the callers of other processes.
fn serve_until_stop<M: Method, F>(
    router: &Router,
    host: &Weak<Replicas>,
    at_stop: AtStop,
    handler: fn(Arc<Replicas>, Caller, M::Request) -> F,
) where
    F: Future<Output = M::Response> + Send + 'static,
{
    let host = Weak::clone(host);
    router.register::<M, _, _>(move |caller, request| {
        let call = host.upgrade().map(|host| {
            let is_local = caller.peer.node == host.me();
            // Boxed, because each future that it passes through would hold a copy.
            let answer = Box::pin(handler(Arc::clone(&host), caller, request));
            async move {
                match is_local {
                    true => Ok(answer.await),
                    false => host.redirect.guard(at_stop, answer).await,
                }
            }
        });
        async move { call.ok_or_else(stopped)?.await }
    });
}

fn stopped() -> Rejection {
    Rejection::new(codes::NOT_RUNNING, "the states of this node have stopped")
}
