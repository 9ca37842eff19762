//! Clients that cannot reach the leader, or that outlive the nodes that they began with.

use std::{assert_matches, time::Duration};

use rivven_cluster::{
    Client, ClientConfig, Cluster, Consistency, KvTxn, WriteError,
    configuration::AuditTarget,
    identity::{AccessChange, KeyGrant, KeyGrants, Label, SanTemplate, Subject, issue_with_access},
    keys::KvOp,
    membership::{MemberChange, MemberOptions},
    simulation,
    transport::{CallCtx, identity::Roles, methods},
};

use crate::common::{Rig, TIMEOUT, eventually, new_rig, problem, ready, rig_with_newcomers};

methods! {
    /// Returns the id of the node.
    Who = 0x8000, "test.who", Client, 16 => 16, () => u64, Roles::ANY;
    /// Another method with the same id, by mistake.
    Twin = 0x8000, "test.twin", Client, 16 => 16, () => u64, Roles::ANY;
}

/// Client that may use the keys below `own/`, and makes no connection to `leader`.
async fn client_without(hosts: &Rig, leader: u64) -> Client {
    let certs = hosts.path().join("certs");
    let grant = KeyGrant {
        prefix: "own/".into(),
        may_write: true,
    };
    let access = AccessChange {
        role: None,
        keys: Some(KeyGrants::new(vec![grant]).unwrap()),
    };
    let subject = Subject::Client(Label::new("billing").unwrap());
    issue_with_access(&certs, &subject, &SanTemplate::default(), access).unwrap();
    let config = ClientConfig::new(certs.join("client-billing"), [hosts.quic(leader % 3 + 1).into()]);
    let transport = config.open_transport().unwrap();
    transport.deny(leader);
    simulation::connect(transport, &config.nodes).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_relays_with_the_permissions_and_the_name_of_the_client() {
    let hosts = new_rig(3);
    let mut nodes = Vec::new();
    for node in 1..=3 {
        let mut config = hosts.config(node);
        (config.audit.target, config.audit.keys) = (Some(AuditTarget::File), Some(true));
        nodes.push(Cluster::start(config).await.unwrap());
    }
    ready(&nodes).await;
    let client = client_without(&hosts, nodes[0].status().controller.unwrap()).await;
    let kv = client.kv().with_timeout(TIMEOUT);

    let once = kv.clone().with_id(kv.open_session(TIMEOUT).await.unwrap(), 1);
    let revision = once.put("own/a", "1").await.unwrap();
    assert_eq!(once.put("own/a", "1").await.unwrap(), revision, "applied once");
    let entry = kv.get("own/a", Consistency::Linearizable).await.unwrap();
    assert_eq!(entry.unwrap().version, 1);

    let refused = kv.put("other", "1").await.unwrap_err();
    assert_eq!(refused.code(), "key-not-granted", "{refused}");
    let refused = kv.get("other", Consistency::Linearizable).await.unwrap_err();
    assert!(refused.to_string().contains("key-not-granted"), "{refused}");
    let lease = nodes[0].kv().grant_lease(TIMEOUT).await.unwrap();
    let foreign = kv.revoke_lease(lease).await.unwrap_err();
    assert_matches!(&foreign, WriteError::Refused(refusal) if refusal.code == "lease-not-owned",
        "{foreign}");
    let foreign = kv.lease(lease, Consistency::Linearizable).await.unwrap_err();
    assert!(foreign.to_string().contains("lease-not-owned"), "{foreign}");
    let own = kv.grant_lease(TIMEOUT).await.unwrap();
    assert!(kv.lease(own, Consistency::Linearizable).await.unwrap().is_some());
    let listed = kv.leases(None, 9, Consistency::Linearizable).await.unwrap();
    assert!(listed.leases.iter().map(|lease| lease.id).eq([own]), "{listed:?}");
    let foreign = kv
        .lease_keys(lease, None, 9, Consistency::Linearizable)
        .await
        .unwrap_err();
    assert!(foreign.to_string().contains("lease-not-owned"), "{foreign}");
    let refused = kv.locks("", None, 9).await.unwrap_err();
    assert!(refused.to_string().contains("key-not-granted"), "{refused}");

    nodes[0]
        .kv()
        .get("own/a", Consistency::Linearizable)
        .await
        .unwrap();
    let used = nodes[0].client_use().await.unwrap().clients["client/billing"];
    assert_eq!((used.keys, used.sessions), (1, 1));

    // The value counts as 256 requests, of which a client may send 100 at once.
    kv.put("own/big", vec![0; 1 << 20]).await.unwrap();
    let rate = [("client-requests-per-second".into(), Some("100".into()))];
    nodes[0].partitions().configure(rate.into()).await.unwrap();
    for node in &nodes {
        node.kv().get("own/a", Consistency::Linearizable).await.unwrap();
    }
    let began = tokio::time::Instant::now();
    kv.txn(KvTxn::new().then(KvOp::get("own/big"))).await.unwrap();
    kv.put("own/a", "2").await.unwrap();
    assert!(
        began.elapsed().as_millis() >= 1_500,
        "what a transaction reads counts"
    );
    let is_recorded = |key: &str| {
        let log = |node| std::fs::read_to_string(hosts.path().join(format!("data-{node}/audit.log")));
        let logs: String = (1..=3).filter_map(|node| log(node).ok()).collect();
        let mut lines = logs.lines().filter(|line| line.contains(key)).peekable();
        lines.peek().is_some() && lines.all(|line| line.contains("client/billing"))
    };
    eventually(&nodes, "audited", || is_recorded("own/a") && is_recorded("other")).await;
    client.shutdown().await;
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_do_not_wait_behind_the_writes_of_a_client_over_its_rate() {
    let hosts = new_rig(3);
    let nodes = hosts.start_all().await;
    let rate = [("client-requests-per-second".into(), Some("100".into()))];
    nodes[0].partitions().configure(rate.into()).await.unwrap();
    let relayed = client_without(&hosts, nodes[0].status().controller.unwrap()).await;
    for client in [hosts.client_of(&[1, 2, 3]).await, relayed] {
        let kv = client.kv().with_timeout(Duration::from_secs(60));
        let lease = kv.grant_lease(Duration::from_secs(60)).await.unwrap();
        let session = kv.open_session(Duration::from_secs(60)).await.unwrap();
        // These take 20 s at that rate.
        let puts = futures_util::future::join_all((0..2_000).map(|_| kv.put("own/a", "1")));
        let renewing = async {
            tokio::time::sleep(Duration::from_millis(300)).await;
            let kv = kv.clone().with_timeout(Duration::from_secs(5));
            kv.renew_lease(lease).await.unwrap();
            kv.renew_session(session).await.unwrap();
            let once = client.kv_exactly_once().with_timeout(Duration::from_secs(5));
            once.renew_lease(lease).await.unwrap();
        };
        tokio::select! {
            biased;
            _ = puts => panic!("the puts have not waited"),
            () = renewing => {}
        }
        client.shutdown().await;
    }
    for node in nodes {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_learns_of_added_nodes_and_returns_to_its_seeds() {
    let hosts = rig_with_newcomers(1, 2);
    let first = hosts.start_all().await.remove(0);
    let caller = hosts.client_of(&[1]).await;
    let idle = hosts.client_of(&[1]).await;
    let second = hosts.start(2).await;
    second.router().serve(Who, &(), |(), ()| async { Ok(2) });
    second.router().serve(Twin, &(), |(), ()| async { Ok(99) });
    second.wait_ready(TIMEOUT).await.unwrap();
    let ctx = || CallCtx::timeout(Duration::from_secs(20));
    assert_eq!(caller.call::<Who>(2, &(), ctx()).await.unwrap(), 2);
    let stranger = caller.call::<Who>(9, &(), ctx()).await.unwrap_err();
    assert_eq!(stranger.code(), "unreachable");

    // The only node that `idle` knows is replaced by another one at the same address.
    let promote = MemberChange::Promote { node: 2 };
    second
        .change_membership(promote, MemberOptions::default())
        .await
        .unwrap();
    let remove = MemberChange::Remove { node: 1 };
    second
        .change_membership(remove, MemberOptions::default())
        .await
        .unwrap();
    first.kill().await;
    let mut config = hosts.config(3);
    config.bind_address = hosts.quic(1);
    config.raft.peers = vec![hosts.quic(2).into()];
    config.gossip.known_peers = vec![hosts.gossip(2).into()];
    let third = Cluster::start(config).await.unwrap();
    third.wait_ready(TIMEOUT).await.unwrap();
    for client in [caller, idle] {
        client.kv().with_timeout(TIMEOUT).put("k", "v").await.unwrap();
        client.shutdown().await;
    }
    second.kill().await;
    third.kill().await;
}

/// Provokes and resolves `too-many-clients`.
/// Reaches the limit "connections of clients to one node".
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_beyond_the_limit_is_told_the_setting_and_status_shows_it() {
    let hosts = new_rig(1);
    let certs = hosts.path().join("certs");
    let subject = Subject::Client(Label::new("many").unwrap());
    issue_with_access(&certs, &subject, &SanTemplate::default(), AccessChange::default()).unwrap();
    let client = ClientConfig::new(certs.join("client-many"), [hosts.quic(1).into()]);
    for (limit, admitted) in [(4, 3), (8, 4)] {
        let mut config = hosts.config(1);
        config.max_client_connections = Some(limit);
        let node = [Cluster::start(config).await.unwrap()];
        ready(&node).await;
        let transports: Vec<_> = (0..4).map(|_| client.open_transport().unwrap()).collect();
        for (number, transport) in transports.iter().enumerate() {
            transport.set_address(1, hosts.quic(1).into());
            let error = transport
                .call::<Who>(1, &(), CallCtx::timeout(TIMEOUT))
                .await
                .unwrap_err();
            let is_refused = error.to_string().contains(
                "3 for one certificate; share one client in each program, or raise `max_client_connections`",
            );
            assert_eq!(is_refused, number >= admitted, "{error}");
        }
        let began = tokio::time::Instant::now();
        match Client::connect(client.clone()).await {
            Ok(further) => further.shutdown().await,
            Err(error) => {
                assert_eq!((error.code(), admitted), ("too-many-clients", 3), "{error}");
                assert!(began.elapsed() < client.connect_timeout, "not at once");
            }
        }
        eventually(&node, "status agrees", || {
            problem(&node[0], "too-many-clients").is_some() == (admitted < 4)
        })
        .await;
        for transport in transports {
            transport.shutdown(Duration::ZERO).await;
        }
        node[0].shutdown().await;
    }
}
