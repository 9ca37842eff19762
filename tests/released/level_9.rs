//! The data directory, the store and the backups that release 0.1.5 has written at feature level 9 open whole.
//!
//! The files have the data that the module `data` checks, and also a set of shards, a long transaction, and the group
//! `mailer`, which has processed all orders but one. The keys `key/N` were written in named sessions. The file
//! `ee99fb3e-backups.rows` has the directories of a job and of a schedule, and the certificate of the cluster's authority.

use std::path::Path;

use rivven_backup::{Archive, Progress, Selection};
use rivven_cluster::{
    Cluster, ClusterConfig, Consistency, WriteError,
    identity::Authorities,
    keys::Lifetime,
    lifecycle::BackupSeries,
    offline::{self, RestoreMode, Signer},
    raft::features::{RIVVEN_FEATURE, RIVVEN_LEVEL},
    shards::Shard,
    transport::Provider,
};
use rivven_consumer::{BatchConsumer, ConsumerOptions, Event};
use rivven_log::{Log, LogClient, LogOptions, SegmentStore};
use rivven_state::prelude::*;
use tokio::{sync::mpsc, time::timeout};

use crate::{
    data::{LIMIT, Words, check, check_events, check_restored_records, check_words, config},
    rows::unpack,
};

const BACKUPS: &str = include_str!("../golden/ee99fb3e-backups.rows");

/// Highest token that the release has given to a worker.
const TOKEN: u64 = 27;

async fn start(config: ClusterConfig, dir: &Path) -> Cluster {
    let store = SegmentStore::open(dir.join("records")).unwrap();
    let builder = Cluster::builder(config)
        .data_plane(Log::open(store, LogOptions::default()).unwrap())
        .state("words", Words::default());
    let node = builder.start().await.unwrap();
    rivven_group::serve(&node).unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    node
}

async fn read(node: &Cluster, key: &str) -> String {
    let entry = node.kv().get(key, Consistency::Linearizable).await.unwrap();
    String::from_utf8(entry.unwrap().value.into()).unwrap()
}

/// Checks the data of level 9, and serves the shards. The key `shard-token` has the last token of the release's shard.
async fn check_level_9(node: &Cluster) {
    check_words(node).await;
    for number in 0..129 {
        assert_eq!(read(node, &format!("l/{number}")).await, "v");
    }
    let map = node.partitions().assignments();
    assert_eq!(map.settings().get("transaction-operations"), Some("256"));

    let (gained, mut tokens) = mpsc::unbounded_channel();
    let gain = move |shard: Shard| {
        gained.send(shard.token()).ok();
        async { Ok(()) }
    };
    node.shards("carts", 1, gain).unwrap();
    let token = timeout(LIMIT, tokens.recv()).await.unwrap().unwrap();
    assert!(token > read(node, "shard-token").await.parse().unwrap());
}

/// Appends an order, and returns the orders that `mailer` gets until it has that one and the failed one.
async fn mailed(node: &Cluster) -> Vec<String> {
    let orders = LogClient::from(node).partition("orders", 1).await.unwrap();
    orders.append("record 20").await.unwrap();
    let joined = BatchConsumer::join(node, "mailer", ["orders"], ConsumerOptions::default());
    let mut consumer = joined.await.unwrap();
    let mut values = Vec::new();
    while !["record 5", "record 20"]
        .iter()
        .all(|wanted| values.iter().any(|value| value == wanted))
    {
        if let Event::Records(batch) = timeout(LIMIT, consumer.next(100)).await.unwrap().unwrap() {
            for delivery in batch {
                values.push(String::from_utf8(delivery.record.value.to_vec()).unwrap());
                delivery.ack();
            }
        }
    }
    consumer.close().await.unwrap();
    values.sort();
    values
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_groups_states_and_shards_of_release_0_1_5_open_whole() {
    for rows in [
        include_str!("../golden/ee99fb3e-stopped.rows"),
        include_str!("../golden/ee99fb3e-killed.rows"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack(rows, dir.path());
        let config = config(dir.path());
        // The second start follows a crash at the newest level.
        for is_last in [false, true] {
            let node = start(config.clone(), dir.path()).await;
            check_level_9(&node).await;
            check_events(&node).await;
            check(&node, TOKEN).await;
            let kept = node.kv().put_for("kept", "v", Lifetime::Keep).await;
            let code = kept.as_ref().err().map(WriteError::code);
            assert_eq!(code, (!is_last).then_some("feature-not-finalized"));
            node.finalize_feature(RIVVEN_FEATURE, RIVVEN_LEVEL).await.unwrap();
            if is_last {
                assert_eq!(mailed(&node).await, ["record 20", "record 5"]);
            }
            node.kill().await;
        }
    }
}

/// Returns the only series in the directory `writer` of the backups.
fn series(dir: &Path, writer: &str) -> BackupSeries {
    unpack(BACKUPS, dir);
    BackupSeries::all_in(&dir.join(writer)).unwrap().remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_and_states_of_a_job_and_of_a_schedule_of_release_0_1_5_are_restored() {
    for writer in ["job", "scheduled"] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let newest = series(dir, writer).list().unwrap().pop().unwrap();
        let config = ClusterConfig::dev_cluster(dir.join("new"), 1).unwrap().remove(0);
        let authority = dir.join("ca.pem");
        let mode = RestoreMode::NewCluster(Signer::Authority(&authority));
        offline::restore(config.clone(), &newest.file, mode)
            .await
            .unwrap();

        let node = start(config, dir).await;
        check_level_9(&node).await;
        assert_eq!(read(&node, "key/1").await, "value 1");
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_signed_records_of_a_job_and_of_a_schedule_of_release_0_1_5_are_restored() {
    for writer in ["job", "scheduled"] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let saved = series(dir, writer).records_dir();
        let authorities = Authorities::read(&dir.join("ca.pem"), &Provider::default()).unwrap();
        let damage = rivven_backup::verify(&saved, Some(&authorities), &Progress::default());
        assert!(damage.unwrap().is_empty());

        let config = ClusterConfig::dev_cluster(dir.join("new"), 1).unwrap().remove(0);
        let node = start(config, dir).await;
        let mut selection = Selection::default();
        selection.authorities = Some(authorities);
        check_restored_records(&node, Archive::open(&saved, &selection).unwrap()).await;
        // A restore forgets which records behind the failed one were processed, so these may come again.
        let mailed = mailed(&node).await;
        assert!(!mailed.contains(&"record 4".to_owned()), "{mailed:?}");
        node.shutdown().await;
    }
}
