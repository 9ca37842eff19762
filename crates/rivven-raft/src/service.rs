//! Handlers for requests from peers and clients.

mod client;
pub(crate) mod lost_entries;
mod observer;
mod query;
mod reject;
mod relay;
mod snapshot;
#[cfg(test)]
pub(crate) mod tests;
mod watch;

use std::{
    future::Future,
    pin::pin,
    sync::{Arc, Weak},
    task::Poll,
    time::Duration,
};

use futures_util::poll;
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::{AppendEntriesRequest, TransferLeaderError, TransferLeaderRequest, VoteRequest},
};
use rivven_raft_client::{
    MemberError,
    system::membership::MemberRefusal,
    watch::wire::PollWatches,
    wire::{CheckRelay, HeldReply, Members, ProposeMany, Query, QueryMany, RelayProposals, RelayQuery, Stay},
};
use rivven_transport_rpc::{Caller, Method, Rejection, Router};
use rivven_types::{NodeId, codes};
use tokio::time::Instant;

use crate::{
    core::{commit_floor::AskCommitted, refill::AskLogEnd},
    node::{
        Inner, leader_exit,
        read_request::{self, ControlReadIndex},
        running,
    },
    service::{
        client::Via,
        reject::{malformed, own_vote, stopped},
    },
    state::sender_check::Exclusion,
    wire::{
        AppendEntries, DigestUpTo, Freshness, Heartbeat, LeaseHeartbeat, Ping, QuorumAge, RequestPreVote,
        RequestVote, SupportedLevels, TransferLeader, TransferTo, WireAppend, WireAppendAnswer,
        WireAppendResponse, WireTransfer, WireTransferResponse, WireTransferToResponse, WireVoteRequest,
        WireVoteResponse,
        joiner::Joiner,
        membership::{AskMembership, RemovedNotice, WireAnswer, WireAsk},
    },
};

/// Registers all handlers. They hold the node weakly, so dropping its last handle stops it.
pub(crate) fn register(router: &Router, node: &Arc<Inner>) {
    route::<RequestVote, _, _>(router, node, |node, caller, request| {
        vote(node, caller, request, false)
    });
    route::<RequestPreVote, _, _>(router, node, |node, caller, request| {
        vote(node, caller, request, true)
    });
    route::<AppendEntries, _, _>(router, node, replicate);
    route::<Heartbeat, _, _>(router, node, append_entries);
    route::<LeaseHeartbeat, _, _>(router, node, lease_heartbeat);
    route::<TransferLeader, _, _>(router, node, transfer_leader);
    route::<TransferTo, _, _>(router, node, transfer_to);
    route::<SupportedLevels, _, _>(
        router,
        node,
        |node, _, ()| async move { Ok(node.supported.clone()) },
    );
    route::<DigestUpTo, _, _>(router, node, |node, _, upto| async move {
        let kept = node.shared.read_system(|system| system.chain.kept_upto(upto));
        Ok(kept.await)
    });
    route::<QuorumAge, _, _>(router, node, |node, _, ()| async move {
        let age = node.source.quorum_age();
        Ok(age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)))
    });
    route::<AskLogEnd, _, _>(router, node, |node, _, ()| async move {
        let raft = node.raft().map_err(stopped)?;
        let is_complete = !raft.refill().is_active();
        Ok(raft.log_end().await.map_err(stopped)?.filter(|_| is_complete))
    });
    route::<AskCommitted, _, _>(router, node, |node, _, ()| async move {
        let raft = node.raft().map_err(stopped)?;
        // Once the core has answered, its metrics show the stored state.
        raft.log_end().await.map_err(stopped)?;
        let committed = node.source.metrics().borrow_watched().local_committed;
        Ok(committed.map(Into::into))
    });
    route::<AskMembership, _, _>(router, node, membership);
    route::<RemovedNotice, _, _>(router, node, removed);
    route::<Ping, _, _>(router, node, |_, _, ()| async { Ok(()) });
    register_for_clients(router, node);
    snapshot::register(router, node);
    leader_exit::register(router, node);
    route::<ControlReadIndex, _, _>(router, node, read_request::answer);
}

fn register_for_clients(router: &Router, node: &Arc<Inner>) {
    route::<ProposeMany, _, _>(router, node, |node, caller, proposals| {
        client::propose_many(node, caller, proposals, Via::Leader)
    });
    route::<RelayProposals, _, _>(router, node, |node, caller, proposals| {
        client::propose_many(node, caller, proposals, Via::Relay)
    });
    route::<Query, _, _>(router, node, |node, caller, request| {
        query::one(node, caller, request, Via::Leader)
    });
    route::<QueryMany, _, _>(router, node, query::many);
    route::<RelayQuery, _, _>(router, node, |node, caller, request| {
        query::one(node, caller, request, Via::Relay)
    });
    route::<PollWatches, _, _>(router, node, watch::poll);
    route::<CheckRelay, _, _>(router, node, relay::check);
    route::<Stay, _, _>(router, node, |node, _, time_ms| async move {
        node.departure.stay_for(Duration::from_millis(time_ms.into()));
        Ok(())
    });
    route::<HeldReply, _, _>(router, node, client::held_reply);
    route::<Members, _, _>(router, node, client::members);
}

