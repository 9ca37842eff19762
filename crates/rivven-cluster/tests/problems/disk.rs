//! Disks that are full, broken or slow, and replicas that lag or differ.

use std::time::Duration;

use cluster_rig::{FAST_DISK, Machine, Rig, link};
use futures_util::future::join_all;
use rivven_cluster::{
    HealthState,
    membership::MemberChange,
    monitoring::ProblemKind,
    raft::storage::DiskPace,
    transport::{LinkProfile, methods},
};
use tokio::time::{sleep, timeout};

use crate::operator::{NAMED_WITHIN, Operator as _, healthy_cluster, mentions};

methods! {
    Append = 0x0102, "raft.append", Raft, 0 => 0, () => ();
    CountLinks = 0x0221, "cluster.count-links", Control, 0 => 16, () => u64;
    /// Index and value of a digest.
    DigestUpTo = 0x0119, "raft.digest", Control, 64 => 64, u64 => Option<(u64, u128)>;
}

const STUCK_DISK: DiskPace = DiskPace {
    sync: Duration::from_secs(20),
    jitter: Duration::ZERO,
};

/// Provokes and resolves `disk-full`, `raft-stopped`.
#[tokio::test(start_paused = true)]
async fn a_full_or_broken_disk_is_one_finding() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 1).await;
    rig.machine(3).log().fill_after(0);
    rig.node(1).kv().put("k", "v").await.unwrap();
    let found = rig.finds(2, ProblemKind::DiskFull).await;
    assert!(
        found.command.starts_with("df -h ") && found.nodes == [3],
        "{found:?}"
    );
    assert_eq!(rig.node(2).health().await.tolerance.failures, Some(0));
    rig.machine(3).log().make_room();
    rig.healthy().await;

    rig.machine(3).log().cut_power();
    rig.node(1).kv().put("k", "v").await.unwrap();
    rig.finds(2, ProblemKind::RaftStopped).await;
    // The reason outlives the process, but not the next start.
    let reason = rig.node(3).liveness().remove(0).detail;
    rig.node(3).shutdown().await;
    let found = rig.finds(2, ProblemKind::MemberUnreachable).await;
    assert!(found.message.contains(&reason), "{found:?}");
    rig.restart(3).await;
    rig.healthy().await;
    rig.kill(3).await;
    let found = rig.finds(2, ProblemKind::MemberUnreachable).await;
    assert!(!found.message.contains(&reason), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_does_not_wait_for_a_successor_that_has_died() {
    let mut rig = healthy_cluster(5).await;
    rig.network().default_link(link(10));
    let (asked, mut is_asked) = tokio::sync::watch::channel(());
    rig.node(2).router().unregister::<CountLinks>();
    rig.node(2)
        .router()
        .register::<CountLinks, _, _>(move |_caller, ()| {
            asked.send_replace(());
            async { Ok(99) }
        });
    let sync = Duration::from_millis(600);
    rig.machine(1).log().set_pace(DiskPace { sync, ..STUCK_DISK });
    timeout(NAMED_WITHIN * 2, is_asked.changed())
        .await
        .unwrap()
        .unwrap();
    sleep(Duration::from_millis(15)).await;
    rig.kill(2).await;
    sleep(Duration::from_secs(3)).await;
    let leader = rig.node(3).health().await.leader;
    assert!(leader >= Some(3), "{leader:?}");
}

/// Provokes and resolves `follower-stalled`.
#[tokio::test(start_paused = true)]
async fn a_stuck_follower_is_named_before_and_after_the_other_one_dies() {
    let mut rig = healthy_cluster(3).await;
    rig.machine(3).log().set_pace(STUCK_DISK);
    rig.node(1).kv().put("k", "v").await.unwrap();
    sleep(NAMED_WITHIN).await;
    for health in join_all((1..=3).map(|asked| rig.node(asked).health())).await {
        assert!(mentions(&health, ProblemKind::FollowerStalled), "{health:#?}");
        assert_eq!(
            (health.findings.len(), &health.findings[0].nodes[..]),
            (1, &[3][..])
        );
        assert_eq!(health.tolerance.failures, Some(0));
    }

    rig.kill(2).await;
    timeout(NAMED_WITHIN, rig.node(1).kv().put("k", "w"))
        .await
        .unwrap_err();
    let health = rig.node(1).health().await;
    let is_blamed = health.summary.contains("node 3");
    assert!(
        health.state == HealthState::Unhealthy && is_blamed,
        "{:#?}",
        health.findings
    );
    rig.machine(3).log().set_pace(FAST_DISK);
    rig.boot(2).await;
    rig.healthy().await;
}

/// Provokes and resolves `leader-stalled`.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_heartbeats_alone_arrive_is_not_healthy() {
    let mut rig = healthy_cluster(3).await;
    for node in [2, 3] {
        rig.node(node).router().unregister::<Append>();
    }
    timeout(NAMED_WITHIN, rig.node(1).kv().put("k", "v"))
        .await
        .unwrap_err();
    let health = rig.node(2).health().await;
    assert!(
        mentions(&health, ProblemKind::LeaderStalled),
        "{:#?}",
        health.findings
    );
    assert_eq!(health.state, HealthState::Unhealthy);
    rig.restart(2).await;
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `files-missing`.
#[tokio::test(start_paused = true)]
async fn a_node_whose_files_are_deleted_is_not_counted() {
    let mut rig = healthy_cluster(3).await;
    rivven_cluster::disk::remove(&rig.data_dir(3).join("identity.json")).unwrap();
    sleep(NAMED_WITHIN).await;
    assert_eq!(rig.node(2).health().await.tolerance.failures, Some(0));
    assert_eq!(rig.finds(2, ProblemKind::FilesMissing).await.nodes, [3]);
    rig.restart(3).await;
    rig.healthy().await;
}

/// Provokes and resolves `writes-slow`.
#[tokio::test(start_paused = true)]
async fn a_leader_that_commits_too_late_is_not_healthy() {
    let rig = healthy_cluster(3).await;
    let bandwidth = Some(200_000);
    rig.network().default_link(LinkProfile { bandwidth, ..link(1) });
    let kv = rig.node(1).kv();
    let writer = |at: u64| {
        let kv = &kv;
        async move {
            sleep(Duration::from_millis(at * 20)).await;
            // Some writes miss their time limit.
            let _ = kv.put("k", vec![b'v'; 8_000]).await;
        }
    };
    let named = rig.until(2, |health| mentions(health, ProblemKind::WritesSlow));
    let (_, health) = tokio::join!(join_all((0..250).map(writer)), named);
    let summary = &health.summary;
    assert!(
        summary.starts_with("DEGRADED · node 1: its link is full"),
        "{summary}"
    );
    assert_eq!(health.findings[0].effects[0].title, "writes take more than 3 s");
    rig.healthy().await;
}

/// Provokes and resolves `follower-behind`.
#[tokio::test(start_paused = true)]
async fn a_follower_that_catches_up_is_not_counted() {
    let mut rig = healthy_cluster(3).await;
    rig.kill(3).await;
    let kv = rig.node(1).kv();
    for _ in 0..21 {
        for written in join_all((0..500).map(|_| kv.put("k", "v"))).await {
            written.unwrap();
        }
    }
    let bandwidth = Some(50_000);
    rig.network().link(1, 3, LinkProfile { bandwidth, ..link(1) });
    rig.boot(3).await;
    let health = rig
        .until(2, |health| mentions(health, ProblemKind::FollowerBehind))
        .await;
    assert_eq!(health.tolerance.failures, Some(0));
    rig.network().link(1, 3, link(1));
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lags_does_not_fill_the_log_with_registrations() {
    let mut rig = healthy_cluster(3).await;
    rig.kill(3).await;
    rig.node(1).kv().put("k", "v").await.unwrap();
    let before = rig.node(1).status().last_log_index;
    rig.boot(3).await;
    rig.node(3).router().unregister::<Append>();
    sleep(Duration::from_secs(15)).await;
    assert!(rig.node(3).status().applied_index <= before, "it has caught up");
    let added = rig.node(1).status().last_log_index - before;
    assert!((1..10).contains(&added), "{added} entries");
}

/// Provokes and resolves `replicas-differ`.
#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_is_replaced() {
    let mut rig = healthy_cluster(3).await;
    let answer_node_3 = |rig: &Rig, value: Option<u128>| {
        for node in [1, 2] {
            rig.node(node)
                .router()
                .register::<DigestUpTo, _, _>(move |caller, index| async move {
                    Ok(value
                        .filter(|_| caller.peer.node == 3)
                        .map(|value| (index, value)))
                });
        }
    };
    answer_node_3(&rig, Some(7));
    let found = rig.finds(1, ProblemKind::ReplicasDiffer).await;
    assert_eq!(found.command, "rivven-node member replace 3");
    answer_node_3(&rig, None);
    rig.restart_on(Machine::new(3)).await;
    rig.finds(1, ProblemKind::InstanceDiffers).await;
    rig.change_members(MemberChange::Replace { node: 3 }).await;
    rig.healthy().await;
}
