//! Nodes that crash or shut down, and the data that they find afterwards.

use futures_util::future::join_all;
use rivven_cluster::LeaderEpoch;

use super::*;

const fn at(offset: u64) -> Position {
    Position::new(LeaderEpoch::FIRST, offset)
}

/// Three nodes with 100 records in each of three partitions.
async fn filled() -> Group {
    let group = Group::start(3, |disk| disk.reports_positions = true).await;
    let topic = group
        .create(TopicSpec::new(3).setting("min-in-sync-replicas", "2"))
        .await;
    group.served(3).await;
    for plane in &group.planes {
        plane.disk().logs = (0..3).map(|partition| ((topic, partition), at(100))).collect();
    }
    group
}

/// Restarts all nodes, the first one with half of its records. It must lead nothing before the others have.
async fn a_short_log_is_not_elected(mut group: Group) {
    group.planes[0]
        .disk()
        .logs
        .values_mut()
        .for_each(|end| *end = at(50));
    for node in 0..3 {
        group.planes[node].disk().leads.clear();
        group.restart(node).await;
    }
    group.served(3).await;
    let first_epoch = |plane: &Plane, key| plane.disk().leads.get(key).map(Lead::epoch);
    let keys: Vec<Key> = group.planes[0].disk().logs.keys().copied().collect();
    for key in &keys {
        let first = (0..3)
            .filter_map(|node| Some((first_epoch(&group.planes[node], key)?, node)))
            .min();
        assert_ne!(first.unwrap().1, 0, "{key:?}");
    }
    group.whole().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_blackout_a_short_log_is_not_elected() {
    let group = filled().await;
    join_all(group.nodes.iter().map(Cluster::kill)).await;
    a_short_log_is_not_elected(group).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_got_shorter_after_a_clean_stop_is_not_elected() {
    let group = filled().await;
    for node in group.nodes.iter().rev() {
        node.shutdown().await;
    }
    a_short_log_is_not_elected(group).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_flushes_and_only_a_start_without_one_is_unverified() {
    let mut group = Group::start(1, |_| {}).await;
    group.create(TopicSpec::new(4).replication_factor(1)).await;
    group.served(4).await;
    let report = group.nodes[0].shutdown().await;
    assert_eq!((report.still_led, report.warnings), (4, vec![]));
    let last = ["release", "release", "release", "release", "stopping"];
    assert!(group.planes[0].disk().calls.ends_with(&last));
    // The partition epoch grows with the election, and before that with the position after a crash.
    let changes = async |group: &mut Group| {
        let epoch = |group: &Group| {
            let map = group.nodes[0].partitions().assignments();
            map.partition("t", 0).unwrap().partition_epoch().0
        };
        let before = epoch(group);
        group.planes[0].disk().reports_positions = true;
        group.restart(0).await;
        group.served(4).await;
        epoch(group) - before
    };
    assert_eq!(changes(&mut group).await, 1);
    group.planes[0].disk().faults.insert("stopping", Fault::Panic);
    let warnings = group.nodes[0].shutdown().await.warnings;
    assert!(
        warnings[0].contains("counts as one after a crash"),
        "{warnings:?}"
    );
    assert!(changes(&mut group).await > 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn close_is_repeated_until_a_process_completes_it() {
    let mut group = Group::start(3, |_| {}).await;
    group.create(TopicSpec::new(6)).await;
    let plane = group.planes[2].clone();
    group
        .until("the replicas are stored", || plane.disk().logs.len() == 6)
        .await;
    group.nodes[2].kill().await;
    group.nodes[0].partitions().delete_topic("t").await.unwrap();
    plane.disk().faults.insert("close", Fault::Hang);
    group.restart(2).await;
    let is_closing = || crate::common::problem(&group.nodes[2], "duty-hung").is_some();
    group.until("the second start closes them", is_closing).await;
    group.nodes[2].kill().await;
    plane.disk().faults.clear();
    group.restart(2).await;
    group
        .until("the third start closes them", || plane.disk().logs.is_empty())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stored_replicas_of_other_nodes_are_closed_and_those_of_unknown_topics_are_kept() {
    let mut group = Group::start(3, |disk| disk.reports_positions = true).await;
    let topic = group.create(TopicSpec::new(3).replication_factor(1)).await;
    group.served(3).await;
    group.nodes[2].kill().await;
    let plane = group.planes[2].clone();
    let mut kept = plane.disk().logs.clone();
    kept.insert((TopicId(99), 0), at(1));
    plane.disk().logs = (0..3).map(|partition| ((topic, partition), at(1))).collect();
    plane.disk().logs.extend(kept.clone());
    group.restart(2).await;
    group
        .until("two replicas are closed", || plane.count("close") == 2)
        .await;
    assert_eq!(plane.disk().logs, kept);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plane_that_reports_only_positions_does_not_lead_without_its_storage() {
    let mut group = Group::start(1, |disk| disk.reports_positions = true).await;
    let topic = group.create(TopicSpec::new(1).replication_factor(1)).await;
    group.served(1).await;
    group.planes[0].disk().logs.insert((topic, 0), at(100));
    group.nodes[0].shutdown().await;
    let storage = std::mem::take(&mut group.planes[0].disk().logs);
    group.restart(0).await;
    let is_waiting = || {
        let map = group.nodes[0].partitions().assignments();
        map.partition("t", 0)
            .is_some_and(|partition| partition.leader().is_none() && partition.lacking().count() == 1)
    };
    group
        .until("the partition waits for its storage", is_waiting)
        .await;
    group.nodes[0].shutdown().await;
    group.planes[0].disk().logs = storage;
    group.restart(0).await;
    group.served(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plane_that_reports_only_positions_does_not_lead_without_its_storage_after_a_crash() {
    let mut group = Group::start(1, |disk| disk.reports_positions = true).await;
    let topic = group.create(TopicSpec::new(1).replication_factor(1)).await;
    group.served(1).await;
    group.planes[0].disk().logs.insert((topic, 0), at(100));
    group.nodes[0].kill().await;
    group.restart(0).await;
    group.served(1).await;
    group.nodes[0].kill().await;
    let storage = std::mem::take(&mut group.planes[0].disk().logs);
    group.restart(0).await;
    let is_waiting = || {
        let map = group.nodes[0].partitions().assignments();
        map.partition("t", 0)
            .is_some_and(|partition| partition.leader().is_none() && partition.lacking().count() == 1)
    };
    group
        .until("the partition waits for its storage", is_waiting)
        .await;
    group.nodes[0].kill().await;
    group.planes[0].disk().logs = storage;
    group.restart(0).await;
    group.served(1).await;
}
