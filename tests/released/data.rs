//! The data directory and the store that a release has written open whole.
//!
//! Each file in `tests/golden` lists the files of one node. The commit in its name wrote them in two starts, of which the
//! second ended as the name says. Secret keys are left out.

use std::{fs, path::Path, time::Duration};

use rivven_backup::{Archive, Backups, Progress, RestoreTarget};
use rivven_cluster::{
    Cluster, ClusterConfig, Consistency, HealthState, KvTxn, TopicSpec,
    identity::{CA_FILE, CERT_FILE, CertificateAuthority, KEY_FILE},
    keys::KvOp,
    raft::features::{RIVVEN_FEATURE, RIVVEN_LEVEL},
    topics::TopicChange,
};
use rivven_group::{Groups, Offset, PartitionId, Subscription};
use rivven_log::{Log, LogClient, LogOptions, RESTORING_SETTING, SegmentStore, Sequence};
use rivven_state::prelude::*;

use crate::rows::unpack;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);

/// Configuration of the node in `dir`, with new certificates of its cluster.
pub(crate) fn config(dir: &Path) -> ClusterConfig {
    let config = ClusterConfig::dev_cluster(dir, 1).unwrap().remove(0);
    let identity = fs::read_to_string(dir.join("data-1/identity.json")).unwrap();
    let cluster = identity
        .split('"')
        .skip_while(|word| *word != "cluster")
        .nth(2)
        .unwrap();
    let authority = CertificateAuthority::generate(cluster.parse().unwrap()).unwrap();
    let issued = authority.issue(1).unwrap();
    let tls = config.tls_dir.as_ref().unwrap();
    fs::write(tls.join(CA_FILE), authority.cert_pem()).unwrap();
    fs::write(tls.join(CERT_FILE), issued.cert_pem()).unwrap();
    fs::write(tls.join(KEY_FILE), issued.key_pem()).unwrap();
    config
}

