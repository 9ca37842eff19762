//! Commands and queries while machines, disks and links fail.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use cluster_rig::link;
use futures_util::future::join_all;
use rivven_cluster::{Cluster, Outcome};
use rivven_sim::{Faults, World};
use rivven_state::prelude::*;
use tokio::time::{Instant, sleep};

use crate::{
    state_simulation::{Handle, NAME, Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

/// Answers to commands that each add 1, and the number of those whose outcome is unknown.
#[derive(Default)]
struct Seen {
    answers: BTreeSet<u64>,
    unknown: u64,
}

async fn work(handle: impl Fn() -> Option<Handle>, seen: &Mutex<Seen>, until: Instant) {
    while Instant::now() < until {
        sleep(Duration::from_millis(150)).await;
        let Some(handle) = handle() else { continue };
        let floor = seen.lock().unwrap().answers.last().copied().unwrap_or(0);
        if let Ok(total) = handle.query(Linearizable, Query::Total).await {
            assert!(total >= floor, "read {total} after {floor}");
        }
        match handle.propose(Command::Add(1)).await {
            Ok(receipt) => {
                assert!(receipt.answer > floor && seen.lock().unwrap().answers.insert(receipt.answer))
            }
            Err(error) => seen.lock().unwrap().unknown += u64::from(error.outcome() == Outcome::Unknown),
        }
    }
}

async fn apply_once_through_faults(world: World) {
    let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
    let seen = Arc::<Mutex<Seen>>::default();
    let client = world.client().await.state(NAME).unwrap();
    let until = Instant::now() + secs(20);
    let through_nodes = world
        .hosts::<Cluster>()
        .into_iter()
        .map(|host| work(move || host.cluster()?.state(NAME).ok(), &seen, until));
    let faults = world.faults(Faults::everything()).during(secs(20));
    tokio::join!(
        faults,
        join_all(through_nodes),
        work(|| Some(client.clone()), &seen, until)
    );
    world.settle().await;
    let total = client
        .with_timeout(secs(20))
        .query(Linearizable, Query::Total)
        .await
        .unwrap();
    let Seen { answers, unknown } = std::mem::take(&mut *seen.lock().unwrap());
    let acknowledged = answers.len() as u64;
    assert!(
        acknowledged > 20 && answers.last() <= Some(&total),
        "{acknowledged} {total}"
    );
    assert!(
        (acknowledged..=acknowledged + unknown).contains(&total),
        "{total} of {acknowledged} and {unknown}"
    );
    for host in world.hosts::<Cluster>() {
        assert_eq!(
            sim.handle(host.id()).query(Linearizable, Query::Total).await,
            Ok(total)
        );
    }
}

#[test]
fn every_command_is_applied_once_through_all_faults() {
    let count = if std::env::var_os("RIVVEN_SWEEPS").is_some() {
        100
    } else {
        2
    };
    rivven_sim::run(0..count, apply_once_through_faults);
}

#[test]
fn commands_go_on_soon_after_the_leader_has_lost_power() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        let client: Handle = world.client().await.state(NAME).unwrap();
        client.propose(Command::Add(1)).await.unwrap();
        let [leader, other, _] = sim.roles();
        let began = Instant::now();
        sim.host(leader).kill().await;
        let (_, receipt) = tokio::join!(sim.add(other, 1), client.propose(Command::Add(1)));
        assert!(
            receipt.is_ok() && began.elapsed() < secs(3),
            "{:?}",
            began.elapsed()
        );
        sim.host(leader).boot().await;
        sim.assert_all_have(3).await;
    });
}

/// The other running node lacks a command, so only the former leader can win an election.
#[test]
fn commands_go_on_soon_after_a_restart_of_the_only_node_that_can_lead() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        let [leader, other, behind] = sim.roles();
        sim.host(behind).kill().await;
        sim.add(leader, 1).await;
        sim.host(other).kill().await;
        sim.host(leader).kill().await;
        sim.host(leader).boot().await;
        sim.host(behind).boot().await;

        let began = Instant::now();
        let handle = sim.handle(leader).with_timeout(secs(90));
        assert_eq!(handle.propose(Command::Add(1)).await.unwrap().answer, 2);
        assert!(began.elapsed() < secs(5), "{:?}", began.elapsed());
    });
}

