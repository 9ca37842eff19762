//! Rejections that several handlers share.

use rivven_transport_rpc::{Caller, Rejection};
use rivven_types::codes;

use crate::wire::WireVote;

/// Checks that a leader or candidate uses its own id: the vote in a request must be the caller's.
pub(crate) fn own_vote(caller: &Caller, vote: WireVote) -> Result<(), Rejection> {
    if caller.peer.node == vote.node {
        return Ok(());
    }
    tracing::warn!(
        caller = caller.peer.node,
        claimed = vote.node,
        "refused a message that claims another node's id"
    );
    Err(Rejection::new(
        codes::SENDER_MISMATCH,
        "the message names another node than its sender",
    ))
}

pub(crate) fn stopped(fatal: impl std::fmt::Display) -> Rejection {
    Rejection::new(codes::NOT_RUNNING, format!("the Raft node does not run: {fatal}"))
}

pub(crate) fn malformed(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(codes::MALFORMED_REQUEST, error.to_string())
}
