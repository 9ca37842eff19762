//! Membership changes whose leader is killed.

use std::{assert_matches, time::Duration};

use rivven_raft::{
    membership::{JoinAs, MemberChange, MemberOptions, MemberStanding, MembershipEvent, MembershipEventKind},
    wiring::TaskGroup,
};

use super::support::*;
use crate::common::*;

/// Removes a voter while a learner is on standby, kills the leader as soon as `step` is applied, and checks
/// that the remaining steps follow.
async fn leader_dies_after(step: &MembershipEventKind, victim_leads: bool) {
    let group = Group::start(5).await;
    let load = group.load();
    group.join(6, JoinAs::new()).await;
    group.settled().await;
    let leader = group.leader().await;
    let others = group.others(leader);
    let victim = if victim_leads { leader } else { others[0] };
    let asker = group.node(others[1]);
    let asked = asker.clone();
    let change = MemberChange::Remove { node: victim };
    let asking = TaskGroup::current()
        .spawn(async move { asked.change_membership(change, MemberOptions::default()).await });
    let about = if *step == MembershipEventKind::Promoted {
        6
    } else {
        victim
    };
    let is = |event: &MembershipEvent| event.node == about && event.change == *step;
    let applied = async {
        loop {
            // The events also contain the join of node 6, which becomes a voter only in this change.
            let view = asker.membership().await.unwrap();
            if view.events.iter().any(is) {
                return view.leader;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let now = tokio::time::timeout(WAIT, applied).await.unwrap();
    group.kill(now).await;
    // The killed leader may have been about to answer. The committed change is completed anyway.
    let _ = asking.await.unwrap().unwrap();
    let view = group.settled_without(victim).await;
    assert!(
        view.quorum.is_live() && view.removed.contains(&victim),
        "{view:?}"
    );
    let six = view.member(6).unwrap().standing;
    assert_matches!(six, MemberStanding::Voter | MemberStanding::Leader);
    let order = [
        MembershipEventKind::Leaves(None),
        MembershipEventKind::Demoted,
        MembershipEventKind::Removed,
    ];
    let at = order.map(|what| {
        let is = |event: &MembershipEvent| event.node == victim && event.change == what;
        view.events.iter().filter(|event| is(event)).count()
    });
    assert_eq!(at, [1, 1, 1], "each step once: {:?}", view.events);
    load.stop_and_check(&group.any_but(&[now, victim])).await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_goes_on_where_it_was_when_its_leader_died_after_each_step() {
    use MembershipEventKind::{Demoted, Forgotten, Leaves, Promoted, Removed};
    let steps = [Demoted, Removed, Leaves(None), Promoted, Forgotten];
    for step in steps.into_iter().zip(0..rounds(2, 5)).map(|(step, _)| step) {
        leader_dies_after(&step, true).await;
        if rounds(0, 1) == 1 {
            leader_dies_after(&step, false).await;
        }
    }
}
