//! A panic in any loop of a node stops the node, with all services on it.
#![allow(clippy::unwrap_used, reason = "helpers of tests fail by panicking")]

use std::{collections::BTreeSet, path::Path, time::Duration};

use futures_util::{StreamExt as _, stream};
use rivven_cluster::{Cluster, ClusterConfig, lifecycle::Phase};
use rivven_log::{Log, LogOptions, SegmentStore};
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_mins(2);

/// Number of nodes that are tried at once. Each spends most of its time waiting for timers.
const NODES_AT_ONCE: usize = 8;

/// One loop of each part of a node, so that a part whose tasks report elsewhere is noticed.
const OF_EACH_PART: [&str; 14] = [
    "backup-copy",
    "backup-records",
    "backup-schedule",
    "controller",
    "data-plane",
    "gossip",
    "group-report",
    "partition-lease",
    "quic-listener",
    "raft-core",
    "records-flush",
    "revocations",
    "state-apply",
    "tcp-listener",
];

#[derive(Default, Serialize, Deserialize)]
struct Nothing;

impl State for Nothing {
    type Command = ();
    type Answer = ();
    type Query = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {}

    fn query(&self, (): ()) {}
}

/// Starts a node with records, groups, a state and scheduled backups.
async fn start(dir: &Path) -> Cluster {
    let mut config = ClusterConfig::dev_cluster(dir, 1).unwrap().remove(0);
    std::fs::create_dir(dir.join("backups")).unwrap();
    config.backup.dir = Some(dir.join("backups"));
    config.backup.copy_program = Some("/bin/true".into());
    config.tcp_clients = Some(true);
    let store = SegmentStore::open(dir.join("records")).unwrap();
    let log = Log::open(store, LogOptions::default()).unwrap();
    let builder = Cluster::builder(config.clone()).data_plane(log);
    let node = Box::pin(builder.state("nothing", Nothing).start()).await.unwrap();
    rivven_group::serve(&node).unwrap();
    rivven_backup::schedule(&node, &config).unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    node
}

fn running(node: &Cluster) -> BTreeSet<&'static str> {
    node.lifecycle().supervisor().running().into_iter().collect()
}

async fn until(mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap();
}

/// Plants a panic in the task `name` of a new node. Returns `false` if that task has done its work before.
async fn stops_at_a_panic_in(name: &'static str) -> bool {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    let lifecycle = node.lifecycle();
    let supervisor = lifecycle.supervisor();
    until(|| running(&node).is_superset(&OF_EACH_PART.into())).await;
    assert!(node.liveness().iter().all(|check| check.ok), "before {name}");
    until(|| {
        supervisor.plant_panic(name);
        !running(&node).contains(name)
    })
    .await;
    let Some(failure) = supervisor.failure() else {
        node.kill().await;
        return false;
    };
    assert_eq!((failure.task, failure.panic.as_deref()), (name, Some("planted")));
    let cause = failure.to_string();
    let checks = node.liveness();
    assert!(
        checks.iter().any(|check| !check.ok && check.detail == cause),
        "{checks:?}"
    );
    until(|| node.status().phase == Phase::Stopped).await;
    assert!(node.shutdown().await.warnings.contains(&cause), "{name}");
    until(|| running(&node).is_empty()).await;
    true
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_in_any_loop_stops_the_node_and_a_shutdown_is_no_failure() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(dir.path()).await;
    until(|| running(&node).is_superset(&OF_EACH_PART.into())).await;
    let names = running(&node);
    node.shutdown().await;
    assert_eq!(node.lifecycle().supervisor().failure(), None);

    let trials =
        stream::iter(names).map(|name| async move { stops_at_a_panic_in(name).await.then_some(name) });
    let results: Vec<_> = trials.buffer_unordered(NODES_AT_ONCE).collect().await;
    let stopped = BTreeSet::from_iter(results.into_iter().flatten());
    assert!(stopped.is_superset(&OF_EACH_PART.into()), "{stopped:?}");
    assert!(stopped.len() >= 50, "{stopped:?}");
}
