//! Problems and refusals because of the memory of a node.

use std::time::Duration;

use rivven_cluster::{HealthState, MemberChange, MemberOptions, ProblemKind, Refusal, WriteError};
use tokio::time::sleep;

use crate::lab::{Lab, mentions};

/// Memory that holds a state of 256 KiB.
const SMALL: u64 = 4 << 20;

/// Time in which nodes notice a change.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// Cluster in which node 3 has little memory.
async fn with_small_node() -> Lab {
    let mut lab = Lab::cluster(3).await;
    lab.memory.extend([(2, 1 << 30), (3, SMALL)]);
    for node in [2, 3] {
        lab.restart(node).await;
        lab.healthy().await;
    }
    sleep(NOTICED_WITHIN).await;
    lab
}

async fn put(lab: &Lab, key: usize) -> Result<(), Refusal> {
    match lab.node(1).kv().put(format!("k{key}"), vec![7; 30 << 10]).await {
        Ok(_) => Ok(()),
        Err(WriteError::Refused(refusal)) => Err(refusal),
        Err(error) => panic!("{error}"),
    }
}

/// Provokes and resolves `memory-nearly-full`.
/// Reaches the limit "state that the smallest voter can hold".
#[tokio::test(start_paused = true)]
async fn a_small_voter_warns_and_then_limits_the_state_until_it_gets_more_memory() {
    let mut lab = with_small_node().await;
    for key in 0..7 {
        put(&lab, key).await.unwrap();
    }
    assert_eq!(lab.finds(1, ProblemKind::MemoryNearlyFull).await.nodes, [3]);
    put(&lab, 7).await.unwrap();
    let refusal = put(&lab, 8).await.unwrap_err();
    assert_eq!(refusal.code, "memory-full");
    assert!(refusal.message.starts_with("node 3 has 4 MiB"), "{refusal}");
    assert!(lab.node(2).measure().state.limit.bytes <= 256 << 10);

    lab.node(2).kv().delete("k0").await.unwrap();
    put(&lab, 8).await.unwrap();
    lab.kill(3).await;
    sleep(NOTICED_WITHIN).await;
    assert_eq!(
        put(&lab, 9).await.unwrap_err().code,
        "memory-full",
        "it will return"
    );

    lab.memory.insert(3, 1 << 30);
    lab.start(3).await;
    lab.healthy().await;
    sleep(NOTICED_WITHIN).await;
    put(&lab, 9).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_limits_nothing() {
    let lab = with_small_node().await;
    for key in 0..8 {
        put(&lab, key).await.unwrap();
    }
    put(&lab, 8).await.unwrap_err();
    let options = MemberOptions {
        force: Some("too small".into()),
        ..MemberOptions::default()
    };
    let removed = lab
        .node(1)
        .change_membership(MemberChange::Remove { node: 3 }, options);
    removed.await.unwrap();
    sleep(NOTICED_WITHIN).await;
    put(&lab, 8).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_verdict_follows_the_state_at_once() {
    let lab = with_small_node().await;
    for _ in 0..2 {
        for key in 0..8 {
            put(&lab, key).await.unwrap();
        }
        put(&lab, 8).await.unwrap_err();
        assert!(mentions(
            &lab.node(1).health().await,
            ProblemKind::MemoryNearlyFull
        ));
        for key in 0..8 {
            lab.node(1).kv().delete(format!("k{key}")).await.unwrap();
        }
        assert_eq!(lab.node(1).health().await.state, HealthState::Healthy);
    }
}
