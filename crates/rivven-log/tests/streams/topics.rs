//! Records with keys, producers and readers of whole topics, seeks and deletions.

use std::{assert_matches, collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use rivven_cluster::{Position, TopicSpec, hashring::key_partition, monitoring::unix_ms};
use rivven_log::{LogClient, LogError, NewRecord, Reader, Sequence};
use tokio::time::{Instant, sleep, timeout};

use crate::nodes::{LogNodes, TIMEOUT, append, check, until};

const PARTITIONS: u32 = 60;
const KEYS: u64 = 200;

fn numbered(number: u64) -> NewRecord {
    let record = NewRecord::new(number.to_string()).key(format!("key-{}", number % KEYS));
    record
        .header("twice", (2 * number).to_string())
        .producer_time_ms(number)
}

/// Reads the topic from its start, and checks that it has the records below `count`, once and in the order of each key.
async fn check_topic(client: &LogClient, count: u64) {
    let mut reader = Reader::default();
    let mut next = Vec::from_iter(0..KEYS);
    for log in client.partitions("log").await.unwrap() {
        reader.insert(&log, Position::EMPTY);
    }
    while next.iter().any(|number| *number < count) {
        let ((_, partition), fetched) = timeout(TIMEOUT, reader.next()).await.unwrap();
        for record in fetched.unwrap().records {
            let number = record.producer_time_ms.unwrap();
            let sent = numbered(number);
            let next = &mut next[usize::try_from(number % KEYS).unwrap()];
            assert_eq!(std::mem::replace(next, number + KEYS), number);
            assert_eq!(partition, key_partition(sent.key.as_ref().unwrap(), PARTITIONS));
            assert_eq!(
                (record.key, record.value, record.headers),
                (sent.key, sent.value, sent.headers)
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_of_a_key_stay_in_order_over_many_partitions_through_kills_of_one_node_and_of_all() {
    const COUNT: u64 = 6_000;
    let mut rig = LogNodes::plain(3).await;
    let spec = TopicSpec::new(PARTITIONS).setting("min-in-sync-replicas", "2");
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    let client = LogClient::from(&rig.client).with_timeout(TIMEOUT);
    let producer = client.producer("log").await.unwrap();
    let produce = async {
        for first in (0..COUNT).step_by(500) {
            let mut receipts = Vec::new();
            for number in first..first + 500 {
                receipts.push(producer.submit(numbered(number)).await.unwrap());
            }
            join_all(receipts)
                .await
                .into_iter()
                .for_each(|stored| _ = stored.unwrap());
        }
    };
    let kill = async {
        let stored = || {
            rig.stores[&2]
                .observer
                .replicas()
                .iter()
                .map(|of| of.offsets.end)
                .sum::<u64>()
        };
        until("a third is written", || (stored() > COUNT / 3).then_some(())).await;
        rig.kill(2).await;
        rig.boot(2).await;
    };
    tokio::join!(produce, kill, check_topic(&client, COUNT));
    let format = std::fs::read_to_string(rig.store_dir(1).join("format")).unwrap();
    assert_eq!(format, "rivven-log 2\n");

    rig.kill_all().await;
    rig.boot_all().await;
    check_topic(&client, COUNT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_overtakes_another_waits_for_it() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    let append = async |number, pause_ms| {
        sleep(Duration::from_millis(pause_ms)).await;
        log.append_numbered(Sequence { producer: 7, number }, ["record"])
            .await
    };
    assert_eq!(append(0, 0).await.unwrap(), 0);
    let (third, second) = tokio::join!(append(2, 0), append(1, 20));
    assert_eq!((second.unwrap(), third.unwrap()), (1, 2));
    assert_matches!(append(4, 0).await, Err(LogError::OutOfSequence { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seek_finds_the_first_record_of_a_time() {
    let rig = LogNodes::start(1).await;
    let log = rig.create(&[]).await;
    assert_eq!(log.offset_at_time(0).await.unwrap(), 0);
    for first in 0..12 {
        log.append_all((0..=first % 3).map(|_| "record")).await.unwrap();
        sleep(Duration::from_millis(first % 2 * 3)).await;
    }
    let records = log.read(0, usize::MAX, Duration::ZERO).await.unwrap().records;
    for time_ms in records
        .iter()
        .flat_map(|record| [record.time_ms, record.time_ms + 1])
        .chain([0, unix_ms() + 9_000])
    {
        let expected = records.partition_point(|record| record.time_ms < time_ms);
        assert_eq!(log.offset_at_time(time_ms).await.unwrap(), expected as u64);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_records_stay_gone_under_the_next_leader_and_free_their_space() {
    let mut rig = LogNodes::start(3).await;
    let log = rig.create(&[]).await;
    append(&log, 0..100).await;
    assert_eq!(
        log.delete_before(1).await.unwrap_err().code(),
        "topic-not-granted"
    );
    let member = rig.member_log().await;
    assert_eq!(
        member.delete_before(101).await.unwrap_err().code(),
        "offset-out-of-range"
    );
    // The middle of a batch, and then an offset that is gone already.
    assert_eq!(
        (
            member.delete_before(75).await.unwrap(),
            member.delete_before(5).await.unwrap()
        ),
        (75, 75)
    );
    let [leader, ..] = rig.whole(100).await;
    rig.kill(leader).await;
    check(&log, 75..100).await;
    assert_eq!(
        log.follow(74).next().await.unwrap_err().code(),
        "offset-out-of-range"
    );
    assert_eq!(log.offset_at_time(0).await.unwrap(), 75);

    rig.boot(leader).await;
    let is_short = |node| rig.replica(node).is_some_and(|of| of.bytes < 600_000);
    until("all replicas are short", || (1..=3).all(is_short).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_beyond_its_quota_is_slowed_down_and_a_node_is_not() {
    let rig = LogNodes::start(1).await;
    let quota = BTreeMap::from([("client-appends-per-second".into(), Some("100kB".into()))]);
    rig.any().partitions().configure(quota).await.unwrap();
    let log = rig.create(&[]).await;
    let began = Instant::now();
    append(&log, 0..30).await;
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
    append(
        &LogClient::from(rig.any()).partition("log", 0).await.unwrap(),
        30..1_000,
    )
    .await;
    assert!(began.elapsed() < TIMEOUT);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_partition_leads_without_its_last_records_after_a_crash_and_the_removal_of_the_journal() {
    let mut rig = LogNodes::start_as(1, true, |options| options.upkeep_interval = TIMEOUT).await;
    let spec = TopicSpec::new(PARTITIONS).replication_factor(1);
    rig.any().partitions().create_topic("log", spec).await.unwrap();
    let producer = LogClient::from(&rig.client)
        .with_timeout(TIMEOUT)
        .producer("log")
        .await
        .unwrap();
    while !rig.store_dir(1).join("journal").exists() {
        let sent = join_all((0..KEYS).map(|number| producer.send(numbered(number)))).await;
        sent.into_iter().for_each(|stored| _ = stored.unwrap());
    }
    rig.kill_all().await;
    std::fs::remove_dir_all(rig.store_dir(1).join("journal")).unwrap();
    rig.boot_all().await;
    let all_wait = || {
        let map = rig.any().partitions().assignments();
        let waits = |number| {
            map.partition("log", number)
                .is_some_and(|of| of.leader().is_none() && of.lacking().count() == 1)
        };
        (0..PARTITIONS).all(waits).then_some(())
    };
    until("all partitions wait for their records", all_wait).await;
}