fn route<M, F, Fut>(router: &Router, node: &Arc<Inner>, handler: F)
where
    M: Method,
    F: Fn(Arc<Inner>, Caller, M::Request) -> Fut + Copy + Send + Sync + 'static,
    Fut: Future<Output = Result<M::Response, Rejection>> + Send + 'static,
{
    let node: Weak<Inner> = Arc::downgrade(node);
    router.register::<M, _, _>(move |caller, request| {
        let node = running(&node);
        async move {
            let node = node?;
            node.shared.sender_check().check_caller(&caller)?;
            handler(node, caller, request).await
        }
    });
}

/// Refuses to vote shortly after a start, when the node may have granted a lease that it does not know of.
fn may_vote(node: &Inner) -> Result<(), Rejection> {
    if node
        .vote_lease
        .as_ref()
        .is_none_or(|vote_lease| !vote_lease.may_be_active())
    {
        return Ok(());
    }
    let message = "the node has just started and does not vote until earlier leases have expired";
    Err(Rejection::new(codes::LEASE_FROM_BEFORE, message))
}

async fn vote(
    node: Arc<Inner>,
    caller: Caller,
    request: WireVoteRequest,
    pre_vote: bool,
) -> Result<WireVoteResponse, Rejection> {
    own_vote(&caller, request.vote)?;
    may_vote(&node)?;
    // A granted lease ends early only at the word of the leader itself: the candidate may run without lease reads and
    // act on a refused probe.
    let may_override = node.vote_lease.is_none() || node.leader() == Ok(Some(node.node_id));
    let overrides_lease = request.leadership_transfer && may_override;
    let raft = node.raft().map_err(stopped)?;
    let mut request = VoteRequest::from(request);
    if !raft.refill().admits(caller.peer.node, request.last_log_id) {
        let message = "the node lacks committed entries, and the candidate may lack them too";
        return Err(Rejection::new(codes::LOG_REFILLING, message));
    }
    let asked = raft.call(move |raft| async move {
        if overrides_lease {
            let own_vote = raft.with_raft_state(|state| *state.vote_ref()).await?;
            // The core expects the vote of the leader that has handed over, but the wire has only a flag. That is
            // enough, because the core refuses every request whose term is not later than that of `own_vote`.
            request.leadership_transfer_from = Some(own_vote);
        }
        match pre_vote {
            true => raft.pre_vote(request).await,
            false => raft.vote(request).await,
        }
    });
    let response = asked.await.map_err(stopped)?;
    Ok(response.into())
}

async fn append_entries(
    node: Arc<Inner>,
    caller: Caller,
    request: WireAppend,
) -> Result<WireAppendResponse, Rejection> {
    own_vote(&caller, request.vote)?;
    let leader = request.vote;
    node.leader_signs.hear();
    let request = AppendEntriesRequest::try_from(request).map_err(malformed)?;
    let request = crate::core::later_commit::remove(request);
    let raft = node.raft().map_err(stopped)?;
    lost_entries::check_leader(&node, &request)?;
    let end = request.entries.last().map(|entry| entry.log_id.index);
    let committed = request.leader_commit.map(|id| id.index);
    if end.is_some() {
        let log_end = node.source.metrics().borrow_watched().last_log_index;
        let prev = request.prev_log_id.map(|id| id.index);
        node.append_order.wait_for_previous(leader, prev, log_end).await;
    }
    let passing = Arc::clone(&node);
    let awaited = node.unsynced_appends.oldest().filter(|_| end.is_none());
    let asked = raft.call(|raft| async move {
        let _unsynced = end.map(|_| passing.unsynced_appends.begin());
        let mut appending = pin!(raft.append_entries(request));
        // The first poll puts the request into the core's queue.
        let first = poll!(appending.as_mut());
        if let Some(end) = end {
            passing.append_order.record(leader, end);
        }
        match first {
            Poll::Ready(appended) => appended,
            Poll::Pending => appending.await,
        }
    });
    let response = WireAppendResponse::from(asked.await.map_err(stopped)?);
    if let Some(committed) = committed.filter(|_| !matches!(response, WireAppendResponse::HigherVote(_))) {
        node.source.heard_commit(committed);
    }
    if let (Some(oldest), WireAppendResponse::Success) = (awaited, &response) {
        node.unsynced_appends.synced(oldest).await;
    }
    Ok(response)
}

