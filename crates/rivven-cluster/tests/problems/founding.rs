//! Problems of the founding.

use std::time::Duration;

use cluster_rig::{Machine, Rig};
use rivven_cluster::{
    Consistency, HealthState, NodeId,
    keys::{KeyRange, WatchFrom},
    monitoring::ProblemKind,
    offline,
};
use tokio::time::sleep;

use crate::operator::{NAMED_WITHIN, Operator as _, healthy_cluster, mentions};

/// Provokes and resolves `not-founded`, `peer-unreachable`.
#[tokio::test(start_paused = true)]
async fn a_missing_founder_is_one_finding() {
    let mut rig = Rig::simulated(3);
    rig.boot(1).await;
    rig.boot(2).await;
    sleep(NAMED_WITHIN).await;
    rig.until(1, |health| mentions(health, ProblemKind::PeerUnreachable))
        .await;
    let found = rig.finds(1, ProblemKind::NotFounded).await;
    assert_eq!(found.run_on.as_deref(), Some("10.0.0.3:9093"));
    rig.boot(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `founders-differ`.
#[tokio::test(start_paused = true)]
async fn founders_that_disagree_are_the_cause_of_a_missing_founding() {
    let mut rig = Rig::simulated(3);
    for (node, founders) in [(1, 3), (2, 3), (3, 4)] {
        rig.config_mut(node).raft.founders = Some(founders);
        rig.boot(node).await;
    }
    let found = rig.finds(1, ProblemKind::FoundersDiffer).await;
    assert_eq!(found.state, HealthState::Unhealthy);
    rig.config_mut(3).raft.founders = Some(3);
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `other-founding`.
#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_does_not_speak_for_this_one() {
    let mut rig = healthy_cluster(3).await;
    let peers = std::mem::take(&mut rig.config_mut(3).raft.peers);
    rig.network().partition(&[3], &[1, 2]);
    let own = rig.restart_on(Machine::new(3)).await;
    rig.order_founding(3);
    rig.node(3).wait_ready(NAMED_WITHIN * 4).await.unwrap();
    rig.network().heal();
    // Each start raises the term of the other cluster.
    for _ in 0..5 {
        rig.until(3, |health| health.leader == Some(3)).await;
        rig.restart(3).await;
    }
    rig.finds(2, ProblemKind::OtherFounding).await;
    let health = rig.node(2).health().await;
    assert_eq!((health.leader, health.tolerance.failures), (Some(1), Some(0)));
    rig.config_mut(3).raft.peers = peers;
    rig.restart_on(own).await;
    rig.healthy().await;
}

async fn value(rig: &Rig, node: NodeId, key: &'static str) -> Option<String> {
    let entry = rig.node(node).kv().get(key, Consistency::Stale).await.unwrap()?;
    Some(String::from_utf8(entry.value.to_vec()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn directories_that_return_in_turn_take_nothing_from_a_second_cluster() {
    let mut rig = healthy_cluster(3).await;
    rig.node(1).kv().put("side", "real").await.unwrap();
    let mut real = Vec::new();
    for node in 1..=3 {
        rig.kill(node).await;
        real.push(rig.swap_machine(Machine::new(node)));
    }
    for node in 1..=3 {
        rig.boot(node).await;
    }
    rig.order_founding(1);
    rig.healthy().await;
    // The second cluster gets the higher term and the longer log.
    for leader in [2, 1, 2, 3] {
        rig.node(1).transfer_leader(leader).await.unwrap();
        for _ in 0..20 {
            rig.node(1).kv().put("side", "second").await.unwrap();
        }
    }
    for machine in real {
        let node = machine.id();
        rig.restart_on(machine).await;
        sleep(NAMED_WITHIN).await;
        assert_ne!(value(&rig, node, "side").await.unwrap_or_default(), "second");
        let health = rig.node(node).health().await;
        assert!(!format!("{health:?}").contains("member replace"), "{health:#?}");
    }
    rig.healthy().await;
    for node in 1..=3 {
        assert_eq!(value(&rig, node, "side").await.unwrap(), "real");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_founds_again_gives_way_to_its_cluster() {
    let mut rig = healthy_cluster(3).await;
    rig.node(1).kv().put("side", "real").await.unwrap();
    rig.config_mut(3).raft.peers.clear();
    rig.network().partition(&[3], &[1, 2]);
    let own = rig.restart_on(Machine::new(3)).await;
    rig.order_founding(3);
    rig.node(3).wait_ready(NAMED_WITHIN * 4).await.unwrap();
    rig.network().heal();
    let found = rig
        .until(3, |health| health.state == HealthState::Unhealthy)
        .await;
    assert_eq!(found.findings[0].kind(), Some(ProblemKind::OtherFounding));
    for part in ["s ago, members: 1, keys: 0", "s ago, members: 3, keys: 1"] {
        assert!(found.findings[0].message.contains(part), "{found:#?}");
    }
    let kv = rig.node(3).kv();
    let (put, get) = tokio::join!(
        kv.put("side", "second"),
        kv.get("side", Consistency::Linearizable)
    );
    assert_eq!(
        [put.unwrap_err().code(), get.unwrap_err().code()],
        ["other-founding"; 2]
    );
    // With new members it could outgrow the real cluster.
    rig.config_mut(4).raft.peers.drain(..2);
    rig.network().partition(&[4], &[1, 2]);
    rig.boot(4).await;
    sleep(NAMED_WITHIN).await;
    assert_eq!(rig.node(4).status().founding_id, None);
    rig.kill(4).await;
    rig.node(2).kv().put("side", "still real").await.unwrap();
    let client = rig.client_of(&[3, 1]).await;
    let entry = client.kv().get("side", Consistency::Linearizable).await;
    assert_eq!(entry.unwrap().unwrap().value, "still real");
    rig.restart_on(own).await;
    sleep(NAMED_WITHIN).await;
    rig.node(3).kv().put("side", "whole").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_and_its_watch_stay_with_their_founding() {
    let mut rig = healthy_cluster(1).await;
    let client = rig.client_of(&[1]).await;
    let kv = client.kv().with_timeout(Duration::from_secs(3));
    let mut watch = kv
        .watch(KeyRange::prefix("side"), WatchFrom::Revision(1))
        .unwrap();
    kv.put("side", "real").await.unwrap();
    watch.next().await.unwrap();
    let own = rig.restart_on(Machine::new(1)).await;
    rig.order_founding(1);
    rig.healthy().await;
    for _ in 0..5 {
        rig.node(1).kv().put("side", "second").await.unwrap();
    }
    assert_eq!(watch.next().await.unwrap_err().code(), "other-founding");
    let (put, get) = tokio::join!(kv.put("side", "lost"), kv.get("side", Consistency::Stale));
    assert_eq!(
        [put.unwrap_err().code(), get.unwrap_err().code()],
        ["other-founding"; 2]
    );
    rig.restart_on(own).await;
    rig.healthy().await;
    kv.put("side", "real again").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_emptied_node_names_the_survivor_for_a_recovery() {
    let mut rig = healthy_cluster(3).await;
    rig.kill(2).await;
    rig.restart_on(Machine::new(1)).await;
    let health = rig
        .until(1, |health| mentions(health, ProblemKind::NoQuorum))
        .await;
    let advice = &health.findings[0].message;
    let survivor = rig.data_dir(3);
    assert!(
        advice.contains("stop node 3") && advice.contains(survivor.to_str().unwrap()),
        "{advice}"
    );
    rig.kill(1).await;
    let refused = offline::plan_recovery(&rig.data_dir(1)).unwrap_err();
    assert!(refused.to_string().contains("a surviving member"), "{refused}");
}

/// Boots `nodes` on empty machines, waits until each reports that it founds nothing, and returns their former machines.
async fn lose_disks(rig: &mut Rig, nodes: &[NodeId]) -> Vec<Machine> {
    rig.kill_all().await;
    let mut former = Vec::new();
    for node in nodes {
        former.push(rig.swap_machine(Machine::new(*node)));
        rig.boot(*node).await;
    }
    sleep(Duration::from_secs(60)).await;
    for node in nodes {
        assert_eq!(rig.node(*node).status().founding_id, None);
        rig.until(*node, |health| mentions(health, ProblemKind::FoundingOff))
            .await;
    }
    former
}

/// Provokes and resolves `founding-off`.
#[tokio::test(start_paused = true)]
async fn emptied_founders_wait_for_their_directories() {
    for nodes in [&[1][..], &[1, 2, 3]] {
        let mut rig = healthy_cluster(nodes.len() as u64).await;
        rig.node(1).kv().put("side", "real").await.unwrap();
        for machine in lose_disks(&mut rig, nodes).await {
            rig.restart_on(machine).await;
        }
        rig.healthy().await;
        assert_eq!(value(&rig, 1, "side").await.unwrap(), "real");
    }
}

#[tokio::test(start_paused = true)]
async fn fresh_certificates_on_the_lowest_founder_do_not_outweigh_the_used_permits_of_the_others() {
    let mut rig = healthy_cluster(3).await;
    std::fs::remove_file(rig.tls_dir(1).join("founding.used")).unwrap();
    lose_disks(&mut rig, &[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn an_order_on_any_founder_founds_one_cluster() {
    let mut rig = healthy_cluster(3).await;
    lose_disks(&mut rig, &[1, 2, 3]).await;
    rig.order_founding(2);
    rig.healthy().await;
    lose_disks(&mut rig, &[1, 2, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_node_without_peers_founds_no_cluster_of_its_own() {
    let mut rig = healthy_cluster(3).await;
    rig.config_mut(4).raft.peers.clear();
    lose_disks(&mut rig, &[4]).await;
}
