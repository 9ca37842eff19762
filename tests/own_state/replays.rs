//! A replica that replays its log after a crash does not pass for the whole history of its state.

use rivven_cluster::{
    NodeId,
    lifecycle::{BackupOptions, BackupStates},
    monitoring::StateCondition,
};
use rivven_sim::World;
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    state_simulation::{NAME, Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

const PLAIN_SKIP: &str = "or run `rivven-node state skip sum 2`";
const LOSING_SKIP: &str = "`rivven-node state skip sum 2 --lose-acknowledged`";

/// Cluster that has acknowledged 1, 1,000 and 20, and has crashed into a program that panics at the second.
async fn stopped_in_replay(world: &World, nodes: &[NodeId]) -> StateSimulation {
    world.allow_panics("poison");
    let sim = StateSimulation::start(world, nodes.len() as u64, Program::Fixed).await;
    for command in [Command::Add(1), Command::Poison, Command::Add(20)] {
        sim.handle(1).propose(command).await.unwrap();
    }
    sim.crash_into(Program::First).await;
    await_advice(&sim, nodes, LOSING_SKIP).await;
    sim
}

async fn await_advice(sim: &StateSimulation, nodes: &[NodeId], advice: &str) {
    let advises = |node: &NodeId| {
        sim.status(*node)
            .cause
            .is_some_and(|cause| cause.contains(advice))
    };
    sim.verdict(|health| health.leader.is_some() && nodes.iter().all(advises))
        .await;
}

async fn assert_nothing_takes_the_replay(sim: &StateSimulation, node: NodeId) {
    let cluster = sim.node(node);
    let refused = cluster.skip_command(NAME, 2).await.unwrap_err();
    assert_eq!(refused.code(), "command-acknowledged", "{refused}");
    let refused = cluster.backup(secs(10)).await.unwrap_err();
    assert!(refused.to_string().contains("ends before command 2"), "{refused}");
    cluster
        .backup(BackupOptions::within(secs(10)).stale())
        .await
        .unwrap();
    cluster
        .backup(BackupOptions::within(secs(10)).states(BackupStates::None))
        .await
        .unwrap();
}

#[test]
fn a_command_that_fails_in_a_replay_is_neither_skipped_nor_left_out_of_reads_and_backups() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        rivven_sim::run(seeds(0), move |world| async move {
            let sim = stopped_in_replay(&world, nodes).await;
            for node in nodes {
                assert_nothing_takes_the_replay(&sim, *node).await;
                for freshness in [Local, AtLeast(3), Linearizable] {
                    let refused = sim.handle(*node).query(freshness, Query::Total).await;
                    assert_eq!(refused.unwrap_err().code(), "state-stopped");
                }
            }
            // Neither a shutdown nor a further crash makes the nodes forget.
            for node in nodes {
                sim.deploy(*node, Program::First).await;
            }
            await_advice(&sim, nodes, LOSING_SKIP).await;
            assert_nothing_takes_the_replay(&sim, 1).await;
            sim.crash_into(Program::First).await;
            await_advice(&sim, nodes, LOSING_SKIP).await;
            assert_nothing_takes_the_replay(&sim, 1).await;
            sim.deploy(1, Program::Fixed).await;
            sim.assert_all_have(1_021).await;
        });
    }
}

#[test]
fn an_operator_can_give_an_acknowledged_command_up() {
    rivven_sim::run(0, |world| async move {
        let sim = stopped_in_replay(&world, &[1, 2, 3]).await;
        let wrong = sim.node(2).skip_acknowledged_command(NAME, 3).await;
        assert_eq!(wrong.unwrap_err().code(), "command-not-failed");
        sim.node(2).skip_acknowledged_command(NAME, 2).await.unwrap();
        sim.assert_all_have(21).await;
    });
}

#[test]
fn a_command_that_was_never_acknowledged_can_be_skipped_after_a_crash() {
    rivven_sim::run(seeds(1), |world| async move {
        world.allow_panics("poison");
        let program = Program::of(&world);
        let sim = StateSimulation::start(&world, 3, program).await;
        sim.add(1, 1).await;
        // This node learns of the command only after its restart.
        sim.host(3).stop().await;
        sim.handle(1).propose(Command::Poison).await.unwrap_err();
        await_advice(&sim, &[1, 2], "node 3 does not answer").await;
        sim.node(1).backup(secs(10)).await.unwrap_err();
        sim.host(3).boot().await;
        await_advice(&sim, &[1, 2, 3], PLAIN_SKIP).await;
        sim.crash_into(program).await;
        await_advice(&sim, &[1, 2, 3], PLAIN_SKIP).await;
        sim.node(1).backup(secs(10)).await.unwrap();
        sim.node(1).skip_command(NAME, 2).await.unwrap();
        sim.assert_all_have(1).await;
    });
}

#[test]
fn a_bound_that_a_stopped_replica_has_left_does_not_outlast_a_fixed_program() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let sim = StateSimulation::start(&world, 1, Program::First).await;
        sim.add(1, 1).await;
        sim.handle(1).propose(Command::Poison).await.unwrap_err();
        await_advice(&sim, &[1], PLAIN_SKIP).await;
        sim.crash_into(Program::Fixed).await;
        sim.assert_all_have(1_001).await;
        sim.crash_into(Program::First).await;
        await_advice(&sim, &[1], LOSING_SKIP).await;
        assert_nothing_takes_the_replay(&sim, 1).await;
    });
}

#[test]
fn a_replica_that_goes_on_after_a_skip_withdraws_its_bound() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let sim = StateSimulation::start(&world, 1, Program::First).await;
        sim.add(1, 1).await;
        sim.handle(1).propose(Command::Poison).await.unwrap_err();
        await_advice(&sim, &[1], PLAIN_SKIP).await;
        sim.node(1).skip_command(NAME, 2).await.unwrap();
        sim.assert_all_have(1).await;
        sim.add(1, 5).await;
        sim.crash_into(Program::First).await;
        assert_eq!(sim.handle(1).query(Local, Query::Total).await, Ok(6));
        assert_eq!(sim.status(1).may_have_acknowledged, Some(3));
    });
}

#[test]
fn local_queries_show_no_replay_and_need_no_quorum() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        for _ in 0..5 {
            sim.add(1, 1).await;
        }
        sim.crash_into(Program::of(&world)).await;
        assert_eq!(sim.handle(1).query(Local, Query::Total).await, Ok(5));
        sleep(secs(3)).await;
        for node in 1..=3 {
            sim.host(node).kill().await;
        }
        sim.host(1).boot().await;
        sim.handle(1).query(Local, Query::Total).await.unwrap();
        assert_eq!(sim.status(1).condition, StateCondition::Behind);
    });
}
