//! Problems of the founding.

use rivven_cluster::{HealthState, ProblemKind};
use tokio::time::sleep;

use crate::lab::{Disk, Lab, NAMED_WITHIN, mentions};

/// Provokes and resolves `not-founded`, `peer-unreachable`.
#[tokio::test(start_paused = true)]
async fn a_missing_founder_is_one_finding() {
    let mut lab = Lab::new(3);
    lab.start(1).await;
    lab.start(2).await;
    sleep(NAMED_WITHIN).await;
    lab.until(1, |health| mentions(health, ProblemKind::PeerUnreachable))
        .await;
    let found = lab.finds(1, ProblemKind::NotFounded).await;
    assert_eq!(found.run_on.as_deref(), Some("10.0.0.3:9093"));
    lab.start(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `founders-differ`.
#[tokio::test(start_paused = true)]
async fn founders_that_disagree_are_the_cause_of_a_missing_founding() {
    let mut lab = Lab::new(3);
    for (node, founders) in [(1, 3), (2, 3), (3, 4)] {
        lab.config(node).founding.founders = Some(founders);
        lab.start(node).await;
    }
    let found = lab.finds(1, ProblemKind::FoundersDiffer).await;
    assert_eq!(found.state, HealthState::Unhealthy);
    lab.config(3).founding.founders = Some(3);
    lab.restart(3).await;
    lab.healthy().await;
}

/// Provokes and resolves `other-founding`.
#[tokio::test(start_paused = true)]
async fn a_node_of_another_cluster_does_not_speak_for_this_one() {
    let mut lab = Lab::cluster(3).await;
    let peers = std::mem::take(&mut lab.config(3).raft.peers);
    let own = lab.swap_disk(3, Disk::empty()).await;
    // Each start raises the term of the other cluster.
    for _ in 0..5 {
        lab.node(3).wait_ready(NAMED_WITHIN * 4).await.unwrap();
        lab.restart(3).await;
    }
    lab.finds(2, ProblemKind::OtherFounding).await;
    let health = lab.node(2).health().await;
    assert_eq!((health.leader, health.tolerance.failures), (Some(1), Some(0)));
    lab.config(3).raft.peers = peers;
    lab.swap_disk(3, own).await;
    lab.healthy().await;
}
