//! Settings that all tests of this program share, and what they observe of their nodes.

use std::time::Duration;

pub(crate) use cluster_rig::{Rig, TIMEOUT, ready};
use rivven_cluster::{
    Cluster, ClusterConfig, NodeId, StartError, monitoring::HealthFinding, topics::TopicRef,
};

/// Founders on loopback, with the settings of these tests.
pub(crate) fn new_rig(founders: u64) -> Rig {
    rig_with_newcomers(founders, 0)
}

/// Like [`new_rig`], with further nodes that join.
pub(crate) fn rig_with_newcomers(founders: u64, newcomers: u64) -> Rig {
    let mut rig = Rig::with_newcomers(founders, newcomers);
    rig.configure(|config| {
        // Several tests with up to six nodes share two cores: shorter timeouts would cause elections by CPU contention
        // alone.
        config.raft.election_timeout_min_ms = Some(300);
        // Not the default, so that a test notices where the setting is ignored.
        config.partitioning.virtual_nodes = 16;
        // A cluster for development changes these two, and the tests need the defaults of production.
        let defaults = ClusterConfig::new(config.node_id);
        config.tcp_clients = defaults.tcp_clients;
        config.partitioning.replication_factor = defaults.partitioning.replication_factor;
    });
    rig
}

/// Waits until `holds` returns `true`; panics with `what` and the status of every node after the timeout.
pub(crate) async fn eventually(nodes: &[Cluster], what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !holds() {
        if tokio::time::Instant::now() >= deadline {
            for node in nodes {
                eprintln!("{:?}\n{:?}", node.status(), node.members().list());
            }
            if let Some(map) = nodes.first().map(|node| node.partitions().assignments()) {
                map.nodes().for_each(|node| eprintln!("{node:?}"));
                for partition in map.topics().flat_map(|topic| topic.partitions()).take(12) {
                    let in_sync: Vec<_> = partition.in_sync().collect();
                    eprintln!(
                        "leader {:?}, {:?}, in sync {in_sync:?}",
                        partition.leader(),
                        partition.leader_epoch()
                    );
                }
            }
            panic!("not in time: {what}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the findings of `node` have these codes. A busy machine adds others for a while.
pub(crate) async fn findings(node: &Cluster, codes: &[&str]) -> Vec<HealthFinding> {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let findings = node.health().await.findings;
        if findings.iter().map(|found| &found.code).eq(codes) {
            return findings;
        }
        assert!(tokio::time::Instant::now() < deadline, "{findings:#?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Returns whether every node sees every other one alive.
pub(crate) fn all_alive(nodes: &[Cluster]) -> bool {
    let alive = |node: &Cluster| {
        node.members()
            .list()
            .iter()
            .filter(|m| m.state == "alive")
            .count()
    };
    nodes.iter().all(|node| alive(node) == nodes.len())
}

/// Message of the problem `code` that a node reports.
pub(crate) fn problem(node: &Cluster, code: &str) -> Option<String> {
    let problems = node.status().problems.into_iter();
    let mut found = problems.filter(|problem| problem.code == code);
    found.next().map(|problem| problem.message)
}

/// Leaders of the partitions of `topic` as seen by `node`, one entry per partition with a leader.
pub(crate) fn leaders(node: &Cluster, topic: &str) -> Vec<NodeId> {
    let map = node.partitions().assignments();
    let partitions = map.topic(topic).into_iter().flat_map(TopicRef::partitions);
    partitions.filter_map(|partition| partition.leader()).collect()
}

/// Code and message of a start that must fail.
pub(crate) async fn refused(config: ClusterConfig) -> (&'static str, String) {
    match Cluster::start(config).await {
        Ok(node) => panic!("node {} started", node.node_id()),
        Err(error) => (StartError::code(&error), error.to_string()),
    }
}
