//! Expiring certificates, nodes without certificates, and issuers.

use std::{fs, path::Path, time::Duration};

use crate::common::{
    Rig, TIMEOUT, eventually, findings, new_rig, problem, ready, refused, rig_with_newcomers,
};
use rivven_cluster::{
    Cluster, ClusterConfig, Consistency, NodeId,
    configuration::Renewal,
    identity::{
        CERT_FILE, CertificateAuthority, GOSSIP_KEY_FILE, KEY_FILE, NodeIdentity, NodeName, Validity,
        issue_node,
    },
    join::{JoinError, JoinToken, join},
};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);

fn authority(nodes: &Rig) -> CertificateAuthority {
    let read = |file: &str| fs::read_to_string(nodes.path().join("certs").join(file)).unwrap();
    CertificateAuthority::from_pem(&read("ca.pem"), &read("ca.key")).unwrap()
}

/// Replaces the certificate of `node` by one with the given `validity`.
fn certify(nodes: &Rig, node: NodeId, validity: Validity) {
    let ca = authority(nodes);
    let cluster = ca.cluster();
    let issued = ca.issue_as(NodeName { cluster, node }, validity).unwrap();
    fs::write(nodes.tls_dir(node).join(CERT_FILE), issued.cert_pem()).unwrap();
    // Overwritten in place, so that the file keeps its mode.
    fs::write(nodes.tls_dir(node).join(KEY_FILE), issued.key_pem()).unwrap();
}

/// Validity of a month that ended `days` days ago.
fn ended(days: u32) -> Validity {
    let end = Validity::from_now(Duration::ZERO).not_after - DAY * days;
    Validity {
        not_before: end - DAY * 30,
        not_after: end,
    }
}

fn issuing(nodes: &Rig, node: NodeId) -> ClusterConfig {
    let mut config = nodes.config(node);
    config.tls.issuer.ca_key = Some(nodes.path().join("certs/ca.key"));
    config
}

/// Starts all nodes; node 1 is an issuer.
async fn start_all(nodes: &Rig) -> Vec<Cluster> {
    let mut started = vec![Cluster::start(issuing(nodes, 1)).await.unwrap()];
    for node in 2..=3 {
        started.push(nodes.start(node).await);
    }
    ready(&started).await;
    started
}

/// Remaining validity of the certificate that a node would load on its next start.
fn left(dir: &Path) -> Duration {
    let now = Validity::from_now(Duration::ZERO).not_after;
    NodeIdentity::load(dir).unwrap().validity().not_after - now
}