/// The time limit is enough for a command, but not for a search for a node and a command.
#[test]
fn a_client_is_served_although_its_round_trip_takes_most_of_its_time_limit() {
    rivven_sim::run(0, |world| async move {
        StateSimulation::start(&world, 3, Program::First).await;
        let client: Handle = world.client().await.state(NAME).unwrap();
        let client = client.with_timeout(secs(1));
        // Every client has the node id 0.
        for node in 1..=3 {
            world.network().link(0, node, link(300));
            world.network().link(node, 0, link(300));
        }
        let mut served = Vec::new();
        for _ in 0..10 {
            served.push(client.propose(Command::Add(1)).await.is_ok());
        }
        assert!(!served[0] && served.ends_with(&[true; 5]), "{served:?}");
    });
}

#[test]
fn without_a_quorum_a_command_is_not_done_and_local_queries_go_on() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        let [leader, other, last] = sim.roles();
        let receipt = sim.handle(last).propose(Command::Add(5)).await.unwrap();
        assert_eq!(
            sim.handle(last).query(AtLeast(receipt.index), Query::Total).await,
            Ok(5)
        );
        sim.host(leader).kill().await;
        sim.host(other).kill().await;
        sleep(secs(5)).await;
        let error = sim.handle(last).propose(Command::Add(1)).await.unwrap_err();
        assert_eq!(
            (error.code(), error.outcome()),
            ("state-unavailable", Outcome::NotDone),
            "{error}"
        );
        assert_eq!(sim.handle(last).query(Local, Query::Total).await, Ok(5));
        sim.handle(last)
            .query(Linearizable, Query::Total)
            .await
            .unwrap_err();
        sim.handle(last)
            .query(AtLeast(receipt.index + 1), Query::Total)
            .await
            .unwrap_err();
    });
}

#[test]
fn a_node_that_is_behind_the_log_is_refilled_and_the_logs_stay_short() {
    rivven_sim::run(seeds(1), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        let [leader, _, away] = sim.roles();
        sim.host(away).stop().await;
        for _ in 0..40 {
            sim.handle(leader)
                .propose(Command::Pad("x".repeat(700_000)))
                .await
                .unwrap();
            sim.add(leader, 1).await;
            sleep(Duration::from_millis(200)).await;
        }
        sim.host(away).boot().await;
        sim.assert_all_have(40).await;
        let dir = sim.host(away).config().data_dir.unwrap().join("states/sum");
        let names = rivven_disk::names(&dir).unwrap();
        assert_eq!(
            Vec::from_iter(names.iter().filter(|name| name.starts_with("data"))),
            ["data-2", "data-2.source"]
        );
    });
}

/// Provokes and resolves `state-behind`.
#[test]
fn a_replica_without_its_data_or_its_log_never_begins_empty() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        for (total, lost) in (1..).zip(["data", "log", ""]) {
            let [leader, other, _] = sim.roles();
            sim.add(other, 1).await;
            sim.host(leader).stop().await;
            sim.remove(leader, lost).await;
            sim.host(leader).boot().await;
            sim.assert_all_have(total).await;
        }
        // The volume of the states is not mounted on any node.
        for node in 1..=3 {
            sim.host(node).stop().await;
            sim.remove(node, "data").await;
        }
        join_all(world.hosts::<Cluster>().iter().map(|host| host.boot())).await;
        sim.finding("state-behind", &[1, 2, 3], "it has no data").await;
        sim.finding("state-unavailable", &[], "No replica").await;
        sim.handle(1).query(Local, Query::Total).await.unwrap_err();
        assert_eq!(
            sim.handle(1)
                .propose(Command::Add(1))
                .await
                .unwrap_err()
                .outcome(),
            Outcome::NotDone
        );
    });
}

#[test]
fn a_state_on_disk_resumes_at_its_mark() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Disk).await;
        for _ in 0..10 {
            sim.add(1, 1).await;
        }
        sim.deploy(1, Program::Disk).await;
        sleep(secs(2)).await;
        sim.host(2).kill().await;
        sim.host(2).boot().await;
        sim.assert_all_have(10).await;
        assert_eq!(
            [1, 2].map(|node| sim.knobs(node).lock().unwrap().applied),
            [10, 10]
        );
    });
}
