//! Detects round trips that are too long for the election timeout.
//!
//! The *distance* of a voter is its round trip to the farthest member of its nearest quorum. Its *limit* is the longest
//! round trip that its own election timeout allows, or that of a voter with shorter timeouts which could lead.
//!
//! A voter reports the problem `link-too-slow` once its distance has been beyond the limit for [`RAISED_AFTER`], and until
//! it has been within the limit for [`CLEARED_AFTER`]. Such a voter could not keep the leadership, so a leader with this
//! problem hands over to a nearer voter.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rivven_cluster_metadata::machine::ClusterState;
use rivven_cluster_runtime::{ProblemKind, context::Context};
use rivven_raft::RaftNode;
use rivven_transport::{CallCtx, PeerStatus, methods};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use crate::contacts::Clock;

/// Interval of the checks.
const INTERVAL: Duration = Duration::from_millis(250);

/// Time for which all checks must agree to raise the problem. A stall or a burst of traffic lasts for less.
const RAISED_AFTER: Duration = Duration::from_millis(1_500);

/// Time for which all checks must agree to clear the problem.
const CLEARED_AFTER: Duration = Duration::from_millis(2_500);

/// Interval of the calls that measure a link whose round trip has grown.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

/// Time after the last growth of a round trip for which its link is sampled.
const SAMPLE_FOR: Duration = Duration::from_secs(1);

/// Time limit of a sampling call, which bounds the number of calls in flight.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Round trip to a quorum that every profile allows. A nearer voter does not ask for the limits of the others.
const NEAR_MS: u64 = 30;

/// Interval at which a distant voter asks the others for their limits.
const ASK_INTERVAL: Duration = Duration::from_secs(1);

methods! {
    /// Request for the distance of the receiver from a quorum.
    pub(crate) AskDistance = 0x0222, "cluster.quorum-round-trip", Control, 0 => 32, () => Option<Distance>;
}

/// Distance of a voter from its nearest quorum.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Distance {
    /// Round trip to that quorum, in milliseconds.
    pub(crate) round_trip_ms: u64,
    /// Longest round trip with which the voter can lead, in milliseconds.
    pub(crate) limit_ms: u64,
}

/// Estimated round trip to a voter. Sorts by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RoundTrip {
    time: Duration,
    voter: NodeId,
}

/// Notes [`ProblemKind::LinkTooSlow`] while this node is a voter that is too far from a quorum. Never returns.
pub(crate) async fn watch(context: &Context, raft: &RaftNode<ClusterState>) {
    let limit_ms = AtomicU64::new(context.config.max_round_trip_ms());
    tokio::join!(
        learn_limit(context, raft, &limit_ms),
        measure(context, raft, &limit_ms)
    );
}

/// Keeps `limit_ms` at the lowest limit of this node and of the voters that are near enough to lead. A voter with shorter
/// timeouts wins the elections, and cannot use this node beyond its own limit.
async fn learn_limit(context: &Context, raft: &RaftNode<ClusterState>, limit_ms: &AtomicU64) {
    let local = context.local.node;
    let own_ms = context.config.max_round_trip_ms();
    loop {
        context.pause(ASK_INTERVAL).await;
        let voters = raft.status().voters;
        let Some(own) = to_quorum(context, raft).filter(|_| voters.contains(&local)) else {
            continue;
        };
        if own.round_trip_ms <= NEAR_MS {
            limit_ms.store(own_ms, Ordering::Relaxed);
            continue;
        }
        let ask = |voter: &NodeId| {
            let ctx = CallCtx::timeout(SAMPLE_TIMEOUT);
            context.transport.call::<AskDistance>(*voter, &(), ctx)
        };
        let answers = join_all(voters.iter().filter(|voter| **voter != local).map(ask)).await;
        let answers: Vec<Distance> = answers.into_iter().flatten().flatten().collect();
        // Without an answer, nothing new is known.
        if !answers.is_empty() {
            let near = answers
                .iter()
                .filter(|other| other.round_trip_ms <= other.limit_ms);
            let lowest_ms = near.fold(own_ms, |lowest_ms, other| lowest_ms.min(other.limit_ms));
            limit_ms.store(lowest_ms, Ordering::Relaxed);
        }
    }
}

