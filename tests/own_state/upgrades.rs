//! Programs that get a state, change it, and lose it.

use rivven_cluster::{
    HealthState, Outcome,
    lifecycle::{BackupOptions, BackupStates},
    membership::MemberChange,
};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    state_simulation::{Handle, NAME, Program, StateSimulation, secs, seeds},
    states::Command,
};

/// Provokes and resolves `state-upgrade-pending`.
#[test]
fn a_new_version_waits_for_every_member_and_until_then_a_rollback_works() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        let client: Handle = world.client().await.state(NAME).unwrap();
        for (total, node) in (1..).zip([1, 2]) {
            sim.deploy(node, Program::Second).await;
            assert_eq!(sim.add(node, 1).await, total);
        }
        sim.finding("state-upgrade-pending", &[1, 2], "go back to version 1")
            .await;
        let refused = client.propose(Command::Double).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            ("state-upgrade-pending", Outcome::NotDone)
        );
        // Without the others, the nodes that go back have only their own files.
        sim.host(3).stop().await;
        sim.deploy(1, Program::First).await;
        sim.deploy(2, Program::First).await;
        assert_eq!(sim.add(1, 1).await, 3);
        sim.host(3).boot().await;
        sim.roll(Program::Second).await;
        sim.verdict(|health| {
            health
                .nodes
                .iter()
                .flat_map(|node| &node.states)
                .all(|state| state.cluster_version == 2)
        })
        .await;
        assert_eq!(client.propose(Command::Double).await.unwrap().answer, 6);
        sim.deploy(1, Program::First).await;
        sim.finding(
            "state-stopped",
            &[1],
            "it needs version 2, and this program has 1",
        )
        .await;
        sim.deploy(1, Program::Second).await;
        sim.assert_all_have(6).await;
        assert_eq!(
            [1, 2, 3].map(|node| sim.status(node).set_aside),
            [None, None, None]
        );
    });
}

/// Provokes and resolves `state-missing`.
#[test]
fn a_rolling_deployment_adds_a_state_and_only_an_operator_deletes_it() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Without).await;
        let program = Program::of(&world);
        sim.roll(program).await;
        sim.assert_all_have(0).await;
        sim.add(3, 5).await;
        sim.deploy(1, Program::Without).await;
        assert_eq!(
            sim.finding("state-missing", &[1], "does not run it").await.state,
            HealthState::Degraded
        );
        assert_eq!(
            sim.node(1).delete_state(NAME).await.unwrap_err().code(),
            "state-in-use"
        );
        assert_eq!(
            sim.node(1).backup(secs(10)).await.unwrap_err().code(),
            "states-not-backed-up"
        );
        let options = BackupOptions::within(secs(10)).states(BackupStates::Available);
        sim.node(1).backup(options).await.unwrap();
        let removal = sim
            .node(1)
            .plan_membership(Some(MemberChange::Remove { node: 2 }), None)
            .await;
        assert_eq!(removal.unwrap_err().code(), "state-at-risk");
        let client: Handle = world.client().await.state(NAME).unwrap();
        assert_eq!(client.propose(Command::Add(1)).await.unwrap().answer, 6);
        sim.roll(Program::Without).await;
        sim.roll(program).await;
        sim.assert_all_have(6).await;
        sim.roll(Program::Without).await;
        sim.node(2).delete_state(NAME).await.unwrap();
        sim.verdict(|health| health.state == HealthState::Healthy).await;
        sim.roll(program).await;
        sleep(secs(1)).await;
        sim.assert_all_have(0).await;
        assert!([1, 2, 3].iter().all(|node| sim.status(*node).set_aside.is_some()));
    });
}

#[test]
fn a_client_finds_a_state_although_the_leader_of_the_cluster_runs_none() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Without).await;
        let leader = sim.node(1).status().controller.unwrap();
        for node in (1..=3).filter(|node| *node != leader) {
            sim.deploy(node, Program::First).await;
            sim.node(node).wait_ready(secs(20)).await.unwrap();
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
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        for node in [1, 2] {
            sim.deploy(node, Program::Second).await;
            sim.node(node).wait_ready(secs(20)).await.unwrap();
        }
        sim.host(3).stop().await;
        sim.remove(3, "data").await;
        sim.host(3).boot().await;
        let advice = "the other replicas write images of version 2; deploy that program here";
        sim.verdict(|_| sim.status(3).cause.is_some_and(|cause| cause.contains(advice)))
            .await;
        sim.deploy(3, Program::Second).await;
        sim.await_version(2).await;
        sim.assert_all_have(5).await;
    });
}
