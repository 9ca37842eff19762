//! Hands Raft leadership to a voter that is the better controller: its disk answers, it is nearer to a quorum, or more
//! nodes reach it.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_runtime::{
    links::{self, AskDistance},
    local_raft::{Limits, LocalRaft},
};
use rivven_partition::{NodeStatus, Start};
use rivven_transport::{CallCtx, Rejection, Router, methods};
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::failure_detector::probe;

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::fitness::give_way";

methods! {
    /// Request for the number of nodes that are connected with the receiver in both directions, including itself.
    CountLinks = 0x0221, "cluster.count-links", Control, 0 => 16, () => u64;
}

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
    let raft = Arc::downgrade(raft);
    let weak = raft.clone();
    router.register::<AskDistance, _, _>(move |_caller, ()| {
        let distance = weak
            .upgrade()
            .and_then(|raft| links::to_quorum(&raft.context, raft.get()?));
        async move { Ok::<_, Rejection>(distance) }
    });
    router.register::<CountLinks, _, _>(move |_caller, ()| {
        let raft = raft.upgrade();
        async move {
            let raft =
                raft.ok_or_else(|| Rejection::new("stopped", "this node has stopped; ask another one"))?;
            Ok::<_, Rejection>(count_links(&raft).await)
        }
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

/// Voters with more links than this node, the best first. So leadership comes to rest while the cuts stay the same.
async fn better_connected(raft: &LocalRaft, voters: Vec<NodeId>) -> Vec<NodeId> {
    let within = patience(raft) * 3;
    let ask = |voter| async move {
        let ctx = CallCtx::timeout(within);
        let links = raft.context.transport.call::<CountLinks>(voter, &(), ctx).await;
        (Reverse(links.unwrap_or(0)), voter)
    };
    let (own, mut others) = tokio::join!(count_links(raft), join_all(voters.into_iter().map(ask)));
    others.retain(|(Reverse(links), _)| *links > own);
    others.sort_unstable();
    others.into_iter().map(|(_, voter)| voter).collect()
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

async fn count_links(raft: &LocalRaft) -> u64 {
    let (context, within) = (&raft.context, patience(raft));
    let others = registered(raft)
        .into_iter()
        .filter(|start| start.node != context.local.node);
    let linked = join_all(others.map(|start| probe::is_linked(context, start.node, within))).await;
    1 + linked.into_iter().map(u64::from).sum::<u64>()
}

/// Time for a node to call back. One that needs longer could hardly renew its lease.
fn patience(raft: &LocalRaft) -> Duration {
    Limits::current(&raft.published).disk / 2
}

/// Processes of the nodes that were not removed.
pub(super) fn registered(raft: &LocalRaft) -> Vec<Start> {
    raft.published.read(|state| {
        let nodes = state
            .map()
            .nodes()
            .filter(|node| node.status != NodeStatus::Removed);
        nodes.map(|node| node.registration.start()).collect()
    })
}
