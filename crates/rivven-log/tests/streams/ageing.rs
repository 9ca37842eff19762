//! Things that must have an end.

use std::{assert_matches, path::Path, sync::atomic::Ordering, time::Duration};

use futures_util::future::try_join_all;
use rivven_cluster::{NodeId, TopicSpec, monitoring::unix_ms};
use rivven_log::{LogClient, LogError, PartitionLog, Sequence, SetAside};

use crate::nodes::{LogNodes, TIMEOUT, append, check, flip_a_bit_at, until};

/// Whether the checkpoint of a replica names no producer. It has 20 bytes then, and over 30 with one.
fn has_no_producer(rig: &LogNodes, node: NodeId, log: &PartitionLog) -> bool {
    let name = format!("{}-{}/checkpoint", log.topic_id().0, log.partition());
    std::fs::read(rig.store_dir(node).join(name)).is_ok_and(|bytes| bytes.len() < 30)
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_handles_go_on_after_they_were_forgotten_also_beside_new_ones_in_one_call() {
    let rig = LogNodes::start_as(1, true, |options| {
        options.producer_expiry = Duration::from_millis(300)
    })
    .await;
    let spec = TopicSpec::new(32).replication_factor(1);
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    let client = LogClient::from(&rig.client).with_timeout(TIMEOUT);
    let logs = client.partitions("log").await.unwrap();
    let idle = || logs.iter().step_by(2);
    for log in idle() {
        log.append("first").await.unwrap();
    }
    let are_forgotten = || idle().all(|log| has_no_producer(&rig, 1, log)).then_some(());
    until("the producers are forgotten", are_forgotten).await;
    let offsets = try_join_all(logs.iter().map(|log| log.append("second"))).await;
    assert_eq!(offsets.unwrap(), [1, 0].repeat(16));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_at_a_new_leader_that_has_forgotten_its_producer_is_not_stored() {
    let mut rig = LogNodes::start_with(3, |options| {
        options.producer_expiry = Duration::from_millis(300);
        options.lag_limit = TIMEOUT;
        options.stall_limit = TIMEOUT;
    })
    .await;
    let log = rig.create(&[]).await;
    let [leader, followers @ ..] = rig.whole(0).await;
    log.offsets().await.unwrap();
    rig.stores[&leader].disk.hangs.store(true, Ordering::SeqCst);
    let receipt = log.submit("once").await.unwrap();
    let have_forgotten = || {
        followers
            .iter()
            .all(|node| has_no_producer(&rig, *node, &log))
            .then_some(())
    };
    until("the followers have forgotten the producer", have_forgotten).await;
    let node = rig.take(leader);
    let answer = async {
        let answer = receipt.await;
        rig.stores[&leader].disk.hangs.store(false, Ordering::SeqCst);
        answer
    };
    let error = tokio::join!(node.kill(), answer).1.unwrap_err();
    assert!(
        error.code() == "unknown-outcome" && error.to_string().contains("forgotten"),
        "{error}"
    );
    assert_eq!(log.append("next").await.unwrap(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_first_batch_of_an_own_producer_is_never_stored_twice() {
    let rig = LogNodes::plain(1).await;
    let log = rig.create(&[]).await;
    let first = |producer| Sequence { producer, number: 0 };
    let sent_ms = unix_ms();
    // The first repeat stores the batch, and the second finds it.
    for _ in 0..2 {
        assert_eq!(log.repeat_numbered(first(1), ["once"], sent_ms).await.unwrap(), 0);
    }
    displace_producers(&log).await;
    let repeated = log.repeat_numbered(first(1), ["once"], sent_ms).await;
    assert_matches!(repeated, Err(LogError::ProducerForgotten));
    assert_eq!(log.offsets().await.unwrap(), 0..4_097);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_that_the_partition_has_forgotten_appends_only_what_is_missing() {
    let rig = LogNodes::plain(1).await;
    let source = rig.create(&[]).await;
    let spec = TopicSpec::new(1).replication_factor(1);
    rig.any().partitions().create_topic("copy", spec).await.unwrap();
    let client = LogClient::from(rig.any());
    let copy = client.partition("copy", 0).await.unwrap();
    let dir = rig.store_dir(1).join("0-0");
    let replay = async || {
        rivven_log::offline::replay(&dir, &client, "copy", true)
            .await
            .unwrap()
    };

    append(&source, 0..10).await;
    assert_eq!(replay().await, 10);
    displace_producers(&copy).await;
    append(&source, 10..20).await;
    // The first of these appends ten records, under another producer. The second finds that producer.
    for _ in 0..2 {
        assert_eq!(replay().await, 20);
        assert_eq!(copy.offsets().await.unwrap(), 0..20 + 4_096);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_replay_is_found_although_its_batches_are_dated_in_the_future() {
    let rig = LogNodes::plain(1).await;
    let log = rig.create(&[]).await;
    log.append("once").await.unwrap();
    // The layouts of the batch and of the file are those of `docs/formats/log.md`.
    let mut batch = log.read_batches(0, 1).await.unwrap()[0].bytes().to_vec();
    let next_month_ms = unix_ms() + 30 * 86_400_000;
    batch[24..32].copy_from_slice(&next_month_ms.to_le_bytes());
    let checksum = crc32c::crc32c(&batch[8..]);
    batch[4..8].copy_from_slice(&checksum.to_le_bytes());
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = b"rivven-log set-aside 1 0 0 0 1 1 log\n";
    std::fs::write(file.path(), [line.as_slice(), &batch].concat()).unwrap();
    let file = SetAside::open(file.path()).unwrap();
    let client = LogClient::from(rig.any());

    assert_eq!(file.replay(&client).await.unwrap(), 1);
    displace_producers(&log).await;
    assert_eq!(file.replay(&client).await.unwrap(), 1);
    assert_eq!(log.offsets().await.unwrap(), 0..2 + 4_096);
}

/// Appends one record for each of as many new producers as a partition remembers.
async fn displace_producers(log: &PartitionLog) {
    for wave in 0..16_u64 {
        let append = |index: u64| {
            let producer = 1_000 + wave * 256 + index;
            log.append_numbered(Sequence { producer, number: 0 }, ["other"])
        };
        try_join_all((0..256).map(append)).await.unwrap();
    }
}

fn any_file_has(path: &Path, text: &str) -> bool {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| any_file_has(&entry.path(), text)),
        Err(_) => std::fs::read(path).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text)),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_deleted_record_leaves_the_files_of_every_node() {
    let rig = LogNodes::plain(3).await;
    let log = rig.create(&[]).await;
    log.append("CUSTOMER").await.unwrap();
    append(&log, 1..21).await;
    let nodes = rig.whole(21).await;
    let holders = || nodes.map(|node| any_file_has(&rig.store_dir(node), "CUSTOMER"));
    assert_eq!(holders(), [true; 3]);
    rig.member_log().await.delete_before(1).await.unwrap();
    until("no file has the record", || {
        (holders() == [false; 3]).then_some(())
    })
    .await;
    check(&log, 1..21).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_resumes_after_a_crash_where_it_has_stopped() {
    let mut rig = LogNodes::start_as(1, true, |_| {}).await;
    append(&rig.create(&[]).await, 0..600).await;
    let checkpoint = rig.segments(1)[0].with_file_name("checkpoint");
    // The version, the start, and the end 600.
    let is_saved = || {
        std::fs::read(&checkpoint)
            .ok()
            .filter(|bytes| bytes.starts_with(&[1, 0, 216, 4]))
    };
    until("a start need not read the records", is_saved).await;
    rig.stop(1).await;
    rig.options.scrub_interval = Some(10 * TIMEOUT);
    rig.options.scrub_bytes_per_second = 500_000;
    rig.boot(1).await;
    let file = rig.store_dir(1).join("scrub");
    let place = || {
        std::fs::read_to_string(&file)
            .ok()?
            .trim()
            .strip_prefix("0-0 ")?
            .parse::<usize>()
            .ok()
    };
    until("the scrub is under way", || {
        place().filter(|offset| *offset >= 40)
    })
    .await;
    rig.kill(1).await;

    // A segment has three batches of ten records.
    let offset = place().unwrap();
    let segment = &rig.segments(1)[offset / 30];
    flip_a_bit_at(segment, (offset % 30 * 10_000 + 50_000) as u64);
    // At this rate only the first read of the pass can find it.
    rig.options.scrub_bytes_per_second = 1;
    rig.boot(1).await;
    let problem = until("the damage is found", || rig.problem("plane-cannot-serve")).await;
    assert!(problem.contains(&format!("at offset {offset} to")), "{problem}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_leaves_nothing_although_the_first_attempt_has_failed() {
    let rig = LogNodes::start(1).await;
    rig.create(&[]).await.append("CUSTOMER").await.unwrap();
    let store = &rig.stores[&1];
    store.disk.fails_next_deletion.store(true, Ordering::SeqCst);
    rig.any().partitions().delete_topic("log").await.unwrap();
    until("the files are gone", || {
        (!any_file_has(&rig.store_dir(1), "CUSTOMER")).then_some(())
    })
    .await;
    assert!(!store.disk.fails_next_deletion.load(Ordering::SeqCst));
    assert_eq!(store.observer.replicas(), []);
}
