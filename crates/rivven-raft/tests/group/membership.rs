//! Membership changes under load: joining, voter selection and removal.

mod faults;
mod metrics;
mod replace;
mod support;

use std::{collections::BTreeSet, time::Duration};

use rivven_raft::{
    Fabric, Outcome, Role,
    keys::KvCommand,
    membership::{
        JoinAs, MemberChange, MemberOptions, MemberRole, MemberStanding, MembershipEventKind, MembershipView,
    },
};

use self::support::*;
use crate::common::*;

#[tokio::test(start_paused = true)]
async fn a_node_joins_learns_and_votes_where_a_place_is_free() {
    let group = Group::start(3).await;
    let load = group.load();
    let four = group.join(4, JoinAs::new().zone("b")).await;
    four.wait_joined(WAIT).await.unwrap();
    let view = group.settled().await;
    let info = view.member(4).unwrap();
    assert_eq!(
        info.standing,
        MemberStanding::Learner,
        "an even number of voters is no use"
    );
    assert_eq!(
        (info.zone.as_str(), info.role, info.lives),
        ("b", MemberRole::Auto, true)
    );
    assert_eq!(info.instance, Some(four.instance_id()));

    let five = group.join(5, JoinAs::new()).await;
    five.wait_joined(WAIT).await.unwrap();
    let voters = group.voters_become(&[1, 2, 3, 4, 5]).await;
    assert_eq!(voters.quorum.tolerated_failures(), Some(2));
    let observer = group.join(6, JoinAs::new().role(MemberRole::Observer)).await;
    observer.wait_joined(WAIT).await.unwrap();
    let view = group.settled().await;
    assert_eq!(view.member(6).unwrap().standing, MemberStanding::Learner);
    assert!(
        view.events
            .iter()
            .any(|event| event.node == 5 && event.change == MembershipEventKind::Promoted)
    );
    load.stop_and_check(&observer).await;
}

#[tokio::test(start_paused = true)]
async fn votes_of_running_nodes_spread_over_zones() {
    let group = Group::start(3).await;
    let load = group.load();
    let leader = group.leader().await;
    let others = group.others(leader);
    let beside = others[0];
    let apart = others[1];
    for (id, zone) in [(leader, "a"), (beside, "a"), (apart, "b")] {
        group.node(id).announce(JoinAs::new().zone(zone)).await.unwrap();
    }
    // With two of three voters in zone "a", its loss would cost the quorum. One vote moves to the new node's
    // zone.
    let four = group.join(4, JoinAs::new().zone("c")).await;
    four.wait_joined(WAIT).await.unwrap();
    let voters = BTreeSet::from([leader, apart, 4]);
    let spread = |view: &MembershipView| {
        let vote = |id| {
            view.member(id)
                .is_some_and(|member| member.standing != MemberStanding::Learner)
        };
        view.next.is_none() && voters.iter().all(|id| vote(*id)) && !vote(beside)
    };
    let view = group.until("one vote is in each zone", spread).await;
    let zones: BTreeSet<&str> = voters
        .iter()
        .map(|id| view.member(*id).unwrap().zone.as_str())
        .collect();
    assert_eq!(zones, BTreeSet::from(["a", "b", "c"]));
    // The group now survives the loss of a zone.
    group.kill(apart).await;
    group
        .node(4)
        .propose(KvCommand::put("a zone less", "v"))
        .await
        .unwrap();
    load.stop_and_check(&four).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_removed_hands_over_leaves_and_rests() {
    let group = Group::start(3).await;
    let load = group.load();
    for id in [4, 5] {
        group.join(id, JoinAs::new()).await;
    }
    group.voters_become(&[1, 2, 3, 4, 5]).await;
    let leader = group.leader().await;
    let gone = group.node(leader);
    let changed = gone.remove_member(leader).await.unwrap();
    assert!(changed.finished, "{changed:?}");
    assert!(!changed.plan.voters_after.contains(&leader));
    let view = group.settled_without(leader).await;
    assert!(
        view.removed.contains(&leader) && view.member(leader).is_none(),
        "{view:?}"
    );
    until("it learns of its removal", async || gone.status().removed).await;
    let status = gone.status();
    assert_eq!(status.role, Role::Stopped);
    assert!(status.stopped.unwrap().contains("removed"));
    // The removed node causes no elections.
    let term = group.node(view.leader).status().term;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(group.node(view.leader).status().term, term);
    load.stop_and_check(&group.node(view.leader)).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_removed_while_it_was_away_learns_it_when_it_comes_back() {
    let group = Group::start(3).await;
    for id in [4, 5] {
        group.join(id, JoinAs::new()).await;
    }
    group.voters_become(&[1, 2, 3, 4, 5]).await;
    let leader = group.leader().await;
    let away = if leader == 5 { 4 } else { 5 };
    isolate(&group.fabric, away, &group.others(away));
    tokio::time::sleep(Duration::from_secs(2)).await;
    let changed = group.node(leader).remove_member(away).await.unwrap();
    assert!(changed.finished, "{changed:?}");
    let term = group.node(leader).status().term;
    group.fabric.network().heal();
    let node = group.node(away);
    until("it learns of its removal", async || node.status().removed).await;
    assert_eq!(
        group.node(leader).status().term,
        term,
        "no election for a node that is gone"
    );
    assert_eq!(group.leader().await, leader);
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_costs_the_last_failure_needs_a_reason() {
    let group = Group::start(3).await;
    let leader = group.leader().await;
    let victim = group.others(leader)[0];
    let node = group.node(group.others(leader)[1]);
    let change = MemberChange::Remove { node: victim };
    let refused = node.plan_membership(Some(change), None).await.unwrap_err();
    assert_eq!(
        (refused.code(), refused.outcome()),
        ("loses-tolerance", Outcome::NotDone),
        "{refused}"
    );
    let refused = node
        .change_membership(change, MemberOptions::default())
        .await
        .unwrap_err();
    assert_eq!(refused.code(), "loses-tolerance");
    assert_eq!(group.settled().await.members.len(), 3, "nothing was changed");

    let options = MemberOptions {
        force: Some("the host is sold".into()),
        ..MemberOptions::default()
    };
    let changed = node.change_membership(change, options).await.unwrap();
    assert!(changed.finished);
    let view = group.settled_without(victim).await;
    assert_eq!(
        (view.quorum.voters, view.quorum.tolerated_failures()),
        (2, Some(0))
    );
    let why = MembershipEventKind::Leaves(Some("the host is sold".into()));
    assert!(
        view.events
            .iter()
            .any(|event| event.node == victim && event.change == why)
    );
    let unknown = node.promote_member(99).await.unwrap_err();
    assert_eq!(unknown.code(), "unknown-member");
}

#[tokio::test(start_paused = true)]
async fn members_in_memory_come_back_empty_as_ever() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "1").await;
    let away = if leader == 3 { 2 } else { 3 };
    node(&nodes, away).kill().await;
    let mut nodes = nodes;
    nodes.retain(|node| node.status().node_id != away);
    tokio::time::sleep(Duration::from_secs(1)).await;
    nodes.push(start(&fabric, away, 3).await);
    assert_eq!(get(nodes.last().unwrap(), "a").await.as_deref(), Some("1"));
    let view = nodes[0].membership().await.unwrap();
    assert!(
        view.members.iter().all(|member| member.instance.is_none()),
        "{view:?}"
    );
    let refused = nodes[0].replace_member(away).await.unwrap_err();
    assert_eq!(refused.code(), "member-not-bound");
}
