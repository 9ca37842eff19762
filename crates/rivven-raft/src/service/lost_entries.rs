//! Detects a leader that lacks committed entries, before it overwrites them on this node.
//!
//! Raft elects no such leader unless a disk has lost acknowledged entries unnoticed. This node may then have their only
//! copy. If it followed, its replica would differ from the others, and the majority would blame it.

use openraft::{async_runtime::watch::WatchReceiver, raft::AppendEntriesRequest};
use rivven_transport_rpc::Rejection;
use rivven_types::NodeId;

use super::reject::stopped;
use crate::{
    node::Inner,
    types::{LogId, TypeConfig, term_of},
};

/// Stops the node if the request of a current leader contradicts an entry that it knows to be committed.
pub(super) fn check_leader(
    node: &Inner,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), Rejection> {
    let (term, committed) = {
        let metrics = node.source.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, metrics.local_committed)
    };
    let leader = request.vote.leader_id;
    // An earlier leader need not have the entry, and the core refuses it.
    let Some(committed) = committed.filter(|_| leader.term >= term) else {
        return Ok(());
    };
    let entries = request.entries.iter().map(|entry| entry.log_id);
    if !entries
        .chain(request.prev_log_id)
        .any(|id| contradicts(id, committed))
    {
        return Ok(());
    }
    let cause = stop_reason(leader.voted_for, committed);
    tracing::error!(
        node_id = node.node_id,
        cause,
        "the leader lacks committed entries"
    );
    node.source.stop_to_keep_entries(cause.clone());
    Err(stopped(cause))
}

/// Reason for which a node stops if its `leader` lacks the entry `committed`.
fn stop_reason(leader: NodeId, committed: LogId) -> String {
    format!(
        "node {leader}, the leader, lacks entry {} of term {}, which is committed: another node has lost acknowledged \
         writes. This node is intact and stops to keep them. To continue with them, and without the writes since, \
         stop all nodes and run `rivven-node recover` here; to give them up, rebuild this node with `rivven-node member replace`",
        committed.index,
        term_of(&committed),
    )
}

/// Returns whether no log can contain both entries: terms never fall along a log.
fn contradicts(id: LogId, committed: LogId) -> bool {
    let term = term_of(&id);
    let committed_term = term_of(&committed);
    (id.index <= committed.index && term > committed_term)
        || (id.index >= committed.index && term < committed_term)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn an_entry_contradicts_a_committed_one_if_their_terms_would_fall() {
        let terms = |index| [4, 5, 6].map(|term| contradicts(log_id(term, index), log_id(5, 50)));
        assert_eq!(terms(49), [false, false, true]);
        assert_eq!(terms(50), [true, false, true]);
        assert_eq!(terms(51), [true, false, false]);
    }
}