/// Stores entries, and tells the leader whether somebody here waits for their commit.
async fn replicate(
    node: Arc<Inner>,
    caller: Caller,
    request: WireAppend,
) -> Result<WireAppendAnswer, Rejection> {
    let response = append_entries(Arc::clone(&node), caller, request).await?;
    Ok(WireAppendAnswer {
        response,
        awaits_commits: node.shared.readers.feed.demand.spend(),
    })
}

/// Answers a heartbeat, and names the lease that this node grants with it.
async fn lease_heartbeat(
    node: Arc<Inner>,
    caller: Caller,
    request: WireAppend,
) -> Result<(WireAppendResponse, u32), Rejection> {
    let lease_ms = node
        .vote_lease
        .as_ref()
        .map_or(0, |vote_lease| vote_lease.millis());
    let response = append_entries(node, caller, request).await?;
    let follows = !matches!(response, WireAppendResponse::HigherVote(_));
    Ok((response, if follows { lease_ms } else { 0 }))
}

async fn transfer_leader(
    node: Arc<Inner>,
    caller: Caller,
    request: WireTransfer,
) -> Result<WireTransferResponse, Rejection> {
    own_vote(&caller, request.from)?;
    let last_log_id = request.last_log_id.map(Into::into);
    let request = TransferLeaderRequest::new(request.from.into(), request.to, last_log_id);
    let raft = node.raft().map_err(stopped)?;
    let asked = raft.call(|raft| async move { raft.handle_transfer_leader(request).await });
    let response = asked.await.map_err(stopped)?;
    Ok(match response {
        Ok(()) => WireTransferResponse::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => WireTransferResponse::VoteChanged {
            expected: expected.into(),
            actual: actual.into(),
        },
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => WireTransferResponse::LogNotFlushed {
            expected: expected.map(Into::into),
            actual: actual.map(Into::into),
        },
    })
}

/// Answers a request of a peer. A join request is forwarded to the leader.
async fn membership(
    node: Arc<Inner>,
    caller: Caller,
    (ask, joiner): (WireAsk, Joiner),
) -> Result<WireAnswer, Rejection> {
    if let WireAsk::Join(request) = &ask {
        if (request.node, request.instance) != (caller.peer.node, caller.peer.instance) {
            let text = "the request names another node or data directory than its sender";
            return Err(Rejection::new(codes::SENDER_MISMATCH, text));
        }
        let is_new = !node.source.has_member(request.node);
        if let Some(refusal) = node.abandoned.explained().filter(|_| is_new) {
            return Err(Rejection::new(refusal.code, refusal.message));
        }
        // The leader is not told the levels of the joiner, so this node must know of every finalised level.
        let time_left = caller.deadline - Instant::now();
        if is_new && node.catch_up(Freshness::Round, time_left).await.is_err() {
            return Ok(WireAnswer::NotLeader { leader: None });
        }
        let fit = node.shared.read_system(|system| joiner.check(&system.features));
        if let Err(refusal) = fit.await {
            return Ok(WireAnswer::Refused(MemberRefusal::Refused(refusal)));
        }
        return Ok(match node.ask(&ask, caller.deadline - Instant::now()).await {
            Ok(answer) => answer,
            Err(MemberError::Refused(refusal)) => WireAnswer::Refused(refusal),
            Err(MemberError::Unknown { cause }) => WireAnswer::Unknown { cause },
            Err(MemberError::NoLeader { .. } | MemberError::Stopped { .. }) => {
                WireAnswer::NotLeader { leader: None }
            }
            Err(other) => WireAnswer::Unknown {
                cause: other.to_string(),
            },
        });
    }
    if !node.source.has_member(caller.peer.node) {
        let text = "the sender is not a member and may only ask to join";
        return Err(Rejection::new(codes::NOT_A_MEMBER, text));
    }
    Ok(node.driver.answer(&ask).await)
}

/// Handles the leader's notice that this node was removed from the group.
async fn removed(node: Arc<Inner>, caller: Caller, (): ()) -> Result<(), Rejection> {
    if node.leader().ok().flatten() == Some(caller.peer.node) {
        node.source.remove(Exclusion::Removed);
    }
    Ok(())
}

async fn transfer_to(
    node: Arc<Inner>,
    caller: Caller,
    to: NodeId,
) -> Result<WireTransferToResponse, Rejection> {
    let leader = node.leader().map_err(stopped)?;
    if leader != Some(node.node_id) {
        return Ok(WireTransferToResponse::NotLeader { leader });
    }
    Ok(match node.hand_over(to, caller.deadline).await {
        // If `to` did not catch up in time, the caller sees it by the leader.
        Ok(true | false) => WireTransferToResponse::Started,
        Err(cause) => WireTransferToResponse::Stopped { cause },
    })
}
