//! Tests of finalising feature levels, and of nodes that lack one.

use std::{assert_matches, collections::BTreeMap, time::Duration};

use rivven_raft_client::{
    BASE_LEVEL, Consistency, MemberError, ProposeError, RIVVEN_LEVEL, RaftConfig,
    command::{LogCommand, NAMESPACE_SYSTEM},
};
use rivven_raft_client::{Client, session::Submitter};
use rivven_transport_rpc::{LocalIdentity, Router, identity::Role};

use super::*;
use crate::{
    Fabric, RaftBuilder,
    fabric::fabric_addr,
    keys::{KvCommand, KvStore},
    membership::JoinAs,
    node::sessions::SYSTEM_DEADLINE,
};

const WAIT: Duration = Duration::from_secs(10);

fn levels(levels: &[(&str, u32)]) -> Levels {
    levels
        .iter()
        .map(|(name, level)| ((*name).to_owned(), *level))
        .collect()
}

fn base_levels() -> Levels {
    levels(&[("rivven", BASE_LEVEL)])
}

#[test]
fn a_feature_is_as_far_as_the_member_that_is_least_far() {
    let seen = view(
        levels(&[("rivven", 1), ("old", 3)]),
        vec![
            (1, Ok(levels(&[("rivven", 2), ("new", 1)]))),
            (2, Ok(levels(&[("rivven", 3)]))),
            (3, Err("silent".into())),
        ],
    );
    let common: Vec<_> = seen
        .features
        .iter()
        .map(|(name, levels)| (name.as_str(), levels.finalized, levels.common()))
        .collect();
    assert_eq!(common, [("new", 0, 0), ("old", 3, 0), ("rivven", 1, 2)]);
    assert_eq!(seen.silent, BTreeSet::from([3]));
}

fn builder(fabric: &Fabric, node_id: NodeId) -> RaftBuilder<KvStore> {
    let config = RaftConfig {
        node_id,
        peers: (1..=3).filter(|peer| *peer != node_id).collect(),
        election_timeout_ms: 150..300,
        heartbeat_interval_ms: 50,
    };
    let builder = RaftNode::builder(config).fabric(fabric).seed(node_id);
    builder.state_machine(KvStore::new())
}

/// Starts three nodes that support level 2 of `adds`. Returns them and their leader.
async fn group(fabric: &Fabric) -> (Vec<RaftNode<KvStore>>, RaftNode<KvStore>) {
    let mut nodes = Vec::new();
    for node_id in 1..=3 {
        nodes.push(builder(fabric, node_id).feature("adds", 2).start().await.unwrap());
    }
    let leader = nodes[0].wait_for_leader(WAIT).await.unwrap();
    let leader = nodes.iter().find(|node| node.inner().node_id == leader);
    let leader = leader.unwrap().clone();
    (nodes, leader)
}

/// Finalises a level as an operator. The error is the code of the refusal.
async fn finalize(operator: &Client<KvStore>, feature: &str, level: u32) -> Result<SystemResponse, String> {
    let finalize = SystemCommand::Finalize {
        feature: feature.into(),
        level,
        checked: false,
    };
    let submitter = Submitter::of_client(operator, SYSTEM_DEADLINE);
    let asked = submitter.proposer().submit_system(&finalize, SYSTEM_DEADLINE);
    asked.await.map_err(|error| match error {
        ProposeError::Refused(refusal) => refusal.code,
        error => panic!("{error}"),
    })
}

#[tokio::test(start_paused = true)]
async fn an_operator_cannot_finalise_what_a_member_does_not_support() {
    let fabric = Fabric::new();
    let (nodes, leader) = group(&fabric).await;
    let identity = LocalIdentity {
        node: 100,
        ..nodes[0].inner().transport.local().clone()
    };
    let transport = fabric.network().join_as(identity, Role::Operator, Router::new());
    let members: BTreeMap<_, _> = (1..=3).map(|node| (node, fabric_addr(node))).collect();
    let operator = Client::<KvStore>::over(transport.unwrap(), members);
    for (feature, level, code) in [
        ("rivven", RIVVEN_LEVEL + 1, "feature-not-supported"),
        ("adds", u32::MAX, "feature-not-supported"),
        ("other", 1, "feature-not-supported"),
        ("other", 0, "invalid-feature"),
        ("", 1, "invalid-feature"),
    ] {
        assert_eq!(finalize(&operator, feature, level).await, Err(code.into()));
    }
    operator.propose(KvCommand::put("k", "v")).await.unwrap();
    for node in &nodes {
        node.read_barrier(WAIT).await.unwrap();
        assert_eq!(node.status().stopped, None);
        assert_eq!(node.finalized_features().await, base_levels());
    }

    // A member that does not answer may not support the level.
    let leading = leader.inner().node_id;
    let silent = leader.inner().node_id % 3 + 1;
    fabric.network().cut(leading, silent);
    let unreachable = finalize(&operator, "adds", 2).await;
    assert_eq!(unreachable, Err("member-unreachable".into()));
    fabric.network().heal();
    let done = SystemResponse::Finalized { level: 2 };
    assert_eq!(finalize(&operator, "adds", 2).await, Ok(done));
}

