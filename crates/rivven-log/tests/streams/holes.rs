//! Damage on several replicas costs only the records that none of them has.

use std::{fs, path::Path, time::Duration};

use rivven_cluster::{Cluster, HealthState, topics::TopicChange};
use rivven_log::SetAside;

use crate::nodes::{LogNodes, append, check, flip_a_bit, record, until};

/// Whether the segments of a node hold the record of `offset` intact.
fn has(rig: &LogNodes, node: u64, offset: u64) -> bool {
    let record = String::from_utf8(record(offset).to_vec()).unwrap();
    let files = rig.segments(node).into_iter().flat_map(fs::read);
    files
        .into_iter()
        .any(|bytes| String::from_utf8_lossy(&bytes).contains(&record))
}

/// Changes the setting as the `message` about a hole says.
async fn accept_loss(rig: &LogNodes, message: &str) {
    let setting = message.rsplit_once("--set ").unwrap().1.trim_end_matches('`');
    let (key, value) = setting.split_once('=').unwrap();
    let settings = [(key.to_owned(), Some(value.to_owned()))].into();
    let change = TopicChange {
        settings,
        ..TopicChange::default()
    };
    rig.any().partitions().change_topic("log", change).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_is_truncated_although_the_record_before_the_cut_is_damaged() {
    let truncate = async |is_lost: bool| {
        let mut rig = LogNodes::start_as(3, true, |_| {}).await;
        let (log, [behind, best]) = rig.create_on_two(0..10).await;
        rig.stop(behind).await;
        append(&log, 10..20).await;
        rig.stop(best).await;
        rig.elect_on_return(behind).await;
        log.append("new").await.unwrap();
        flip_a_bit(&rig.segments(best)[0]);
        if is_lost {
            flip_a_bit(&rig.segments(behind)[0]);
        }
        rig.boot(best).await;
        if is_lost {
            let message = until("the hole is reported", || rig.problem("plane-cannot-serve")).await;
            accept_loss(&rig, &message).await;
        }
        let has_followed = || rig.replica(best).filter(|of| of.offsets.end == 11);
        until("the replica has followed", has_followed).await;
        let files = SetAside::list(&rig.store_dir(best)).unwrap();
        assert_eq!(files[0].to_string(), "offsets 10 to 19 of log/0");
        assert_eq!(has(&rig, best, 4), !is_lost);
    };
    tokio::join!(truncate(false), truncate(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_fails_no_replica_while_a_node_serves_no_log_yet() {
    let mut rig = LogNodes::plain(3).await;
    append(&rig.create(&[]).await, 0..100).await;
    let [leader, follower, starting] = rig.whole(100).await;
    rig.stop(starting).await;
    let starting = Cluster::start(rig.config(starting)).await.unwrap();
    starting.wait_ready(crate::nodes::TIMEOUT).await.unwrap();
    [leader, follower]
        .iter()
        .for_each(|node| flip_a_bit(&rig.segments(*node)[1]));
    let problems = || rig.node(follower).status().problems;
    let is_reported = || {
        problems()
            .into_iter()
            .find(|problem| ["plane-impaired", "replica-failed"].contains(&problem.code.as_str()))
    };
    assert_eq!(
        until("the damage is reported", is_reported).await.code,
        "plane-impaired"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_in_different_places_of_all_replicas_is_mended_in_place() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    rig.whole(100).await;
    until("the checkpoints are saved", || {
        (1..=3)
            .all(|node| rig.replica(node).is_some_and(|of| of.watermark == 100))
            .then_some(())
    })
    .await;
    rig.stop_all().await;
    fs::remove_file(&rig.segments(1)[0]).unwrap();
    flip_a_bit(&rig.segments(2)[1]);
    flip_a_bit(&rig.segments(3)[2]);
    assert!(!has(&rig, 1, 4) && !has(&rig, 2, 34) && !has(&rig, 3, 64));
    rig.boot_all().await;
    append(&log, 100..110).await;
    check(&log, 0..110).await;
    let is_mended =
        || (has(&rig, 1, 4) && has(&rig, 1, 29) && has(&rig, 2, 34) && has(&rig, 3, 64)).then_some(());
    until("each replica has all records", is_mended).await;
    rig.whole(110).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_hole_is_mended_although_no_replica_has_its_beginning() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    rig.whole(100).await;
    rig.stop_all().await;
    fs::remove_file(&rig.segments(1)[1]).unwrap();
    fs::write(&rig.segments(2)[1], "").unwrap();
    flip_a_bit(&rig.segments(3)[1]);
    rig.boot_all().await;
    let is_mended = || {
        (1..=3)
            .all(|node| has(&rig, node, 40) && has(&rig, node, 59))
            .then_some(())
    };
    until("each replica has the end", is_mended).await;
    let lost = || {
        rig.problem("plane-cannot-serve")
            .filter(|message| message.contains("offset 30 to 39"))
    };
    until("only the beginning is reported", lost).await;
    assert!(log.follow(40).next().await.unwrap().value == record(40));
}

#[tokio::test(flavor = "multi_thread")]
async fn salvaged_replicas_get_their_damaged_records_from_each_other() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    let [leader, ..] = rig.whole(100).await;
    rig.stop_all().await;
    for (node, segment) in (1..=3).zip(rig.segments(leader)) {
        let files = rig.store_dir(node).join("0-0");
        flip_a_bit(&files.join(segment.file_name().unwrap()));
        fs::remove_file(files.join("state")).unwrap();
        let (salvaged, _) = rivven_log::offline::salvage(&rig.store_dir(node), (log.topic_id(), 0)).unwrap();
        assert_eq!((salvaged.offsets, salvaged.damaged.len()), (0..100, 1));
    }
    rig.boot_all().await;
    check(&log, 0..100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_no_replica_has_are_reported_until_their_loss_is_accepted() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    let [_, follower, _] = rig.whole(100).await;
    rig.stop(follower).await;
    fs::remove_dir_all(rig.store_dir(follower)).unwrap();
    rig.nodes()
        .keys()
        .for_each(|node| flip_a_bit(&rig.segments(*node)[1]));
    rig.boot(follower).await;

    let message = until("the hole is reported", || rig.problem("plane-cannot-serve")).await;
    assert!(
        message.contains("log/0 cannot be read at offset 30 to 39"),
        "{message}"
    );
    assert_eq!(rig.any().health().await.state, HealthState::Unhealthy);
    append(&log, 100..110).await;
    let unreadable = async || {
        let error = log.read(35, 0, Duration::ZERO).await.unwrap_err();
        assert_eq!(error.code(), "replica-unreadable");
        assert!(error.to_string().contains("offsets 30 to 39"), "{error}");
        assert!(log.follow(40).next().await.unwrap().value == record(40));
    };
    unreadable().await;

    accept_loss(&rig, &message).await;
    rig.whole(110).await;
    let is_over = || {
        rig.problem("plane-cannot-serve")
            .or(rig.problem("plane-impaired"))
            .is_none()
            .then_some(())
    };
    until("the problem is over", is_over).await;

    // The new replica serves no records in place of the lost ones.
    let others: Vec<_> = rig
        .nodes()
        .keys()
        .copied()
        .filter(|node| *node != follower)
        .collect();
    for node in others {
        rig.stop(node).await;
        rig.boot(node).await;
        rig.whole(110).await;
    }
    rig.node(follower)
        .wait_ready(crate::nodes::TIMEOUT)
        .await
        .unwrap();
    unreadable().await;
    let before = log.read(20, usize::MAX, Duration::ZERO).await.unwrap().records;
    assert_eq!(before.last().unwrap().offset, 29);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_cannot_be_opened_is_kept_while_the_leader_has_a_hole() {
    let mut rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    let [_, follower, _] = rig.whole(100).await;
    rig.stop(follower).await;
    fs::remove_file(rig.segments(follower)[0].with_file_name("state")).unwrap();
    let damaged: Vec<_> = rig
        .nodes()
        .keys()
        .map(|node| rig.segments(*node).remove(1))
        .collect();
    damaged.iter().for_each(|file| flip_a_bit(file));
    rig.boot(follower).await;
    until("the replica has failed", || rig.problem("replica-failed")).await;
    // Its first repair comes after a second.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(has(&rig, follower, 34), "the only intact copy is gone");
    flip_a_bit(&damaged[0]);
    rig.whole(100).await;
    check(&log, 0..100).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_stops_at_a_hole_and_continues_with_another_copy() {
    let rig = LogNodes::plain(3).await;
    append(&rig.create(&[]).await, 0..100).await;
    rig.whole(100).await;
    // The node would mend its own files.
    let damaged = rig.path().join("0-0");
    let intact = rig.store_dir(2).join("0-0");
    let copy_with_damage_in = |segment: usize| {
        fs::create_dir_all(&damaged).unwrap();
        for file in fs::read_dir(&intact).unwrap().flatten() {
            // A checkpoint is replaced through a file that exists only for a moment.
            drop(fs::copy(file.path(), damaged.join(file.file_name())));
        }
        flip_a_bit(&damaged.join(rig.segments(2)[segment].file_name().unwrap()));
    };
    let client = rivven_log::LogClient::from(rig.any());
    let spec = rivven_cluster::TopicSpec::new(1);
    let replay = async |dir: &Path, topic, skips_holes| {
        rig.any()
            .partitions()
            .ensure_topic(topic, spec.clone())
            .await
            .unwrap();
        rivven_log::offline::replay(dir, &client, topic, skips_holes).await
    };
    for (segment, offsets) in [(0, "0 to 9"), (1, "30 to 39"), (3, "90 to 99")] {
        copy_with_damage_in(segment);
        let error = replay(&damaged, "whole", false).await.unwrap_err().to_string();
        assert!(error.contains(&format!("lacks the offsets {offsets}")), "{error}");
    }
    fs::remove_file(damaged.join("state")).unwrap();
    let error = replay(&damaged, "whole", false).await.unwrap_err().to_string();
    assert!(error.contains("may lack offsets from 90 on"), "{error}");
    assert_eq!(replay(&intact, "whole", false).await.unwrap(), 100);
    check(&client.partition("whole", 0).await.unwrap(), 0..100).await;
    copy_with_damage_in(1);
    assert_eq!(replay(&damaged, "rest", true).await.unwrap(), 90);
}
