//! Programs that get a state, change it, and lose it.

use rivven_cluster::{HealthState, MemberChange, Outcome};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    rig::{Handle, NAME, Program, Rig, secs, seeds},
    states::Command,
};

/// Provokes and resolves `state-upgrade-pending`.
#[test]
fn a_new_version_waits_for_every_member_and_until_then_a_rollback_works() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::First).await;
        let client: Handle = world.client().await.state(NAME).unwrap();
        for (total, node) in (1..).zip([1, 2]) {
            rig.deploy(node, Program::Second).await;
            assert_eq!(rig.add(node, 1).await, total);
        }
        rig.finding("state-upgrade-pending", &[1, 2], "go back to version 1")
            .await;
        let refused = client.propose(Command::Double).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            ("state-upgrade-pending", Outcome::NotDone)
        );
        // Without the others, the nodes that go back have only their own files.
        rig.host(3).stop().await;
        rig.deploy(1, Program::First).await;
        rig.deploy(2, Program::First).await;
        assert_eq!(rig.add(1, 1).await, 3);
        rig.host(3).boot().await;
        rig.roll(Program::Second).await;
        rig.verdict(|health| {
            health
                .nodes
                .iter()
                .flat_map(|node| &node.states)
                .all(|state| state.cluster_version == 2)
        })
        .await;
        assert_eq!(client.propose(Command::Double).await.unwrap().answer, 6);
        rig.deploy(1, Program::First).await;
        rig.finding(
            "state-stopped",
            &[1],
            "it needs version 2, and this program has 1",
        )
        .await;
        rig.deploy(1, Program::Second).await;
        rig.assert_all_have(6).await;
        assert_eq!(
            [1, 2, 3].map(|node| rig.status(node).set_aside),
            [None, None, None]
        );
    });
}

/// Provokes and resolves `state-missing`.
#[test]
fn a_rolling_deployment_adds_a_state_and_only_an_operator_deletes_it() {
    rivven_sim::run(seeds(0), |world| async move {
        let rig = Rig::start(&world, 3, Program::Without).await;
        let program = Program::of(&world);
        rig.roll(program).await;
        rig.assert_all_have(0).await;
        rig.add(3, 5).await;
        rig.deploy(1, Program::Without).await;
        assert_eq!(
            rig.finding("state-missing", &[1], "does not run it").await.state,
            HealthState::Degraded
        );
        assert_eq!(
            rig.node(1).delete_state(NAME).await.unwrap_err().code(),
            "state-in-use"
        );
        assert_eq!(
            rig.node(1).backup(secs(10)).await.unwrap_err().code(),
            "states-not-backed-up"
        );
        let removal = rig
            .node(1)
            .plan_membership(Some(MemberChange::Remove { node: 2 }), None)
            .await;
        assert_eq!(removal.unwrap_err().code(), "state-at-risk");
        let client: Handle = world.client().await.state(NAME).unwrap();
        assert_eq!(client.propose(Command::Add(1)).await.unwrap().answer, 6);
        rig.roll(Program::Without).await;
        rig.roll(program).await;
        rig.assert_all_have(6).await;
        rig.roll(Program::Without).await;
        rig.node(2).delete_state(NAME).await.unwrap();
        rig.verdict(|health| health.state == HealthState::Healthy).await;
        rig.roll(program).await;
        sleep(secs(1)).await;
        rig.assert_all_have(0).await;
        assert!([1, 2, 3].iter().all(|node| rig.status(*node).set_aside.is_some()));
    });
}

#[test]
fn a_client_finds_a_state_although_the_leader_of_the_cluster_runs_none() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::Without).await;
        let leader = rig.node(1).status().controller.unwrap();
        for node in (1..=3).filter(|node| *node != leader) {
            rig.deploy(node, Program::First).await;
            rig.node(node).wait_ready(secs(20)).await.unwrap();
        }
        let client = world.client().await;
        client.kv().put("finds", "the leader").await.unwrap();
        assert_eq!(client.leader(), Some(leader));
        let sum: Handle = client.state(NAME).unwrap().with_timeout(secs(20));
        assert_eq!(sum.propose(Command::Add(1)).await.unwrap().answer, 1);
    });
}

#[test]
fn a_replica_that_cannot_read_the_images_of_the_others_asks_for_their_program() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::First).await;
        rig.add(1, 5).await;
        for node in [1, 2] {
            rig.deploy(node, Program::Second).await;
            rig.node(node).wait_ready(secs(20)).await.unwrap();
        }
        rig.host(3).stop().await;
        rig.remove(3, "data").await;
        rig.host(3).boot().await;
        let advice = "the other replicas write images of version 2; deploy that program here";
        rig.verdict(|_| rig.status(3).cause.is_some_and(|cause| cause.contains(advice)))
            .await;
        rig.deploy(3, Program::Second).await;
        rig.await_version(2).await;
        rig.assert_all_have(5).await;
    });
}
