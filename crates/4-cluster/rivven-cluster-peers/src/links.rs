//! Chooses the next Raft leader by the number of nodes that each candidate is connected to. The number matters because
//! a node that cannot reach the leader cannot serve.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::members::MAX_CALLING_MEMBERS;
use rivven_partition::{NodeStatus, Start};
use rivven_transport::{CallCtx, PeerStatus, Rejection, Router, methods};
use rivven_types::{Explanation, NodeId, codes};

use crate::{
    distance::{self, AskDistance},
    fitness::limits::Limits,
    peers::Peers,
    reach::probe,
};

methods! {
    /// Asks the receiver how many nodes it is connected to. Only connections that work in both directions count. The
    /// count includes the receiver itself.
    CountLinks = 0x0221, "cluster.count-links", Control, 0 => 16, () => u64;
}

pub(crate) fn serve(router: &Router, peers: &Arc<Peers>) {
    let weak = Arc::downgrade(peers);
    router.register::<AskDistance, _, _>(move |_caller, ()| {
        let distance = weak
            .upgrade()
            .and_then(|peers| distance::to_quorum(&peers.context, peers.raft.get()?));
        async move { Ok::<_, Rejection>(distance) }
    });
    let peers = Arc::downgrade(peers);
    router.register::<CountLinks, _, _>(move |_caller, ()| {
        let peers = peers.upgrade();
        async move {
            let peers = peers.ok_or_else(|| {
                Rejection::from(
                    Explanation::new(codes::STOPPED, "this node has stopped").with_remedy("ask another one"),
                )
            })?;
            Ok::<_, Rejection>(count_links(&peers).await)
        }
    });
}

/// Sorts `voters` by the number of nodes that each is connected to, the best connected first.
pub(crate) async fn best_first(peers: &Peers, voters: Vec<NodeId>) -> Vec<NodeId> {
    if voters.len() < 2 {
        return voters;
    }
    // A late answer only puts a voter last, so a leader that loses answers need not wait long for them.
    let time_limit = call_back_timeout(&peers.published) * 4 / 3;
    ranked(peers, voters, None, time_limit, |_, _| true).await
}

/// Returns the `voters` that are connected to more nodes than this node, the best connected first. A voter with the
/// same number of connections is left out, because such voters would pass leadership around endlessly.
pub(crate) async fn better_connected(peers: &Peers, voters: Vec<NodeId>) -> Vec<NodeId> {
    let local = peers.context.local.node;
    let time_limit = count_timeout(&peers.published);
    ranked(peers, voters, Some(local), time_limit, |links, own| links > own).await
}

/// Returns the `voters` that are connected to at least as many nodes as `leader`, the best connected first.
pub(crate) async fn as_well_connected(peers: &Peers, leader: NodeId, voters: Vec<NodeId>) -> Vec<NodeId> {
    if voters.is_empty() {
        return voters;
    }
    let time_limit = count_timeout(&peers.published);
    ranked(peers, voters, Some(leader), time_limit, |links, own| links >= own).await
}

