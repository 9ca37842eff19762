//! Requests of clients that reach this node but not the leader.
//!
//! This node checks, counts and records them under the client's name, as the leader would, and passes on only what is
//! allowed. Only clients and operators may ask for that, so no request is relayed twice.

use std::{sync::Arc, time::Duration};

use rivven_raft_client::submit::Proposal;
use rivven_raft_client::{Consistency, ReadError, wire::ProposeResponse};
use rivven_transport_rpc::{Caller, Outcome, Rejection};
use rivven_types::{NodeId, codes};
use tokio::time::Instant;

use crate::node::{Inner, clients::departure::SHUTTING_DOWN};

/// Time limit for a relayed read. After it the client looks for another node, instead of waiting here until its
/// deadline.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Proves that this node reaches a leader with a quorum and applies its entries. Returns the leader.
pub(super) async fn check(node: Arc<Inner>, caller: Caller, (): ()) -> Result<NodeId, Rejection> {
    let no_leader = |cause: String| Rejection::new(codes::NO_LEADER, cause);
    if node.departure.begin_request().is_none() {
        return Err(no_leader(SHUTTING_DOWN.into()));
    }
    let caught_up = catch_up(&node, caller.deadline).await;
    caught_up.map_err(|error| no_leader(error.to_string()))?;
    let leader = node.leader().ok().flatten();
    leader.ok_or_else(|| no_leader("the leader has just changed".into()))
}

/// Passes checked proposals to the leader, and returns the response to each.
pub(super) async fn propose(node: &Inner, proposals: &[Proposal], deadline: Instant) -> Vec<ProposeResponse> {
    let failed = match node.leader() {
        Ok(Some(leader)) => match node.propose_at(leader, proposals, deadline).await {
            Ok(responses) => return responses,
            Err(error) if error.outcome() == Outcome::NotDone => not_done(error),
            Err(error) => ProposeResponse::Unknown {
                cause: error.to_string(),
            },
        },
        Ok(None) => ProposeResponse::NotLeader { leader: None },
        Err(down) => down.into(),
    };
    vec![failed; proposals.len()]
}

async fn catch_up(node: &Inner, deadline: Instant) -> Result<(), ReadError> {
    node.abandoned.check_read()?;
    let within = READ_TIMEOUT.min(deadline.saturating_duration_since(Instant::now()));
    let read = node.read_erased(Consistency::Linearizable, within, |_| ());
    read.await.map(drop)
}

/// Response after which the client tries another node.
fn not_done(cause: impl ToString) -> ProposeResponse {
    ProposeResponse::Stopped {
        cause: cause.to_string(),
    }
}
