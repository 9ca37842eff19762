//! Detects the end of the leader's process before the election timeout.
//!
//! When a process is killed, its host still runs and refuses packets to the closed port. So does a firewall, so a
//! refusal counts only if a heartbeat is overdue and the leader answers no call. If a quorum of the voters finds that,
//! one of them stands for election at once, as after a leadership transfer (Raft dissertation, section 3.10). This
//! overrides the leases that the other voters still hold. A wrong hint costs one needless election, but no safety: a
//! term still has at most one leader, and that leader has every acknowledged entry. It would break lease reads, so a
//! node that has them enabled takes no part.
//!
//! After a restart of all nodes, the leader's port is open again. A voter that has heard no leader since its own start
//! therefore asks the one that it remembers, and takes the answer that it does not lead for the same hint.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use openraft::{async_runtime::watch::WatchReceiver, raft::TransferLeaderRequest};
use rivven_transport_rpc::{CallCtx, Rejection, Router, methods};
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until};

use crate::{
    node::{Inner, leader_signs::ExitedLeader, running},
    types::is_quorum,
    wire::QuorumAge,
};

/// Time limit for the host to refuse. On one network it takes less than a millisecond; a later refusal would hardly
/// be faster than the election timeout.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(20);

/// Time that a leader whose host refuses gets to answer a call, without the round trips.
const ANSWER_TIME: Duration = Duration::from_millis(10);

/// Time limit for another voter to confirm that it is refused too, without the round trips and its wait for a
/// heartbeat.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(50);

/// Interval of the probes while heartbeats arrive, which find a firewall before the leader is late.
const FIREWALL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum time between two elections that this node starts because of a hint, so that a host that refuses by
/// mistake does not cause constant elections.
const MIN_ELECTION_INTERVAL: Duration = Duration::from_secs(5);

methods! {
    /// Request to another voter: is it refused by the leader's host too? Returns its last log index if so.
    ConfirmExit = 0x0108, "raft.confirm-death", Control, 64 => 16, ExitedLeader => Option<u64>;
}

/// Registers the handler for [`ConfirmExit`].
pub(crate) fn register(router: &Router, node: &Arc<Inner>) {
    let node = Arc::downgrade(node);
    router.register::<ConfirmExit, _, _>(move |_caller, exited| {
        let node = running(&node);
        async move { Ok::<_, Rejection>(confirm(&*node?, exited).await) }
    });
}

/// Answers a voter whose packets to the leader are refused: the last log index of this node if it follows the same
/// leader and its packets are refused too.
async fn confirm(node: &Inner, exited: ExitedLeader) -> Option<u64> {
    leader(node).filter(|leader| *leader == exited && node.vote_lease.is_none())?;
    has_exited(node, exited).await.then(|| last_index(node))
}

/// Time after a heartbeat at which the next one is overdue. A leader of commit `210dbfa` adds up to a fifth of the
/// interval.
fn overdue_after(node: &Inner) -> Duration {
    node.timing.heartbeat() * 5 / 4
}

async fn has_exited(node: &Inner, leader: ExitedLeader) -> bool {
    tokio::select! {
        biased;
        true = has_restarted(node, leader) => true,
        true = is_refused(node, leader) => true,
        else => false,
    }
}

/// Returns whether the leader from before the start of this node says that it leads no more, and no other has called.
async fn has_restarted(node: &Inner, leader: ExitedLeader) -> bool {
    let signs = &node.leader_signs;
    if signs.has_heard() {
        return false;
    }
    let ctx = CallCtx::timeout(node.transport.answer_timeout(leader.node, ANSWER_TIME));
    let answer = node.transport.call::<QuorumAge>(leader.node, &(), ctx).await;
    matches!(answer, Ok(None)) && !signs.has_heard()
}

/// Returns whether the leader's host refuses, the leader answers no call, and no heartbeat arrives when it is due.
async fn is_refused(node: &Inner, leader: ExitedLeader) -> bool {
    let signs = &node.leader_signs;
    let transport = &node.transport;
    if signs.is_behind_firewall(leader) || !transport.refused(leader.node, REFUSAL_TIMEOUT).await {
        return false;
    }
    let heard = signs.heard();
    let until = (heard + overdue_after(node))
        .max(Instant::now() + transport.answer_timeout(leader.node, ANSWER_TIME));
    let answer = transport
        .call::<QuorumAge>(leader.node, &(), CallCtx::until(until))
        .await;
    if matches!(answer, Ok(Some(_))) {
        tracing::warn!(
            node_id = node.node_id,
            leader = leader.node,
            "the leader runs although its host refuses port probes, as a firewall does; its end will be noticed by the \
             election timeout only"
        );
        signs.set_behind_firewall(leader);
        return false;
    }
    sleep_until(until).await;
    signs.heard() == heard
}

fn last_index(node: &Inner) -> u64 {
    node.source.metrics().borrow_watched().last_log_index.unwrap_or(0)
}

