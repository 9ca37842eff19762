//! Bursts of large writes to an idle cluster, whose flow control begins with its smallest window.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "written like a program of a user, which fails by panicking"
)]

use std::assert_matches;

use std::{io, time::Duration};

use futures_util::future::try_join_all;
use rivven_cluster::{Client, Cluster, Profile, TopicSpec};
use rivven_log::{Log, LogClient, LogError, LogOptions, PartitionLog, SegmentStore, Sequence};
use rivven_sim::{Node, World, run};
use rivven_transport::LinkProfile;
use tokio::time::{Instant, sleep};

/// Time without writes, which is longer than the period of every flow control.
const PAUSE: Duration = Duration::from_secs(4);

/// Time limit of a burst on fast links: half of the time for which a batch waits for an earlier one.
const PROMPT: Duration = Duration::from_millis(250);

async fn start(node: Node) -> io::Result<Cluster> {
    let log = Log::open(SegmentStore::open(node.dir())?, LogOptions::default())?;
    let started = Cluster::start_with(node.config(), log).await;
    started.map_err(io::Error::other)
}

/// Starts three nodes with one partition, and lets them rest after its first record.
async fn idle_partition(world: &World) -> (Client, PartitionLog) {
    world.set_profile(Profile::default());
    let nodes = world.cluster(3, start).await;
    let spec = TopicSpec::new(1).replication_factor(3);
    let partitions = nodes[0].cluster().unwrap().partitions();
    partitions.create_topic("log", spec).await.unwrap();
    let client = world.client().await;
    let log = LogClient::from(&client).partition("log", 0).await.unwrap();
    log.append("first").await.unwrap();
    link_nodes(world, 125_000_000);
    sleep(PAUSE).await;
    (client, log)
}

/// Sets the bandwidth between the nodes. Without a limit, each batch would be committed before the next arrives.
fn link_nodes(world: &World, bytes_per_second: u64) {
    for (from, to) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        let link = LinkProfile {
            bandwidth: Some(bytes_per_second),
            ..LinkProfile::default()
        };
        world.network().link(from, to, link);
    }
}

/// Appends batch `number` of one producer, which is a single record.
async fn append_batch(log: &PartitionLog, number: u64, bytes: usize) -> Result<u64, LogError> {
    let sequence = Sequence { producer: 7, number };
    log.append_numbered(sequence, [vec![7; bytes]]).await
}

#[test]
fn a_burst_of_records_after_a_pause_does_not_stall() {
    run(0, async |world| {
        let (_client, log) = idle_partition(&world).await;
        let began = Instant::now();
        let mut receipts = Vec::new();
        // The last batch is smaller than those before it.
        for _ in 0..4_096 {
            receipts.push(log.submit(vec![7; 1_000]).await.unwrap());
        }
        try_join_all(receipts).await.unwrap();
        assert!(began.elapsed() < PROMPT, "{:?}", began.elapsed());
    });
}

#[test]
fn a_batch_that_arrives_too_early_does_not_hold_up_the_one_that_it_waits_for() {
    run(0, async |world| {
        let (_client, log) = idle_partition(&world).await;
        append_batch(&log, 0, 1).await.unwrap();
        let began = Instant::now();
        let overtaken = async {
            sleep(Duration::from_millis(20)).await;
            append_batch(&log, 1, 100_000).await
        };
        let offsets = tokio::try_join!(biased; append_batch(&log, 2, 100_000), overtaken);
        assert_eq!(offsets.unwrap(), (3, 2));
        assert!(began.elapsed() < PROMPT, "{:?}", began.elapsed());

        let refused = append_batch(&log, 4, 100_000).await.unwrap_err();
        assert_matches!(refused, LogError::OutOfSequence { .. }, "{refused}");
    });
}

#[test]
fn a_batch_is_not_refused_while_an_earlier_one_waits_for_thin_links() {
    run(0, async |world| {
        let (_client, log) = idle_partition(&world).await;
        link_nodes(&world, 500_000);
        // The last one is too small to be paced, and the one before it is admitted after more than a second.
        let sizes = [200_000, 200_000, 200_000, 100_000, 10];
        let batches = (0..)
            .zip(sizes)
            .map(|(number, bytes)| append_batch(&log, number, bytes));
        assert_eq!(try_join_all(batches).await.unwrap(), [1, 2, 3, 4, 5]);
    });
}

#[test]
fn a_burst_of_large_puts_after_a_pause_does_not_stall() {
    run(0, async |world| {
        let (client, _log) = idle_partition(&world).await;
        let kv = client.kv();
        let began = Instant::now();
        let puts = (0..20).map(|number| kv.put(format!("key-{number}"), vec![7; 120_000 - 2_000 * number]));
        try_join_all(puts).await.unwrap();
        assert!(began.elapsed() < PROMPT, "{:?}", began.elapsed());
    });
}
