//! Disks that hang, are full or are damaged, on nodes that are healthy otherwise.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use cluster_rig::TIMEOUT;
use rivven_cluster::{HealthState, NodeId, Outcome, TopicSpec};
use rivven_log::LogClient;

use crate::nodes::{LogNodes, append, check, flip_a_bit, record, until};

async fn is_healthy(rig: &LogNodes, asked: NodeId) -> bool {
    rig.node(asked).health().await.state == HealthState::Healthy
}

fn fault(rig: &LogNodes) -> Option<String> {
    rig.problem("plane-cannot-serve")
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_continue_while_the_disk_of_a_follower_or_of_the_leader_hangs() {
    let rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    for (position, end) in [(1, 10), (0, 30)] {
        let nodes = rig.whole(end).await;
        let disk = &rig.stores[&nodes[position]].disk;
        disk.hangs.store(true, SeqCst);
        append(&log, end..end + 20).await;
        let has_left = || (!rig.in_sync().contains(&nodes[position])).then_some(());
        until("the hung replica is not in sync", has_left).await;
        assert!(!is_healthy(&rig, nodes[2]).await);
        disk.hangs.store(false, SeqCst);
    }
    rig.whole(50).await;
    check(&log, 0..50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_replicas_return_after_the_disks_of_both_followers_or_all_disks_have_hung() {
    let rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    for (first, end) in [(0, 0), (1, 10)] {
        let nodes = rig.whole(end).await;
        let disks = || nodes[first..].iter().map(|node| &rig.stores[node].disk);
        disks().for_each(|disk| disk.hangs.store(true, SeqCst));
        let heal = async {
            let failed = || {
                let map = rig.any().partitions().assignments();
                (map.partition("log", 0)?.failed().count() >= 2).then_some(())
            };
            until("two replicas have failed", failed).await;
            disks().for_each(|disk| disk.hangs.store(false, SeqCst));
        };
        tokio::join!(append(&log, end..end + 10), heal);
    }
    rig.whole(20).await;
    check(&log, 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_whose_disk_has_hung_takes_over_from_a_lost_leader_with_every_acknowledged_record() {
    let mut rig = LogNodes::start(3).await;
    rig.wait_for_level(10).await;
    let spec = TopicSpec::new(1).replication_factor(3);
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    let logs = LogClient::from(&rig.client).with_timeout(TIMEOUT);
    let log = logs.partition("log", 0).await.unwrap();
    append(&log, 0..10).await;
    let [leader, hung, stopped] = rig.whole(10).await;
    rig.stop(stopped).await;
    let disk = Arc::clone(&rig.stores[&hung].disk);
    disk.hangs.store(true, SeqCst);
    let is_suspended = || {
        let map = rig.any().partitions().assignments();
        map.partition("log", 0)?.suspended().eq([hung]).then_some(())
    };
    tokio::select! {
        Ok(offset) = log.append(record(10)) => panic!("one disk has acknowledged {offset:?}"),
        () = until("the hung replica is suspended", is_suspended) => {}
    }
    rig.kill(leader).await;
    disk.hangs.store(false, SeqCst);
    rig.boot(stopped).await;
    until("the others serve", || (rig.in_sync().len() == 2).then_some(())).await;
    assert!(log.offsets().await.unwrap().end >= 10);
    let read = log.read(0, usize::MAX, Duration::ZERO).await.unwrap();
    assert!((0..10).all(|offset| read.records.iter().any(|stored| stored.value == record(offset))));
}

/// Provokes and resolves `plane-impaired`.
#[tokio::test(flavor = "multi_thread")]
async fn full_disks_refuse_appends_and_lose_nothing() {
    let rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    let set_full = |node, is_full| rig.stores[&node].disk.is_full.store(is_full, SeqCst);
    append(&log, 0..10).await;
    let [leader, second, third] = rig.whole(10).await;

    set_full(third, true);
    append(&log, 10..20).await;
    let impaired = || rig.problem("plane-impaired");
    until("the follower names its disk", impaired).await;
    set_full(leader, true);
    let error = log.append("refused").await.unwrap_err();
    assert_eq!(
        (error.code(), error.outcome()),
        ("replica-disk-full", Outcome::NotDone)
    );
    check(&log, 0..20).await;

    set_full(leader, false);
    set_full(second, true);
    let error = log.append(record(20)).await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown, "{error}");
    assert!(error.to_string().contains("is full"), "{error}");
    assert_eq!(
        log.append("refused").await.unwrap_err().code(),
        "replica-disk-full"
    );
    assert_eq!(rig.any().health().await.state, HealthState::Unhealthy);
    assert_eq!(
        log.read(19, usize::MAX, Duration::ZERO)
            .await
            .unwrap()
            .records
            .len(),
        1
    );
    set_full(second, false);
    set_full(third, false);
    rig.whole(21).await;
    append(&log, 21..30).await;
    until("the problem is over", || impaired().is_none().then_some(())).await;
    check(&log, 0..30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_deletes_records_although_its_full_follower_cannot_catch_up() {
    let mut rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    let [first, leader, full] = rig.whole(10).await;
    rig.stores[&full].disk.is_full.store(true, SeqCst);
    append(&log, 10..20).await;
    let knows_commit = || rig.replica(leader).filter(|replica| replica.watermark == 20);
    until("the next leader knows what is committed", knows_commit).await;
    rig.stop(first).await;
    until("it leads alone", || (rig.in_sync() == [leader]).then_some(())).await;

    let log = rig.member_log().await;
    assert_eq!(log.deletable_offsets().await.unwrap(), 0..20);
    assert_eq!(log.offset_at_time_within(0..20, u64::MAX).await.unwrap(), 20);
    assert_eq!(log.delete_before(10).await.unwrap(), 10);
    let has_freed = |node| {
        rig.replica(node)
            .is_some_and(|replica| replica.offsets.start == 10)
    };
    until("both replicas are shorter", || {
        (has_freed(leader) && has_freed(full)).then_some(())
    })
    .await;
    assert_eq!(rig.in_sync(), [leader]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_at_its_limit_refuses_appends_and_deletes_nothing() {
    let rig = LogNodes::start_with(3, |options| options.max_bytes = Some(2_000_000)).await;
    let log = rig.create(&[]).await;
    append(&log, 0..200).await;
    let error = log.append("refused").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::NotDone);
    assert!(error.to_string().contains("records.max_size_mib"), "{error}");
    let names_limit = |message: &String| message.contains("`records.max_size_mib` is 1953 KiB");
    until("the status names it", || fault(&rig).filter(names_limit)).await;
    rig.whole(200).await;
    check(&log, 0..200).await;

    rig.member_log().await.delete_before(100).await.unwrap();
    let has_room = || rig.problem("store-nearly-full").is_none().then_some(());
    until("the warning ends", has_room).await;
    append(&log, 200..210).await;
    check(&log, 100..210).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_counts_against_the_limit_while_it_waits_for_its_sync() {
    let rig = LogNodes::start_with(3, |options| options.max_bytes = Some(200_000)).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    rig.whole(10).await;
    let set_hanging = |hangs| {
        rig.stores
            .values()
            .for_each(|store| store.disk.hangs.store(hangs, SeqCst))
    };
    set_hanging(true);
    let measured = async {
        until("a measurement has the write", || rig.problem("store-nearly-full")).await;
        set_hanging(false);
    };
    tokio::join!(append(&log, 10..20), measured);
    rig.whole(20).await;
    assert_eq!(
        log.append("refused").await.unwrap_err().outcome(),
        Outcome::NotDone
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_full_disk_gives_way_but_not_for_ever() {
    let rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    let set_full = |node, is_full| rig.stores[&node].disk.is_full.store(is_full, SeqCst);
    append(&log, 0..10).await;
    let [leader, other, _] = rig.whole(10).await;
    set_full(leader, true);
    append(&log, 10..20).await;
    until("it is not in sync", || {
        (!rig.in_sync().contains(&leader)).then_some(())
    })
    .await;
    assert!(!is_healthy(&rig, other).await);

    set_full(leader, false);
    rig.whole(20).await;
    (1..=3).for_each(|node| set_full(node, true));
    assert_eq!(
        log.append("refused").await.unwrap_err().code(),
        "replica-disk-full"
    );
    check(&log, 0..20).await;
}

/// Provokes and resolves `plane-cannot-serve`.
#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_is_unhealthy_while_its_only_disk_refuses_appends() {
    const UPKEEP: Duration = Duration::from_millis(200);
    let rig = LogNodes::start_with(1, |options| options.upkeep_interval = UPKEEP).await;
    let log = rig.create(&[]).await;
    rig.stores[&1].disk.is_full.store(true, SeqCst);
    log.append("refused").await.unwrap_err();
    // Longer than a refusal alone is reported.
    tokio::time::sleep(5 * UPKEEP).await;
    assert!(fault(&rig).unwrap().contains("is full"));
    assert_eq!(rig.any().health().await.state, HealthState::Unhealthy);
    rig.stores[&1].disk.is_full.store(false, SeqCst);
    append(&log, 0..10).await;
    until("the problem is over", || fault(&rig).is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_by_a_quota_is_reported_for_three_upkeeps_although_the_disk_has_room() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    append(&log, 0..1).await;
    rig.stores[&1].disk.exceeds_quota.store(true, SeqCst);
    let began = tokio::time::Instant::now();
    assert_eq!(
        log.append("refused").await.unwrap_err().code(),
        "replica-disk-full"
    );
    until("the problem is over", || fault(&rig).is_none().then_some(())).await;
    assert!(began.elapsed() >= 3 * rig.options.upkeep_interval);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_follower_keeps_its_replica_if_no_other_node_can_take_it() {
    let rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..10).await;
    let [_, _, full] = rig.whole(10).await;
    rig.stores[&full].disk.is_full.store(true, SeqCst);
    append(&log, 10..20).await;
    // Longer than a node waits before it gives up a replica.
    tokio::time::sleep(5 * rig.options.upkeep_interval).await;
    let map = rig.any().partitions().assignments();
    assert!(map.partition("log", 0).unwrap().failed().all(|node| node != full));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_nobody_reads_is_found_and_repaired_on_one_replica_after_the_other() {
    let rig = LogNodes::start_with(3, |options| {
        options.scrub_interval = Some(Duration::from_millis(300))
    })
    .await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    for (file, node) in rig.whole(100).await.into_iter().rev().enumerate() {
        let written = || rig.stores[&node].disk.written.load(SeqCst);
        let before = written();
        flip_a_bit(&rig.segments(node)[file]);
        until("it is copied again", || {
            (written() >= before + 1_000_000).then_some(())
        })
        .await;
        rig.whole(100).await;
    }
    check(&log, 0..100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_replica_fails_and_is_filled_again() {
    let mut rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    let [leader, ..] = rig.whole(100).await;
    let written = || rig.stores[&leader].disk.written.load(SeqCst);
    let before = written();
    flip_a_bit(&rig.segments(leader)[1]);
    check(&log, 0..100).await;
    until("it is copied again", || (written() >= 2 * before).then_some(())).await;

    let [_, follower, _] = rig.whole(100).await;
    rig.stop(follower).await;
    std::fs::remove_file(rig.segments(follower).pop().unwrap()).unwrap();
    rig.boot(follower).await;
    rig.whole(100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_copy_is_kept_and_serves_what_is_intact() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    let files = rig.segments(1);
    flip_a_bit(&files[0]);
    let error = log.read(0, 0, Duration::ZERO).await.unwrap_err();
    assert_eq!(error.code(), "replica-unreadable");
    assert!(
        error
            .to_string()
            .contains(files[0].file_name().unwrap().to_str().unwrap()),
        "{error}"
    );
    assert!(log.follow(10).next().await.unwrap().value == record(10));
    append(&log, 100..110).await;
    assert!(fault(&rig).unwrap().contains("log/0 cannot be read at offset 0"));
    assert!(!is_healthy(&rig, 1).await);
    flip_a_bit(&files[0]);
    until("the problem is over", || fault(&rig).is_none().then_some(())).await;
    check(&log, 0..110).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_of_the_files_that_hangs_is_not_begun_again() {
    let round = Duration::from_millis(50);
    let rig = LogNodes::start_with(1, |options| {
        (options.upkeep_interval, options.stall_limit) = (round, round)
    })
    .await;
    append(&rig.create(&[]).await, 0..1).await;
    let disk = &rig.stores[&1].disk;
    disk.hangs.store(true, SeqCst);
    until("a check hangs", || (disk.checking.load(SeqCst) > 0).then_some(())).await;
    tokio::time::sleep(10 * round).await;
    assert_eq!(disk.checking.load(SeqCst), 1);
}