/// Compares the round trip to a quorum with `limit_ms`.
///
/// The estimate of a round trip moves by an eighth with each sample, and followers exchange few packets. So a link
/// whose estimate grows gets more calls, until the estimate is right.
async fn measure(context: &Context, raft: &RaftNode<ClusterState>, limit_ms: &AtomicU64) {
    let mut growth = Growth::default();
    let mut samples = FuturesUnordered::new();
    let mut is_noted = false;
    // Last time at which a check has agreed with `is_noted`.
    let mut agreed = Instant::now();
    loop {
        let now = Instant::now();
        let voters = raft.status().voters;
        let limit = Duration::from_millis(limit_ms.load(Ordering::Relaxed));
        // A learner needs no quorum. Under load, the calls of many learners would only slow the voters down further.
        let is_voter = voters.contains(&context.local.node);
        let measured = round_trips(context, voters.iter().copied().filter(|_| is_voter));
        let grown = growth.observe(now, &measured, limit / 8);
        let farthest = farthest_of_quorum(measured, voters.len());
        let slow = farthest.filter(|farthest| farthest.time > limit);
        let change_after = if is_noted { CLEARED_AFTER } else { RAISED_AFTER };
        if slow.is_some() == is_noted {
            agreed = now;
        } else if now - agreed > change_after {
            is_noted = !is_noted;
            agreed = now;
            let message = slow.map(|slow| message(context.local.node, slow, limit));
            context.problems.note(ProblemKind::LinkTooSlow, message);
        }
        let sample = |voter: &NodeId| {
            context
                .transport
                .call::<Clock>(*voter, &(), CallCtx::timeout(SAMPLE_TIMEOUT))
        };
        samples.extend(grown.iter().map(sample));
        let pause = if grown.is_empty() {
            INTERVAL
        } else {
            SAMPLE_INTERVAL
        };
        let next = context.transport.ticks().after(pause);
        // The answers are of no use here: the transport updates its estimate with each of them.
        loop {
            tokio::select! {
                biased;
                Some(_) = samples.next() => {}
                () = sleep_until(next) => break,
            }
        }
    }
}

fn message(local: NodeId, farthest: RoundTrip, limit: Duration) -> String {
    let RoundTrip { time, voter } = farthest;
    format!(
        "a round trip from node {local} to node {voter}, which it needs for a quorum, takes {} ms, and the election \
         timeout allows {} ms; {}",
        time.as_millis(),
        limit.as_millis(),
        ProblemKind::LinkTooSlow.remedy(),
    )
}

/// Distance of this node from its nearest quorum; `None` if too few voters are connected.
pub(crate) fn to_quorum(context: &Context, raft: &RaftNode<ClusterState>) -> Option<Distance> {
    let voters = raft.status().voters;
    let measured = round_trips(context, voters.iter().copied());
    let farthest = farthest_of_quorum(measured, voters.len())?;
    Some(Distance {
        round_trip_ms: farthest.time.as_millis().try_into().ok()?,
        limit_ms: context.config.max_round_trip_ms(),
    })
}

/// Estimated round trips to the connected ones among `voters`.
fn round_trips(context: &Context, voters: impl Iterator<Item = NodeId>) -> Vec<RoundTrip> {
    let transport = &context.transport;
    let round_trip = |voter: NodeId| {
        let time = match transport.status(voter) {
            _ if voter == context.local.node => Duration::ZERO,
            PeerStatus::Up => transport.link(voter)?.round_trip,
            PeerStatus::Unknown | PeerStatus::Down => return None,
        };
        Some(RoundTrip { time, voter })
    };
    voters.filter_map(round_trip).collect()
}

/// Finds the links whose round trip grows, and which therefore need more samples.
#[derive(Debug, Default)]
struct Growth {
    links: BTreeMap<NodeId, Baseline>,
}

#[derive(Clone, Copy, Debug)]
struct Baseline {
    /// Lowest round trip since the last growth.
    lowest: Duration,
    sample_until: Instant,
}

impl Growth {
    /// Returns the voters whose round trip has grown by more than `step` within [`SAMPLE_FOR`].
    fn observe(&mut self, now: Instant, measured: &[RoundTrip], step: Duration) -> Vec<NodeId> {
        let observed = measured.iter().map(|&RoundTrip { time, voter }| {
            let baseline = match self.links.get(&voter) {
                Some(before) if time > before.lowest + step => Baseline {
                    lowest: time,
                    sample_until: now + SAMPLE_FOR,
                },
                Some(before) => Baseline {
                    lowest: before.lowest.min(time),
                    sample_until: before.sample_until,
                },
                None => Baseline {
                    lowest: time,
                    sample_until: now,
                },
            };
            (voter, baseline)
        });
        self.links = observed.collect();
        let grown = self
            .links
            .iter()
            .filter(|(_, baseline)| baseline.sample_until > now);
        grown.map(|(voter, _)| *voter).collect()
    }
}

/// Round trip to the voter that completes the nearest majority of `voters`; `None` if too few are connected.
fn farthest_of_quorum(mut measured: Vec<RoundTrip>, voters: usize) -> Option<RoundTrip> {
    measured.sort_unstable();
    measured.get(voters / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_link_whose_round_trip_grows_is_measured_and_not_for_long() {
        let mut growth = Growth::default();
        let began = Instant::now();
        let ms = Duration::from_millis;
        // Node 3 is far from the start. The estimate for node 2 rises in small steps, and then stays.
        for (at_ms, to_2_ms, measured) in [
            (0, 1, vec![]),
            (250, 30, vec![]),
            (500, 60, vec![2]),
            (1_450, 60, vec![2]),
            (1_500, 60, vec![]),
            (1_750, 1, vec![]),
            (2_000, 45, vec![2]),
        ] {
            let round_trips = [(ms(to_2_ms), 2), (ms(200), 3)].map(|(time, voter)| RoundTrip { time, voter });
            assert_eq!(
                growth.observe(began + ms(at_ms), &round_trips, ms(40)),
                measured,
                "{at_ms}"
            );
        }
    }
}
