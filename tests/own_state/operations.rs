//! Changes of the members, drains, backups and recoveries include the state.

use std::collections::BTreeSet;

use rivven_cluster::{
    Cluster, NodeId,
    membership::{MemberChange, MemberOptions},
    offline,
};
use rivven_sim::{Fault, Faults, Image, Volume};
use rivven_state::prelude::*;
use tokio::time::sleep;

use crate::{
    state_simulation::{Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

async fn await_voters(sim: &StateSimulation, asked: NodeId) -> BTreeSet<NodeId> {
    let voters = || BTreeSet::from_iter(sim.node(asked).status().voters);
    sim.verdict(|_| sim.status(asked).voters == voters()).await;
    voters()
}

#[test]
fn the_state_follows_joins_replacements_and_removals() {
    rivven_sim::run(seeds(1), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        sim.add(1, 7).await;
        sim.host(2).kill().await;
        sim.host(2).replace(Volume::DataDir, &Image::default()).await;
        sim.host(2).boot().await;
        sleep(secs(5)).await;
        sim.node(1)
            .change_membership(MemberChange::Replace { node: 2 }, MemberOptions::default())
            .await
            .unwrap();
        sim.assert_all_have(7).await;
        world
            .faults(Faults::only([Fault::Join]).at_least(1))
            .during(secs(8))
            .await;
        sim.assert_all_have(7).await;
        let options = MemberOptions {
            force: Some("two voters are enough".into()),
            ..MemberOptions::default()
        };
        for node in 1..=3 {
            sim.node(4)
                .change_membership(MemberChange::Remove { node }, options.clone())
                .await
                .unwrap();
            sim.host(node).kill().await;
        }
        assert!(await_voters(&sim, 4).await.iter().all(|voter| *voter > 3));
        assert_eq!(sim.add(4, 1).await, 8);
    });
}

#[test]
fn a_drain_and_a_shutdown_move_the_leader() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        let [leader, other, _] = sim.roles();
        assert!(
            sim.node(other)
                .drain(leader, secs(20))
                .await
                .unwrap()
                .blockers
                .is_empty()
        );
        let [next, ..] = sim.roles();
        assert_ne!(next, leader);
        sim.host(next).stop().await;
        assert!(sim.status(leader).leader.is_some_and(|now| now != next));
    });
}

#[test]
fn a_restore_has_the_state_of_its_backup_and_higher_indexes() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        sim.add(1, 7).await;
        let backup = sim.backup(2).await;
        let lost = sim.handle(1).propose(Command::Add(100)).await.unwrap();
        // Node 1 keeps the volume of its states, with the only copy of the last command.
        sim.host(1).kill().await;
        let states = sim.host(1).config().data_dir.unwrap().join("states/sum");
        let keep_states = |dir: std::path::PathBuf| async move {
            for path in std::fs::read_dir(dir)
                .unwrap()
                .map(|entry| entry.unwrap().path())
                .filter(|path| !path.ends_with("states"))
            {
                std::fs::remove_file(&path)
                    .or_else(|_| std::fs::remove_dir_all(&path))
                    .unwrap();
            }
        };
        sim.host(1).offline(Volume::DataDir, keep_states).await;
        let mut kept = rivven_disk::names(&states).unwrap();
        kept.retain(|name| name != "types");
        for host in world.hosts::<Cluster>().into_iter().skip(1) {
            host.kill().await;
            host.replace(Volume::DataDir, &Image::default()).await;
        }
        sim.restore(3, backup).await;
        sim.assert_all_have(7).await;
        assert!(
            kept.len() == 2 && kept.iter().all(|name| rivven_disk::is_dir(&states.join(name))),
            "{kept:?}"
        );
        assert!(sim.handle(1).propose(Command::Add(1)).await.unwrap().index > lost.index);
    });
}

#[test]
fn a_recovery_continues_the_state_of_the_survivor() {
    rivven_sim::run(seeds(1), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        let [leader, survivor, other] = sim.roles();
        sim.add(survivor, 7).await;
        sim.host(survivor).kill().await;
        let lost = sim.handle(leader).propose(Command::Add(100)).await.unwrap();
        sim.host(leader).kill().await;
        sim.host(other).kill().await;
        sim.host(survivor)
            .offline(Volume::DataDir, |dir| async move { offline::recover(&dir).await })
            .await
            .unwrap();
        world.end_history();
        sim.host(survivor).boot().await;
        let receipt = sim
            .handle(survivor)
            .with_timeout(secs(20))
            .propose(Command::Add(1))
            .await
            .unwrap();
        assert!(receipt.answer == 8 && receipt.index > lost.index, "{receipt:?}");
        // The abandoned nodes have a quorum of the old group, and must not use it.
        sim.host(leader).boot().await;
        sim.host(other).boot().await;
        sleep(secs(10)).await;
        sim.handle(leader).propose(Command::Add(1)).await.unwrap_err();
        sim.handle(other)
            .query(Linearizable, Query::Total)
            .await
            .unwrap_err();
        for node in [leader, other] {
            sim.host(node).kill().await;
            sim.host(node).replace(Volume::DataDir, &Image::default()).await;
        }
        world.settle().await;
        sim.assert_all_have(8).await;
    });
}

#[test]
fn an_idle_state_sends_next_to_nothing() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Without).await;
        let mut sent = Vec::new();
        for program in [Program::Without, Program::Many] {
            sim.roll(program).await;
            sleep(secs(15)).await;
            let before = world.network().stats().sent;
            sleep(secs(15)).await;
            sent.push(world.network().stats().sent - before);
        }
        // Per state and second, of all nodes together.
        assert!(sent[1] < sent[0] + 10 * 15 * 3, "{sent:?}");
    });
}
