//! Problems of settings, keys, clocks, limits and releases.

use std::{fs, process::Command, time::Duration};

use cluster_rig::Rig;
use rivven_cluster::{
    HealthState, identity,
    monitoring::ProblemKind,
    transport::{CallCtx, Caller, methods},
};
use tokio::time::sleep;

use crate::operator::{NAMED_WITHIN, Operator as _, healthy_cluster};

methods! {
    Clock = 0x0206, "cluster.clock", Control, 16 => 16, () => u64;
    PaddedClock = 0x0226, "cluster.padded-clock", Control, 2 << 10 => 16, Vec<u8> => u64;
    AskReport = 0x0209, "cluster.health", Control, 4 << 10 => 256 << 10, String => String;
}

/// Provokes and resolves `ring-differs`.
#[tokio::test(start_paused = true)]
async fn the_node_with_another_ring_is_named() {
    let mut rig = healthy_cluster(3).await;
    rig.config_mut(3).partitioning.virtual_nodes += 1;
    rig.restart(3).await;
    assert_eq!(rig.finds(1, ProblemKind::RingDiffers).await.nodes, [3]);
    rig.config_mut(3).partitioning.virtual_nodes -= 1;
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `settings-differ`.
#[tokio::test(start_paused = true)]
async fn a_setting_that_differs_degrades_the_cluster_only_if_it_must_agree() {
    let mut rig = healthy_cluster(3).await;
    rig.config_mut(3).raft.lease_reads = true;
    rig.restart(3).await;
    let note = rig.finds(1, ProblemKind::SettingsDiffer).await;
    assert_eq!(note.state, HealthState::Healthy);

    rig.config_mut(2).raft.voter_target = Some(3);
    rig.restart(2).await;
    let found = rig.finds(2, ProblemKind::SettingsDiffer).await;
    assert_eq!((found.state, &found.nodes[..]), (HealthState::Degraded, &[2][..]));
    let expected = "`raft.voter_target` differs: 3 on node 2, 5 on nodes 1, 3";
    assert!(found.message.contains(expected), "{}", found.message);

    rig.config_mut(2).raft.voter_target = Some(5);
    rig.config_mut(3).raft.lease_reads = false;
    rig.restart(2).await;
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `clock-off`.
#[tokio::test(start_paused = true)]
async fn the_node_with_another_time_is_named() {
    let rig = healthy_cluster(3).await;
    // All simulated nodes have one clock, so the others tell node 3 another time.
    let set_behind = async |behind_ms: u64| {
        let now_ms = rig.node(1).health().await.at_s * 1_000;
        let began = tokio::time::Instant::now();
        let answer = move |caller: Caller| async move {
            let now_ms = now_ms + began.elapsed().as_secs() * 1_000;
            Ok(now_ms + if caller.peer.node == 3 { behind_ms } else { 0 })
        };
        for node in [1, 2].map(|node| rig.node(node)) {
            node.router()
                .register::<Clock, _, _>(move |caller, ()| answer(caller));
            node.router()
                .register::<PaddedClock, _, _>(move |caller, _| answer(caller));
        }
    };
    set_behind(3_600_000).await;
    assert_eq!(rig.finds(1, ProblemKind::ClockOff).await.nodes, [3]);
    set_behind(0).await;
    rig.healthy().await;
}

/// Provokes and resolves `issuer-key-untrusted`.
#[tokio::test(start_paused = true)]
async fn the_command_for_a_foreign_issuer_key_resolves_it() {
    let mut rig = Rig::simulated(1);
    let [certs, other, key] = ["certs", "other", "the key"].map(|name| rig.path().join(name));
    fs::copy(certs.join("ca.key"), &key).unwrap();
    rig.config_mut(1).tls.issuer.ca_key = Some(key.clone());
    rig.boot(1).await;
    rig.healthy().await;
    identity::write_cluster(&other, &[1]).unwrap();
    fs::copy(other.join("ca.key"), &key).unwrap();
    let found = rig.finds(1, ProblemKind::IssuerKeyUntrusted).await;
    let command = found.command.replace("DIR", certs.to_str().unwrap());
    assert!(
        Command::new("sh")
            .args(["-c", &command])
            .status()
            .unwrap()
            .success()
    );
    rig.healthy().await;
}

/// Provokes and resolves `state-nearly-full`.
#[tokio::test(start_paused = true)]
async fn a_nearly_full_state_is_named_until_keys_are_deleted() {
    let rig = healthy_cluster(3).await;
    let settings = [("total-keys".to_owned(), Some("10".to_owned()))].into();
    rig.node(1).partitions().configure(settings).await.unwrap();
    for key in 0..8 {
        rig.node(1).kv().put(format!("k{key}"), "v").await.unwrap();
    }
    rig.finds(2, ProblemKind::StateNearlyFull).await;
    rig.node(1).kv().delete("k0").await.unwrap();
    rig.healthy().await;
}

/// Provokes and resolves `mixed-releases`.
#[tokio::test(start_paused = true)]
async fn a_leader_of_another_release_is_no_fault() {
    let mut rig = healthy_cluster(3).await;
    let request = "{}".to_owned();
    let ctx = CallCtx::timeout(NAMED_WITHIN);
    let report = rig.node(2).call::<AskReport>(1, &request, ctx).await.unwrap();
    let mut report: serde_json::Value = serde_json::from_str(&report).unwrap();
    report["version"] = "0.1.5".into();
    let router = rig.node(1).router();
    router.serve(AskReport, &report.to_string(), async |report, _| Ok(report));
    rig.finds(2, ProblemKind::MixedReleases).await;
    let health = rig.node(2).health().await;
    assert_eq!((health.state, health.leader), (HealthState::Healthy, Some(1)));
    rig.restart(1).await;
    rig.healthy().await;
}

/// Provokes and resolves `feature-level-available`.
#[tokio::test(start_paused = true)]
async fn a_level_that_was_never_finalised_is_offered() {
    let mut rig = Rig::simulated(3);
    for node in 1..=3 {
        rig.boot(node).await;
    }
    // The first founder finalises the level once all answer, unless it is restarted before.
    while rig.node(1).status().voters.is_empty() {
        sleep(Duration::from_millis(1)).await;
    }
    rig.kill(3).await;
    sleep(NAMED_WITHIN).await;
    rig.restart(1).await;
    rig.boot(3).await;
    let found = rig.finds(2, ProblemKind::FeatureLevelAvailable).await;
    let level = found
        .command
        .strip_prefix("rivven-node feature finalize rivven ")
        .unwrap();
    rig.node(1)
        .finalize_feature("rivven", level.parse().unwrap())
        .await
        .unwrap();
    rig.healthy().await;
}
