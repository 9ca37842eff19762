//! Upgrades that derive data, programs with other types, and copies in a comparison.

use rivven_cluster::{
    Cluster, HealthState,
    monitoring::{StateCondition, StateStatus},
};
use rivven_sim::{Image, Volume};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    alarms::{Command, Query},
    state_simulation::{NAME, Program, StateSimulation, secs, seeds},
};

/// Deploys `program` node by node, with a note after each. Returns the counts of the three replicas.
async fn upgrade(sim: &StateSimulation, program: Program) -> Vec<Vec<usize>> {
    for node in 1..=3 {
        sim.alarms(node).propose(Command::Note).await.unwrap();
        sim.deploy(node, program).await;
        sim.node(node).wait_ready(secs(20)).await.unwrap();
        // Two upgraded replicas that differ at a comparison are no fault yet.
        if node == 2 {
            sleep(secs(12)).await;
        }
        assert_eq!(
            [1, 2, 3].map(|node| sim.status(node).difference),
            [None, None, None]
        );
    }
    sim.await_version(2).await;
    counts(sim).await
}

pub(crate) async fn counts(sim: &StateSimulation) -> Vec<Vec<usize>> {
    let mut counts = Vec::new();
    for node in 1..=3 {
        counts.push(
            sim.alarms(node)
                .query(Linearizable, Query::All)
                .await
                .unwrap()
                .counts,
        );
    }
    counts
}

#[test]
fn replicas_that_derive_data_in_upgrade_copy_one_of_them_before_the_version_is_used() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        assert_eq!(
            upgrade(&sim, Program::AlarmsCountingInUpgrade).await,
            [[1], [1], [1]]
        );
        sim.crash_into(Program::AlarmsCountingInUpgrade).await;
        assert_eq!(counts(&sim).await, [[1], [1], [1]]);
        assert_eq!(
            [1, 2, 3].map(|node| sim.status(node).set_aside.is_some()),
            [false, true, true]
        );
    });
}

#[test]
fn one_node_and_two_nodes_with_different_conversions_are_upgraded() {
    for count in [1, 2] {
        rivven_sim::run(seeds(0), move |world| async move {
            let sim = StateSimulation::start(&world, count, Program::Alarms).await;
            for node in 1..=count {
                sim.alarms(node).propose(Command::Note).await.unwrap();
                sim.deploy(node, Program::AlarmsCountingInUpgrade).await;
                sim.node(node).wait_ready(secs(20)).await.unwrap();
            }
            await_second_version(&sim).await;
            for node in 1..=count {
                let all = sim.alarms(node).query(Linearizable, Query::All).await.unwrap();
                assert_eq!(all.counts, [1]);
            }
        });
    }
}

#[test]
fn a_state_that_differs_again_after_each_copy_is_upgraded() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        sim.roll(Program::Unsteady).await;
        await_second_version(&sim).await;
        assert_eq!(sim.add(1, 1).await, 6);
    });
}

/// Waits until all replicas use version 2, whether or not the cluster is healthy.
async fn await_second_version(sim: &StateSimulation) {
    sim.verdict(|health| {
        let is_upgraded = |state: &StateStatus| state.cluster_version == 2;
        health
            .nodes
            .iter()
            .all(|node| node.states.iter().any(is_upgraded))
    })
    .await;
}

#[test]
fn a_migration_runs_once_at_one_entry_through_crashes_refills_and_the_restore_of_an_earlier_backup() {
    rivven_sim::run(seeds(0), |world| async move {
        let second = Program::AlarmsCountingInMigration;
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        sim.alarms(1).propose(Command::Note).await.unwrap();
        let backup = sim.backup(1).await;
        assert_eq!(upgrade(&sim, second).await, [[4], [4], [4]]);
        assert_eq!(
            [1, 2, 3].map(|node| sim.status(node).set_aside),
            [None, None, None]
        );

        sim.alarms(1).propose(Command::Note).await.unwrap();
        sim.crash_into(second).await;
        sim.await_version(2).await;
        sim.host(2).stop().await;
        sim.remove(2, "data").await;
        sim.host(2).boot().await;
        sim.roll(second).await;
        assert_eq!(counts(&sim).await, [[4], [4], [4]]);

        for host in world.hosts::<Cluster>() {
            host.kill().await;
            host.replace(Volume::DataDir, &Image::default()).await;
        }
        sim.restore(3, backup).await;
        sim.await_version(2).await;
        assert_eq!(counts(&sim).await, [[1], [1], [1]]);
    });
}

