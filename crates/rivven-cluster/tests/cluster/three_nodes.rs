//! Three nodes: founding, replication, partition assignment, crashes and restarts.

use std::time::Duration;

use crate::common::{Rig, TIMEOUT, eventually, leaders, new_rig, ready};
use rivven_cluster::{
    Cluster, Consistency, HashRing, NodeId, TopicSpec, WriteError, lifecycle::DrainBlocker,
    topics::NodeStatus,
};

/// Writes until acknowledged. Repeating a write with an unknown outcome is safe, since it is idempotent.
async fn put(node: &Cluster, key: &str, value: &str) -> u64 {
    for _ in 0..20 {
        match node.kv().put(key, value.to_owned()).await {
            Ok(revision) => return revision,
            Err(error @ (WriteError::NotReady { .. } | WriteError::Refused(_))) => panic!("{error}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    panic!("no write was acknowledged");
}

async fn get(node: &Cluster, key: &str) -> Option<String> {
    let entry = node.kv().get(key, Consistency::Linearizable).await.unwrap();
    entry.map(|entry| String::from_utf8(entry.value.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_form_survive_a_crash_and_keep_their_data() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let cluster_id = nodes[0].status().cluster_id;
    every_node_writes_and_reads(&nodes).await;
    the_configured_ring_places_the_first_partition(&nodes).await;
    a_topic_is_spread_evenly(&nodes).await;
    every_node_shows_its_own_changes_at_once(&nodes).await;
    let victim = the_controller_crashes(&mut nodes).await;
    it_comes_back(&hosts, &mut nodes, victim).await;
    every_node_is_drained_until_none_can_lead(&nodes).await;

    // All nodes crash at once; no acknowledged write is lost.
    for node in &nodes {
        node.kill().await;
    }
    drop(nodes);
    let nodes = hosts.start_all().await;
    assert_eq!(nodes[0].status().cluster_id, cluster_id);
    for node in &nodes {
        assert_eq!(get(node, "after-the-crash").await.as_deref(), Some("written"));
        assert_eq!(get(node, "key-2").await.as_deref(), Some("value-2"));
        assert_eq!(
            node.partitions()
                .assignments()
                .topic("orders")
                .unwrap()
                .partition_count(),
            12
        );
    }
    for node in &nodes {
        node.shutdown().await;
    }
}

async fn every_node_writes_and_reads(nodes: &[Cluster]) {
    for (at, node) in nodes.iter().enumerate() {
        put(node, &format!("key-{at}"), &format!("value-{at}")).await;
    }
    for node in nodes {
        for at in 0..3 {
            assert_eq!(get(node, &format!("key-{at}")).await, Some(format!("value-{at}")));
        }
    }
}

/// Drains the Raft leader, resumes it, and drains all others. The marks end with the processes.
async fn every_node_is_drained_until_none_can_lead(nodes: &[Cluster]) {
    let drained = nodes[0].status().controller.unwrap();
    let asked = nodes.iter().find(|node| node.node_id() != drained).unwrap();
    let status = asked.drain(drained, TIMEOUT).await.unwrap();
    assert!(status.is_safe_to_stop(), "{status:?}");
    assert_eq!((status.leaders, status.status), (0, NodeStatus::Draining));
    assert_ne!(asked.status().controller, Some(drained));
    assert!(!leaders(asked, "orders").contains(&drained));
    asked.resume(drained).await.unwrap();
    assert_eq!(asked.replace_leader().await.ok(), asked.status().controller);

    let others: Vec<NodeId> = (1..=3).filter(|node| *node != drained).collect();
    let status = asked.drain(others[0], TIMEOUT).await.unwrap();
    assert!(status.is_safe_to_stop(), "{status:?}");
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let unsafe_only_for_the_quorum = [
        DrainBlocker::Quorum { left: 1, needed: 2 },
        DrainBlocker::OtherDrained { node: others[0] },
    ];
    loop {
        let status = asked.drain(others[1], Duration::from_millis(100)).await.unwrap();
        if status.blockers == unsafe_only_for_the_quorum {
            break;
        }
        assert!(tokio::time::Instant::now() < deadline, "{status:?}");
    }
    let status = asked.drain(drained, Duration::ZERO).await.unwrap();
    let names: Vec<&str> = status.blockers.iter().map(DrainBlocker::name).collect();
    assert!(
        names.starts_with(&["no-other-leader", "raft-leader", "quorum"]),
        "{status:?}"
    );
    assert!(
        status
            .blockers
            .contains(&DrainBlocker::RaftLeader { replaceable: false })
    );
    assert_eq!(asked.resume(9).await.unwrap_err().code(), "unknown-node");
}

/// Whether `node` knows three nodes that can lead partitions.
fn knows_three_nodes(node: &Cluster) -> bool {
    let map = node.partitions().assignments();
    let active = map.nodes().filter(|node| node.status == NodeStatus::Active);
    active.count() == 3
}

/// Asserts that the replica of the first partition follows the ring with the configured number of virtual nodes, for a
/// topic that the ring with the default number places elsewhere.
async fn the_configured_ring_places_the_first_partition(nodes: &[Cluster]) {
    eventually(nodes, "all nodes are active", || {
        nodes.iter().all(knows_three_nodes)
    })
    .await;
    let ring = nodes[0].ring().unwrap();
    let default = HashRing::new(128);
    for node in 1..=3 {
        default.add_node(node.to_string()).unwrap();
    }
    let owner = |ring: &HashRing, topic: &str| ring.get_partition_owner(topic, 0).unwrap().name().to_string();
    let mut names = (0..).map(|number| format!("topic-{number}"));
    let name = names
        .find(|name| owner(&ring, name) != owner(&default, name))
        .unwrap();
    let partitions = nodes[1].partitions();
    let spec = TopicSpec::new(1).replication_factor(1);
    partitions.create_topic(&name, spec).await.unwrap();
    eventually(nodes, "the topic has a leader", || {
        !leaders(&nodes[1], &name).is_empty()
    })
    .await;
    assert_eq!(leaders(&nodes[1], &name)[0].to_string(), owner(&ring, &name));
    partitions.delete_topic(&name).await.unwrap();
}

/// Asserts that every partition has a leader, evenly distributed, and that all nodes agree.
async fn a_topic_is_spread_evenly(nodes: &[Cluster]) {
    let spec = TopicSpec::new(12).replication_factor(3);
    nodes[1]
        .partitions()
        .create_topic("orders", spec.clone())
        .await
        .unwrap();
    let again = nodes[2]
        .partitions()
        .create_topic("orders", spec)
        .await
        .unwrap_err();
    assert_eq!(again.code(), "topic-exists");
    eventually(nodes, "all nodes know the leaders", || {
        nodes.iter().all(|node| leaders(node, "orders").len() == 12)
    })
    .await;
    for node in 1..=3 {
        let led = leaders(&nodes[0], "orders")
            .iter()
            .filter(|leader| **leader == node)
            .count();
        assert_eq!(led, 4, "node {node}");
    }
}

/// Kills the Raft leader, which is the controller and also leads partitions. Returns its node id.
async fn the_controller_crashes(nodes: &mut Vec<Cluster>) -> NodeId {
    let status = nodes[0].status();
    let victim = status.controller.unwrap();
    let before: Vec<_> = (0..12)
        .map(|p| nodes[0].partitions().leader("orders", p).unwrap())
        .collect();
    let at = nodes.iter().position(|node| node.node_id() == victim).unwrap();
    let killed = nodes.remove(at);
    killed.kill().await;
    put(&nodes[0], "after-the-crash", "written").await;
    eventually(nodes, "the leaders have moved", || {
        nodes.iter().all(|node| {
            let leaders = leaders(node, "orders");
            leaders.len() == 12 && !leaders.contains(&victim)
        })
    })
    .await;
    for (partition, before) in (0..).zip(before) {
        let now = nodes[0].partitions().leader("orders", partition).unwrap();
        assert_eq!(
            now.epoch > before.epoch,
            before.node == victim,
            "partition {partition}"
        );
    }
    victim
}

/// Restarts the node with its data; it catches up and is in sync everywhere.
async fn it_comes_back(hosts: &Rig, nodes: &mut Vec<Cluster>, node: NodeId) {
    let at = usize::try_from(node).unwrap() - 1;
    nodes.insert(at, hosts.start(node).await);
    ready(nodes).await;
    assert_eq!(
        get(&nodes[at], "after-the-crash").await.as_deref(),
        Some("written")
    );
    assert_eq!(nodes[at].status().boot_epoch, 2);
    eventually(nodes, "the returned node is in sync everywhere", || {
        let map = nodes[0].partitions().assignments();
        map.topic("orders")
            .unwrap()
            .partitions()
            .all(|partition| partition.in_sync().count() == 3)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_leaves_in_order_hands_over_first() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let spec = TopicSpec::new(12).replication_factor(3);
    nodes[0].partitions().create_topic("orders", spec).await.unwrap();
    let controller = nodes[0].status().controller.unwrap();
    let at = nodes
        .iter()
        .position(|node| node.node_id() == controller)
        .unwrap();
    let leaving = nodes.remove(at);
    eventually(&nodes, "the leaders are known", || {
        leaders(&leaving, "orders").len() == 12 && knows_three_nodes(&leaving)
    })
    .await;

    let report = leaving.shutdown().await;
    assert_eq!(
        (report.led, report.still_led, report.warnings.len()),
        (4, 0, 0),
        "{report:?}"
    );
    assert!(
        nodes
            .iter()
            .any(|node| Some(node.node_id()) == report.leadership_to),
        "{report:?}"
    );
    assert_eq!(
        leaving.shutdown().await,
        report,
        "a second shutdown returns the same report"
    );
    assert!(leaving.readiness().iter().any(|check| !check.ok));
    assert_eq!(leaving.kv().put("k", "v").await.unwrap_err().code(), "not-ready");

    put(&nodes[0], "k", "v").await;
    eventually(&nodes, "the others say that it left", || {
        nodes.iter().all(|node| {
            let members = node.members().list();
            members
                .iter()
                .any(|member| member.node_id == controller && member.state != "alive")
        })
    })
    .await;
    // The data directory was released, and `Draining` ended with the process.
    nodes.insert(at, hosts.start(controller).await);
    ready(&nodes).await;
    assert_eq!(get(&nodes[at], "k").await.as_deref(), Some("v"));
    eventually(&nodes, "the returned node leads again", || {
        leaders(&nodes[at], "orders").contains(&controller)
    })
    .await;
}

async fn every_node_shows_its_own_changes_at_once(nodes: &[Cluster]) {
    for node in nodes {
        let partitions = node.partitions();
        let exists = || partitions.assignments().topic("own").is_some();
        partitions.create_topic("own", TopicSpec::new(1)).await.unwrap();
        assert!(exists(), "on node {}", node.node_id());
        partitions.delete_topic("own").await.unwrap();
        assert!(!exists(), "on node {}", node.node_id());
    }
}
