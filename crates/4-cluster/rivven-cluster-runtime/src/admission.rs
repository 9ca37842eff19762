//! Admission: a node joins only if an operator has named it.
//!
//! `member add` names a node in the replicated state. Other acts of an operator name nodes too, and the leader copies
//! those names there. From the first copy on, the replicated state refuses every other node.
//!
//! The copy needs feature level 10. Until then, each member checks the requests that it gets, since the leader may run
//! an earlier release.

use std::{collections::BTreeSet, time::Duration};

use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_raft::{Consistency, RaftNode, Role, internal::Records};
use rivven_transport::Rejection;
use rivven_types::{NodeId, codes};

use crate::{ProblemKind, context::Context, founding::Founders, raft_handle::RaftHandle};

/// Method by which a node asks to join.
pub(crate) const JOIN_METHOD: &str = "raft.membership";

/// Interval at which the leader repeats the copy, which may have failed, or have lacked its feature level.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Copies names into the replicated state whenever this node leads. Never returns.
pub async fn follow_names(node: &RaftNode<ClusterState>, context: &Context, published: &Published) {
    let watch = node.watch();
    let mut tokens = published.subscribe_join_tokens();
    loop {
        let leadership = watch.leadership();
        if leadership.role != Role::Leader {
            watch.leadership_changed(leadership).await;
            continue;
        }
        record_names(node, &context.founders).await;
        tokio::select! {
            biased;
            Ok(()) = tokens.changed() => {}
            () = context.pause(RETRY_INTERVAL) => {}
        }
    }
}

/// Copies names into the replicated state, if this node leads.
pub(crate) async fn record_names(node: &RaftNode<ClusterState>, founders: &Founders) {
    node.name_nodes(implied_names(node, founders).await).await;
}

/// Ids that need no `member add`: the founders, the nodes of `cert init`, nodes that have used a join token, and the voters
/// from before the latest restore or recovery.
async fn implied_names(node: &RaftNode<ClusterState>, founders: &Founders) -> BTreeSet<NodeId> {
    let mut names = founders.permit.nodes();
    if let Some(founding) = founders.accepted() {
        names.extend(founding.founders.keys());
    }
    if let Some(newest) = node.refoundings().await.into_iter().next() {
        names.extend(newest.voters);
    }
    let add_tokens = |state: &ClusterState| {
        let used = state.tokens.issued().filter(|token| token.is_spent);
        names.extend(used.map(|token| token.node));
    };
    // A name that is missed here is found in the next attempt.
    let _ = node
        .read_within(Consistency::Stale, RaftHandle::DEFAULT_TIMEOUT, add_tokens)
        .await;
    names
}

/// Refuses the request of an unnamed `node` to join, unless the replicated state decides on it.
pub(crate) async fn check_named(
    node: NodeId,
    founders: &Founders,
    raft: &RaftHandle,
) -> Result<(), Rejection> {
    let unknown = |cause: String| {
        let message = format!("it is not known yet whether an operator has named node {node}: {cause}");
        Rejection::new(codes::NO_LEADER, message)
    };
    let raft = raft.running().map_err(unknown)?;
    if raft.requires_names().await || implied_names(raft, founders).await.contains(&node) {
        return Ok(());
    }
    let view = raft
        .membership()
        .await
        .map_err(|error| unknown(error.to_string()))?;
    // The leader refuses a removed node itself, and says why.
    if view.removed.contains(&node) || view.member(node).is_some() {
        return Ok(());
    }
    Err(Rejection::new(
        ProblemKind::NotLetIn.code(),
        Records::unnamed(node).message,
    ))
}