/// Founds a cluster whose certificates have all expired, and restarts it after they have expired again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_expired_cold_start() {
    let nodes = new_rig(3);
    for round in 0..2_u8 {
        for node in 1..=3 {
            // The key stays, since an issuer refuses one that is older than the node's latest.
            let identity = NodeIdentity::load(&nodes.tls_dir(node)).unwrap();
            let request = identity.request().unwrap();
            let expired = authority(&nodes).sign_request(&request, identity.name().clone(), ended(60));
            fs::write(nodes.tls_dir(node).join(CERT_FILE), expired.unwrap()).unwrap();
        }
        let started = start_all(&nodes).await;
        for node in 1..=3 {
            let left = left(&nodes.tls_dir(node));
            assert!(left > DAY * 29 && left <= DAY * 30, "{left:?}");
        }
        assert!(problem(&started[1], "certificate-expired").is_none());
        if round == 0 {
            started[2].kv().put("k", "kept").await.unwrap();
        }
        let found = started[1].kv().get("k", Consistency::Linearizable).await.unwrap();
        assert_eq!(found.unwrap().value, "kept");
        for node in started {
            node.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_has_used_up_two_thirds_of_its_life_is_renewed() {
    let nodes = new_rig(3);
    let now = Validity::from_now(Duration::ZERO).not_after;
    let worn = Validity {
        not_before: now - HOUR * 9,
        not_after: now + HOUR,
    };
    certify(&nodes, 3, worn);
    let started = start_all(&nodes).await;
    let dir = nodes.tls_dir(3);
    eventually(&started, "renewed", || left(&dir) > DAY * 29).await;
    // New certificates are not renewed yet.
    assert!(left(&nodes.tls_dir(2)) > DAY * 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_an_issuer_an_expired_node_waits_and_says_what_for() {
    let nodes = new_rig(1);
    certify(&nodes, 1, ended(60));
    let mut config = nodes.config(1);
    config.tls.renewal = Renewal::Manual;
    assert_eq!(refused(config).await.0, "certificate-expired");
    let node = nodes.start(1).await;
    assert!(
        problem(&node, "certificate-expired").is_some(),
        "{:?}",
        node.status()
    );
    node.shutdown().await;
    // Issuers refuse certificates that expired more than a year ago, so waiting would be pointless.
    certify(&nodes, 1, ended(400));
    assert_eq!(refused(nodes.config(1)).await.0, "certificate-expired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_is_not_the_authoritys_issues_nothing() {
    let nodes = new_rig(1);
    let other = new_rig(1);
    let mut config = issuing(&other, 1);
    config.tls.issuer.ca_key = Some(nodes.path().join("certs/ca.key"));
    let (code, text) = refused(config.clone()).await;
    assert_eq!(code, "identity-key-mismatch");
    assert!(text.contains(nodes.path().to_str().unwrap()), "{text}");
    config.tls.issuer.ca_key = Some(nodes.path().join("no.key"));
    assert_eq!(refused(config.clone()).await.0, "identity-missing");
    let open = nodes.path().join("open.key");
    fs::write(&open, authority(&other).key_pem().as_str()).unwrap();
    config.tls.issuer.ca_key = Some(open);
    assert_eq!(refused(config).await.0, "identity-key-exposed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_tokens_require_an_issuer_and_a_valid_lifetime() {
    let nodes = new_rig(1);
    let node = nodes.start_all().await.remove(0);
    let code = async |node_id, life| {
        node.join_token(node_id, life)
            .await
            .unwrap_err()
            .code()
            .to_owned()
    };
    assert_eq!(code(4, HOUR).await, "no-issuer");
    assert_eq!(code(4, Duration::from_secs(1)).await, "join-token-life");
    assert_eq!(code(4, DAY * 8).await, "join-token-life");
    node.shutdown().await;
    let node = Cluster::start(issuing(&nodes, 1)).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    let code = node.join_token(0, HOUR).await.unwrap_err().code().to_owned();
    assert_eq!(code, "join-token-not-made");
    node.shutdown().await;

    // A lone node calls itself 127.0.0.1, where no other host finds it.
    let mut config = issuing(&nodes, 1);
    config.bind_address.set_ip(std::net::Ipv4Addr::UNSPECIFIED.into());
    config.advertise_address = None;
    config.raft.peers.clear();
    let node = Cluster::start(config).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(node.join_token(4, HOUR).await.unwrap_err().code(), "no-address");
}

async fn joined(token: &JoinToken, dir: &Path) -> Result<(), JoinError> {
    join(token, dir, TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_token_names_its_node_once_it_is_used() {
    let nodes = new_rig(1);
    let one = [Cluster::start(issuing(&nodes, 1)).await.unwrap()];
    ready(&one).await;
    let start = async |node: NodeId| {
        let mut config = ClusterConfig::dev(nodes.path().join(format!("data-{node}")));
        config.node_id = node;
        config.tls_dir = Some(nodes.path().join(format!("certs/node-{node}")));
        config.raft.peers = vec![nodes.quic(1).into()];
        config.gossip.known_peers = vec![nodes.gossip(1).into()];
        [Cluster::start(config).await.unwrap()]
    };
    one[0].join_token(3, HOUR).await.unwrap();
    issue_node(&nodes.path().join("certs"), 3).unwrap();
    let token = one[0].join_token(2, HOUR).await.unwrap();
    joined(&token, &nodes.path().join("certs/node-2")).await.unwrap();
    let two = start(2).await;
    ready(&two).await;
    let three = start(3).await;
    eventually(&three, "it is refused", || {
        problem(&three[0], "not-let-in").is_some()
    })
    .await;
}

/// One node gets its certificate by hand, the others by token; one token outlives the process that created it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_join_by_token_and_of_two_at_once_one_does() {
    let nodes = new_rig(3);
    for node in 2..=3 {
        fs::remove_dir_all(nodes.tls_dir(node)).unwrap();
    }
    let one = Cluster::start(issuing(&nodes, 1)).await.unwrap();
    for node in 2..=3 {
        let token = one.join_token(node, HOUR).await.unwrap();
        joined(&token, &nodes.tls_dir(node)).await.unwrap();
        assert!(nodes.tls_dir(node).join(GOSSIP_KEY_FILE).exists());
    }
    let mut started = vec![one];
    for node in 2..=3 {
        started.push(nodes.start(node).await);
    }
    ready(&started).await;

    // Any member can create tokens; they name the current issuers.
    let token = started[2].join_token(4, HOUR).await.unwrap();
    assert_eq!(token.addresses(), [nodes.quic(1).into()]);
    started.remove(0).shutdown().await;
    started.push(Cluster::start(issuing(&nodes, 1)).await.unwrap());
    ready(&started).await;
    let dirs = ["a", "b"].map(|name| nodes.path().join(name));
    let (a, b) = tokio::join!(joined(&token, &dirs[0]), joined(&token, &dirs[1]));
    let outcomes = [a, b];
    let refused: Vec<_> = outcomes
        .iter()
        .filter_map(|outcome| outcome.as_ref().err())
        .collect();
    assert_eq!(refused.len(), 1, "{outcomes:?}");
    assert_eq!(refused[0].code(), "join-token-used");
    let winner = usize::from(outcomes[0].is_err());
    assert_eq!(NodeIdentity::load(&dirs[winner]).unwrap().node(), 4);

    // Tokens are listed without their secret, and an unused one can be revoked.
    let unused = started[0].join_token(5, HOUR).await.unwrap();
    let listed = started[1].join_tokens().await.unwrap();
    let listed = |id| listed.iter().find(|listed| listed.id == id).unwrap();
    assert!(listed(token.id()).is_spent && !listed(unused.id()).is_spent);
    let id = unused.id().to_string();
    started[1].revoke_join_token(&id).await.unwrap();
    assert!(started[1].revoke_join_token(&id).await.is_err());
    let refused = joined(&unused, &nodes.path().join("c")).await.unwrap_err();
    assert_eq!(refused.code(), "join-token-unknown");
}

/// Provokes and resolves `certificate-expired`, `certificate-expiring`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_that_ends_is_named_until_a_new_one_is_issued() {
    let nodes = new_rig(1);
    let end = Validity::from_now(DAY * 3).not_after;
    let ending = Validity {
        not_before: end - DAY * 30,
        not_after: end,
    };
    for (validity, codes) in [
        (ended(1), &["certificate-expired"][..]),
        (ending, &["certificate-expiring"]),
        (Validity::from_now(DAY * 365), &[]),
    ] {
        certify(&nodes, 1, validity);
        let node = [nodes.start(1).await];
        // With an expired certificate the node founds nothing.
        if codes != ["certificate-expired"] {
            ready(&node).await;
        }
        findings(&node[0], codes).await;
        node[0].shutdown().await;
    }
}

/// Provokes and resolves `duplicate-node-id`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_with_the_id_of_a_member_joins_with_its_own() {
    let nodes = rig_with_newcomers(1, 1);
    let _first = nodes.start_all().await;
    let mut config = nodes.config(2);
    (config.node_id, config.tls_dir) = (1, Some(nodes.tls_dir(1)));
    config.data_dir = Some(nodes.path().join("twin"));
    let twin = [Cluster::start(config).await.unwrap()];
    eventually(&twin, "the id is named", || {
        problem(&twin[0], "duplicate-node-id").is_some()
    })
    .await;
    twin[0].shutdown().await;
    let second = [nodes.start(2).await];
    ready(&second).await;
    assert_eq!(second[0].status().problems, []);
}
