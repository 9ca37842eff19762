//! Entities that call each other.

use futures_util::future::join_all;
use rivven_sim::run;
use tokio::time::{Instant, sleep};

use super::{Count, SECOND, code, count, key_of, start, total};

#[test]
fn a_chain_that_returns_to_its_start_fails_at_once() {
    run(0, async |world| {
        let node = start(&world, 3).await[0].cluster().unwrap();
        for path in [&["a"][..], &["b", "a"], &["b", "c", "d", "e", "b"]] {
            let call = path.iter().rfold(Count::One, |call, id| Count::via(id, call));
            let began = Instant::now();
            assert_eq!(code(count(&node, "a", call).await), "circular-call", "{path:?}");
            assert!(began.elapsed() < 2 * SECOND, "{path:?}");
        }
        assert_eq!(count(&node, "a", Count::via("b", Count::One)).await.unwrap(), 1);
        assert_eq!(total(&node, "b").await, Some(1));
    });
}

#[test]
fn of_calls_that_wait_for_each_other_only_one_fails() {
    run(0, async |world| {
        let node = start(&world, 3).await[0].cluster().unwrap();
        for length in [2, 5] {
            let ids = Vec::from_iter((0..length).map(|number| format!("{length}-{number}")));
            let call_next =
                |at: usize| count(&node, &ids[at], Count::via(&ids[(at + 1) % length], Count::One));
            let began = Instant::now();
            let answers = join_all((0..length).map(call_next)).await;
            assert!(began.elapsed() < 3 * SECOND);
            let errors = answers.into_iter().filter(Result::is_err).map(code);
            assert_eq!(Vec::from_iter(errors), ["circular-call"]);
        }
    });
}

#[test]
fn calls_that_only_wait_long_are_no_circle() {
    run(0, async |world| {
        let node = start(&world, 3).await[0].cluster().unwrap();
        let slow = Count::Slowly(SECOND);
        let calls = [
            ("a", Count::via("b", Count::via("d", slow.clone()))),
            ("b", Count::via("c", Count::via("d", slow.clone()))),
            ("c", Count::via("d", slow.clone())),
            ("d", slow),
        ];
        for answer in join_all(calls.map(|(id, call)| count(&node, id, call))).await {
            answer.unwrap();
        }
        assert_eq!(total(&node, "d").await, Some(4));
    });
}

#[test]
fn a_handler_that_runs_again_applies_its_own_calls_once() {
    run(0, async |world| {
        let node = start(&world, 3).await[0].cluster().unwrap();
        let call = Count::Via(SECOND, "b".into(), Box::new(Count::One));
        let edit = async {
            sleep(SECOND / 2).await;
            node.kv().put(key_of("a"), r#"{"total":10}"#).await.unwrap();
        };
        let (answer, ()) = tokio::join!(count(&node, "a", call), edit);
        assert_eq!(answer.unwrap(), 11);
        assert_eq!(total(&node, "b").await, Some(1));
    });
}
