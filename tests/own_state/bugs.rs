//! Bugs of the program stop only its state, and only as far as they must.

use std::time::Duration;

use rivven_cluster::{HealthState, Outcome, monitoring::StateCondition};
use rivven_sim::Volume;
use rivven_state::prelude::*;
use tokio::time::{sleep, timeout};

use crate::{
    state_simulation::{NAME, Program, StateSimulation, secs, seeds},
    states::{Command, Query},
};

/// Provokes and resolves `state-stopped`, `state-unavailable`.
#[test]
fn a_command_that_panics_everywhere_is_named_and_can_be_skipped() {
    rivven_sim::run(seeds(1), |world| async move {
        world.allow_panics("poison");
        let sim = StateSimulation::start(&world, 3, Program::of(&world)).await;
        let handle = sim.handle(2);
        let (before, poison, after) = tokio::join!(
            handle.propose(Command::Add(1)),
            handle.propose(Command::Poison),
            handle.propose(Command::Add(2))
        );
        assert_eq!(before.unwrap().answer, 1);
        for error in [poison.unwrap_err(), after.unwrap_err()] {
            assert_eq!(
                (error.code(), error.outcome()),
                ("state-stopped", Outcome::Unknown),
                "{error}"
            );
        }
        let text = "at command 2, the program's `apply` panicked: poison; deploy a program that applies it, or run \
                    `rivven-node state skip sum 2`";
        assert_eq!(
            sim.finding("state-stopped", &[1, 2, 3], text).await.state,
            HealthState::Unhealthy
        );
        sim.finding("state-unavailable", &[], "No replica").await;
        let refused = handle.propose(Command::Add(4)).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            ("state-stopped", Outcome::NotDone)
        );
        assert_eq!(handle.query(Local, Query::Total).await, Ok(1));
        sim.node(1).kv().put("the rest", "works").await.unwrap();
        sim.node(1).backup(secs(10)).await.unwrap();
        assert_eq!(
            sim.node(1).skip_command(NAME, 3).await.unwrap_err().code(),
            "command-not-failed"
        );
        sim.host(3).stop().await;
        assert!(
            sim.node(1)
                .skip_command(NAME, 2)
                .await
                .unwrap_err()
                .to_string()
                .contains("node 3 does not answer")
        );
        sim.host(3).boot().await;
        sim.node(3).wait_ready(secs(20)).await.unwrap();
        sim.node(1).skip_command(NAME, 2).await.unwrap();
        sim.assert_all_have(3).await;
    });
}

#[test]
fn a_fixed_program_applies_the_command_and_refills_the_others() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.handle(1).propose(Command::Poison).await.unwrap_err();
        sim.deploy(2, Program::Fixed).await;
        sim.assert_all_have(1_000).await;
    });
}

/// Provokes and resolves `state-differs`, `state-refilled`.
#[test]
fn a_replica_that_differs_is_named_and_refilled_only_by_a_majority() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Fixed).await;
        sim.deploy(3, Program::Odd).await;
        sim.node(3).wait_ready(secs(20)).await.unwrap();
        sim.host(2).stop().await;
        for _ in 0..20 {
            sim.add(1, 1).await;
        }
        sim.finding("state-differs", &[1, 3], "no majority agrees").await;
        assert_eq!([1, 3].map(|node| sim.status(node).set_aside), [None, None]);
        sim.host(2).boot().await;
        let health = sim.finding("state-refilled", &[3], "data-1").await;
        assert_eq!(
            health
                .findings
                .iter()
                .filter(|finding| finding.code == "state-refilled")
                .count(),
            1
        );
        sim.deploy(3, Program::Fixed).await;
        sim.add(1, 1).await;
        sim.host(3).stop().await;
        sim.remove(3, "data-1").await;
        sim.host(3).boot().await;
        sleep(secs(25)).await;
        sim.verdict(|health| {
            health
                .findings
                .iter()
                .all(|finding| !finding.code.starts_with("state"))
        })
        .await;
        sim.assert_all_have(21).await;
    });
}

/// Provokes and resolves `state-image-failed`.
#[test]
fn an_error_of_a_method_is_named_and_stops_no_more_than_it_must() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Disk).await;
        let [sick, other, _] = sim.roles();
        let mut total = 0;
        for (method, code) in [
            ("image", "state-image-failed"),
            ("apply", "state-stopped"),
            ("sync", "state-stopped"),
        ] {
            sim.knobs(sick).lock().unwrap().broken = method;
            // The leader passes the command on if its own replica fails.
            total = sim.add(sick, 1).await;
            let health = sim
                .finding(
                    code,
                    &[sick],
                    &format!("the program's `{method}` failed: out of order"),
                )
                .await;
            assert_eq!(health.state, HealthState::Degraded, "{}", health.summary);
            assert_eq!(
                sim.handle(sick).query(Linearizable, Query::Total).await,
                Ok(total)
            );
            sim.knobs(sick).lock().unwrap().broken = "";
            total = sim.add(other, 1).await;
            sim.assert_all_have(total).await;
        }
        sim.knobs(sick).lock().unwrap().broken = "query";
        assert_eq!(
            sim.handle(sick)
                .query(Local, Query::Total)
                .await
                .unwrap_err()
                .code(),
            "query-failed"
        );
        assert_eq!(sim.status(sick).condition, StateCondition::Serving);
        for method in ["open", "read_image"] {
            sim.host(sick).stop().await;
            sim.knobs(sick).lock().unwrap().broken = method;
            if method == "read_image" {
                sim.remove(sick, "data").await;
            }
            sim.host(sick).boot().await;
            sim.finding(
                "state-stopped",
                &[sick],
                &format!("the program's `{method}` failed"),
            )
            .await;
            sim.node(sick).wait_ready(secs(1)).await.unwrap_err();
            sim.knobs(sick).lock().unwrap().broken = "";
            sim.assert_all_have(total).await;
        }
    });
}

#[test]
fn a_damaged_image_is_kept_and_a_query_that_panics_fails_alone() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("bad query");
        let sim = StateSimulation::start(&world, 3, Program::First).await;
        sim.add(1, 7).await;
        let error = sim.handle(1).query(Local, Query::Panic).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "state sum: the program's `query` panicked: bad query"
        );
        sim.host(1).stop().await;
        let damage = |dir: std::path::PathBuf| async move {
            let file = dir.join("states/sum/data-1/image");
            let mut bytes = std::fs::read(&file).unwrap();
            bytes[37] ^= 1;
            std::fs::write(file, bytes).unwrap();
        };
        sim.host(1).offline(Volume::DataDir, damage).await;
        sim.host(1).boot().await;
        sim.finding("state-refilled", &[1], "data-1").await;
        sim.assert_all_have(7).await;
    });
}

#[test]
fn a_replica_that_fails_at_a_command_that_another_has_applied_says_so_at_once() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Disk).await;
        sim.assert_all_have(0).await;
        let [leader, sick, _] = sim.roles();
        sim.knobs(sick).lock().unwrap().broken = "apply";
        sim.add(leader, 1).await;
        // The replica is stopped only for a moment, because a refill takes it past the command.
        let stopped = async {
            while sim.status(sick).condition != StateCondition::Stopped {
                sleep(Duration::from_millis(10)).await;
            }
            sim.status(sick)
        };
        let stopped = timeout(secs(2), stopped).await.unwrap();
        assert_eq!(stopped.failed_index, Some(1));
        assert!(!stopped.is_ready);
        assert!(stopped.cause.unwrap().contains("mend the cause"));
        sim.knobs(sick).lock().unwrap().broken = "";
        sim.assert_all_have(1).await;
    });
}
