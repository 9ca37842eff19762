//! A cluster of one node, and starts that must fail.

use std::{assert_matches, collections::BTreeMap, net::UdpSocket, path::PathBuf, time::Duration};

use crate::common::{Rig, TIMEOUT, eventually, new_rig, problem, refused};
use rivven_cluster::{
    Cluster, ClusterConfig, Consistency, KvTxn, Swap, TopicSpec,
    keys::{KeyRange, KvCompare, KvOp, KvOpResult, KvUpdate, Lifetime, WatchFrom},
    lifecycle::{Phase, SavedBackup},
    offline,
    topics::{PlanOptions, TopicChange},
};

#[tokio::test]
async fn a_cluster_of_one_works_and_keeps_its_data() {
    let hosts = new_rig(1);
    let mut config = ClusterConfig::dev(hosts.path().join("dev"));
    config.tls_dir = Some(hosts.tls_dir(1));
    let backups = shared_directory(&hosts);
    config.backup.dir = Some(backups.clone());
    let node = Cluster::start(config.clone()).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(node.status().phase, Phase::Running);
    assert!(node.liveness().iter().all(|check| check.ok));

    let revision = node.kv().put("k", "v").await.unwrap();
    let conflict = node
        .kv()
        .swap("k", Some(revision + 1), Some("w".into()))
        .await
        .unwrap();
    assert_eq!(
        conflict,
        Swap::Conflict {
            current: Some(revision)
        }
    );
    let done = node
        .kv()
        .swap("k", Some(revision), Some("w".into()))
        .await
        .unwrap();
    assert_eq!(
        done,
        Swap::Done {
            revision: revision + 1,
            lease: None,
        }
    );
    assert_eq!(node.kv().put("", "v").await.unwrap_err().code(), "empty-key");
    node.kv().put("k2", "v").await.unwrap();
    let listed = node.kv().list("k", 10, Consistency::Stale).await.unwrap();
    assert_eq!(
        listed.iter().map(|(key, _)| key.as_str()).collect::<Vec<_>>(),
        ["k", "k2"]
    );
    node.kv().delete("k2").await.unwrap();

    topics_come_and_go(&node).await;
    keys_change_together_and_end_with_their_lease(&node).await;
    let saved = a_backup_is_made_at_once(&node).await;

    let report = node.shutdown().await;
    assert!(report.warnings.is_empty(), "{report:?}");
    drop(node);
    config.weight = 50;
    config.endpoints = [("client".into(), "n1.example.org:9092".parse().unwrap())].into();
    let node = Cluster::start(config).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    let client = node.partitions().endpoint(1, "client").unwrap();
    assert_eq!(client.to_string(), "n1.example.org:9092");
    assert_eq!(node.partitions().endpoint(1, "web"), None);
    let map = node.partitions().assignments();
    assert_eq!(map.node(1).unwrap().weight(), 50);
    // The next one is not due yet.
    assert_eq!(a_backup_is_made_at_once(&node).await, saved);
    assert_eq!(std::fs::read_dir(backups).unwrap().count(), 2);
    let entry = node
        .kv()
        .get("k", Consistency::Linearizable)
        .await
        .unwrap()
        .unwrap();
    assert_eq!((entry.value, entry.create_revision), ("w".into(), revision));
    assert_eq!(
        node.kv().get("k2", Consistency::Linearizable).await.unwrap(),
        None
    );
}

/// Directory for backups, with one of another program.
fn shared_directory(hosts: &Rig) -> PathBuf {
    let backups = hosts.path().join("backups");
    std::fs::create_dir(&backups).unwrap();
    std::fs::write(backups.join("of-others.backup"), "theirs").unwrap();
    backups
}

/// Waits for the last scheduled backup, and verifies it.
async fn a_backup_is_made_at_once(node: &Cluster) -> SavedBackup {
    let mut saved = None;
    eventually(std::slice::from_ref(node), "there is a backup", || {
        let status = node.status().backup.unwrap_or_default();
        assert_eq!(status.failure, None);
        saved = status.last;
        saved.is_some()
    })
    .await;
    let saved = saved.unwrap();
    let report = offline::verify_backup(&saved.file, offline::Signer::Any).unwrap();
    assert_eq!((report.bytes, report.last.index), (saved.bytes, saved.last_index));
    saved
}

#[tokio::test]
async fn a_backup_without_its_disk_is_reported() {
    let hosts = new_rig(1);
    let mut config = ClusterConfig::dev(hosts.path().join("dev"));
    config.tls_dir = Some(hosts.tls_dir(1));
    config.backup.dir = Some(hosts.path().join("not-mounted"));
    let node = Cluster::start(config).await.unwrap();
    eventually(std::slice::from_ref(&node), "the problem is reported", || {
        let problem = problem(&node, "backup-failed");
        problem.is_some_and(|problem| problem.contains("not-mounted") && problem.contains("mount its disk"))
    })
    .await;
    assert!(!hosts.path().join("not-mounted").exists());
    node.kill().await;
}

