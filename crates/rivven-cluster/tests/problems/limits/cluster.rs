//! Limits of members, topics, partitions and tokens.

use std::collections::BTreeMap;

use cluster_rig::Rig;
use rivven_cluster::{
    HealthState, NodeId, TopicSpec,
    identity::Access,
    membership::{MemberChange, MemberOptions},
    monitoring::ProblemKind,
    partition::{PartitionCommand, PartitionState},
};

use super::{HOUR, Limit, shows};
use crate::operator::{Operator as _, healthy_cluster};

const NEAR: ProblemKind = ProblemKind::LimitNearlyReached;

/// Reaches the limit "members".
/// Provokes and resolves `limit-nearly-reached`.
#[tokio::test(start_paused = true)]
async fn a_cluster_at_its_limit_of_members_says_so_and_is_healthy() {
    let rig = healthy_cluster(1).await;
    let limit = Limit::of("members");
    let add = |node| MemberChange::Add { node, role: None };
    let last = limit.value as NodeId;
    for node in 2..=last {
        rig.change_members(add(node)).await;
    }
    let refused = rig
        .node(1)
        .change_membership(add(last + 1), MemberOptions::default());
    let error = refused.await.unwrap_err();
    limit.is_named(error.code(), &error);
    shows(&rig, NEAR, limit.value, "members").await;
    assert_eq!(rig.node(1).health().await.state, HealthState::Healthy);
    for node in last * 8 / 10 + 1..=last {
        assert!(
            !rig.node(1).status().problems.is_empty(),
            "before removing {node}"
        );
        rig.change_members(MemberChange::Remove { node }).await;
    }
    rig.healthy().await;
}

/// Reaches the limit "partitions of one topic".
/// Reaches the limit "partitions".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn all_partitions_are_created() {
    let rig = healthy_cluster(1).await;
    let of_topic = Limit::of("partitions of one topic");
    let all = Limit::of("partitions");
    let create = async |name: &str, partitions: usize| {
        let spec = TopicSpec::new(partitions.try_into().unwrap()).replication_factor(1);
        rig.node(1).partitions().create_topic(name, spec).await
    };
    of_topic.refuses(create("wide", of_topic.value + 1).await);
    for used in (0..all.value).step_by(of_topic.value) {
        let partitions = of_topic.value.min(all.value - used);
        create(&used.to_string(), partitions).await.unwrap();
    }
    all.refuses(create("more", 1).await);
    shows(&rig, NEAR, all.value, "partitions").await;
}

/// Reaches the limit "topics".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn all_topics_are_created() {
    let rig = healthy_cluster(1).await;
    let limit = Limit::of("topics");
    let registration = rig
        .node(1)
        .partitions()
        .assignments()
        .node(1)
        .unwrap()
        .registration
        .clone();
    let mut state = PartitionState::default();
    state
        .apply(1, PartitionCommand::RegisterNode(registration))
        .unwrap();
    let mut create = |number: usize| {
        let command = PartitionCommand::CreateTopic {
            name: number.to_string(),
            replication_factor: 1,
            allow_fewer_replicas: false,
            settings: BTreeMap::new(),
            assignment: vec![vec![1]],
        };
        state.apply(number as u64 + 2, command)
    };
    for number in 0..limit.value {
        create(number).unwrap();
    }
    let error = create(limit.value).unwrap_err();
    limit.is_named(error.code(), &error);
}

/// Reaches the limit "API tokens".
/// Reaches the limit "join tokens".
#[tokio::test(start_paused = true)]
#[ignore = "`cargo xtask ci --long` runs it"]
async fn all_tokens_are_created_and_count_until_they_expire() {
    let mut rig = Rig::simulated(1);
    rig.config_mut(1).tls.issuer.ca_key = Some(rig.path().join("certs/ca.key"));
    rig.boot(1).await;
    rig.healthy().await;
    let node = rig.node(1);
    let api = Limit::of("API tokens");
    let join = Limit::of("join tokens");
    for number in 0..api.value {
        node.create_api_token(format!("t{number}"), Access::ADMIN, HOUR)
            .await
            .unwrap();
    }
    let error = node
        .create_api_token("more", Access::ADMIN, HOUR)
        .await
        .unwrap_err();
    api.is_named(error.code(), &error);
    for _ in 0..join.value {
        node.join_token(2, HOUR).await.unwrap();
    }
    let error = node.join_token(2, HOUR).await.unwrap_err();
    join.is_named(error.code(), &error);
    shows(&rig, NEAR, api.value, "API tokens").await;
    shows(&rig, NEAR, join.value, "join tokens").await;
    tokio::time::advance(HOUR).await;
    rig.healthy().await;
}
