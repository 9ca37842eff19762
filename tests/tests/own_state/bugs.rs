//! Bugs of the program stop only its state, and only as far as they must.

use std::time::Duration;

use rivven_cluster::{HealthState, Outcome, monitoring::StateCondition};
use rivven_sim::Volume;
use rivven_state::prelude::*;
use tokio::time::{sleep, timeout};

use crate::{
    rig::{NAME, Program, Rig, secs, seeds},
    states::{Command, Query},
};

/// Provokes and resolves `state-stopped`, `state-unavailable`.
#[test]
fn a_command_that_panics_everywhere_is_named_and_can_be_skipped() {
    rivven_sim::run(seeds(1), |world| async move {
        world.allow_panics("poison");
        let rig = Rig::start(&world, 3, Program::of(&world)).await;
        let handle = rig.handle(2);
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
            rig.finding("state-stopped", &[1, 2, 3], text).await.state,
            HealthState::Unhealthy
        );
        rig.finding("state-unavailable", &[], "No replica").await;
        let refused = handle.propose(Command::Add(4)).await.unwrap_err();
        assert_eq!(
            (refused.code(), refused.outcome()),
            ("state-stopped", Outcome::NotDone)
        );
        assert_eq!(handle.query(Local, Query::Total).await, Ok(1));
        rig.node(1).kv().put("the rest", "works").await.unwrap();
        rig.node(1).backup(secs(10)).await.unwrap();
        assert_eq!(
            rig.node(1).skip_command(NAME, 3).await.unwrap_err().code(),
            "command-not-failed"
        );
        rig.host(3).stop().await;
        assert!(
            rig.node(1)
                .skip_command(NAME, 2)
                .await
                .unwrap_err()
                .to_string()
                .contains("node 3 does not answer")
        );
        rig.host(3).boot().await;
        rig.node(3).wait_ready(secs(20)).await.unwrap();
        rig.node(1).skip_command(NAME, 2).await.unwrap();
        rig.assert_all_have(3).await;
    });
}

#[test]
fn a_fixed_program_applies_the_command_and_refills_the_others() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("poison");
        let rig = Rig::start(&world, 3, Program::First).await;
        rig.handle(1).propose(Command::Poison).await.unwrap_err();
        rig.deploy(2, Program::Fixed).await;
        rig.assert_all_have(1_000).await;
    });
}

/// Provokes and resolves `state-differs`, `state-refilled`.
#[test]
fn a_replica_that_differs_is_named_and_refilled_only_by_a_majority() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::Fixed).await;
        rig.deploy(3, Program::Odd).await;
        rig.node(3).wait_ready(secs(20)).await.unwrap();
        rig.host(2).stop().await;
        for _ in 0..20 {
            rig.add(1, 1).await;
        }
        rig.finding("state-differs", &[1, 3], "no majority agrees").await;
        assert_eq!([1, 3].map(|node| rig.status(node).set_aside), [None, None]);
        rig.host(2).boot().await;
        let health = rig.finding("state-refilled", &[3], "data-1").await;
        assert_eq!(
            health
                .findings
                .iter()
                .filter(|finding| finding.code == "state-refilled")
                .count(),
            1
        );
        rig.deploy(3, Program::Fixed).await;
        rig.add(1, 1).await;
        rig.host(3).stop().await;
        rig.remove(3, "data-1").await;
        rig.host(3).boot().await;
        sleep(secs(25)).await;
        rig.verdict(|health| {
            health
                .findings
                .iter()
                .all(|finding| !finding.code.starts_with("state"))
        })
        .await;
        rig.assert_all_have(21).await;
    });
}

/// Provokes and resolves `state-image-failed`.
#[test]
fn an_error_of_a_method_is_named_and_stops_no_more_than_it_must() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::Disk).await;
        let [sick, other, _] = rig.roles();
        let mut total = 0;
        for (method, code) in [
            ("image", "state-image-failed"),
            ("apply", "state-stopped"),
            ("sync", "state-stopped"),
        ] {
            rig.knobs(sick).lock().unwrap().broken = method;
            // The leader passes the command on if its own replica fails.
            total = rig.add(sick, 1).await;
            let health = rig
                .finding(
                    code,
                    &[sick],
                    &format!("the program's `{method}` failed: out of order"),
                )
                .await;
            assert_eq!(health.state, HealthState::Degraded, "{}", health.summary);
            assert_eq!(
                rig.handle(sick).query(Linearizable, Query::Total).await,
                Ok(total)
            );
            rig.knobs(sick).lock().unwrap().broken = "";
            total = rig.add(other, 1).await;
            rig.assert_all_have(total).await;
        }
        rig.knobs(sick).lock().unwrap().broken = "query";
        assert_eq!(
            rig.handle(sick)
                .query(Local, Query::Total)
                .await
                .unwrap_err()
                .code(),
            "query-failed"
        );
        assert_eq!(rig.status(sick).condition, StateCondition::Serving);
        for method in ["open", "read_image"] {
            rig.host(sick).stop().await;
            rig.knobs(sick).lock().unwrap().broken = method;
            if method == "read_image" {
                rig.remove(sick, "data").await;
            }
            rig.host(sick).boot().await;
            rig.finding(
                "state-stopped",
                &[sick],
                &format!("the program's `{method}` failed"),
            )
            .await;
            rig.node(sick).wait_ready(secs(1)).await.unwrap_err();
            rig.knobs(sick).lock().unwrap().broken = "";
            rig.assert_all_have(total).await;
        }
    });
}

#[test]
fn a_damaged_image_is_kept_and_a_query_that_panics_fails_alone() {
    rivven_sim::run(0, |world| async move {
        world.allow_panics("bad query");
        let rig = Rig::start(&world, 3, Program::First).await;
        rig.add(1, 7).await;
        let error = rig.handle(1).query(Local, Query::Panic).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "state sum: the program's `query` panicked: bad query"
        );
        rig.host(1).stop().await;
        let damage = |dir: std::path::PathBuf| async move {
            let file = dir.join("states/sum/data-1/image");
            let mut bytes = std::fs::read(&file).unwrap();
            bytes[37] ^= 1;
            std::fs::write(file, bytes).unwrap();
        };
        rig.host(1).offline(Volume::DataDir, damage).await;
        rig.host(1).boot().await;
        rig.finding("state-refilled", &[1], "data-1").await;
        rig.assert_all_have(7).await;
    });
}

#[test]
fn a_replica_that_fails_at_a_command_that_another_has_applied_says_so_at_once() {
    rivven_sim::run(0, |world| async move {
        let rig = Rig::start(&world, 3, Program::Disk).await;
        rig.assert_all_have(0).await;
        let [leader, sick, _] = rig.roles();
        rig.knobs(sick).lock().unwrap().broken = "apply";
        rig.add(leader, 1).await;
        // The replica is stopped only for a moment, because a refill takes it past the command.
        let stopped = async {
            while rig.status(sick).condition != StateCondition::Stopped {
                sleep(Duration::from_millis(10)).await;
            }
            rig.status(sick)
        };
        let stopped = timeout(secs(2), stopped).await.unwrap();
        assert_eq!(stopped.failed_index, Some(1));
        assert!(!stopped.is_ready);
        assert!(stopped.cause.unwrap().contains("mend the cause"));
        rig.knobs(sick).lock().unwrap().broken = "";
        rig.assert_all_have(1).await;
    });
}
