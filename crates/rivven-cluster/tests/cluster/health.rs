//! Status, readiness and problems of nodes with real disks and sockets.

use std::time::Duration;

use crate::common::{eventually, leaders, new_rig, ready};
use rivven_cluster::{Cluster, TopicSpec, lifecycle::Phase};
use tokio::time::{Instant, sleep};

/// Maximum time until a node reports a changed situation.
const TRUTH: Duration = Duration::from_secs(3);

fn failing(node: &Cluster) -> Vec<&'static str> {
    let failed = node.readiness().into_iter().filter(|check| !check.ok);
    failed.map(|check| check.name).collect()
}

fn codes(node: &Cluster) -> Vec<String> {
    let problems = node.status().problems.into_iter();
    problems.map(|problem| problem.code).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_ready_exactly_while_a_quorum_lives() {
    let hosts = new_rig(3);
    let mut nodes = hosts.start_all().await;
    let spec = TopicSpec::new(12).replication_factor(3);
    nodes[0].partitions().create_topic("orders", spec).await.unwrap();
    eventually(&nodes, "the leaders are known", || {
        nodes.iter().all(|node| leaders(node, "orders").len() == 12)
    })
    .await;
    let leader = nodes[0].status().controller.unwrap();
    let at = nodes.iter().position(|node| node.node_id() == leader).unwrap();

    // The failure of another node, even of the leader, does not affect readiness.
    nodes.remove(at).kill().await;
    let died = Instant::now();
    while died.elapsed() < TRUTH {
        for node in &nodes {
            assert_eq!(failing(node), <[&str; 0]>::default(), "{:?}", died.elapsed());
            assert!(node.status().controller.is_some(), "{:?}", died.elapsed());
        }
        sleep(Duration::from_millis(20)).await;
    }
    eventually(&nodes, "who does not answer is named", || {
        nodes.iter().all(|node| codes(node) == ["member-unreachable"])
    })
    .await;
    eventually(&nodes, "the leaders have moved", || {
        nodes[0].leaderless_partitions() == 0 && !leaders(&nodes[0], "orders").contains(&leader)
    })
    .await;

    // No quorum is left to elect new leaders for the partitions of the second node.
    let second = nodes.remove(1);
    let orphaned = leaders(&nodes[0], "orders");
    let orphaned = orphaned
        .iter()
        .filter(|leader| **leader == second.node_id())
        .count();
    second.kill().await;
    drop(second);
    let died = Instant::now();
    while failing(&nodes[0]) != ["raft_leader"] {
        assert!(died.elapsed() <= TRUTH, "{:?}", nodes[0].readiness());
        sleep(Duration::from_millis(20)).await;
    }
    let status = nodes[0].status();
    assert_eq!((status.controller, status.phase), (None, Phase::Electing));
    assert_eq!(status.problems[0].code, "no-quorum", "{status:?}");
    eventually(&nodes, "partitions of the dead have no leader", || {
        nodes[0].leaderless_partitions() == orphaned as u64
    })
    .await;
    assert!(orphaned > 0 && nodes[0].liveness().iter().all(|check| check.ok));

    // All nodes lose power, and two return.
    let last = nodes.remove(0);
    let alone = last.node_id();
    last.kill().await;
    drop(last);
    nodes.push(hosts.start(alone).await);
    sleep(Duration::from_millis(500)).await;
    assert!(
        failing(&nodes[0]).contains(&"raft_leader"),
        "the leader it knew is no news"
    );
    nodes.push(hosts.start(leader).await);
    let back = Instant::now();
    ready(&nodes).await;
    assert!(back.elapsed() <= 2 * TRUTH, "{:?}", back.elapsed());
}
