//! Disks that are full, broken or slow, and replicas that lag or differ.

use std::{fs, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{
    HealthState, MemberChange, ProblemKind,
    raft::DiskPace,
    transport::{LinkProfile, methods},
};
use tokio::time::{sleep, timeout};

use crate::lab::{Disk, FAST_DISK, Lab, NAMED_WITHIN, link, mentions};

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
    let mut lab = Lab::cluster(3).await;
    lab.topic(3, 1).await;
    lab.disks[&3].log.fill_after(0);
    lab.node(1).kv().put("k", "v").await.unwrap();
    let found = lab.finds(2, ProblemKind::DiskFull).await;
    assert!(
        found.command.starts_with("df -h ") && found.nodes == [3],
        "{found:?}"
    );
    assert_eq!(lab.node(2).health().await.tolerance.failures, Some(0));
    lab.disks[&3].log.make_room();
    lab.healthy().await;

    lab.disks[&3].log.cut_power();
    lab.node(1).kv().put("k", "v").await.unwrap();
    lab.finds(2, ProblemKind::RaftStopped).await;
    // The reason outlives the process, but not the next start.
    let reason = lab.node(3).liveness().remove(0).detail;
    lab.node(3).shutdown().await;
    let found = lab.finds(2, ProblemKind::MemberUnreachable).await;
    assert!(found.message.contains(&reason), "{found:?}");
    lab.restart(3).await;
    lab.healthy().await;
    lab.kill(3).await;
    let found = lab.finds(2, ProblemKind::MemberUnreachable).await;
    assert!(!found.message.contains(&reason), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_slow_leader_does_not_wait_for_a_successor_that_has_died() {
    let mut lab = Lab::cluster(5).await;
    lab.network.default_link(link(10));
    let (asked, mut is_asked) = tokio::sync::watch::channel(());
    lab.node(2).router().unregister::<CountLinks>();
    lab.node(2)
        .router()
        .register::<CountLinks, _, _>(move |_caller, ()| {
            asked.send_replace(());
            async { Ok(99) }
        });
    let sync = Duration::from_millis(600);
    lab.disks[&1].log.set_pace(DiskPace { sync, ..STUCK_DISK });
    timeout(NAMED_WITHIN * 2, is_asked.changed())
        .await
        .unwrap()
        .unwrap();
    sleep(Duration::from_millis(15)).await;
    lab.kill(2).await;
    sleep(Duration::from_secs(3)).await;
    let leader = lab.node(3).health().await.leader;
    assert!(leader >= Some(3), "{leader:?}");
}

/// Provokes and resolves `follower-stalled`.
#[tokio::test(start_paused = true)]
async fn a_stuck_follower_is_named_before_and_after_the_other_one_dies() {
    let mut lab = Lab::cluster(3).await;
    lab.disks[&3].log.set_pace(STUCK_DISK);
    lab.node(1).kv().put("k", "v").await.unwrap();
    sleep(NAMED_WITHIN).await;
    for health in join_all((1..=3).map(|asked| lab.node(asked).health())).await {
        assert!(mentions(&health, ProblemKind::FollowerStalled), "{health:#?}");
        assert_eq!(
            (health.findings.len(), &health.findings[0].nodes[..]),
            (1, &[3][..])
        );
        assert_eq!(health.tolerance.failures, Some(0));
    }

    lab.kill(2).await;
    timeout(NAMED_WITHIN, lab.node(1).kv().put("k", "w"))
        .await
        .unwrap_err();
    let health = lab.node(1).health().await;
    let is_blamed = health.summary.contains("node 3");
    assert!(
        health.state == HealthState::Unhealthy && is_blamed,
        "{:#?}",
        health.findings
    );
    lab.disks[&3].log.set_pace(FAST_DISK);
    lab.start(2).await;
    lab.healthy().await;
}

/// Provokes and resolves `leader-stalled`.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_heartbeats_alone_arrive_is_not_healthy() {
    let mut lab = Lab::cluster(3).await;
    for node in [2, 3] {
        lab.node(node).router().unregister::<Append>();
    }
    timeout(NAMED_WITHIN, lab.node(1).kv().put("k", "v"))
        .await
        .unwrap_err();
    let health = lab.node(2).health().await;
    assert!(
        mentions(&health, ProblemKind::LeaderStalled),
        "{:#?}",
        health.findings
    );
    assert_eq!(health.state, HealthState::Unhealthy);
    lab.restart(2).await;
    lab.restart(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `files-missing`.
#[tokio::test(start_paused = true)]
async fn a_node_whose_files_are_deleted_is_not_counted() {
    let mut lab = Lab::cluster(3).await;
    rivven_cluster::disk::remove(&lab.disks[&3].data_dir().join("identity.json")).unwrap();
    sleep(NAMED_WITHIN).await;
    assert_eq!(lab.node(2).health().await.tolerance.failures, Some(0));
    assert_eq!(lab.finds(2, ProblemKind::FilesMissing).await.nodes, [3]);
    lab.restart(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `writes-slow`.
#[tokio::test(start_paused = true)]
async fn a_leader_that_commits_too_late_is_not_healthy() {
    let lab = Lab::cluster(3).await;
    let bandwidth = Some(200_000);
    lab.network.default_link(LinkProfile { bandwidth, ..link(1) });
    let kv = lab.node(1).kv();
    let writer = |at: u64| {
        let kv = &kv;
        async move {
            sleep(Duration::from_millis(at * 20)).await;
            // Some writes miss their time limit.
            let _ = kv.put("k", vec![b'v'; 8_000]).await;
        }
    };
    let named = lab.until(2, |health| mentions(health, ProblemKind::WritesSlow));
    let (_, health) = tokio::join!(join_all((0..250).map(writer)), named);
    let summary = &health.summary;
    assert!(
        summary.starts_with("DEGRADED · node 1: its link is full"),
        "{summary}"
    );
    assert_eq!(health.findings[0].effects[0].title, "writes take more than 3 s");
    lab.healthy().await;
}

/// Provokes and resolves `follower-behind`.
#[tokio::test(start_paused = true)]
async fn a_follower_that_catches_up_is_not_counted() {
    let mut lab = Lab::cluster(3).await;
    lab.kill(3).await;
    let kv = lab.node(1).kv();
    for _ in 0..21 {
        for written in join_all((0..500).map(|_| kv.put("k", "v"))).await {
            written.unwrap();
        }
    }
    let bandwidth = Some(50_000);
    lab.network.link(1, 3, LinkProfile { bandwidth, ..link(1) });
    lab.start(3).await;
    let health = lab
        .until(2, |health| mentions(health, ProblemKind::FollowerBehind))
        .await;
    assert_eq!(health.tolerance.failures, Some(0));
    lab.network.link(1, 3, link(1));
    lab.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_lags_does_not_fill_the_log_with_registrations() {
    let mut lab = Lab::cluster(3).await;
    lab.kill(3).await;
    lab.node(1).kv().put("k", "v").await.unwrap();
    let before = lab.node(1).status().last_log_index;
    lab.start(3).await;
    lab.node(3).router().unregister::<Append>();
    sleep(Duration::from_secs(15)).await;
    assert!(lab.node(3).status().applied_index <= before, "it has caught up");
    let added = lab.node(1).status().last_log_index - before;
    assert!((1..10).contains(&added), "{added} entries");
}

/// Provokes and resolves `replicas-differ`.
#[tokio::test(start_paused = true)]
async fn a_replica_that_differs_is_replaced() {
    let mut lab = Lab::cluster(3).await;
    let answer_node_3 = |lab: &Lab, value: Option<u128>| {
        for node in [1, 2] {
            lab.node(node)
                .router()
                .register::<DigestUpTo, _, _>(move |caller, index| async move {
                    Ok(value
                        .filter(|_| caller.peer.node == 3)
                        .map(|value| (index, value)))
                });
        }
    };
    answer_node_3(&lab, Some(7));
    let found = lab.finds(1, ProblemKind::ReplicasDiffer).await;
    assert_eq!(found.command, "rivven-node member replace 3");
    answer_node_3(&lab, None);
    lab.swap_disk(3, Disk::empty()).await;
    lab.finds(1, ProblemKind::InstanceDiffers).await;
    lab.change_members(MemberChange::Replace { node: 3 }).await;
    lab.healthy().await;
}

/// Provokes and resolves `backup-failed`.
#[tokio::test(start_paused = true)]
async fn a_backup_is_repeated_once_its_directory_exists() {
    let mut lab = Lab::new(1);
    let dir = lab.dir.path().join("backups");
    lab.config(1).backup.dir = Some(dir.clone());
    lab.start(1).await;
    let found = lab.finds(1, ProblemKind::BackupFailed).await;
    let create = format!("mkdir -p {} && chown ", dir.display());
    assert!(found.command.starts_with(&create), "{found:?}");
    fs::create_dir(&dir).unwrap();
    lab.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_founding_sets_the_backups_of_the_earlier_one_aside_at_once() {
    let mut lab = Lab::new(1);
    let dir = lab.dir.path().join("backups");
    fs::create_dir(&dir).unwrap();
    lab.start(1).await;
    lab.healthy().await;
    for _ in 0..50 {
        lab.node(1).kv().put("k", "v").await.unwrap();
    }
    let are_set_aside = async || {
        sleep(Duration::from_secs(30)).await;
        let names = rivven_cluster::disk::names(&dir).unwrap();
        let mut found: Vec<bool> = names.iter().map(|name| name.contains("other-history")).collect();
        found.sort_unstable();
        found
    };
    lab.config(1).backup.dir = Some(dir.clone());
    lab.restart(1).await;
    assert_eq!(are_set_aside().await, [false]);
    lab.restart(1).await;
    assert_eq!(are_set_aside().await, [false]);
    lab.swap_disk(1, Disk::empty()).await;
    assert_eq!(are_set_aside().await, [false, true]);
}
