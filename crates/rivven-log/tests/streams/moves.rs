//! Replicas that move to other nodes, and retention.

use std::{collections::BTreeMap, sync::atomic::Ordering::SeqCst, time::Duration};

use rivven_cluster::{
    NodeId,
    membership::{MemberChange, MemberOptions},
    topics::TopicChange,
};
use rivven_log::PartitionLog;
use tokio::time::{Instant, sleep, timeout};

use crate::nodes::{LogNodes, TIMEOUT, append, check, until};

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_an_emptied_node_moves_at_the_configured_rate_while_appends_continue() {
    let rig = LogNodes::start_with(4, |options| options.catch_up_bytes_per_second = 2 << 20).await;
    let log = rig.create(&[]).await;
    append(&log, 0..500).await;
    let [leader, ..] = rig.whole(500).await;
    let began = Instant::now();
    rig.any().partitions().set_weight(leader, Some(0)).await.unwrap();
    append(&log, 500..600).await;
    until("its files are deleted", || {
        rig.segments(leader).is_empty().then_some(())
    })
    .await;
    assert!(
        began.elapsed() > Duration::from_millis(1_500),
        "5 MB were not throttled"
    );
    assert!(!rig.whole(600).await.contains(&leader));
    check(&log, 0..600).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_a_removed_node_is_copied_to_another() {
    let mut rig = LogNodes::start(4).await;
    let log = rig.create(&[]).await;
    append(&log, 0..50).await;
    let [leader, asked, _] = rig.whole(50).await;
    let removed = rig.take(leader);
    let removal = async {
        let remove = || {
            let change = MemberChange::Remove { node: leader };
            rig.node(asked)
                .change_membership(change, MemberOptions::default())
        };
        // The fourth node may still be joining.
        while let Err(error) = remove().await {
            eprintln!("{error}");
            sleep(Duration::from_millis(200)).await;
        }
    };
    let (removal, ()) = tokio::join!(timeout(TIMEOUT, removal), append(&log, 50..100));
    removal.unwrap();
    assert!(!rig.whole(100).await.contains(&leader));
    removed.kill().await;
    check(&log, 0..100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_a_replaced_node_is_copied_to_its_new_disk() {
    let mut rig = LogNodes::plain(3).await;
    let (_, [kept, replaced]) = rig.create_on_two(0..10).await;
    rig.kill(replaced).await;
    std::fs::remove_dir_all(rig.store_dir(replaced)).unwrap();
    std::fs::remove_dir_all(rig.data_dir(replaced)).unwrap();
    rig.boot(replaced).await;
    let member = rig.node(kept);
    let replacement = async {
        let change = || MemberChange::Replace { node: replaced };
        while member
            .change_membership(change(), MemberOptions::default())
            .await
            .is_err()
        {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(TIMEOUT, replacement).await.unwrap();
    let holders = || Vec::from_iter((1..=3).filter(|node| *node != kept && !rig.segments(*node).is_empty()));
    until("there is a second copy", || holders().pop()).await;
    let map = member.partitions().assignments();
    assert_eq!(holders(), [replaced]);
    assert_eq!(
        map.topic("log")
            .unwrap()
            .partitions()
            .next()
            .unwrap()
            .replicas()
            .count(),
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_shortens_every_replica_and_a_returning_one_skips_what_is_gone() {
    let mut rig = LogNodes::start(3).await;
    let log = rig.create(&[("x-retention-bytes", "500000")]).await;
    append(&log, 0..10).await;
    let [_, away, _] = rig.whole(10).await;
    rig.stop(away).await;
    append(&log, 10..300).await;
    let is_short = |rig: &LogNodes| {
        rig.nodes()
            .keys()
            .all(|node| rig.replica(*node).is_some_and(|of| of.bytes < 900_000))
    };
    until("the replicas are short", || is_short(&rig).then_some(())).await;
    assert_eq!(
        log.follow(0).next().await.unwrap_err().code(),
        "offset-out-of-range"
    );

    rig.boot(away).await;
    rig.whole(300).await;
    assert!(rig.stores[&away].disk.written.load(SeqCst) < 900_000);
    let offsets = log.offsets().await.unwrap();
    assert!(offsets.start <= 250, "only {offsets:?} are left");
    check(&log, offsets).await;

    let change = TopicChange {
        settings: BTreeMap::from([("x-retention-ms".into(), Some("1".into()))]),
        ..TopicChange::default()
    };
    rig.any().partitions().change_topic("log", change).await.unwrap();
    let is_empty = |node| {
        rig.replica(node)
            .is_some_and(|replica| replica.offsets == (300..300))
    };
    until("all records have expired", || (1..=3).all(is_empty).then_some(())).await;
    check(&log, 300..300).await;
}

/// Appends 20 records, of which one follower has room for only 10. Returns the log and that follower.
async fn fill_the_disk_of_a_follower(rig: &LogNodes, rebuild_hold_ms: &str) -> (PartitionLog, NodeId) {
    let hold = BTreeMap::from([("rebuild-hold-ms".into(), Some(rebuild_hold_ms.into()))]);
    rig.any().partitions().configure(hold).await.unwrap();
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    let [_, full, _] = rig.whole(10).await;
    rig.stores[&full].disk.is_full.store(true, SeqCst);
    append(&log, 10..20).await;
    (log, full)
}

/// Provokes and resolves `store-nearly-full`.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_on_a_full_disk_is_rebuilt_on_another_node() {
    let rig = LogNodes::start(4).await;
    let (log, full) = fill_the_disk_of_a_follower(&rig, "1000").await;
    until("the status warns", || rig.problem("store-nearly-full")).await;
    assert!(!rig.whole(20).await.contains(&full));
    check(&log, 0..20).await;

    rig.stores[&full].disk.is_full.store(false, SeqCst);
    until("the warning ends", || {
        rig.problem("store-nearly-full").is_none().then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_failed_on_a_full_disk_returns_if_there_is_room_before_its_rebuild() {
    let rig = LogNodes::start(4).await;
    let (log, full) = fill_the_disk_of_a_follower(&rig, "600000").await;
    until("the full replica has failed", || {
        let map = rig.any().partitions().assignments();
        map.partition("log", 0)?.failed().find(|node| *node == full)
    })
    .await;

    rig.stores[&full].disk.is_full.store(false, SeqCst);
    assert!(rig.whole(20).await.contains(&full));
    check(&log, 0..20).await;
}

/// Provokes and resolves `retention-ignored`.
#[tokio::test(flavor = "multi_thread")]
async fn a_limit_that_was_ignored_is_named_and_deletes_nothing_until_a_checked_one_replaces_it() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[("x-retention-ms", "1s")]).await;
    append(&log, 0..10).await;
    let message = until("the status names it", || rig.problem("retention-ignored")).await;
    assert!(
        message.contains("topic change log --set retention-time="),
        "{message}"
    );
    sleep(Duration::from_millis(1_500)).await;
    check(&log, 0..10).await;

    let set = async |value: &str| {
        let settings = BTreeMap::from([("retention-time".into(), Some(value.into()))]);
        rig.any()
            .partitions()
            .change_topic(
                "log",
                TopicChange {
                    settings,
                    ..TopicChange::default()
                },
            )
            .await
    };
    for wrong in ["7", "7 days", "-1d"] {
        set(wrong).await.unwrap_err();
    }
    set("1s").await.unwrap();
    until("all have expired", || {
        rig.replica(1).filter(|of| of.offsets == (10..10))
    })
    .await;
    until("the finding ends", || {
        rig.problem("retention-ignored").is_none().then_some(())
    })
    .await;
}
