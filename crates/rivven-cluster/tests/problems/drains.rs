//! Drains beside nodes that are drained, sick or absent.

use std::time::Duration;

use cluster_rig::Rig;
use rivven_cluster::{HealthState, NodeId, lifecycle::DrainBlocker, monitoring::ProblemKind};

use crate::operator::{Operator as _, healthy_cluster};

/// Reasons not to stop `node` that are left once its leaders have had time to move.
async fn blockers(rig: &Rig, node: NodeId) -> Vec<DrainBlocker> {
    let drained = rig.node(1).drain(node, Duration::from_secs(8)).await;
    drained.unwrap().blockers
}

const NO_QUORUM: DrainBlocker = DrainBlocker::Quorum { left: 1, needed: 2 };

/// Provokes and resolves `node-drained`.
#[tokio::test(start_paused = true)]
async fn only_one_of_three_voters_is_safe_to_stop() {
    let mut rig = healthy_cluster(3).await;
    assert_eq!(blockers(&rig, 2).await, []);
    let found = rig.finds(3, ProblemKind::NodeDrained).await;
    assert_eq!(found.command, "rivven-node node resume 2");
    let health = rig.node(1).health().await;
    let drained: Vec<bool> = health.nodes.iter().map(|row| row.is_drained).collect();
    assert_eq!(
        (health.state, drained),
        (HealthState::Healthy, vec![false, true, false])
    );

    let other = DrainBlocker::OtherDrained { node: 2 };
    assert_eq!(blockers(&rig, 3).await, [NO_QUORUM, other]);
    rig.restart(2).await;
    assert_eq!(blockers(&rig, 3).await, []);
    rig.node(1).resume(3).await.unwrap();
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_voter_that_is_sick_or_has_just_died_counts_as_stopped() {
    let mut rig = healthy_cluster(3).await;
    let expected = [NO_QUORUM, DrainBlocker::OtherImpaired { node: 3 }];
    rig.machine(3).log().fill_after(0);
    assert_eq!(blockers(&rig, 2).await, expected);
    rig.machine(3).log().make_room();
    rig.until(1, |health| health.state == HealthState::Healthy).await;
    assert_eq!(blockers(&rig, 2).await, []);

    if rig.node(1).status().controller != Some(1) {
        rig.node(1).transfer_leader(1).await.unwrap();
    }
    rig.kill(3).await;
    let at_once = rig.node(1).drain(2, Duration::ZERO).await.unwrap();
    assert_eq!(at_once.blockers, expected);
}

#[tokio::test(start_paused = true)]
async fn a_drained_replica_does_not_count_towards_the_minimum() {
    let rig = healthy_cluster(5).await;
    rig.topic(5, 4).await;
    rig.healthy().await;
    assert_eq!(blockers(&rig, 2).await, []);
    let names: Vec<&str> = blockers(&rig, 3).await.iter().map(DrainBlocker::name).collect();
    assert_eq!(names, ["below-minimum", "other-drained"]);
}

#[tokio::test(start_paused = true)]
async fn a_drained_leader_stays_while_only_it_reaches_both_followers() {
    let rig = healthy_cluster(3).await;
    let term = rig.node(1).status().term;
    rig.network().partition(&[2], &[3]);
    // Longer than a leader waits before it follows the priorities.
    let drained = rig.node(2).drain(1, Duration::from_secs(40)).await.unwrap();
    assert_eq!(drained.blockers, [DrainBlocker::LinksCut]);
    assert_eq!(rig.node(1).status().term, term);
    rig.node(3).kv().put("k", "v").await.unwrap();
    rig.network().heal();
    let drained = rig.node(2).drain(1, Duration::from_secs(40)).await.unwrap();
    assert_eq!(drained.blockers, []);
}

#[tokio::test(start_paused = true)]
async fn the_voter_with_most_links_takes_over() {
    for how in ["drain", "replace", "shutdown"] {
        let rig = healthy_cluster(5).await;
        rig.network().partition(&[2], &[3]);
        match how {
            "drain" => drop(blockers(&rig, 1).await),
            "replace" => assert_eq!(rig.node(5).replace_leader().await.unwrap(), 4),
            _ => assert_eq!(rig.node(1).shutdown().await.leadership_to, Some(4)),
        }
        let term = rig.node(4).status().term;
        rig.node(2).kv().put("k", "v").await.unwrap();
        rig.node(3).kv().put("k", "v").await.unwrap();
        let status = rig.node(4).status();
        assert_eq!((status.controller, status.term), (Some(4), term), "{how}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_node_misses_its_quorum_only_if_it_leads_partitions() {
    for has_topic in [false, true] {
        let rig = healthy_cluster(3).await;
        if has_topic {
            rig.topic(3, 1).await;
        }
        rig.node(1).shutdown().await;
        rig.node(2).shutdown().await;
        let report = rig.node(3).shutdown().await;
        let is_named = report.warnings.iter().any(|text| text.contains("no quorum"));
        assert_eq!(is_named, has_topic, "{report:?}");
    }
}
