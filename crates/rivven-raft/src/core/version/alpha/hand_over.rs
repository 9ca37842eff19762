//! Gives a hand-over a deadline.

use std::time::Duration;

use openraft::{ServerState, async_runtime::watch::WatchReceiver, errors::RaftError, raft::VoteRequest};
use rivven_types::NodeId;
use tokio::time::timeout;

use crate::{
    core::CoreHandle,
    types::{TypeConfig, log_id, vote},
};

/// Time after which a leader gives up a hand-over, in leases. Usually the target or another voter is elected long
/// before.
const GIVE_UP_LEASES: u32 = 8;

pub(crate) fn limit_hand_over(core: CoreHandle, to: NodeId) {
    let group = core.scope.group().clone();
    drop(group.spawn_essential("raft-step-down", step_down_if_not_replaced(core, to)));
}

/// Ends the term of a leader whose hand-over to `to` has started no election.
///
/// The core refuses proposals until its term ends, and never stands for election while it leads. If no other voter
/// can win, the group would stay without a leader. The core has no call to step down, so it is given the vote request
/// that `to` would have sent. That vote elects no node by itself: a real request of `to` is still checked against the
/// log.
async fn step_down_if_not_replaced(core: CoreHandle, to: NodeId) -> Result<(), RaftError<TypeConfig>> {
    let read = core.call(|raft| async move { raft.with_raft_state(|state| *state.vote_ref()).await });
    let handing_over = read.await?;
    let mut servers = core.server_metrics();
    let replaced = async {
        loop {
            let leads = {
                let server = servers.borrow_and_update();
                server.state == ServerState::Leader && server.vote == handing_over
            };
            if !leads || servers.changed().await.is_err() {
                return;
            }
        }
    };
    let lease = Duration::from_millis(core.raft.config().election_timeout_max);
    if timeout(lease * GIVE_UP_LEASES, replaced).await.is_ok() {
        return Ok(());
    }
    let node_id = handing_over.leader_id.voted_for;
    let term = handing_over.leader_id.term;
    tracing::warn!(node_id, term, to, "no node has taken over; stepping down");
    let mut request = VoteRequest::new(
        vote(term.saturating_add(1), to, false),
        Some(log_id(term, u64::MAX)),
    );
    request.leadership_transfer = true;
    core.call(|raft| async move { raft.vote(request).await })
        .await
        .map(drop)
}
