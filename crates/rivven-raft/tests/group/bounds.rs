//! Limits on the size and the number of proposals.

use std::time::Duration;

use rivven_raft::{
    Fabric, Outcome,
    keys::{KvCommand, KvStore, MAX_KEY_BYTES, MAX_VALUE_BYTES},
    sessions::ProposeOptions,
};

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn what_is_too_large_is_refused_before_it_is_proposed() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let before = node(&nodes, leader).status().last_log_index;
    for command in [
        KvCommand::put("k".repeat(MAX_KEY_BYTES + 1), "v"),
        KvCommand::put("k", vec![0; MAX_VALUE_BYTES + 1]),
    ] {
        let error = nodes[1].propose(command).await.unwrap_err();
        assert_eq!(
            (error.code(), error.outcome()),
            ("command-refused", Outcome::NotDone)
        );
    }
    assert_eq!(node(&nodes, leader).status().last_log_index, before);
    let largest = KvCommand::put("k".repeat(MAX_KEY_BYTES), vec![7; MAX_VALUE_BYTES]);
    nodes[0].propose(largest).await.unwrap();
    assert_eq!(read(&nodes[1], KvStore::len).await, 1);
}

/// Reaches the limit "waiting proposals of a node or `Client`".
/// Reaches the limit "writes of 4 KiB or more in flight".
#[tokio::test(start_paused = true)]
async fn too_many_proposals_in_flight_are_refused_and_not_done() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    isolate(&fabric, leader, &[1, 2, 3]);
    let options = ProposeOptions::within(Duration::from_millis(50));
    let begun = tokio::time::Instant::now();
    let propose = async |i: u32| {
        let command = KvCommand::put(i.to_string(), vec![7; MAX_VALUE_BYTES]);
        let outcome = node(&nodes, leader).propose_with(command, options).await;
        (outcome.unwrap_err().code(), begun.elapsed().is_zero())
    };
    let errors = futures_util::future::join_all((0..70).map(propose)).await;
    let count = |error| errors.iter().filter(|other| **other == error).count();
    assert_eq!(count(("overloaded", true)), 70 - 63, "{errors:?}");
    // The others have waited for their turn behind the first.
    assert_eq!(count(("overloaded", false)), 63 - 1, "{errors:?}");
}

/// Reaches the limit "waiting proposals of a node or `Client`".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn more_than_65_536_proposals_at_a_time_are_refused_and_not_done() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    isolate(&fabric, leader, &[1, 2, 3]);
    // Wait until the leader has stepped down, so that no proposal reaches its log.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let options = ProposeOptions::within(Duration::from_millis(10));
    let proposals = (0..65_536 + 9).map(|i: u32| {
        let command = KvCommand::put(i.to_string(), "v");
        node(&nodes, leader).propose_with(command, options)
    });
    // Tokio's cooperative budget would otherwise suspend the task after every hundred polls.
    let outcomes = tokio::task::unconstrained(futures_util::future::join_all(proposals)).await;
    let overloaded = |outcome: &Result<_, rivven_raft::ProposeError>| {
        let error = outcome.as_ref().unwrap_err();
        let refused = error.code() == "overloaded";
        assert!(!refused || error.outcome() == Outcome::NotDone);
        refused
    };
    assert_eq!(outcomes.iter().filter(|outcome| overloaded(outcome)).count(), 9);
    // The limit is released again.
    let again = node(&nodes, leader).propose_with(KvCommand::put("k", "v"), options);
    assert_ne!(again.await.unwrap_err().code(), "overloaded");
}