/// Checks the data that every release has written. `token` is the highest that it has given to a worker.
pub(crate) async fn check(node: &Cluster, token: u64) {
    for round in 0..2 {
        let entry = node
            .kv()
            .get(&format!("key/{round}"), Consistency::Linearizable)
            .await;
        assert_eq!(entry.unwrap().unwrap().value, format!("value {round}"));
    }
    let log = LogClient::from(node).partition("orders", 1).await.unwrap();
    let mut records = log.follow(0);
    for number in 0..20 {
        assert_eq!(records.next().await.unwrap().value, format!("record {number}"));
    }
    let repeated = log.append_numbered(
        Sequence {
            producer: 7,
            number: 19,
        },
        ["record 19"],
    );
    assert_eq!(repeated.await.unwrap(), 19);
    assert_eq!(log.offsets().await.unwrap(), 0..20);
    let group = |name| Groups::from(node).group(name).unwrap();
    let offset = group("billing").offset(PartitionId::of(log.topic_id(), 1)).await;
    assert_eq!(offset.unwrap(), Some(Offset::new(4, "note")));
    let mut worker = group("shards").join(Subscription::shards(1)).await.unwrap();
    let claim = worker.next().await.unwrap();
    assert!(
        claim.token() > token,
        "token {} was given out before",
        claim.token()
    );
    assert_eq!(claim.offset().await.unwrap().unwrap().position, 9);
    drop(claim);
    worker.leave().await.unwrap();
    // A slow start leaves a finding for a moment.
    let deadline = tokio::time::Instant::now() + LIMIT;
    while let health = node.health().await
        && health.state != HealthState::Healthy
    {
        assert!(tokio::time::Instant::now() < deadline, "{:#?}", health.findings);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_and_groups_of_release_0_1_2_open_whole_and_its_store_is_adopted() {
    for rows in [
        include_str!("../golden/1f99e114-stopped.rows"),
        include_str!("../golden/1f99e114-killed.rows"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack(rows, dir.path());
        let config = config(dir.path());
        let store = dir.path().join("records");
        // The second start follows a crash at the newest level.
        for _ in 0..2 {
            let log = Log::open(SegmentStore::open(&store).unwrap(), LogOptions::default()).unwrap();
            let node = Cluster::start_with(config.clone(), log).await.unwrap();
            rivven_group::serve(&node).unwrap();
            node.wait_ready(LIMIT).await.unwrap();
            check(&node, 8).await;
            assert!(store.join("owner.json").exists());
            node.finalize_feature(RIVVEN_FEATURE, RIVVEN_LEVEL).await.unwrap();
            node.kill().await;
        }
    }
}

/// State of release 0.1.3: the words of all commands.
#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Words(Vec<String>);

impl State for Words {
    type Command = String;
    type Answer = ();
    type Query = ();
    type Reply = Vec<String>;

    fn apply(&mut self, word: String) {
        self.0.push(word);
    }

    fn query(&self, (): ()) -> Vec<String> {
        self.0.clone()
    }
}

pub(crate) async fn check_words(node: &Cluster) {
    let words = node.state::<Words>("words").unwrap();
    assert_eq!(words.query(Linearizable, ()).await.unwrap(), ["word 0", "word 1"]);
}

/// Checks the topic `events`, which releases from 0.1.3 on have written. The first of its four records was deleted.
pub(crate) async fn check_events(node: &Cluster) {
    let events = LogClient::from(node).partition("events", 0).await.unwrap();
    assert_eq!(events.offsets().await.unwrap(), 1..4);
    let event = events.follow(3).next().await.unwrap();
    assert_eq!(event.value, "event 3");
    assert_eq!(event.key.unwrap(), "ann");
    assert_eq!(event.headers, [("trace".to_owned(), "4b".into())]);
    assert_eq!(event.producer_time_ms, Some(5));
}

/// Restores the records that a release has saved into new topics, and checks them.
pub(crate) async fn check_restored_records(node: &Cluster, archive: Archive) {
    let topics = node.partitions();
    let mut targets = Vec::new();
    for topic in archive.topics() {
        let spec = TopicSpec::new(topic.partitions.len().try_into().unwrap());
        let closed = spec.setting(RESTORING_SETTING, "test");
        topics.create_topic(&topic.info.name, closed).await.unwrap();
        targets.push(RestoreTarget::new(&topic.info.name));
    }
    let backups = Backups::from(node);
    backups
        .restore(archive, &targets, &Progress::default())
        .await
        .unwrap();
    for target in targets {
        let open = TopicChange {
            settings: [(RESTORING_SETTING.to_owned(), None)].into(),
            ..TopicChange::default()
        };
        topics.change_topic(&target.name, open).await.unwrap();
    }

    check_events(node).await;
    let orders = LogClient::from(node).partition("orders", 1).await.unwrap();
    assert_eq!(orders.offsets().await.unwrap(), 0..20);
    let mut records = orders.follow(0);
    for number in 0..20 {
        assert_eq!(records.next().await.unwrap().value, format!("record {number}"));
    }
    let billing = Groups::from(node).group("billing").unwrap();
    let offset = billing.offset(PartitionId::of(orders.topic_id(), 1)).await;
    assert_eq!(offset.unwrap(), Some(Offset::new(4, "note")));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_records_groups_and_states_of_release_0_1_3_open_whole() {
    for rows in [
        include_str!("../golden/3f11df17-stopped.rows"),
        include_str!("../golden/3f11df17-killed.rows"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        unpack(rows, dir.path());
        let config = config(dir.path());
        // The second start follows a crash at the newest level.
        for _ in 0..2 {
            let store = SegmentStore::open(dir.path().join("records")).unwrap();
            let log = Log::open(store, LogOptions::default()).unwrap();
            let builder = Cluster::builder(config.clone()).data_plane(log);
            let node = builder.state("words", Words::default()).start().await.unwrap();
            rivven_group::serve(&node).unwrap();
            node.wait_ready(LIMIT).await.unwrap();
            check_words(&node).await;
            check_events(&node).await;
            check(&node, 11).await;
            node.finalize_feature(RIVVEN_FEATURE, RIVVEN_LEVEL).await.unwrap();
            node.kill().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_of_release_0_1_3_takes_keys_without_an_operator() {
    let dir = tempfile::tempdir().unwrap();
    unpack(include_str!("../golden/3f11df17-stopped.rows"), dir.path());
    let store = SegmentStore::open(dir.path().join("records")).unwrap();
    let log = Log::open(store, LogOptions::default()).unwrap();
    let builder = Cluster::builder(config(dir.path())).data_plane(log);
    let node = builder.state("words", Words::default()).start().await.unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    let words = node.state::<Words>("words").unwrap();
    words.propose("plain".into()).await.unwrap();
    words.propose_once("k", "keyed".into()).await.unwrap();
    let all = words.query(Linearizable, ()).await.unwrap();
    assert_eq!(all, ["word 0", "word 1", "plain", "keyed"]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_cluster_can_allow_long_transactions_without_finalising() {
    let dir = tempfile::tempdir().unwrap();
    unpack(include_str!("../golden/3f11df17-stopped.rows"), dir.path());
    let store = SegmentStore::open(dir.path().join("records")).unwrap();
    let log = Log::open(store, LogOptions::default()).unwrap();
    let builder = Cluster::builder(config(dir.path())).data_plane(log);
    let node = builder.state("words", Words::default()).start().await.unwrap();
    node.wait_ready(LIMIT).await.unwrap();
    let raise = async || {
        let setting = [("transaction-operations".into(), Some("129".into()))];
        node.partitions().configure(setting.into()).await
    };
    let write = async || {
        let puts = (0..129).map(|key| KvOp::put(key.to_string(), "v"));
        node.kv().txn(puts.fold(KvTxn::new(), KvTxn::then)).await
    };
    assert_eq!(write().await.unwrap_err().code(), "operations-out-of-range");
    raise().await.unwrap();
    assert_eq!(write().await.unwrap().results.len(), 129);
    node.shutdown().await;
}