/// Leader that this node follows as a voter that takes part in elections.
fn leader(node: &Inner) -> Option<ExitedLeader> {
    node.raft().ok().filter(|raft| !raft.refill().is_active())?;
    let metrics = node.source.metrics();
    let metrics = metrics.borrow_watched();
    let voter = metrics
        .membership_config
        .voter_ids()
        .any(|voter| voter == node.node_id);
    let leader = metrics
        .current_leader
        .filter(|leader| *leader != node.node_id && voter)?;
    Some(ExitedLeader {
        node: leader,
        term: metrics.current_term,
    })
}

/// Checks the port of the leader's process when a heartbeat is late, and stands for election if a quorum confirms its
/// end.
pub(crate) async fn watch_leader(node: Weak<Inner>) {
    let mut next_election = Instant::now();
    let mut next_check = Instant::now();
    let mut probed = Instant::now();
    loop {
        sleep_until(next_check).await;
        // The node is not held during the pause, so that dropping its last handle stops it.
        let Some(node) = node.upgrade() else { return };
        let now = Instant::now();
        let Some(exited) = leader(&node).filter(|_| now >= next_election) else {
            next_check = node.transport.ticks().after(node.timing.lease());
            continue;
        };
        // The leader's time to answer ends when the heartbeat is overdue.
        next_check = node.leader_signs.heard()
            + overdue_after(&node)
                .saturating_sub(ANSWER_TIME)
                .max(node.timing.heartbeat());
        if next_check > now && now < probed + FIREWALL_INTERVAL {
            continue;
        }
        (probed, next_check) = (now, now + node.timing.leader_check_interval());
        if !has_exited(&node, exited).await {
            continue;
        }
        let others = others_that_are_refused(&node, exited).await;
        let confirms = |voter| voter == node.node_id || others.iter().any(|(_, other)| *other == voter);
        let members = Arc::clone(&node.source.metrics().borrow_watched().membership_config);
        if !is_quorum(members.membership(), confirms) {
            continue;
        }
        next_election = Instant::now() + MIN_ELECTION_INTERVAL;
        if !is_first((last_index(&node), node.node_id), &others) || leader(&node) != Some(exited) {
            continue;
        }
        tracing::info!(
            node_id = node.node_id,
            leader = exited.node,
            term = exited.term,
            "the leader's process has ended; standing for election"
        );
        stand(&node).await;
    }
}

/// Returns whether this voter is the one to stand for election: another voter confirms, and none of them has a
/// longer log, or an equal one and a lower id. All voters come to the same result, so the vote is not split.
fn is_first((index, id): (u64, NodeId), others: &[(u64, NodeId)]) -> bool {
    let before = |(other, other_id): &(u64, NodeId)| *other > index || (*other == index && *other_id < id);
    !others.is_empty() && !others.iter().any(before)
}

/// Other voters that the leader's host refuses too, with their last log index.
async fn others_that_are_refused(node: &Inner, exited: ExitedLeader) -> Vec<(u64, NodeId)> {
    let voters = node.status().voters;
    let others = voters
        .into_iter()
        .filter(|voter| ![node.node_id, exited.node].contains(voter));
    let ask = |other| async move {
        let ctx = CallCtx::timeout(
            node.transport
                .answer_timeout(other, CONFIRM_TIMEOUT + overdue_after(node)),
        );
        let answer = node.transport.call::<ConfirmExit>(other, &exited, ctx).await;
        Some((answer.ok()??, other))
    };
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}

/// Starts an election that overrides the leases of the other voters, by a transfer of the leadership to this node.
///
/// A node that led before its restart cannot do so at first. openraft accepts a transfer only if it names both the vote
/// on disk and the vote in memory, and that node's vote is committed on disk but not in memory. It therefore starts an
/// ordinary election. If leases make it lose, its two votes are equal again, and the next call overrides the leases.
pub(crate) async fn stand(node: &Inner) {
    let node_id = node.node_id;
    let on_disk = node.current_vote();
    let Ok(raft) = node.raft() else { return };
    let stood = raft.call(move |raft| async move {
        if on_disk.committed && on_disk.leader_id.voted_for == node_id {
            let in_memory = raft.with_raft_state(|state| *state.vote_ref()).await?;
            if in_memory.leader_id == on_disk.leader_id && !in_memory.committed {
                let with_pre_vote = false;
                return raft.trigger().elect(with_pre_vote).await.map(Ok);
            }
        }
        // No log position is required: voters with a longer log refuse their vote anyway.
        let request = TransferLeaderRequest::new(on_disk, node_id, None);
        raft.handle_transfer_leader(request).await
    });
    match stood.await {
        Ok(Ok(())) => {}
        Ok(Err(refused)) => tracing::debug!(%refused, "could not stand for election"),
        Err(fatal) => tracing::debug!(%fatal, "could not stand for election"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_voter_stands_the_one_with_the_longest_log_and_never_without_another() {
        let check = |own, others: &[(u64, NodeId)], expected| {
            assert_eq!(is_first(own, others), expected, "{own:?} among {others:?}");
        };
        check((9, 1), &[], false);
        check((9, 1), &[(9, 2)], true);
        check((9, 2), &[(9, 1)], false);
        check((9, 2), &[(8, 1), (9, 3)], true);
        check((9, 1), &[(8, 2), (10, 3)], false);
    }
}
