//! Problems of partitions, and the failures that they survive.

use std::time::Duration;

use rivven_cluster::{
    DataPlane, HealthState, Lead, MemberChange, MemberOptions, ProblemKind, Release, Replica, TopicChange,
    TopicSpec,
};
use tokio::time::sleep;

use crate::lab::{Disk, Lab, NAMED_WITHIN, link, mentions};

async fn change(lab: &Lab, change: TopicChange) {
    lab.node(1)
        .partitions()
        .change_topic("orders", change)
        .await
        .unwrap();
}

/// Provokes and resolves `single-replica`, `partitions-leaderless`.
#[tokio::test(start_paused = true)]
async fn a_topic_with_one_replica_survives_nothing() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(1, 1).await;
    let note = lab.finds(1, ProblemKind::SingleReplica).await;
    assert_eq!(
        note.command,
        "rivven-node topic change orders --replication-factor 3"
    );
    assert_eq!(lab.node(1).health().await.tolerance.failures, Some(0));
    lab.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let health = lab.node(1).health().await;
    assert!(
        mentions(&health, ProblemKind::PartitionsLeaderless),
        "{health:#?}"
    );
    let summary = "UNHEALTHY · node 3 does not answer, so 2 partitions have no leader";
    assert!(health.summary.starts_with(summary), "{health:#?}");
    lab.start(3).await;
    lab.finds(1, ProblemKind::SingleReplica).await;
    let replication_factor = Some(3);
    change(
        &lab,
        TopicChange {
            replication_factor,
            ..TopicChange::default()
        },
    )
    .await;
    lab.healthy().await;
}

/// Provokes and resolves `partitions-below-minimum`.
#[tokio::test(start_paused = true)]
async fn a_topic_that_needs_all_its_replicas_survives_nothing() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(3, 3).await;
    lab.healthy().await;
    assert_eq!(lab.node(1).health().await.tolerance.failures, Some(0));
    lab.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let health = lab.node(1).health().await;
    assert!(
        mentions(&health, ProblemKind::PartitionsBelowMinimum),
        "{health:#?}"
    );
    assert_eq!((health.state, health.findings.len()), (HealthState::Unhealthy, 1));
    lab.start(3).await;
    lab.healthy().await;

    let settings = [("min-in-sync-replicas".to_owned(), Some("2".to_owned()))].into();
    change(
        &lab,
        TopicChange {
            settings,
            ..TopicChange::default()
        },
    )
    .await;
    lab.until(1, |health| health.tolerance.failures == Some(1)).await;
}

/// Data plane whose partitions hold data.
struct Store;

impl DataPlane for Store {
    async fn lead(&self, _: &Lead) {}
    async fn release(&self, _: &Release) {}
    async fn close(&self, _: &Replica) {}
}

/// Provokes and resolves `no-data-plane`.
#[tokio::test(start_paused = true)]
async fn a_node_without_a_data_plane_is_harmless_with_the_weight_0() {
    let mut lab = Lab::new(3);
    lab.start_with(1, Store).await;
    lab.start_with(2, Store).await;
    lab.start(3).await;
    let found = lab.finds(1, ProblemKind::NoDataPlane).await;
    assert_eq!(found.command, "rivven-node node weight 3 0");
    lab.node(3).wait_ready(NAMED_WITHIN).await.unwrap();
    lab.node(1).partitions().set_weight(3, Some(0)).await.unwrap();
    lab.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_topic_waits_for_a_voter_that_is_still_starting() {
    let mut lab = Lab::new(3);
    for peer in [1, 2] {
        lab.network.link(peer, 3, link(50));
    }
    for node in 1..=3 {
        lab.start(node).await;
    }
    lab.node(1).wait_ready(Duration::from_secs(30)).await.unwrap();
    let registered = lab.node(1).partitions().assignments().nodes().count();
    assert!(registered < 3, "the test needs a voter that is late");
    lab.topic(3, 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_advice_for_a_lost_single_replica_gives_it_a_leader() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(1, 1).await;
    lab.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let said = format!("{:?}", lab.node(1).health().await.findings);
    assert!(
        said.contains("member remove 3 --force WHY") && !said.contains("topic elect"),
        "{said}"
    );
    let force = MemberOptions {
        force: Some("lost".into()),
        ..MemberOptions::default()
    };
    let removed = lab
        .node(1)
        .change_membership(MemberChange::Remove { node: 3 }, force);
    removed.await.unwrap();
    lab.finds(1, ProblemKind::SingleReplica).await;
}

#[tokio::test(start_paused = true)]
async fn an_existing_topic_is_found_while_too_few_nodes_run_to_create_it() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(3, 2).await;
    lab.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let partitions = lab.node(1).partitions();
    let spec = TopicSpec::new(6).replication_factor(3);
    let found = partitions.ensure_topic("orders", spec.clone()).await.unwrap();
    assert_eq!(found, partitions.topics()[0].id);
    for (name, code) in [("orders", "topic-exists"), ("new", "not-enough-nodes")] {
        let refused = partitions.create_topic(name, spec.clone()).await.unwrap_err();
        assert_eq!(refused.code(), code);
    }
}

#[tokio::test(start_paused = true)]
async fn new_partitions_wait_for_a_voter_that_is_starting_again() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(3, 2).await;
    for is_new_topic in [true, false] {
        lab.kill(3).await;
        sleep(NAMED_WITHIN).await;
        // It connects long before it has registered.
        lab.network.default_link(link(40));
        lab.start(3).await;
        sleep(Duration::from_millis(200)).await;
        if is_new_topic {
            let partitions = lab.node(1).partitions();
            let spec = TopicSpec::new(1).replication_factor(3);
            partitions.create_topic("new", spec).await.unwrap();
        } else {
            let more = TopicChange {
                partitions: Some(7),
                ..TopicChange::default()
            };
            change(&lab, more).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_on_a_node_with_a_new_data_directory_is_not_given_up() {
    let mut lab = Lab::cluster(3).await;
    lab.topic(1, 1).await;
    lab.swap_disk(3, Disk::empty()).await;
    // Gossip no longer knows the old directory then.
    for node in [1, 2] {
        lab.restart(node).await;
    }
    sleep(3 * NAMED_WITHIN).await;
    let advice = format!("{:#?}", lab.node(1).health().await.findings);
    assert!(advice.contains("member replace 3 --force"), "{advice}");
    assert!(
        !advice.contains("member remove") && !advice.contains("in a moment"),
        "{advice}"
    );
}
