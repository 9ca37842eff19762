//! Members that return at other addresses, and clients that know only the old ones.

use std::{net::SocketAddr, time::Duration};

use crate::common::{Rig, eventually, new_rig, ready};
use rivven_cluster::{Client, Cluster, Consistency, NodeId};

/// Starts `node` at other ports, with its original list of peers.
async fn start_at(nodes: &Rig, node: NodeId, (quic, gossip): (SocketAddr, SocketAddr)) -> Cluster {
    let mut config = nodes.config(node);
    config.bind_address = quic;
    config.gossip.bind_port = gossip.port();
    Cluster::start(config).await.unwrap()
}

/// Whether every member has the current addresses of the others, in the membership, in gossip and in the registrations.
async fn is_known(started: &[Cluster], places: &[(NodeId, (SocketAddr, SocketAddr))]) {
    eventually(started, "addresses are followed", || {
        places.iter().all(|(node, (quic, gossip))| {
            started.iter().all(|at| {
                let map = at.partitions().assignments();
                let registered = map.node(*node).map(|node| node.registration.addrs.quic.clone());
                let members = at.members().list();
                let gossiped = members.iter().find(|member| member.node_id == *node);
                registered == Some((*quic).into())
                    && gossiped.is_some_and(|member| member.address == gossip.to_string())
            })
        })
    })
    .await;
    let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
    for (node, (quic, _)) in places {
        loop {
            let membership = started[0].membership().await.unwrap();
            if membership.member(*node).unwrap().addr == Some((*quic).into()) {
                break;
            }
            assert!(tokio::time::Instant::now() < deadline, "{membership:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Writes, and repeats the write if an election left its outcome unknown.
async fn write(client: &Client, value: &'static str) {
    let mut last = None;
    for _ in 0..5 {
        match client.kv().put("k", value).await {
            Ok(_) => return,
            Err(error) => last = Some(error),
        }
    }
    panic!("{value}: {last:?}");
}

async fn lead(by: &Cluster, to: NodeId) {
    while by.status().controller != Some(to) {
        // Another election may come first.
        let _ = by.transfer_leader(to).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_moved_is_found_by_members_and_by_clients_that_knew_its_former_address() {
    let nodes = new_rig(3);
    let mut started = nodes.start_all().await;
    let client = nodes.client_of(&[1]).await;
    lead(&started[0], 3).await;
    write(&client, "before").await;

    // Only the free ports of this rig are used.
    let spare = Rig::new(1);
    let moved = (spare.quic(1), spare.gossip(1));
    started.pop().unwrap().shutdown().await;
    started.push(start_at(&nodes, 3, moved).await);
    ready(&started).await;
    is_known(&started, &[(3, moved)]).await;
    lead(&started[0], 3).await;
    write(&client, "moved").await;
    let fresh = nodes.client_of(&[1]).await;
    let found = fresh.kv().get("k", Consistency::Linearizable).await.unwrap();
    assert_eq!(found.unwrap().value, "moved");

    // Two members swap addresses. Their certificates identify them, so no duplicate is reported.
    let second = (nodes.quic(2), nodes.gossip(2));
    started.pop().unwrap().shutdown().await;
    started.pop().unwrap().shutdown().await;
    started.push(start_at(&nodes, 2, moved).await);
    started.push(start_at(&nodes, 3, second).await);
    ready(&started).await;
    is_known(&started, &[(2, moved), (3, second)]).await;
    for to in [2, 3] {
        lead(&started[0], to).await;
        write(&client, "swapped").await;
    }
    for node in &started {
        let problems = node.status().problems;
        let is_double = problems.iter().any(|problem| problem.code == "duplicate-node-id");
        assert!(!is_double, "{problems:?}");
    }
    client.shutdown().await;
}
