//! Detects round trips that are too long for the election timeout.

use std::time::Duration;

use rivven_raft::RaftNode;
use rivven_transport::PeerStatus;
use rivven_types::NodeId;
use tokio::time::sleep;

use crate::{ProblemKind, context::Context, state::ClusterState};

/// Interval of the checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// Number of checks in a row that raise or clear the problem. A stall or a burst of traffic lasts for fewer.
const CHECKS: u32 = 5;

/// Notes [`ProblemKind::LinkTooSlow`] while this node is a voter that is too far from a quorum. Never returns.
pub(crate) async fn watch(context: &Context, raft: &RaftNode<ClusterState>) {
    let (transport, local) = (&context.transport, context.local.node);
    let limit = Duration::from_millis(context.config.max_round_trip_ms());
    let round_trip = |voter: NodeId| match transport.status(voter) {
        _ if voter == local => Some((Duration::ZERO, voter)),
        PeerStatus::Up => Some((transport.link(voter)?.round_trip, voter)),
        PeerStatus::Unknown | PeerStatus::Down => None,
    };
    let (mut noted, mut contrary) = (false, 0);
    loop {
        sleep(INTERVAL).await;
        let voters = raft.status().voters;
        let measured = voters.iter().copied().filter_map(round_trip).collect();
        let farthest = farthest_of_quorum(measured, voters.len());
        let slow = farthest.filter(|(time, _)| *time > limit && voters.contains(&local));
        contrary = if slow.is_some() == noted { 0 } else { contrary + 1 };
        if contrary < CHECKS {
            continue;
        }
        (noted, contrary) = (slow.is_some(), 0);
        let message = slow.map(|(time, voter)| {
            format!(
                "a round trip from node {local} to node {voter}, which it needs for a quorum, takes {} ms, and the \
                 election timeout allows {} ms; {}",
                time.as_millis(),
                limit.as_millis(),
                ProblemKind::LinkTooSlow.remedy(),
            )
        });
        context.problems.note(ProblemKind::LinkTooSlow, message);
    }
}

/// Round trip and id of the voter that completes the nearest majority of `voters`; `None` if too few are connected.
fn farthest_of_quorum(mut measured: Vec<(Duration, NodeId)>, voters: usize) -> Option<(Duration, NodeId)> {
    measured.sort_unstable();
    measured.get(voters / 2).copied()
}
