//! Consumers on real nodes, with sockets, certificates and files.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "helpers of tests fail by panicking"
)]

use std::{collections::BTreeSet, ops::Range, time::Duration};

use cluster_rig::{Rig, TIMEOUT};
use futures_util::future::join_all;
use rivven_cluster::{
    Client, Profile, Singleton, TopicSpec, monitoring::unix_ms, topics::TopicChange, transport::TaskGroup,
};
use rivven_consumer::{
    BatchConsumer, Consumer, ConsumerOptions, Delivery, Event, Message, OutOfRange, StartAt,
};
use rivven_group::{Groups, PartitionId};
use rivven_log::{Log, LogClient, LogOptions, NewRecord, SegmentStore};
use tokio::time::{sleep, timeout};

/// Nodes with records and groups, and a client of their topic `orders`.
struct Shop {
    rig: Rig,
    coordinators: Vec<Singleton>,
    client: Client,
}

impl Shop {
    async fn start(count: u16, partitions: u32) -> Self {
        let mut rig = Rig::new(count.into());
        // A busy machine would not renew the short leases of the local profile in time.
        rig.configure(|config| config.profile = Profile::Lan);
        let mut coordinators = Vec::new();
        for node in rig.founders() {
            let store = SegmentStore::open(rig.path().join(format!("records-{node}"))).unwrap();
            let log = Log::open(store, LogOptions::default()).unwrap();
            rig.boot_with(node, log).await;
            coordinators.push(rivven_group::serve(rig.node(node)).unwrap());
        }
        rig.wait_ready().await;
        let spec = TopicSpec::new(partitions).replication_factor(count);
        rig.node(1)
            .partitions()
            .create_topic("orders", spec)
            .await
            .unwrap();
        let client = rig.client().await;
        Self {
            rig,
            coordinators,
            client,
        }
    }

    /// Appends each number as the key and the value of a record.
    async fn produce(&self, numbers: Range<u64>) {
        let producer = LogClient::from(&self.client)
            .with_timeout(TIMEOUT)
            .producer("orders")
            .await
            .unwrap();
        let mut receipts = Vec::new();
        for text in numbers.map(|number| number.to_string()) {
            receipts.push(
                producer
                    .submit(NewRecord::new(text.clone()).key(text))
                    .await
                    .unwrap(),
            );
        }
        join_all(receipts)
            .await
            .into_iter()
            .for_each(|stored| _ = stored.unwrap());
    }

    /// Adds partitions to `orders`, and waits until the client knows them.
    async fn grow(&self, partitions: u32) {
        let change = TopicChange {
            partitions: Some(partitions),
            ..TopicChange::default()
        };
        let topics = self.rig.node(1).partitions();
        topics.change_topic("orders", change).await.unwrap();
        let logs = LogClient::from(&self.client);
        logs.partition("orders", partitions - 1).await.unwrap();
    }

    async fn join(&self, group: &str, change: impl FnOnce(&mut ConsumerOptions)) -> Consumer {
        let mut options = ConsumerOptions::default();
        change(&mut options);
        Consumer::join(&self.client, group, ["orders"], options)
            .await
            .unwrap()
    }
}

fn number(message: &Message) -> u64 {
    String::from_utf8_lossy(&message.record.value).parse().unwrap()
}

async fn next(consumer: &mut Consumer) -> u64 {
    number(&timeout(TIMEOUT, consumer.next()).await.unwrap().unwrap())
}

async fn next_numbers(consumer: &mut Consumer, count: usize) -> Vec<u64> {
    let mut numbers = Vec::new();
    for _ in 0..count {
        let message = timeout(TIMEOUT, consumer.next()).await;
        let message = message.unwrap_or_else(|_| unreachable!("records are missing beside {numbers:?}"));
        numbers.push(number(&message.unwrap()));
    }
    numbers.sort_unstable();
    numbers
}

