//! Hands Raft leadership to a voter that is the better controller: its disk answers, it is nearer to a quorum, or more
//! nodes reach it.

use std::sync::Arc;

use futures_util::future::join_all;
use rivven_cluster_runtime::{
    links::{self, AskDistance},
    local_raft::{Limits, LocalRaft},
};
use rivven_transport::{CallCtx, Rejection, Router};
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::successors::{self, better_connected, patience};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::fitness::give_way";

/// Reason to look for another controller, the most urgent last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// Nodes that run cannot renew their leases with this node.
    LinksCut,
    /// Round trips from this node to a quorum are too long for the election timeout.
    TooFar,
    /// The disk of this node hangs.
    DiskHung,
}

pub(super) fn serve(router: &Router, raft: &Arc<LocalRaft>) {
    successors::serve(router, raft);
    let weak = Arc::downgrade(raft);
    router.register::<AskDistance, _, _>(move |_caller, ()| {
        let distance = weak
            .upgrade()
            .and_then(|raft| links::to_quorum(&raft.context, raft.get()?));
        async move { Ok::<_, Rejection>(distance) }
    });
}

/// Transfers leadership to one of `voters` if that helps. Otherwise returns when another attempt is due.
pub(super) async fn attempt(raft: &LocalRaft, reason: Reason, mut voters: Vec<NodeId>) {
    let (node, node_id) = (raft.started().await, raft.context.local.node);
    let willing = raft.successors(node_id, &node.status().voters);
    match reason {
        // Even a drained node is better than this one.
        Reason::DiskHung => voters.sort_by_key(|voter| !willing.contains(voter)),
        Reason::LinksCut => {
            voters.retain(|voter| willing.contains(voter));
            voters = better_connected(raft, voters).await;
        }
        Reason::TooFar => {
            voters.retain(|voter| willing.contains(voter));
            voters = near_a_quorum(raft, voters).await;
        }
    }
    for to in voters {
        tracing::warn!(
            target: LOG_TARGET,
            node_id,
            to,
            ?reason,
            "handing over Raft leadership to a node that can serve better"
        );
        match node.transfer_leader(to).await {
            Ok(()) => break,
            Err(error) => {
                tracing::info!(target: LOG_TARGET, node_id, to, %error, "Raft leadership was not handed over")
            }
        }
    }
    sleep(Limits::current(&raft.published).disk).await;
}

/// Voters that are well within the limit for a round trip to a quorum, the nearest first. If all links are slow there
/// is none, and leadership stays.
async fn near_a_quorum(raft: &LocalRaft, voters: Vec<NodeId>) -> Vec<NodeId> {
    let (transport, near_ms) = (
        &raft.context.transport,
        raft.context.config.max_round_trip_ms() * 2 / 3,
    );
    let ask = |voter| async move {
        let ctx = CallCtx::timeout(transport.patience(voter, patience(raft)));
        let distance = transport.call::<AskDistance>(voter, &(), ctx).await.ok()??;
        (distance.round_trip_ms <= near_ms).then_some((distance.round_trip_ms, voter))
    };
    let mut near: Vec<_> = join_all(voters.into_iter().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect();
    near.sort_unstable();
    near.into_iter().map(|(_, voter)| voter).collect()
}
