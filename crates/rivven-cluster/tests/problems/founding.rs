//! Problems of the founding.

use std::time::Duration;

use rivven_cluster::{Consistency, Found, HealthState, KeyRange, NodeId, ProblemKind, WatchFrom, offline};
use tokio::time::sleep;

use crate::lab::{Disk, Lab, NAMED_WITHIN, mentions};

/// Provokes and resolves `not-founded`, `peer-unreachable`.
#[tokio::test(start_paused = true)]
async fn a_missing_founder_is_one_finding() {
    let mut lab = Lab::new(3);
    lab.start(1).await;
    lab.start(2).await;
    sleep(NAMED_WITHIN).await;
    lab.until(1, |health| mentions(health, ProblemKind::PeerUnreachable))
        .await;
    let found = lab.finds(1, ProblemKind::NotFounded).await;
    assert_eq!(found.run_on.as_deref(), Some("10.0.0.3:9093"));
    lab.start(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `founders-differ`.
#[tokio::test(start_paused = true)]
async fn founders_that_disagree_are_the_cause_of_a_missing_founding() {
    let mut lab = Lab::new(3);
    for (node, founders) in [(1, 3), (2, 3), (3, 4)] {
        lab.config(node).founding.founders = Some(founders);
        lab.start(node).await;
    }
    let found = lab.finds(1, ProblemKind::FoundersDiffer).await;
    assert_eq!(found.state, HealthState::Unhealthy);
    lab.config(3).founding.founders = Some(3);
    lab.restart(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `other-founding`.
#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_does_not_speak_for_this_one() {
    let mut lab = Lab::cluster(3).await;
    let peers = std::mem::take(&mut lab.config(3).raft.peers);
    let own = lab.swap_disk(3, Disk::empty()).await;
    // Each start raises the term of the other cluster.
    for _ in 0..5 {
        lab.until(3, |health| health.leader == Some(3)).await;
        lab.restart(3).await;
    }
    lab.finds(2, ProblemKind::OtherFounding).await;
    let health = lab.node(2).health().await;
    assert_eq!((health.leader, health.tolerance.failures), (Some(1), Some(0)));
    lab.config(3).raft.peers = peers;
    lab.swap_disk(3, own).await;
    lab.healthy().await;
}

async fn value(lab: &Lab, node: NodeId, key: &'static str) -> Option<String> {
    let entry = lab.node(node).kv().get(key, Consistency::Stale).await.unwrap()?;
    Some(String::from_utf8(entry.value.to_vec()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn directories_that_return_in_turn_take_nothing_from_a_second_cluster() {
    let mut lab = Lab::cluster(3).await;
    lab.node(1).kv().put("side", "real").await.unwrap();
    let mut real = Vec::new();
    for node in 1..=3 {
        lab.kill(node).await;
        real.push((node, lab.disks.insert(node, Disk::empty()).unwrap()));
    }
    for node in 1..=3 {
        lab.start(node).await;
    }
    lab.healthy().await;
    // The second cluster gets the higher term and the longer log.
    for leader in [2, 1, 2, 3] {
        lab.node(1).transfer_leader(leader).await.unwrap();
        for _ in 0..20 {
            lab.node(1).kv().put("side", "second").await.unwrap();
        }
    }
    for (node, disk) in real {
        lab.swap_disk(node, disk).await;
        sleep(NAMED_WITHIN).await;
        assert_ne!(value(&lab, node, "side").await.unwrap_or_default(), "second");
        let health = lab.node(node).health().await;
        assert!(!format!("{health:?}").contains("member replace"), "{health:#?}");
    }
    lab.healthy().await;
    for node in 1..=3 {
        assert_eq!(value(&lab, node, "side").await.unwrap(), "real");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_founds_again_gives_way_to_its_cluster() {
    let mut lab = Lab::cluster(3).await;
    lab.node(1).kv().put("side", "real").await.unwrap();
    lab.config(3).raft.peers.clear();
    lab.network.partition(&[3], &[1, 2]);
    let own = lab.swap_disk(3, Disk::empty()).await;
    lab.node(3).wait_ready(NAMED_WITHIN * 4).await.unwrap();
    lab.network.heal();
    let found = lab
        .until(3, |health| health.state == HealthState::Unhealthy)
        .await;
    assert_eq!(found.findings[0].kind(), Some(ProblemKind::OtherFounding));
    for part in ["s ago, members: 1, keys: 0", "s ago, members: 3, keys: 1"] {
        assert!(found.findings[0].message.contains(part), "{found:#?}");
    }
    let kv = lab.node(3).kv();
    let (put, get) = tokio::join!(
        kv.put("side", "second"),
        kv.get("side", Consistency::Linearizable)
    );
    assert_eq!(
        [put.unwrap_err().code(), get.unwrap_err().code()],
        ["other-founding"; 2]
    );
    // With new members it could outgrow the real cluster.
    lab.config(4).raft.peers.drain(..2);
    lab.network.partition(&[4], &[1, 2]);
    lab.start(4).await;
    sleep(NAMED_WITHIN).await;
    assert_eq!(lab.node(4).status().founding_id, None);
    lab.kill(4).await;
    lab.node(2).kv().put("side", "still real").await.unwrap();
    let client = lab.client(&[3, 1]).await;
    let entry = client.kv().get("side", Consistency::Linearizable).await;
    assert_eq!(entry.unwrap().unwrap().value, "still real");
    lab.swap_disk(3, own).await;
    sleep(NAMED_WITHIN).await;
    lab.node(3).kv().put("side", "whole").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_client_and_its_watch_stay_with_their_founding() {
    let mut lab = Lab::cluster(1).await;
    let client = lab.client(&[1]).await;
    let kv = client.kv().with_timeout(Duration::from_secs(3));
    let mut watch = kv
        .watch(KeyRange::prefix("side"), WatchFrom::Revision(1))
        .unwrap();
    kv.put("side", "real").await.unwrap();
    watch.next().await.unwrap();
    let own = lab.swap_disk(1, Disk::empty()).await;
    lab.healthy().await;
    for _ in 0..5 {
        lab.node(1).kv().put("side", "second").await.unwrap();
    }
    assert_eq!(watch.next().await.unwrap_err().code(), "other-founding");
    let (put, get) = tokio::join!(kv.put("side", "lost"), kv.get("side", Consistency::Stale));
    assert_eq!(
        [put.unwrap_err().code(), get.unwrap_err().code()],
        ["other-founding"; 2]
    );
    lab.swap_disk(1, own).await;
    lab.healthy().await;
    kv.put("side", "real again").await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_emptied_node_names_the_survivor_for_a_recovery() {
    let mut lab = Lab::cluster(3).await;
    lab.kill(2).await;
    lab.swap_disk(1, Disk::empty()).await;
    let health = lab
        .until(1, |health| mentions(health, ProblemKind::NoQuorum))
        .await;
    let advice = &health.findings[0].message;
    let survivor = lab.disks[&3].data_dir();
    assert!(
        advice.contains("stop node 3") && advice.contains(survivor.to_str().unwrap()),
        "{advice}"
    );
    lab.kill(1).await;
    let refused = offline::plan_recovery(&lab.disks[&1].data_dir()).unwrap_err();
    assert!(refused.to_string().contains("a surviving member"), "{refused}");
}

/// Provokes and resolves `would-found-again`.
#[tokio::test(start_paused = true)]
async fn the_first_node_of_a_grown_cluster_is_told_not_to_found_again() {
    let mut lab = Lab::cluster(1).await;
    lab.start(2).await;
    let found = lab.finds(2, ProblemKind::WouldFoundAgain).await;
    assert_eq!((found.state, &found.nodes[..]), (HealthState::Healthy, &[1][..]));
    lab.config(1).founding.found = Found::Never;
    lab.restart(1).await;
    lab.healthy().await;
}
