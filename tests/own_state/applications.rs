//! Time, timers, effects, watches and repeated commands, through wrong clocks and lost leaders.

use std::{
    assert_matches,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::FutureExt as _;
use rivven_cluster::{HealthState, Outcome, monitoring::unix_ms};
use rivven_state::{Replicated, prelude::*};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    alarms::{Alarms, Command, PLAIN, Query},
    state_simulation::{NAME, Program, StateSimulation, secs, seeds},
};

const DAY_MS: i64 = 86_400_000;

fn now() -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms())
}

async fn client(sim: &StateSimulation) -> Replicated<Alarms<PLAIN>> {
    sim.world.client().await.state(NAME).unwrap()
}

#[test]
fn commands_have_their_index_and_a_time_that_one_wrong_clock_does_not_move() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let mut expected = Vec::new();
        for (wrong, days) in [(1, 1), (2, -1), (3, 1)] {
            sim.host(wrong).set_clock_offset_ms(days * DAY_MS);
            // No node may rely on an earlier look at the clocks.
            sim.crash_into(Program::Alarms).await;
            for node in 1..=3 {
                let receipt = sim.alarms(node).propose(Command::Note).await.unwrap();
                expected.push((receipt.index, now()));
            }
            sim.host(wrong).set_clock_offset_ms(0);
        }
        sim.crash_into(Program::Alarms).await;
        let state = sim.alarms(1).query(Linearizable, Query::All).await.unwrap();
        assert_eq!(state.notes.len(), expected.len());
        assert!(state.notes.is_sorted_by_key(|note| note.time));
        for (note, (index, time)) in state.notes.iter().zip(expected) {
            assert_eq!((note.index, &note.caller), (index, &None));
            assert!(time.duration_since(note.time).unwrap() < secs(1), "{note:?}");
        }
        for node in [2, 3] {
            assert_eq!(
                sim.alarms(node).query(Linearizable, Query::All).await.unwrap(),
                state
            );
        }
    });
}

#[test]
fn a_timer_fires_at_its_time_on_the_next_leader_and_costs_nothing_before() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let [leader, other, _] = sim.roles();
        let alarms = sim.alarms(other);
        let set = alarms.propose(Command::Set(secs(10))).await.unwrap();
        sim.host(leader).kill().await;
        sleep(secs(7)).await;
        let waiting = alarms.query_with_index(Linearizable, Query::All).await.unwrap();
        assert_eq!((waiting.index, waiting.answer.delays.len()), (set.index, 0));
        sleep(secs(4)).await;
        let rung = alarms.query_with_index(Linearizable, Query::All).await.unwrap();
        assert_matches!(rung.answer.delays[..], [delay] if delay < Duration::from_millis(100));
        // The alarm and its mail.
        assert_eq!(rung.index, set.index + 2);
    });
}

#[test]
fn timers_go_on_after_all_clocks_were_a_day_ahead() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        for offset in [DAY_MS, 0] {
            (1..=3).for_each(|node| sim.host(node).set_clock_offset_ms(offset));
            sim.crash_into(Program::Alarms).await;
            sim.alarms(1).propose(Command::Note).await.unwrap();
        }
        sim.alarms(1).propose(Command::Set(secs(4))).await.unwrap();
        let began = Instant::now();
        let mut watch = sim.alarms(2).watch(Query::All);
        let rung = timeout(secs(5), watch.until(|state| !state.delays.is_empty())).await;
        assert!(
            rung.unwrap()
                .unwrap()
                .answer
                .notes
                .is_sorted_by_key(|note| note.time)
        );
        assert!(began.elapsed() >= secs(4));
    });
}

