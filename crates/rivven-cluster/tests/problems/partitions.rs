//! Problems of partitions, and the failures that they survive.

use std::time::Duration;

use cluster_rig::{Machine, Rig, link};
use rivven_cluster::{
    DataPlane, HealthState, Lead, Release, Replica, TopicSpec,
    membership::{MemberChange, MemberOptions},
    monitoring::ProblemKind,
    topics::TopicChange,
};
use tokio::time::sleep;

use crate::operator::{NAMED_WITHIN, Operator as _, healthy_cluster, mentions};

async fn change(rig: &Rig, change: TopicChange) {
    rig.node(1)
        .partitions()
        .change_topic("orders", change)
        .await
        .unwrap();
}

/// Provokes and resolves `single-replica`, `partitions-leaderless`.
#[tokio::test(start_paused = true)]
async fn a_topic_with_one_replica_survives_nothing() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(1, 1).await;
    let note = rig.finds(1, ProblemKind::SingleReplica).await;
    assert_eq!(
        note.command,
        "rivven-node topic change orders --replication-factor 3"
    );
    assert_eq!(rig.node(1).health().await.tolerance.failures, Some(0));
    rig.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let health = rig.node(1).health().await;
    assert!(
        mentions(&health, ProblemKind::PartitionsLeaderless),
        "{health:#?}"
    );
    let summary = "UNHEALTHY · node 3 does not answer, so 2 partitions have no leader";
    assert!(health.summary.starts_with(summary), "{health:#?}");
    rig.boot(3).await;
    rig.finds(1, ProblemKind::SingleReplica).await;
    let replication_factor = Some(3);
    change(
        &rig,
        TopicChange {
            replication_factor,
            ..TopicChange::default()
        },
    )
    .await;
    rig.healthy().await;
}

/// Provokes and resolves `partitions-below-minimum`.
#[tokio::test(start_paused = true)]
async fn a_topic_that_needs_all_its_replicas_survives_nothing() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 3).await;
    rig.healthy().await;
    assert_eq!(rig.node(1).health().await.tolerance.failures, Some(0));
    rig.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let health = rig.node(1).health().await;
    assert!(
        mentions(&health, ProblemKind::PartitionsBelowMinimum),
        "{health:#?}"
    );
    assert_eq!((health.state, health.findings.len()), (HealthState::Unhealthy, 1));
    rig.boot(3).await;
    rig.healthy().await;

    let settings = [("min-in-sync-replicas".to_owned(), Some("2".to_owned()))].into();
    change(
        &rig,
        TopicChange {
            settings,
            ..TopicChange::default()
        },
    )
    .await;
    rig.until(1, |health| health.tolerance.failures == Some(1)).await;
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
    let mut rig = Rig::simulated(3);
    rig.boot_with(1, Store).await;
    rig.boot_with(2, Store).await;
    rig.boot(3).await;
    let found = rig.finds(1, ProblemKind::NoDataPlane).await;
    assert_eq!(found.command, "rivven-node node weight 3 0");
    rig.node(3).wait_ready(NAMED_WITHIN).await.unwrap();
    rig.node(1).partitions().set_weight(3, Some(0)).await.unwrap();
    rig.healthy().await;
}

#[tokio::test(start_paused = true)]
async fn a_topic_waits_for_a_voter_that_is_still_starting() {
    let mut rig = Rig::simulated(3);
    for peer in [1, 2] {
        rig.network().link(peer, 3, link(50));
    }
    for node in 1..=3 {
        rig.boot(node).await;
    }
    rig.node(1).wait_ready(Duration::from_secs(30)).await.unwrap();
    let registered = rig.node(1).partitions().assignments().nodes().count();
    assert!(registered < 3, "the test needs a voter that is late");
    rig.topic(3, 1).await;
}

#[tokio::test(start_paused = true)]
async fn the_advice_for_a_lost_single_replica_gives_it_a_leader() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(1, 1).await;
    rig.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let said = format!("{:?}", rig.node(1).health().await.findings);
    assert!(
        said.contains("member remove 3 --force WHY") && !said.contains("topic elect"),
        "{said}"
    );
    let force = MemberOptions {
        force: Some("lost".into()),
        ..MemberOptions::default()
    };
    let removed = rig
        .node(1)
        .change_membership(MemberChange::Remove { node: 3 }, force);
    removed.await.unwrap();
    rig.finds(1, ProblemKind::SingleReplica).await;
}

#[tokio::test(start_paused = true)]
async fn an_existing_topic_is_found_while_too_few_nodes_run_to_create_it() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 2).await;
    rig.kill(3).await;
    sleep(NAMED_WITHIN).await;
    let partitions = rig.node(1).partitions();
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
    let mut rig = healthy_cluster(3).await;
    rig.topic(3, 2).await;
    for is_new_topic in [true, false] {
        rig.kill(3).await;
        sleep(NAMED_WITHIN).await;
        // It connects long before it has registered.
        rig.network().default_link(link(40));
        rig.boot(3).await;
        sleep(Duration::from_millis(200)).await;
        if is_new_topic {
            let partitions = rig.node(1).partitions();
            let spec = TopicSpec::new(1).replication_factor(3);
            partitions.create_topic("new", spec).await.unwrap();
        } else {
            let more = TopicChange {
                partitions: Some(7),
                ..TopicChange::default()
            };
            change(&rig, more).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_copy_on_a_node_with_a_new_data_directory_is_not_given_up() {
    let mut rig = healthy_cluster(3).await;
    rig.topic(1, 1).await;
    rig.restart_on(Machine::new(3)).await;
    // Gossip no longer knows the old directory then.
    for node in [1, 2] {
        rig.restart(node).await;
    }
    sleep(3 * NAMED_WITHIN).await;
    let advice = format!("{:#?}", rig.node(1).health().await.findings);
    assert!(advice.contains("member replace 3 --force"), "{advice}");
    assert!(
        !advice.contains("member remove") && !advice.contains("in a moment"),
        "{advice}"
    );
}