/// A leader of the first release can write a level that no member supports. The entry must not stop a node, neither
/// when it is applied nor at a later start.
#[tokio::test(start_paused = true)]
async fn entries_after_an_unsupported_feature_level_are_applied() {
    let fabric = Fabric::new();
    let (nodes, leader) = group(&fabric).await;
    let command = LogCommand {
        namespace: NAMESPACE_SYSTEM,
        body: b"\x04\x06rivven\x7f"[..].into(),
    };
    leader.propose(KvCommand::put("before", "v")).await.unwrap();
    let raft = leader.inner().raft().unwrap();
    let written = raft.call(|raft| async move { raft.client_write(command).await });
    written.await.unwrap();
    leader.propose(KvCommand::put("k", "v")).await.unwrap();
    for node in &nodes {
        let read = node.read(Consistency::Linearizable, |kv| kv.get("k").is_some());
        assert!(read.await.unwrap().value);
        assert_eq!(node.finalized_features().await, base_levels());
    }
}

/// Provokes and resolves `release-too-old`.
#[tokio::test(start_paused = true)]
async fn a_node_that_lacks_a_finalised_level_is_not_let_in() {
    let fabric = Fabric::new();
    let (nodes, _) = group(&fabric).await;
    assert_eq!(nodes[0].finalize_feature("adds", 2).await.unwrap(), 2);
    for known in [None, Some(1)] {
        let mut joins = builder(&fabric, 4).joining(JoinAs::new());
        if let Some(level) = known {
            joins = joins.feature("adds", level);
        }
        let joins = joins.start().await.unwrap();
        let refused = joins.wait_joined(WAIT).await.unwrap_err();
        assert_matches!(refused, MemberError::Refused(_), "{refused}");
        assert_eq!(refused.code(), "release-too-old");
        assert!(
            refused.to_string().contains("level 2 of feature `adds`"),
            "{refused}"
        );
        assert!(nodes[0].membership().await.unwrap().member(4).is_none());
        joins.shutdown().await;
    }
    let joins = builder(&fabric, 4).joining(JoinAs::new()).feature("adds", 2);
    joins.start().await.unwrap().wait_joined(WAIT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_finalises_the_base_level_without_a_write_and_while_a_member_is_down() {
    let fabric = Fabric::new();
    let first = builder(&fabric, 1).start().await.unwrap();
    let second = builder(&fabric, 2).start().await.unwrap();
    tokio::time::sleep(WAIT).await;
    for node in [first, second] {
        assert_eq!(node.finalized_features().await, base_levels());
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_proposals_follow_one_entry_with_the_base_level() {
    let fabric = Fabric::new();
    let mut nodes = Vec::new();
    for node_id in 1..=3 {
        nodes.push(builder(&fabric, node_id).start().await.unwrap());
    }
    let puts = nodes.iter().map(|node| node.propose(KvCommand::put("k", "v")));
    for put in join_all(puts).await {
        put.unwrap();
    }
    tokio::time::sleep(WAIT).await;
    let status = nodes[0].status();
    assert_eq!(nodes[0].finalized_features().await, base_levels());
    // Entry 0 names the founders. Then come the blank entry of the leader, the level, and the three commands.
    assert_eq!(status.applied_index, Some(5));
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_group_reaches_the_base_level_and_no_higher_one() {
    let root = tempfile::TempDir::new().unwrap();
    let start = async |level| {
        let config = RaftConfig {
            node_id: 1,
            peers: Vec::new(),
            election_timeout_ms: 150..300,
            heartbeat_interval_ms: 50,
        };
        let cluster = rivven_types::ClusterId::from_bytes([1; 16]);
        let dir = crate::NodeDir::open(root.path().join("1"), cluster, 1, [1; 16]).unwrap();
        let builder = RaftNode::builder(config).fabric(&Fabric::new()).data_dir(dir);
        // The paused clock would not wait for a writer thread.
        let builder = builder.inline_writes().state_machine(KvStore::new());
        builder.release_level(level).start().await.unwrap()
    };
    let old = start(3).await;
    assert_eq!(old.finalize_feature("rivven", 3).await.unwrap(), 3);
    old.shutdown().await;
    let upgraded = start(RIVVEN_LEVEL).await;
    upgraded.propose(KvCommand::put("k", "v")).await.unwrap();
    assert_eq!(upgraded.finalized_features().await, base_levels());
}