#[test]
fn a_migration_that_panics_is_named_and_a_skip_leaves_it_out() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("cannot count");
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        sim.alarms(1).propose(Command::Note).await.unwrap();
        sim.roll(Program::AlarmsThatCannotCount).await;
        for text in [
            "at command 2, with the migration to version 2",
            "left out for good",
        ] {
            sim.finding("state-stopped", &[1, 2, 3], text).await;
        }
        sim.node(1).skip_command(NAME, 2).await.unwrap();
        sim.await_version(2).await;
        assert_eq!(sim.alarms(1).propose(Command::Note).await.unwrap().answer, 2);
        assert!(counts(&sim).await.iter().all(Vec::is_empty));
    });
}

#[test]
fn a_state_that_begins_with_a_version_needs_no_migration_to_it() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::AlarmsCountingInMigration).await;
        sleep(secs(2)).await;
        assert!(counts(&sim).await.iter().all(Vec::is_empty));
    });
}

#[test]
fn a_program_with_another_type_and_the_same_version_neither_opens_nor_receives_the_data() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        let cause = "has another type of the state than this program";
        sim.deploy(1, Program::Signed).await;
        sim.finding("state-stopped", &[1], cause).await;
        assert_eq!(sim.add(1, 1).await, 6);
        sim.host(1).stop().await;
        sim.remove(1, "").await;
        sim.host(1).boot().await;
        sim.finding("state-stopped", &[1], cause).await;
        sim.deploy(1, Program::First).await;
        sim.assert_all_have(6).await;
    });
}

#[test]
fn a_wrong_replica_and_its_copy_do_not_outvote_the_right_one() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        // Node 1 goes wrong while node 3 is away, and node 2 then has only node 1 to copy.
        sim.deploy(1, Program::Odd).await;
        sim.add(1, 1).await;
        sim.handle(3)
            .query(Linearizable, crate::states::Query::Total)
            .await
            .unwrap();
        sim.host(3).stop().await;
        sim.deploy(1, Program::First).await;
        sim.host(2).stop().await;
        sim.remove(2, "data").await;
        sim.host(2).boot().await;
        sim.node(2).wait_ready(secs(20)).await.unwrap();
        // The copy is remembered through a restart.
        sim.deploy(2, Program::First).await;
        sim.host(3).boot().await;
        sim.finding("state-differs", &[3], "node 2 has a copy of the data of node 1")
            .await;
        sleep(secs(2)).await;
        assert_eq!(sim.status(3).set_aside, None);

        // The manual's advice: keep one replica, and move the data of the others away.
        for node in [1, 2] {
            sim.host(node).stop().await;
            sim.remove(node, "data").await;
        }
        for node in [1, 2] {
            sim.host(node).boot().await;
        }
        sim.verdict(|health| health.state == HealthState::Healthy).await;
        sim.assert_all_have(6).await;
    });
}

#[test]
fn a_copy_that_a_comparison_has_confirmed_helps_to_outvote_a_wrong_replica() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 5).await;
        // Node 2 has only node 1 to copy.
        sim.host(3).stop().await;
        sim.host(2).stop().await;
        sim.remove(2, "data").await;
        sim.host(2).boot().await;
        sim.verdict(|_| sim.status(2).condition == StateCondition::Serving)
            .await;
        let dir = sim.host(2).config().data_dir.unwrap();
        let is_copy = || rivven_disk::exists(&dir.join("states/sum/data-1.source")).unwrap();
        assert!(is_copy());

        sim.host(3).boot().await;
        sim.assert_all_have(5).await;
        sim.add(1, 1).await;
        sim.verdict(|_| !is_copy()).await;

        sim.deploy(3, Program::Odd).await;
        sim.add(1, 1).await;
        sim.finding("state-refilled", &[3], "data-1").await;
    });
}
