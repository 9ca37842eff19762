//! Observes the nodes while this one is the controller: runs the failure detector, and the survey of their fitness.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster_metadata::published::Published;
use rivven_cluster_runtime::context::Context;
use rivven_partition::NodeStatus;
use rivven_raft::{
    Role,
    internal::skipped_heartbeats,
    monitoring::{Leadership, RaftWatch},
};
use rivven_swim::MemberState;
use rivven_types::NodeId;
use tokio::time::{Instant, sleep_until, timeout};

use super::survey::{Backoff, survey};
use crate::{
    peers::{Conclusions, Peers},
    reach::{FailureDetector, Timing, probe},
};

/// Keeps the controller's conclusions in the reports current while this node is the Raft leader. Never returns.
pub async fn as_controller(peers: &Peers) {
    let context = &*peers.context;
    let node = peers.raft.started().await;
    let config = &context.config;
    let heartbeat = Duration::from_millis(config.heartbeat_interval_ms);
    let timing = Timing::new(heartbeat, &config.election_timeout_ms);
    let status = node.watch();
    let mut now = status.leadership();
    let mut predecessor = None;
    let mut backoff = Backoff::default();
    loop {
        if now.role == Role::Leader {
            let predecessor = predecessor.take();
            now = tokio::select! {
                biased;
                changed = end_of_lead(&status, now, config.suspect_timeout / 2) => changed,
                () = detect(peers, FailureDetector::new(timing, predecessor), &timing) => now,
                () = survey(peers, predecessor, &mut backoff) => now,
            };
            peers.conclusions.send_replace(Conclusions::default());
        } else {
            predecessor = now.leader.or(predecessor);
            now = status.leadership_changed(now).await;
        }
    }
}

/// Waits until this node no longer leads as in `led`, unless its quorum returns within `grace`.
///
/// A quorum that needs a slow disk is lost and regained with every sync. Checks that began anew each time would never
/// end.
async fn end_of_lead(status: &RaftWatch, led: Leadership, grace: Duration) -> Leadership {
    loop {
        let now = status.leadership_changed(led).await;
        if now.term != led.term || now.role != Role::Follower {
            return now;
        }
        let next = timeout(grace, status.leadership_changed(now))
            .await
            .unwrap_or(now);
        if next != led {
            return next;
        }
    }
}

/// Checks the other nodes during one term. Never returns.
async fn detect(peers: &Peers, mut detector: FailureDetector, timing: &Timing) {
    let context = &*peers.context;
    let node = peers.raft.started().await;
    let mut checks = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let status = node.status();
        let mut ages = node.heartbeat_ages();
        let voters = status.voters;
        let heartbeat = Duration::from_millis(context.config.heartbeat_interval_ms);
        // A learner gets only some of the heartbeats, so the time of the skipped ones does not count against it.
        let skipped = heartbeat * skipped_heartbeats(voters.len() + status.learners.len());
        for (_, age) in ages.iter_mut().filter(|(member, _)| !voters.contains(member)) {
            *age = age.saturating_sub(skipped);
        }
        detector.observe(now, &heard(context, &peers.published, &ages, now));
        let is_live_learner = |id| {
            let view = || context.swim.member(id);
            !voters.contains(&id) && view().is_some_and(|view| view.state == MemberState::Alive)
        };
        while let Some(check) = detector.poll_check(now, is_live_learner) {
            let voters = voters.clone();
            checks.push(async move {
                let finding = probe::check(context, check, &voters, timing).await;
                (check.node, finding)
            });
        }
        let reach = detector.reaches(now);
        peers.conclusions.send_if_modified(|known| {
            let changed = known.reach != reach;
            known.reach = reach;
            changed
        });
        tokio::select! {
            biased;
            Some((checked, finding)) = checks.next() => {
                tracing::debug!(
                    node_id = context.local.node,
                    peer = checked,
                    ?finding,
                    "checked a node that answers no heartbeats"
                );
                detector.handle_finding(Instant::now(), checked, finding);
            }
            () = sleep_until(detector.poll_timeout(now)) => {}
        }
    }
}

/// Last answered heartbeat of every other registered node.
fn heard(
    context: &Context,
    published: &Published,
    ages: &BTreeMap<NodeId, Duration>,
    now: Instant,
) -> BTreeMap<NodeId, Option<Instant>> {
    let heard = |id| {
        // An age counts from the sending of the heartbeat, so on a long link it is never below the round trip.
        let age = ages.get(&id)?.saturating_sub(context.round_trip(id) * 3 / 2);
        now.checked_sub(age)
    };
    published.read(|state| {
        let nodes = state.map().nodes();
        let nodes = nodes.filter(|node| node.status != NodeStatus::Removed);
        let ids = nodes.map(|node| node.registration.node);
        ids.filter(|id| *id != context.local.node)
            .map(|id| (id, heard(id)))
            .collect()
    })
}