/// Provokes and resolves `state-work-failed`.
#[test]
fn an_effect_is_repeated_until_it_is_done_and_the_next_leader_has_a_higher_token() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let [leader, other, _] = sim.roles();
        sim.mail_server.lock().unwrap().is_down = true;
        let id = sim
            .alarms(other)
            .propose(Command::Set(secs(1)))
            .await
            .unwrap()
            .index;
        let cause =
            format!("effect {id} fails: the program's `effect handler` failed: the mail server is down");
        sim.finding("state-work-failed", &[leader], &cause).await;
        sim.host(leader).kill().await;
        let failed = std::mem::take(&mut *sim.mail_server.lock().unwrap()).attempts;
        let is_same = |(run, attempt): (&rivven_state::EffectRun, u32)| {
            (run.id, run.token, run.attempt) == (id, failed[0].token, attempt)
        };
        assert!(
            failed.len() < 10 && failed.iter().zip(1..).all(is_same),
            "{failed:?}"
        );

        let mut watch = sim.alarms(other).watch(Query::All);
        watch.until(|state| state.unmailed.is_empty()).await.unwrap();
        sim.host(leader).boot().await;
        sim.verdict(|health| health.state == HealthState::Healthy).await;
        let done = sim.mail_server.lock().unwrap().attempts.clone();
        assert_matches!(done[..], [run] if run.id == id && run.token > failed[0].token);
    });
}

#[test]
fn a_watch_of_a_client_waits_for_its_own_reply_through_the_loss_of_its_node() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let [leader, other, _] = sim.roles();
        let mut watch = client(&sim).await.watch(Query::WithoutNotes);
        assert_eq!(watch.next().await.unwrap().answer, Alarms::default());
        let change = async {
            sim.alarms(other).propose(Command::Note).await.unwrap();
            sleep(secs(22)).await;
            sim.host(leader).kill().await;
            sleep(secs(6)).await;
            let set = sim.alarms(other).propose(Command::Set(secs(999))).await;
            (set.unwrap().index, Instant::now())
        };
        let seen = watch.next().map(|reply| (reply.unwrap(), Instant::now()));
        let ((index, changed_at), (reply, seen_at)) = tokio::join!(change, seen);
        assert_eq!((reply.index, reply.answer.set.len()), (index, 1));
        assert!(seen_at < changed_at + Duration::from_millis(100));
    });
}

#[test]
fn a_watch_on_a_node_without_a_quorum_fails() {
    rivven_sim::run(0, |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let [leader, other, third] = sim.roles();
        let mut watch = sim.alarms(other).watch(Query::All);
        watch.next().await.unwrap();
        world.network().partition(&[other], &[leader, third]);
        let error = timeout(secs(90), watch.next()).await.unwrap().unwrap_err();
        assert_eq!(error.code(), "state-unavailable");
        sim.alarms(third).propose(Command::Note).await.unwrap();
        world.network().heal();
        assert_eq!(watch.next().await.unwrap().answer.notes.len(), 1);
    });
}

#[test]
fn a_command_of_unknown_outcome_is_applied_once_also_after_a_crash_of_all_nodes() {
    rivven_sim::run(seeds(0), |world| async move {
        let sim = StateSimulation::start(&world, 3, Program::Alarms).await;
        let [leader, other, third] = sim.roles();
        sim.alarms(leader).propose(Command::Note).await.unwrap();
        // The followers get the command, and the leader does not hear of that.
        for follower in [other, third] {
            world.network().cut(follower, leader);
        }
        let hasty = sim.alarms(leader).with_timeout(secs(1));
        let error = hasty.propose_once("order-7", Command::Note).await.unwrap_err();
        assert_eq!(error.outcome(), Outcome::Unknown);
        world.network().heal();
        let first = sim
            .alarms(other)
            .propose_once("order-7", Command::Note)
            .await
            .unwrap();
        assert_eq!(first.answer, 2);

        sim.crash_into(Program::Alarms).await;
        let alarms = sim.alarms(third);
        let (again, next) = tokio::join!(
            alarms.propose_once("order-7", Command::Note),
            alarms.propose_once("order-8", Command::Note)
        );
        assert_eq!((again, next.unwrap().answer), (Ok(first), 3));
        let reused = alarms.propose_once("order-7", Command::Ring).await.unwrap_err();
        assert_eq!(
            (reused.code(), reused.outcome()),
            ("command-key-reused", Outcome::NotDone)
        );
    });
}