async fn keys_change_together_and_end_with_their_lease(node: &Cluster) {
    let kv = node.kv();
    let lease = kv.grant_lease(Duration::from_secs(60)).await.unwrap();
    let before = kv.put_for("lock", "me", Lifetime::Lease(lease)).await.unwrap();
    let claim = |owner: &'static str| {
        KvTxn::new()
            .when(KvCompare::absent("lock"))
            .then(KvOp::put("lock", owner))
            .otherwise(KvOp::get("lock"))
    };
    let lost = kv.txn(claim("you")).await.unwrap();
    assert_eq!((lost.succeeded, lost.revision), (false, before.revision));
    assert_matches!(&lost.results[..], [KvOpResult::Range { entries, .. }] if entries[0].1.value == "me");

    let mut watch = kv
        .watch(KeyRange::key("lock"), WatchFrom::Revision(before.revision + 1))
        .unwrap();
    kv.renew_lease(lease).await.unwrap();
    kv.revoke_lease(lease).await.unwrap();
    let gone = tokio::time::timeout(TIMEOUT, watch.next())
        .await
        .unwrap()
        .unwrap();
    let KvUpdate::Changes { events } = gone else {
        panic!("{gone:?}")
    };
    assert_eq!(
        (events[0].key.as_str(), events[0].entry.is_none()),
        ("lock", true)
    );
    assert_eq!(kv.renew_lease(lease).await.unwrap_err().code(), "lease-not-found");
    let won = kv.txn(claim("you")).await.unwrap();
    assert!(won.succeeded);

    assert_eq!(kv.compact(won.revision).await.unwrap(), won.revision);
    let past = kv
        .range(&KeyRange::all(), Some(before.revision), 1, Consistency::Stale)
        .await;
    assert_eq!(past.unwrap_err().code(), "compacted");
    kv.delete("lock").await.unwrap();
}

async fn topics_come_and_go(node: &Cluster) {
    // The replication factor comes from the configuration: 1 for a cluster of one.
    node.partitions()
        .create_topic("t", TopicSpec::new(2))
        .await
        .unwrap();
    assert_eq!(node.partitions().leader("t", 1).unwrap().node, 1);
    assert_eq!(
        node.partitions().leader("t", 2).unwrap_err().code(),
        "unknown-partition"
    );
    assert_eq!(
        node.partitions().leader("u", 0).unwrap_err().code(),
        "unknown-topic"
    );
    let few = node
        .partitions()
        .create_topic("u", TopicSpec::new(1).replication_factor(3))
        .await;
    assert_eq!(few.unwrap_err().code(), "not-enough-nodes");
    let mut watch = node.partitions().watch();
    let more = TopicChange {
        partitions: Some(3),
        settings: BTreeMap::from([("x-retention".into(), Some("a week".into()))]),
        ..TopicChange::default()
    };
    node.partitions().change_topic("t", more).await.unwrap();
    let update = watch.next().await;
    let topic = update.map.topic("t").unwrap().get().clone();
    assert_eq!(update.changes.unwrap().topics, [topic.id]);
    let mut grown = update.map;
    while grown.topic("t").unwrap().settings.get("x-retention") != Some("a week") {
        grown = watch.changed().await;
    }
    assert_eq!(grown.topic("t").unwrap().partition_count(), 3);
    assert!(
        node.partitions()
            .plan(&PlanOptions::default())
            .await
            .unwrap()
            .is_empty()
    );
    assert_eq!(node.partitions().rebalance(), None);
    node.partitions().delete_topic("t").await.unwrap();
    assert!(watch.changed().await.topic("t").is_none());
}

#[tokio::test]
async fn dropping_the_last_handle_ends_the_node() {
    let hosts = new_rig(1);
    let config = hosts.config(1);
    let node = Cluster::start(config.clone()).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    let kv = node.kv();
    drop(node);
    // Tasks end asynchronously, so this takes a moment.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let node = loop {
        match Cluster::start(config.clone()).await {
            Ok(node) => break node,
            Err(error) if tokio::time::Instant::now() >= deadline => panic!("{error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    assert_eq!(kv.put("k", "v").await.unwrap_err().code(), "not-ready");
    node.wait_ready(TIMEOUT).await.unwrap();
    node.shutdown().await;
}

/// `rivven-node` tests the other errors of a start.
#[tokio::test]
async fn a_failed_start_releases_its_ports_and_its_directory() {
    let hosts = new_rig(2);
    let with = |change: &dyn Fn(&mut ClusterConfig)| {
        let mut config = hosts.config(1);
        config.raft.peers.clear();
        change(&mut config);
        config
    };
    // QUIC is open when gossip finds its port in use.
    let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let (code, text) = refused(with(&|c| c.gossip.bind_port = port)).await;
    assert_eq!(code, "port-in-use", "{text}");

    let node = Cluster::start(with(&|_| {})).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    node.shutdown().await;
    drop(node);
    let (code, _) = refused(with(&|c| {
        c.node_id = 2;
        c.tls_dir = Some(hosts.tls_dir(2));
    }))
    .await;
    assert_eq!(code, "data-dir-foreign-node");
}