/// Returns the `voters` whose round trip to a quorum is well below the maximum that the election timeout allows. The
/// voter with the shortest round trip comes first. If all links are slow, the result is empty, and leadership does not
/// move.
pub(crate) async fn near_a_quorum(peers: &Peers, voters: Vec<NodeId>) -> Vec<NodeId> {
    let transport = &peers.context.transport;
    let near_ms = peers.context.config.max_round_trip_ms() * 2 / 3;
    let ask = |voter| async move {
        let ctx = CallCtx::timeout(transport.answer_timeout(voter, call_back_timeout(&peers.published)));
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

/// Returns the `voters` for which `qualify` returns `true`, the best connected first. The arguments of `qualify` are
/// the number of nodes connected to the voter, and the number of nodes connected to `leader`.
async fn ranked(
    peers: &Peers,
    voters: Vec<NodeId>,
    leader: Option<NodeId>,
    time_limit: Duration,
    qualify: fn(u64, u64) -> bool,
) -> Vec<NodeId> {
    let ask = |voter| async move { (voter, links_of(peers, voter, time_limit).await) };
    let own = async {
        match leader {
            Some(leader) => links_of(peers, leader, time_limit).await,
            None => 0,
        }
    };
    let (own, mut others) = tokio::join!(own, join_all(voters.into_iter().map(ask)));
    others.retain(|&(_, links)| qualify(links, own));
    others.sort_unstable_by_key(|&(voter, links)| (Reverse(links), voter));
    others.into_iter().map(|(voter, _)| voter).collect()
}

/// Number of nodes that `node` is connected to. Returns 0 if `node` does not answer.
async fn links_of(peers: &Peers, node: NodeId, time_limit: Duration) -> u64 {
    if node == peers.context.local.node {
        return count_links(peers).await;
    }
    let transport = &peers.context.transport;
    let ctx = CallCtx::timeout(transport.answer_timeout(node, time_limit));
    transport.call::<CountLinks>(node, &(), ctx).await.unwrap_or(0)
}

async fn count_links(peers: &Peers) -> u64 {
    let context = &peers.context;
    let within = call_back_timeout(&peers.published);
    let others = registered(&peers.published)
        .into_iter()
        .filter(|start| start.node != context.local.node);
    let others: Vec<NodeId> = others.map(|start| start.node).collect();
    let voters = peers
        .raft
        .get()
        .map(|raft| raft.status().voters)
        .unwrap_or_default();
    let is_connected = |node| context.transport.status(node) == PeerStatus::Up;
    let plan = CountPlan::new(others, &voters, is_connected);
    let tests = plan
        .tested
        .iter()
        .map(|node| probe::is_linked(context, *node, within));
    let linked = join_all(tests).await.into_iter().filter(|is_linked| *is_linked);
    (1 + plan.trusted + linked.count()) as u64
}

/// Way in which a voter counts its links.
///
/// A test of a link needs a connection that the voter has dialled. In a large cluster only the leader has these, so
/// each other voter would make a handshake with every learner. Every learner calls each voter regularly, though,
/// and its connection ends if either direction fails. So in a large cluster, it replaces the test.
#[derive(Debug, PartialEq, Eq)]
struct CountPlan {
    /// Nodes whose links are tested by calls.
    tested: Vec<NodeId>,
    /// Number of learners that count because they are connected.
    trusted: usize,
}

impl CountPlan {
    fn new(others: Vec<NodeId>, voters: &BTreeSet<NodeId>, is_connected: impl Fn(NodeId) -> bool) -> Self {
        if others.len() < MAX_CALLING_MEMBERS {
            return Self {
                tested: others,
                trusted: 0,
            };
        }
        let (mut tested, learners): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|node| voters.contains(node));
        let (connected, unconnected): (Vec<_>, Vec<_>) =
            learners.into_iter().partition(|node| is_connected(*node));
        // Some learners may not have dialled a restarted voter yet.
        tested.extend(unconnected.into_iter().take(MAX_CALLING_MEMBERS));
        Self {
            tested,
            trusted: connected.len(),
        }
    }
}

/// Timeout for testing whether a connection works in both directions. In the test, this node calls a peer, and the peer
/// calls back. A slower connection counts as broken, because a node could hardly renew its lease over it.
fn call_back_timeout(published: &Published) -> Duration {
    Limits::current(published).disk / 2
}

/// Timeout for a count of connections that decides whether a voter may take over.
fn count_timeout(published: &Published) -> Duration {
    call_back_timeout(published) * 3
}

/// For each node that has not been removed, returns the identity of the process that is registered in the partition
/// map.
pub(crate) fn registered(published: &Published) -> Vec<Start> {
    published.read(|state| {
        let nodes = state
            .map()
            .nodes()
            .filter(|node| node.status != NodeStatus::Removed);
        nodes.map(|node| node.registration.start()).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voter_of_a_large_cluster_tests_only_the_voters_and_a_few_learners_without_a_connection() {
        let plan = |members, connected_up_to| {
            let others = (2..=members).collect();
            let plan = CountPlan::new(others, &[1, 2, 3].into(), |node| node <= connected_up_to);
            (plan.tested.len(), plan.trusted)
        };
        assert_eq!(plan(9, 9), (8, 0));
        assert_eq!(plan(128, 128), (2, 125));
        assert_eq!(plan(128, 127), (3, 124));
        assert_eq!(plan(128, 3), (11, 0));
    }
}