/// Lets `consumer`, which has no record to read, commit its start in each partition.
async fn commit_starts(shop: &Shop, consumer: &mut Consumer, group: &str, partitions: usize) {
    let group = Groups::from(&shop.client).group(group).unwrap();
    let committed = async {
        while group.offsets().await.unwrap().len() < partitions {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        message = consumer.next() => unreachable!("{message:?} is older than the group"),
        committed = timeout(TIMEOUT, committed) => committed.unwrap(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_younger_than_the_group_is_read_from_its_beginning() {
    let shop = Shop::start(1, 2).await;
    shop.produce(0..10).await;
    let latest = |options: &mut ConsumerOptions| options.start = StartAt::Latest;
    let mut running = shop.join("running", latest).await;
    commit_starts(&shop, &mut running, "running", 2).await;
    for group in ["stopped", "timed"] {
        let mut consumer = shop.join(group, latest).await;
        commit_starts(&shop, &mut consumer, group, 2).await;
        consumer.close().await.unwrap();
    }
    // A group that release 0.1.3 has stored has only offsets.
    let mut ends = Vec::new();
    for log in LogClient::from(&shop.client).partitions("orders").await.unwrap() {
        let end = log.offsets().await.unwrap().end;
        ends.push((PartitionId::of(log.topic_id(), log.partition()), end.into()));
    }
    let earlier = Groups::from(&shop.client).group("earlier").unwrap();
    earlier.reset(&ends).await.unwrap();

    shop.grow(5).await;
    shop.produce(10..50).await;
    let now = StartAt::TimeMs(unix_ms() + 1);
    for mut consumer in [
        running,
        shop.join("stopped", latest).await,
        shop.join("timed", |options| options.start = now).await,
        shop.join("earlier", latest).await,
    ] {
        assert_eq!(next_numbers(&mut consumer, 40).await, Vec::from_iter(10..50));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_created_again_is_read_from_its_beginning() {
    let shop = Shop::start(1, 1).await;
    let latest = |options: &mut ConsumerOptions| options.start = StartAt::Latest;
    shop.join("billing", latest).await.close().await.unwrap();
    let deleted = shop.client.topic_id("orders").await.unwrap();
    let topics = shop.rig.node(1).partitions();
    topics.delete_topic("orders").await.unwrap();
    let spec = TopicSpec::new(1).replication_factor(1);
    topics.create_topic("orders", spec).await.unwrap();
    while !shop.client.topic_id("orders").await.is_ok_and(|id| id != deleted) {
        sleep(Duration::from_millis(20)).await;
    }
    shop.produce(0..3).await;
    let mut consumer = shop.join("billing", latest).await;
    assert_eq!(next_numbers(&mut consumer, 3).await, [0, 1, 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_is_older_than_the_group_begins_at_the_start_although_others_have_offsets() {
    let shop = Shop::start(1, 2).await;
    shop.produce(0..20).await;
    let latest = |options: &mut ConsumerOptions| options.start = StartAt::Latest;
    shop.join("billing", latest).await.leave().await.unwrap();
    let log = LogClient::from(&shop.client)
        .partition("orders", 0)
        .await
        .unwrap();
    let end = log.offsets().await.unwrap().end;
    let group = Groups::from(&shop.client).group("billing").unwrap();
    let offset = (PartitionId::of(log.topic_id(), 0), end.into());
    group.reset(&[offset]).await.unwrap();
    commit_starts(&shop, &mut shop.join("billing", latest).await, "billing", 2).await;
    let offsets = group.offsets().await.unwrap();
    assert_eq!(offsets.values().map(|offset| offset.position).sum::<u64>(), 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_consumer_gets_the_unfinished_record_after_a_close_and_after_a_drop() {
    let shop = Shop::start(1, 1).await;
    shop.produce(0..10).await;
    let mut first = shop.join("billing", |_| {}).await;
    assert_eq!(next_numbers(&mut first, 3).await, [0, 1, 2]);
    first.close().await.unwrap();

    let mut second = shop
        .join("billing", |options| options.commit_interval = TIMEOUT)
        .await;
    assert_eq!(next(&mut second).await, 2);
    second.commit().await.unwrap();
    assert_eq!(next(&mut second).await, 3);
    drop(second);
    assert_eq!(next(&mut shop.join("billing", |_| {}).await).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_ends_without_an_error_while_no_coordinator_runs() {
    let mut shop = Shop::start(1, 1).await;
    shop.produce(0..10).await;
    let mut closing = shop.join("billing", |_| {}).await;
    let leaving = shop.join("audit", |_| {}).await;
    assert_eq!(next_numbers(&mut closing, 2).await, [0, 1]);
    shop.coordinators.remove(0).stop().await;
    tokio::try_join!(closing.close(), leaving.leave()).unwrap();
    let group = Groups::from(&shop.client).group("billing").unwrap();
    let offsets = group.offsets().await.unwrap();
    assert_eq!(
        Vec::from_iter(offsets.values().map(|offset| offset.position)),
        [1]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_were_deleted_unread_are_reported_or_skipped_as_the_policy_says() {
    let shop = Shop::start(1, 1).await;
    shop.produce(0..10).await;
    for group in ["earliest", "latest"] {
        let mut consumer = shop.join(group, |_| {}).await;
        assert_eq!(next_numbers(&mut consumer, 2).await, [0, 1]);
        consumer.close().await.unwrap();
    }
    let log = LogClient::from(shop.rig.node(1))
        .partition("orders", 0)
        .await
        .unwrap();
    log.delete_before(5).await.unwrap();

    let mut failing = shop.join("earliest", |_| {}).await;
    for _ in 0..2 {
        assert_eq!(
            timeout(TIMEOUT, failing.next())
                .await
                .unwrap()
                .unwrap_err()
                .code(),
            "offset-out-of-range"
        );
    }
    failing.close().await.unwrap();
    assert_eq!(
        next(
            &mut shop
                .join("earliest", |options| options.out_of_range = OutOfRange::Earliest)
                .await
        )
        .await,
        5
    );

    let skipping = shop
        .join("latest", |options| options.out_of_range = OutOfRange::Latest)
        .await;
    for mut consumer in [
        skipping,
        shop.join("new", |options| options.start = StartAt::Latest).await,
    ] {
        let end = log.offsets().await.unwrap().end;
        let produce = async {
            for number in end..=u64::MAX {
                shop.produce(number..number + 1).await;
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            first = next(&mut consumer) => assert!(first >= end, "{first} is below {end}"),
            () = produce => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_partitions_of_a_consumer_that_hangs_move_to_another() {
    let shop = Shop::start(1, 1).await;
    shop.produce(0..10).await;
    let mut hung = shop
        .join("billing", |options| {
            options.progress_timeout = Duration::from_secs(2)
        })
        .await;
    assert_eq!(next(&mut hung).await, 0);
    assert_eq!(next(&mut shop.join("billing", |_| {}).await).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_consumers_share_all_records_through_the_death_of_a_node() {
    let shop = Shop::start(3, 8).await;
    let mut ann = shop.join("billing", |_| {}).await;
    let mut bob = shop.join("billing", |_| {}).await;
    let produce = async {
        shop.produce(0..500).await;
        shop.rig.node(1).kill().await;
        shop.produce(500..1_000).await;
    };
    let consume = async {
        let mut seen = BTreeSet::new();
        let mut readers = BTreeSet::new();
        while seen.len() < 1_000 {
            let (reader, message) = tokio::select! {
                message = ann.next() => ("ann", message),
                message = bob.next() => ("bob", message),
            };
            seen.insert(number(&message.unwrap()));
            readers.insert(reader);
        }
        readers.len()
    };
    let ((), readers) = tokio::join!(produce, timeout(TIMEOUT, consume));
    assert_eq!(readers.unwrap(), 2);
}

async fn join_for_batches(shop: &Shop, max_unacknowledged: usize) -> BatchConsumer {
    let mut options = ConsumerOptions::default();
    options.max_unacknowledged = max_unacknowledged;
    BatchConsumer::join(&shop.client, "batches", ["orders"], options)
        .await
        .unwrap()
}

async fn take(consumer: &mut BatchConsumer, count: usize) -> Vec<Delivery> {
    let mut all = Vec::new();
    while all.len() < count {
        if let Event::Records(batch) = timeout(TIMEOUT, consumer.next(count - all.len()))
            .await
            .unwrap()
            .unwrap()
        {
            all.extend(batch);
        }
    }
    all
}

async fn assert_quiet(consumer: &mut BatchConsumer) {
    let event = timeout(Duration::from_millis(200), consumer.next(1)).await;
    assert!(event.is_err(), "{event:?}");
}

fn offsets(batch: &[Delivery]) -> Vec<u64> {
    batch.iter().map(|delivery| delivery.record.offset).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn batches_are_bounded_repeated_if_dropped_and_committed_only_as_far_as_acknowledged() {
    let shop = Shop::start(1, 1).await;
    shop.produce(0..20).await;
    let mut consumer = join_for_batches(&shop, 4).await;
    let mut batch = take(&mut consumer, 4).await;
    let partition = batch[0].partition().clone();
    batch.drain(1..).for_each(Delivery::ack);
    assert_quiet(&mut consumer).await;
    batch.remove(0).ack();
    assert_eq!(offsets(&take(&mut consumer, 2).await), [4, 5]);
    let again = take(&mut consumer, 2).await;
    assert_eq!(offsets(&again), [4, 5]);

    consumer.pause(&partition);
    assert!(consumer.seek(&partition, 10));
    drop(again);
    assert_quiet(&mut consumer).await;
    consumer.resume(&partition);
    let mut batch = take(&mut consumer, 3).await;
    let _buffered = batch.remove(1);
    batch.into_iter().for_each(Delivery::ack);
    consumer.close().await.unwrap();

    let mut successor = join_for_batches(&shop, 4).await;
    assert_eq!(offsets(&take(&mut successor, 2).await), [11, 12]);
    assert!(!successor.seek(&partition, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_partition_moves_only_after_its_buffer_is_acknowledged() {
    let shop = Shop::start(1, 2).await;
    shop.produce(0..20).await;
    let mut first = join_for_batches(&shop, 100).await;
    let buffer = take(&mut first, 20).await;
    let mut second = join_for_batches(&shop, 100).await;
    let Event::Revoked(moving) = timeout(TIMEOUT, first.next(1)).await.unwrap().unwrap() else {
        panic!("the revocation was not announced");
    };
    tokio::join!(assert_quiet(&mut first), assert_quiet(&mut second));
    buffer.into_iter().for_each(Delivery::ack);
    let end = moving.log().append("next").await.unwrap();
    tokio::select! {
        event = first.next(1) => panic!("{event:?}"),
        batch = take(&mut second, 1) => assert_eq!(offsets(&batch), [end]),
    }
    assert!(!first.partitions().contains(&moving));
}

#[tokio::test(flavor = "current_thread")]
async fn a_backlog_of_records_does_not_hold_up_the_other_tasks_of_the_thread() {
    let shop = Shop::start(1, 1).await;
    shop.produce(0..60).await;
    let mut consumer = shop.join("busy", |_| {}).await;
    next(&mut consumer).await;
    // It stands for the task that sends the heartbeats.
    let tasks = TaskGroup::current();
    let other = tasks.spawn(async {});
    let mut before_other = 0;
    while !other.is_finished() && before_other < 50 {
        #[expect(clippy::disallowed_methods, reason = "stands for work on a record")]
        std::thread::sleep(Duration::from_millis(5));
        next(&mut consumer).await;
        before_other += 1;
    }
    assert!(
        before_other < 10,
        "the task has waited for {before_other} records"
    );
}
