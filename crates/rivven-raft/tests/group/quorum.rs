//! Members notice the loss of the quorum, whatever nodes they can still reach.

use std::time::Duration;

use rivven_raft::{
    Fabric, Role,
    membership::{MemberChange, MemberOptions},
};
use tokio::time::{Instant, sleep, timeout};

use crate::common::*;

/// Longest time until every member reports the correct state.
const MAX_REPORT_TIME: Duration = Duration::from_secs(3);

/// Waits until `node` reports that the quorum is lost (`none`) or present. Returns the time it took.
async fn until(node: &Node, none: bool) -> Duration {
    let begin = Instant::now();
    let mut watch = node.watch();
    let told = async { while watch.changed().await.no_quorum.is_some() != none {} };
    if node.status().no_quorum.is_some() != none {
        timeout(WAIT, told).await.unwrap();
    }
    begin.elapsed()
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_hears_only_a_leader_without_a_quorum_says_that_there_is_none() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 5).await;
    let leader = agreed_leader(&nodes).await;
    let follower = 1 + leader % 5;
    for other in (1..=5).filter(|id| ![leader, follower].contains(id)) {
        isolate(&fabric, other, &[leader, follower]);
    }
    let node = node(&nodes, follower);
    let told = until(node, true).await;
    assert!(
        told > Duration::from_secs(1) && told <= MAX_REPORT_TIME,
        "{told:?}"
    );
    assert_eq!(node.status().leader, None);
    fabric.network().heal();
    let told = until(node, false).await;
    assert!(told <= Duration::from_secs(1), "{told:?}");
    agreed_leader(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn the_last_of_three_says_that_there_is_no_quorum_and_an_election_is_none_of_that() {
    let fabric = Fabric::new();
    let mut nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    nodes.retain(|node| node.status().node_id != leader);
    let died = Instant::now();
    while died.elapsed() < 2 * MAX_REPORT_TIME {
        for node in &nodes {
            let status = node.status();
            assert_eq!(status.no_quorum, None, "{:?}: {status:?}", died.elapsed());
        }
        sleep(Duration::from_millis(10)).await;
    }
    drop(nodes.pop());
    let told = until(&nodes[0], true).await;
    assert!(told <= MAX_REPORT_TIME, "{told:?}");
    assert_eq!(nodes[0].status().leader, None);
    nodes.push(start(&fabric, leader, 3).await);
    until(&nodes[0], false).await;
    until(&nodes[1], false).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_membership_waits_out_a_short_cut() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    for (newcomer, after) in (4..).zip([150, 200, 250]) {
        let leader = agreed_leader(&nodes).await;
        isolate(&fabric, leader, &[1, 2, 3]);
        // The leader cannot confirm its quorum, but no member has been silent long enough to count as failed.
        sleep(Duration::from_millis(after)).await;
        let change = MemberChange::Add {
            node: newcomer,
            role: None,
        };
        let options = MemberOptions {
            wait: Duration::ZERO,
            ..MemberOptions::default()
        };
        let heals = async {
            sleep(Duration::from_millis(100)).await;
            fabric.network().heal();
        };
        let leading = node(&nodes, leader);
        let (changed, ()) = tokio::join!(leading.change_membership(change, options), heals);
        assert!(changed.is_ok(), "asked {after} ms after the cut: {changed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_the_leadership_sees_the_quorum_return_in_the_same_term() {
    for outage_ms in [400, 4_000] {
        let fabric = Fabric::new();
        let nodes = group(&fabric, 5).await;
        let leader = agreed_leader(&nodes).await;
        let watch = node(&nodes, leader).watch();
        let before = watch.leadership();
        for id in 1..=5 {
            isolate(&fabric, id, &[1, 2, 3, 4, 5]);
        }
        let lost = timeout(WAIT, watch.leadership_changed(before)).await.unwrap();
        assert_eq!((lost.role, lost.leader), (Role::Follower, None));
        let heals = async {
            sleep(Duration::from_millis(outage_ms)).await;
            // Followers that reach only the leader cannot win an election.
            for follower in 1..=5 {
                fabric.network().heal_link(leader, follower);
                fabric.network().heal_link(follower, leader);
            }
        };
        let limit = Duration::from_millis(outage_ms + 1_000);
        let (back, ()) = tokio::join!(timeout(limit, watch.leadership_changed(lost)), heals);
        assert_eq!(back, Ok(before), "after {outage_ms} ms");
    }
}
