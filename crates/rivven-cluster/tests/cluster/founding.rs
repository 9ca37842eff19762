//! Failed foundings report the reason; incomplete ones wait for the missing nodes.

use std::time::Duration;

use crate::common::{TIMEOUT, eventually, new_rig, problem, ready, rig_with_newcomers};
use rivven_cluster::{
    Cluster,
    lifecycle::Phase,
    membership::{MemberChange, MemberOptions},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_or_unresolvable_founder_is_waited_for() {
    let hosts = new_rig(3);
    let one = hosts.start(1).await;
    let mut config = hosts.config(2);
    config.raft.peers[2] = "no-such-host.invalid:9093".parse().unwrap();
    config.gossip.known_peers[2] = "no-such-host.invalid:7946".parse().unwrap();
    let two = Cluster::start(config).await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(one.status().phase, Phase::Founding);
    let refused = one.kv().put("k", "v").await.unwrap_err();
    assert_eq!(refused.code(), "not-ready");
    assert!(
        refused.to_string().contains(&hosts.quic(3).to_string()),
        "{refused}"
    );

    // Restarting a founder with a corrected list is harmless too.
    two.shutdown().await;
    drop(two);
    let nodes = [one, hosts.start(2).await, hosts.start(3).await];
    ready(&nodes).await;
    nodes[2].kv().put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_told_of_different_sets_name_both() {
    let hosts = new_rig(3);
    let mut config = hosts.config(2);
    config.raft.peers.remove(2);
    let nodes = [
        hosts.start(1).await,
        Cluster::start(config).await.unwrap(),
        hosts.start(3).await,
    ];
    eventually(&nodes, "the difference is noticed", || {
        problem(&nodes[0], "founders-differ").is_some()
    })
    .await;
    let message = problem(&nodes[0], "founders-differ").unwrap();
    assert!(
        message.contains("1, 2, 3") && message.contains("1, 2;"),
        "{message}"
    );
    assert!(nodes.iter().all(|node| node.status().founding_id.is_none()));
}

/// Addresses are only contacts: node 1 has none, and the other lists are incomplete.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_by_count_find_each_other_through_any_node_and_others_join() {
    let hosts = new_rig(4);
    let start = async |node: u64, peers: &[u64]| {
        let mut config = hosts.config(node);
        config.raft.peers = peers.iter().map(|peer| hosts.quic(*peer).into()).collect();
        config.raft.founders = Some(3);
        Cluster::start(config).await.unwrap()
    };
    let mut nodes = vec![start(4, &[3]).await, start(2, &[1, 2]).await, start(1, &[]).await];
    eventually(&nodes, "they report the missing founder", || {
        let waits = |node: &Cluster| {
            node.readiness()
                .iter()
                .any(|check| check.detail.contains("waiting for 3;"))
        };
        waits(&nodes[1]) && waits(&nodes[2])
    })
    .await;
    assert!(nodes.iter().all(|node| node.status().founding_id.is_none()));
    nodes.push(start(3, &[1]).await);
    ready(&nodes).await;
    nodes[0].kv().put("k", "v").await.unwrap();
    let founding = nodes[0].status().founding_id;
    assert!(founding.is_some() && nodes.iter().all(|node| node.status().founding_id == founding));
}

/// Provokes and resolves `founders-unset`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_leads_only_home_founds_nothing_until_the_node_is_counted() {
    let hosts = new_rig(1);
    let mut config = hosts.config(1);
    let name = format!("localhost:{}", hosts.quic(1).port());
    config.raft.peers = vec![name.parse().unwrap()];
    let node = [Cluster::start(config.clone()).await.unwrap()];
    eventually(&node, "the missing setting is named", || {
        problem(&node[0], "founders-unset").is_some_and(|message| message.contains("`raft.founders: 1`"))
    })
    .await;
    assert!(node[0].status().founding_id.is_none());
    node[0].shutdown().await;
    drop(node);
    config.raft.founders = Some(1);
    ready(&[Cluster::start(config).await.unwrap()]).await;
}

/// Runs on loopback, because the handshake of QUIC tells a node without a founding that it was removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_node_can_be_removed_before_it_joins() {
    let hosts = rig_with_newcomers(1, 1);
    let first = hosts.start_all().await.remove(0);
    let named = async || Vec::from_iter(first.membership().await.unwrap().named);
    let is_named = async {
        while named().await != [2] {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, is_named).await.unwrap();
    let removal = first.change_membership(MemberChange::Remove { node: 2 }, MemberOptions::default());
    removal.await.unwrap();
    assert!(named().await.is_empty());
    let second = [hosts.start(2).await];
    eventually(&second, "it is refused", || {
        problem(&second[0], "member-removed").is_some()
    })
    .await;
    assert_eq!(second[0].status().founding_id, None);
}
