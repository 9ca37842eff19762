//! Recoveries that were interrupted, and recoveries beside an old majority.

use std::{fs, path::Path, time::Duration};

use crate::common::*;
use rivven_cluster::{Client, ClientConfig, Cluster, Consistency, offline, simulation};

/// Copies a data directory that is not in use.
fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

async fn stop(nodes: Vec<Cluster>) {
    for node in &nodes {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_that_was_interrupted_was_never_begun_or_is_ended_by_the_next_start() {
    let nodes = new_rig(3);
    let all = nodes.start_all().await;
    all[0].kv().put("a", "1").await.unwrap();
    // The put needs only a quorum. The read waits until this node has the key too.
    all[0].kv().get("a", Consistency::Linearizable).await.unwrap();
    stop(all).await;
    let data = nodes.path().join("data-1");
    let before = nodes.path().join("before");
    let founding = data.join("founding.json");
    let next = data.join("founding.next.json");
    copy(&data, &before);
    let old = fs::read(&founding).unwrap();
    offline::recover(&data).await.unwrap();
    let new = fs::read(&founding).unwrap();
    assert!(new != old && !next.exists());

    // Power fails after the founding is written and before the log is changed: all nodes continue as before.
    let interrupted_early = || {
        copy(&before, &data);
        fs::write(&next, &new).unwrap();
    };
    interrupted_early();
    let all = nodes.start_all().await;
    all[0].kv().put("b", "2").await.unwrap();
    assert_eq!(all[0].status().voters.len(), 3);
    assert!(fs::read(&founding).unwrap() == old && !next.exists());
    stop(all).await;

    // Alternatively, the recovery is repeated.
    interrupted_early();
    offline::recover(&data).await.unwrap();
    let again = fs::read(&founding).unwrap();
    assert!(again != old && again != new && !next.exists());

    // Power fails after the log is changed and before the new founding takes effect: the next start completes the
    // recovery.
    fs::write(&founding, &old).unwrap();
    fs::write(&next, &again).unwrap();
    let node = nodes.start(1).await;
    ready(std::slice::from_ref(&node)).await;
    assert_eq!(node.status().voters, [1]);
    assert!(fs::read(&founding).unwrap() == again && !next.exists());
    assert!(
        node.kv()
            .get("a", Consistency::Linearizable)
            .await
            .unwrap()
            .is_some()
    );
    node.shutdown().await;

    // So does another recovery, which is then unnecessary.
    fs::write(&founding, &old).unwrap();
    fs::write(&next, &again).unwrap();
    let refused = offline::recover(&data).await.unwrap_err();
    assert_eq!(refused.code(), "recover-not-needed");
    assert!(fs::read(&founding).unwrap() == again && !next.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_elects_nobody_however_often_it_starts() {
    let nodes = new_rig(3);
    let data = nodes.path().join("data-3");
    let old = nodes.path().join("old");
    stop(nodes.start_all().await).await;
    copy(&data, &old);
    let mut all = nodes.start_all().await;
    all[1].kv().put("early", "1").await.unwrap();
    all.remove(1).shutdown().await;
    all[0].kv().with_timeout(TIMEOUT).put("late", "2").await.unwrap();
    for node in all {
        node.kill().await;
    }
    copy(&old, &data);
    // No member sees these starts, after which the boot epoch is higher than ever.
    for _ in 0..3 {
        nodes.start(3).await.kill().await;
    }
    let mut all = vec![nodes.start(2).await, nodes.start(3).await];
    let is_named = || {
        all[1]
            .status()
            .problems
            .iter()
            .any(|problem| problem.code == "superseded")
    };
    eventually(&all, "the old copy is recognised", is_named).await;
    let refused = all[0].kv().with_timeout(BRIEFLY).put("late", "lost").await;
    // If node 3 has led last, node 2 keeps asking it. The last of these calls may get no answer before the deadline.
    let error = refused.unwrap_err();
    assert!(
        ["no-leader", "unknown-outcome"].contains(&error.code()),
        "{error}"
    );
    for status in all.iter().map(Cluster::status) {
        assert_ne!(status.controller, Some(status.node_id));
    }
    all.push(nodes.start(1).await);
    let kv = all[0].kv().with_timeout(TIMEOUT);
    let entry = kv.get("late", Consistency::Linearizable).await.unwrap();
    assert_eq!(entry.unwrap().value, "2");
    let health = format!("{:?}", all[0].health().await.findings);
    assert!(
        health.contains("old copy") && health.contains("member replace 3"),
        "{health}"
    );
    stop(all).await;
}

/// Time for requests that are to fail. A client looks for a recovered node for so long.
const BRIEFLY: Duration = Duration::from_secs(2);

/// Other checks fail at times on a busy machine, before the node has met the recovered one.
fn is_abandoned(node: &Cluster) -> bool {
    let checks = node.readiness();
    checks.iter().any(|check| check.name == "founded" && !check.ok)
}

/// Client that makes no connection to node 1.
async fn client_of_old_nodes(nodes: &Rig) -> Client {
    let config = ClientConfig::new(nodes.path().join("certs/client-app"), [nodes.quic(2).into()]);
    let transport = config.open_transport().unwrap();
    transport.deny(1);
    simulation::connect(transport, &config.nodes).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_majority_serves_no_programs_while_the_recovered_node_runs() {
    let nodes = new_rig(3);
    let mut old = nodes.start_all().await;
    old[0].kv().put("side", "both").await.unwrap();
    old.remove(0).shutdown().await;
    let client = nodes.client_of(&[2]).await;
    let stuck = client_of_old_nodes(&nodes).await;
    client.kv().put("side", "old").await.unwrap();
    let lock = |kv: rivven_cluster::Kv, name| kv.lock(name).with_ttl(Duration::from_secs(5));
    let remote = lock(client.kv(), "remote").lock().await.unwrap();
    let embedded = lock(old[0].kv(), "embedded").lock().await.unwrap();

    let data = nodes.path().join("data-1");
    offline::recover(&data).await.unwrap();
    let recovered = nodes.start(1).await;
    eventually(&old, "the old nodes are not ready", || {
        old.iter().all(is_abandoned)
    })
    .await;
    for kv in [old[0].kv(), old[1].kv(), stuck.kv()] {
        let brief = kv.clone().with_timeout(BRIEFLY);
        let (put, get) = tokio::join!(brief.put("side", "lost"), brief.get("side", Consistency::Lease));
        let put = put.unwrap_err();
        let get = get.unwrap_err();
        assert_eq!([put.code(), get.code()], ["cluster-recovered"; 2], "{put}, {get}");
        assert!(
            put.to_string().contains("recovered on node 1; use node 1"),
            "{put}"
        );
        let stale = kv.get("side", Consistency::Stale).await.unwrap();
        assert_eq!(stale.unwrap().value, "old");
    }
    old[0].backup(TIMEOUT).await.unwrap();
    eventually(&old, "the locks lapse", || {
        remote.check().is_err() && embedded.check().is_err()
    })
    .await;
    client
        .kv()
        .with_timeout(TIMEOUT)
        .put("side", "new")
        .await
        .unwrap();
    let entry = recovered.kv().get("side", Consistency::Linearizable).await;
    assert_eq!(entry.unwrap().unwrap().value, "new");

    // The recovery was the mistake. A node that comes back empty is forgotten sooner than one that stays away.
    recovered.shutdown().await;
    fs::remove_dir_all(&data).unwrap();
    let empty = nodes.start(1).await;
    ready(&old).await;
    stuck
        .kv()
        .with_timeout(TIMEOUT)
        .put("side", "old again")
        .await
        .unwrap();
    let refused = client
        .kv()
        .with_timeout(BRIEFLY)
        .put("side", "back")
        .await
        .unwrap_err();
    assert!(
        refused.to_string().contains("has used the recovered one"),
        "{refused}"
    );
    old.push(empty);
    stop(old).await;
}
