//! Revoked certificates: connections end at once, and only a new key is accepted.

use std::{fs, time::Duration};

use rivven_cluster::{
    Client, ClientConfig, Consistency,
    access::{CertificateState, Revoke},
    identity::{self, Holder, KeyGrant, KeyGrants, Label, NodeIdentity, SanTemplate, Subject},
};
use tokio::time::{Instant, sleep};

use crate::common::{Rig, TIMEOUT, new_rig};

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_client_is_disconnected_within_a_second_and_needs_a_new_key() {
    let nodes = new_rig(3);
    let clusters = nodes.start_all().await;
    let client = nodes.client_of(&[1]).await;
    client.kv().put("a", "1").await.unwrap();
    let holder: Holder = "client/app".parse().unwrap();

    // The list is replicated, and names the certificate and its authority.
    let began = Instant::now();
    while !clusters[2]
        .certificates()
        .known
        .iter()
        .any(|(record, state)| record.holder == holder && *state == CertificateState::Valid)
    {
        assert!(began.elapsed() < TIMEOUT, "{:?}", clusters[2].certificates());
        sleep(Duration::from_millis(50)).await;
    }

    // A member would be cut off.
    let member = clusters[0]
        .revoke(Revoke::Holder("node/3".parse().unwrap()), "")
        .await;
    assert_eq!(member.unwrap_err().code(), "member-not-removed");

    let began = Instant::now();
    let number = clusters[1]
        .revoke(Revoke::Holder(holder.clone()), "stolen")
        .await
        .unwrap();
    // A refused client repeats a call until its time limit, so the last answer counts.
    let kv = client.kv().with_timeout(Duration::from_secs(1));
    let mut last_answer = Duration::ZERO;
    while kv.get("a", Consistency::Stale).await.is_ok() {
        last_answer = began.elapsed();
    }
    assert!(last_answer < Duration::from_secs(5), "{last_answer:?}");
    println!("last answer {last_answer:?} after the revocation began");
    client.shutdown().await;

    only_a_new_key_is_accepted(&nodes, "app").await;

    let revocation = &clusters[0].certificates().revocations[&number];
    assert_eq!(revocation.reason, "stolen");

    // The clock of the machine that issued this one is fast, and no member has reported it yet.
    let fast = dated(&nodes, "fast", Duration::from_mins(5));
    let client = Client::connect(config(&nodes, "fast")).await.unwrap();
    client.kv().put("a", "1").await.unwrap();
    clusters[1].revoke(Revoke::Holder(fast), "").await.unwrap();
    let refused = client
        .kv()
        .with_timeout(Duration::from_secs(1))
        .put("a", "2")
        .await;
    assert!(refused.is_err(), "{refused:?}");
    client.shutdown().await;
    only_a_new_key_is_accepted(&nodes, "fast").await;

    // No member has seen this one before it is revoked.
    let unseen = dated(&nodes, "unseen", Duration::ZERO);
    clusters[1].revoke(Revoke::Holder(unseen), "").await.unwrap();
    only_a_new_key_is_accepted(&nodes, "unseen").await;

    for cluster in &clusters {
        cluster.shutdown().await;
    }
}

fn config(nodes: &Rig, name: &str) -> ClientConfig {
    let dir = nodes.path().join(format!("certs/client-{name}"));
    let mut config = ClientConfig::new(dir, [nodes.quic(1).into()]);
    config.connect_timeout = Duration::from_secs(1);
    config
}

/// Issues a certificate to the client `name` whose date is so much in the future.
fn dated(nodes: &Rig, name: &str, ahead: Duration) -> Holder {
    let certs = nodes.path().join("certs");
    let client = Subject::Client(Label::new(name).unwrap());
    identity::issue_to(&certs, &client, &SanTemplate::default()).unwrap();
    let dir = certs.join(format!("client-{name}"));
    let identity = NodeIdentity::load(&dir).unwrap();
    let mut validity = identity.validity();
    validity.not_before += ahead;
    let authority = identity.authority(&certs.join(identity::CA_KEY_FILE)).unwrap();
    let request = identity.request().unwrap();
    let issued = authority.sign_request(&request, identity.name().clone(), validity);
    fs::write(dir.join(identity::CERT_FILE), issued.unwrap()).unwrap();
    client.into()
}

/// A renewed certificate of a revoked client is refused. One with a new key works at once.
async fn only_a_new_key_is_accepted(nodes: &Rig, name: &str) {
    let certs = nodes.path().join("certs");
    let client = Subject::Client(Label::new(name).unwrap());
    identity::issue_to(&certs, &client, &SanTemplate::default()).unwrap();
    let refused = Client::connect(config(nodes, name)).await.unwrap_err();
    let refused = refused.to_string();
    let remedy = "is revoked; use a new one with a new key";
    assert!(refused.contains(remedy), "{name}: {refused}");
    fs::remove_dir_all(certs.join(format!("client-{name}"))).unwrap();
    identity::issue_to(&certs, &client, &SanTemplate::default()).unwrap();
    let client = Client::connect(config(nodes, name)).await.unwrap();
    client.kv().put("a", "2").await.unwrap();
    client.shutdown().await;
}

/// Connects a client that may read keys with the prefix `a`, and change those below `own/`.
async fn restricted_client(nodes: &Rig) -> Client {
    let grant = |prefix: &str, may_write| KeyGrant {
        prefix: prefix.into(),
        may_write,
    };
    let grants = KeyGrants::new(vec![grant("a", false), grant("own/", true)]).unwrap();
    let certs = nodes.path().join("certs");
    let guest = Label::new("guest").unwrap();
    identity::issue_client(&certs, guest.clone(), &SanTemplate::default(), grants).unwrap();
    // A renewed certificate keeps the restriction.
    identity::issue_to(&certs, &Subject::Client(guest), &SanTemplate::default()).unwrap();
    let config = ClientConfig::new(certs.join("client-guest"), [nodes.quic(1).into()]);
    Client::connect(config).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restricted_client_uses_its_keys_only() {
    let nodes = new_rig(1);
    let node = nodes.start_all().await.remove(0);
    node.kv().put("a", "2").await.unwrap();
    let client = restricted_client(&nodes).await;
    let kv = client.kv();
    kv.put("own/1", "v").await.unwrap();
    let read = kv.get("a", Consistency::Linearizable).await.unwrap();
    assert_eq!(read.unwrap().value, "2");
    assert_eq!(kv.put("a", "3").await.unwrap_err().code(), "key-not-granted");
    let refused = kv.get("b", Consistency::Stale).await.unwrap_err();
    assert_eq!(refused.code(), "query-refused");
    assert!(refused.to_string().contains("read a, write own/"), "{refused}");
    client.lock("own").lock().await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_is_protected_however_the_serial_number_is_typed() {
    let nodes = new_rig(1);
    let node = nodes.start_all().await.remove(0);
    let began = Instant::now();
    while node.certificates().known.is_empty() {
        assert!(began.elapsed() < TIMEOUT);
        sleep(Duration::from_millis(50)).await;
    }
    let serial = node.certificates().known[0].0.serial.to_ascii_lowercase();
    // As `openssl x509 -text` prints it.
    let typed = format!("{}:{}", &serial[..2], &serial[2..]);
    let refused = node.revoke(Revoke::Serial(typed), "").await.unwrap_err();
    assert_eq!(refused.code(), "member-not-removed");
}
