//! Groups with failed or isolated nodes.

use std::{assert_matches, time::Duration};

use rivven_raft::{
    Consistency, Fabric, Outcome, ProposeError, ReadError,
    keys::{KvCommand, KvStore, MAX_VALUE_BYTES},
    sessions::ProposeOptions,
};
use rivven_transport::LinkProfile;

use crate::common::*;

#[tokio::test(start_paused = true)]
async fn a_leader_cut_off_is_replaced_and_answers_nothing_linearizable() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let old = agreed_leader(&nodes).await;
    put(&nodes[0], "a", "before").await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != old).collect();
    isolate(&fabric, old, &others);
    // The old leader does not know yet that it is isolated.
    let old = node(&nodes, old);
    let within = Duration::from_secs(1);
    let read = old
        .read_within(Consistency::Linearizable, within, |kv| value(kv, "a"))
        .await;
    assert_matches!(read, Err(ReadError::NoLeader { .. }));
    let options = ProposeOptions::within(within);
    let lost = old
        .propose_with(KvCommand::put("a", "lost"), options)
        .await
        .unwrap_err();
    assert!(
        lost.outcome() == Outcome::Unknown || matches!(lost, ProposeError::NoLeader { .. }),
        "{lost}"
    );
    let new = node(&nodes, others[0]);
    put(new, "a", "after").await;
    assert_eq!(
        old.read(Consistency::Stale, |kv| value(kv, "a"))
            .await
            .unwrap()
            .value
            .as_deref(),
        Some("before")
    );
    fabric.network().heal();
    assert_eq!(get(old, "a").await.as_deref(), Some("after"));
    agreed_leader(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_proposal_that_no_quorum_takes_has_an_unknown_outcome_at_its_deadline() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    // A new leader writes no proposal before the base level is committed.
    put(node(&nodes, leader), "first", "1").await;
    isolate(&fabric, leader, &[1, 2, 3]);
    let options = ProposeOptions::within(Duration::from_millis(100));
    let error = node(&nodes, leader)
        .propose_with(KvCommand::put("a", "1"), options)
        .await
        .unwrap_err();
    assert_eq!(
        (error.code(), error.outcome()),
        ("unknown-outcome", Outcome::Unknown)
    );
}

#[tokio::test(start_paused = true)]
async fn a_follower_without_a_leader_reports_that_nothing_was_done() {
    let fabric = Fabric::new();
    let node = start(&fabric, 1, 3).await;
    let options = ProposeOptions::within(Duration::from_millis(500));
    let error = node
        .propose_with(KvCommand::put("a", "1"), options)
        .await
        .unwrap_err();
    assert_eq!((error.code(), error.outcome()), ("no-leader", Outcome::NotDone));
    let read = node
        .read_within(Consistency::Linearizable, options.deadline, KvStore::len)
        .await;
    assert_eq!(read.unwrap_err().code(), "no-leader");
    assert_eq!(stale(&node, KvStore::len).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_cut_off_does_not_unseat_the_leader() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let term = nodes[0].status().term;
    let follower = (1..=3).find(|id| *id != leader).unwrap();
    isolate(&fabric, follower, &[1, 2, 3]);
    tokio::time::sleep(Duration::from_secs(10)).await;
    fabric.network().heal();
    put(node(&nodes, follower), "a", "1").await;
    assert_eq!(agreed_leader(&nodes).await, leader);
    assert_eq!(nodes[0].status().term, term, "pre-vote kept the term");
}
#[tokio::test(start_paused = true)]
async fn large_values_reach_a_follower_that_was_away() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let away = (1..=3).find(|id| *id != leader).unwrap();
    isolate(&fabric, away, &[1, 2, 3]);
    // Distinct values from 64 KiB up to the maximum size.
    let value = |i: u8| vec![i; (64 << 10 << (i % 5)).min(MAX_VALUE_BYTES)];
    for i in 0..40 {
        let command = KvCommand::put(format!("{i}"), value(i));
        node(&nodes, leader).propose(command).await.unwrap();
    }
    fabric.network().heal();
    for node in &nodes {
        let read = node.read(Consistency::Linearizable, |kv: &KvStore| {
            let whole = |i: &u8| {
                kv.get(&format!("{i}"))
                    .is_some_and(|entry| entry.value == value(*i))
            };
            (0..40).filter(whole).count()
        });
        assert_eq!(read.await.unwrap().value, 40);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_comes_back_knows_how_far_it_is_behind() {
    let fabric = Fabric::new();
    let nodes = group(&fabric, 3).await;
    let leader = agreed_leader(&nodes).await;
    let away = leader % 3 + 1;
    isolate(&fabric, away, &[1, 2, 3]);
    for number in 0..200 {
        put(node(&nodes, leader), "a", &number.to_string()).await;
    }
    let committed = node(&nodes, leader).status().commit_index;
    // Slow enough to observe the state between the first heartbeat and the missing entries.
    fabric.network().default_link(LinkProfile {
        delay: Duration::from_millis(10),
        ..LinkProfile::default()
    });
    fabric.network().heal();
    let mut watch = node(&nodes, away).watch();
    let told = async {
        loop {
            let status = watch.changed().await;
            if status.commit_index >= committed {
                return status;
            }
        }
    };
    let told = tokio::time::timeout(WAIT, told).await.unwrap();
    assert!(told.last_log_index < committed, "{told:?}");
}
