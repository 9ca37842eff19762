//! Problems and refusals because of the memory of a node.

use std::time::Duration;

use cluster_rig::Rig;
use rivven_cluster::{
    HealthState, WriteError,
    keys::Refusal,
    membership::{MemberChange, MemberOptions},
    monitoring::ProblemKind,
};
use tokio::time::sleep;

use crate::operator::{Operator as _, healthy_cluster, mentions};

/// Memory that holds a state of 256 KiB.
const SMALL: u64 = 4 << 20;

/// Time in which nodes notice a change.
const NOTICED_WITHIN: Duration = Duration::from_secs(15);

/// Cluster in which node 3 has little memory.
async fn with_small_node() -> Rig {
    let mut rig = healthy_cluster(3).await;
    rig.machine(2).set_memory(1 << 30);
    rig.machine(3).set_memory(SMALL);
    for node in [2, 3] {
        rig.restart(node).await;
        rig.healthy().await;
    }
    sleep(NOTICED_WITHIN).await;
    rig
}

async fn put(rig: &Rig, key: usize) -> Result<(), Refusal> {
    match rig.node(1).kv().put(format!("k{key}"), vec![7; 30 << 10]).await {
        Ok(_) => Ok(()),
        Err(WriteError::Refused(refusal)) => Err(refusal),
        Err(error) => panic!("{error}"),
    }
}

/// Provokes and resolves `memory-nearly-full`.
/// Reaches the limit "state that the smallest voter can hold".
#[tokio::test(start_paused = true)]
async fn a_small_voter_warns_and_then_limits_the_state_until_it_gets_more_memory() {
    let mut rig = with_small_node().await;
    for key in 0..7 {
        put(&rig, key).await.unwrap();
    }
    assert_eq!(rig.finds(1, ProblemKind::MemoryNearlyFull).await.nodes, [3]);
    put(&rig, 7).await.unwrap();
    let refusal = put(&rig, 8).await.unwrap_err();
    assert_eq!(refusal.code, "memory-full");
    assert!(refusal.message.starts_with("node 3 has 4 MiB"), "{refusal}");
    assert!(rig.node(2).measure().state.limit.bytes <= 256 << 10);

    rig.node(2).kv().delete("k0").await.unwrap();
    put(&rig, 8).await.unwrap();
    rig.kill(3).await;
    sleep(NOTICED_WITHIN).await;
    assert_eq!(
        put(&rig, 9).await.unwrap_err().code,
        "memory-full",
        "it will return"
    );

    rig.machine(3).set_memory(1 << 30);
    rig.boot(3).await;
    rig.healthy().await;
    sleep(NOTICED_WITHIN).await;
    put(&rig, 9).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_removed_node_limits_nothing() {
    let rig = with_small_node().await;
    for key in 0..8 {
        put(&rig, key).await.unwrap();
    }
    put(&rig, 8).await.unwrap_err();
    let options = MemberOptions {
        force: Some("too small".into()),
        ..MemberOptions::default()
    };
    let removed = rig
        .node(1)
        .change_membership(MemberChange::Remove { node: 3 }, options);
    removed.await.unwrap();
    sleep(NOTICED_WITHIN).await;
    put(&rig, 8).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_verdict_follows_the_state_at_once() {
    let rig = with_small_node().await;
    for _ in 0..2 {
        for key in 0..8 {
            put(&rig, key).await.unwrap();
        }
        put(&rig, 8).await.unwrap_err();
        assert!(mentions(
            &rig.node(1).health().await,
            ProblemKind::MemoryNearlyFull
        ));
        for key in 0..8 {
            rig.node(1).kv().delete(format!("k{key}")).await.unwrap();
        }
        assert_eq!(rig.node(1).health().await.state, HealthState::Healthy);
    }
}

#[tokio::test(start_paused = true)]
async fn the_lower_of_the_setting_and_the_machine_is_the_limit() {
    let mut rig = healthy_cluster(1).await;
    rig.config_mut(1).memory_limit_mib = Some(512);
    for (machine_mib, state_mib) in [(1_024, 160), (256, 48)] {
        rig.machine(1).set_memory(machine_mib << 20);
        rig.restart(1).await;
        sleep(NOTICED_WITHIN).await;
        assert_eq!(rig.node(1).measure().state.limit.bytes >> 20, state_mib);
    }
}
