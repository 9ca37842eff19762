//! Replacement of lost disks and dead voters.

use std::{collections::BTreeSet, time::Duration};

use rivven_raft::{
    Outcome,
    membership::{JoinAs, MemberStanding, MembershipEvent, MembershipEventKind, MembershipView, StepBlocker},
};

use super::support::*;
use crate::common::*;

#[tokio::test(start_paused = true)]
async fn wiped_disk_same_id_is_refused_until_it_is_replaced() {
    let group = Group::start(3).await;
    let load = group.load();
    let leader = group.leader().await;
    let lost = group.others(leader)[0];
    group.kill(lost).await;
    group.wipe(lost);
    // The empty disk does not count, neither as a founder nor as a joining node.
    let wiped = group.join(lost, JoinAs::new()).await;
    let refused = wiped.wait_joined(WAIT).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("instance-differs", Outcome::NotDone)
    );
    assert!(
        refused.to_string().contains(&format!("member replace {lost}")),
        "{refused}"
    );
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!wiped.status().initialized, "it was given nothing");
    let node = group.node(leader);
    let view = node.membership().await.unwrap();
    assert!(
        view.holds
            .iter()
            .any(|hold| matches!(hold, StepBlocker::Differs { node, .. } if *node == lost))
    );
    assert!(!view.member(lost).unwrap().lives);

    let changed = node.replace_member(lost).await.unwrap();
    assert_eq!(changed.plan.voters_after.len(), 2);
    // The node repeats its request by itself.
    while wiped.wait_joined(WAIT).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let view = group.voters_become(&[1, 2, 3]).await;
    assert_eq!(view.member(lost).unwrap().instance, Some(wiped.instance_id()));
    load.stop_and_check(&wiped).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_disk_comes_back_as_learner_and_voter_by_itself_where_that_is_allowed() {
    let group = Group::replacing(3).await;
    let load = group.load();
    let leader = group.leader().await;
    let lost = group.others(leader)[0];
    let old = group.node(lost).instance_id();
    group.kill(lost).await;
    group.wipe(lost);
    let wiped = group.join(lost, JoinAs::new()).await;
    while wiped.wait_joined(WAIT).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let view = group.voters_become(&[1, 2, 3]).await;
    assert_eq!(view.member(lost).unwrap().instance, Some(wiped.instance_id()));
    use MembershipEventKind::{Added, Demoted, Joins, Promoted, Removed, Replaced};
    let became = |what: &MembershipEventKind| {
        let is = |event: &MembershipEvent| event.node == lost && event.change == *what;
        view.events.iter().rposition(is).unwrap()
    };
    // The node announces itself as soon as it is allowed to, before the old membership is removed.
    assert!(became(&Replaced(None)) < became(&Joins));
    let order = [Replaced(None), Demoted, Removed, Added, Promoted].map(|what| became(&what));
    assert!(order.is_sorted(), "{:?}", view.events);
    assert!(wiped.is_shut_out(lost, old), "the old disk stays out");
    load.stop_and_check(&wiped).await;
}

#[tokio::test(start_paused = true)]
async fn a_wiped_disk_waits_for_an_operator_while_another_voter_is_missing() {
    let group = Group::replacing(5).await;
    let leader = group.leader().await;
    let others = group.others(leader);
    let lost = others[0];
    let missing = others[1];
    group.kill(missing).await;
    group.kill(lost).await;
    group.wipe(lost);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let wiped = group.join(lost, JoinAs::new()).await;
    let refused = wiped.wait_joined(WAIT).await.unwrap_err();
    assert_eq!(refused.code(), "instance-differs");
    let text = refused.to_string();
    assert!(
        text.contains(&format!("member replace {lost}")) && text.contains(&format!("voter {missing}")),
        "{text}"
    );
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert!(!wiped.status().initialized, "it was given nothing");
    // Once the other voter is back, no operator is needed.
    group.start_node(missing).await;
    let votes = |view: &MembershipView| {
        let member = view.member(lost).unwrap();
        member.instance == Some(wiped.instance_id()) && member.standing == MemberStanding::Voter
    };
    group.until("the empty disk votes", votes).await;
    group.voters_become(&[1, 2, 3, 4, 5]).await;
}

#[tokio::test(start_paused = true)]
async fn the_old_disk_of_a_replaced_member_stays_out() {
    let group = Group::start(3).await;
    let leader = group.leader().await;
    let lost = group.others(leader)[0];
    group.kill(lost).await;
    let node = group.node(leader);
    tokio::time::sleep(Duration::from_secs(3)).await;
    node.replace_member(lost).await.unwrap();
    // The disk was not lost after all, and its node is started again.
    let back = group.start_node(lost).await;
    until("it learns of its removal", async || back.status().removed).await;
    assert_eq!(group.leader().await, leader);
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_by_a_learner_on_standby() {
    let group = Group::start(3).await;
    group.join(4, JoinAs::new()).await;
    group.settled().await;
    let leader = group.leader().await;
    let dead = group.others(leader)[0];
    let mut expected: BTreeSet<_> = [1, 2, 3, 4].into();
    expected.remove(&dead);
    group.kill(dead).await;
    tokio::time::sleep(REPLACE_AFTER / 2).await;
    assert!(
        group
            .node(leader)
            .membership()
            .await
            .unwrap()
            .member(dead)
            .unwrap()
            .standing
            == MemberStanding::Voter
    );
    let expected: Vec<_> = expected.into_iter().collect();
    group.voters_become(&expected).await;
    // After its return the node is a learner on standby.
    group.start_node(dead).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let view = group.voters_become(&expected).await;
    assert_eq!(view.member(dead).unwrap().standing, MemberStanding::Learner);
}
