//! Authorities and certificates of clients in the verdict and the diagnosis.

use std::{fs, process::Command, time::Duration};

use rivven_cluster::{
    Cluster,
    access::Revoke,
    identity::{self, CertificateAuthority, Label, NodeIdentity, SanTemplate, Subject, Validity},
};

use crate::common::{findings, new_rig, ready};

const DAY: Duration = Duration::from_hours(24);

/// Title of the doctor's first result about certificates.
async fn diagnosed(node: &Cluster) -> String {
    let mut checks = node.doctor().await.checks.into_iter();
    checks.find(|check| check.code == "certificates").unwrap().title
}

/// Provokes and resolves `authorities-differ`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_trusts_another_authority_is_named_until_its_file_is_replaced() {
    let nodes = new_rig(2);
    let ca = nodes.tls_dir(2).join("ca.pem");
    let usual = fs::read_to_string(&ca).unwrap();
    let other =
        CertificateAuthority::generate(NodeIdentity::load(&nodes.tls_dir(2)).unwrap().cluster()).unwrap();
    fs::write(&ca, [&usual, other.cert_pem()].concat()).unwrap();
    let started = nodes.start_all().await;
    let found = findings(&started[0], &["authorities-differ"]).await.remove(0);
    assert_eq!(found.nodes, [2]);
    assert!(
        found
            .message
            .contains("accepted by node 2, and refused by node 1"),
        "{found:?}"
    );
    assert_eq!(diagnosed(&started[0]).await, found.title);
    fs::write(&ca, usual).unwrap();
    findings(&started[0], &[]).await;
}

/// Provokes and resolves `authority-expiring`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_that_ends_is_named_until_it_is_renewed() {
    let nodes = new_rig(1);
    for (days, codes) in [("3", &["authority-expiring"][..]), ("900", &[])] {
        let mut renew = Command::new("openssl");
        renew.args("x509 -in ca.pem -signkey ca.key -out node-1/ca.pem -days".split(' '));
        let renewed = renew
            .arg(days)
            .current_dir(nodes.path().join("certs"))
            .output()
            .unwrap();
        assert!(renewed.status.success(), "{renewed:?}");
        let node = [nodes.start(1).await];
        ready(&node).await;
        for found in findings(&node[0], codes).await {
            assert!(
                diagnosed(&node[0]).await.contains("authority `rivven cluster"),
                "{found:?}"
            );
        }
        node[0].shutdown().await;
    }
}

/// Provokes and resolves `authority-may-not-sign`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_intermediate_authority_that_may_not_sign_is_named_until_it_may() {
    let nodes = new_rig(1);
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        let done = shell
            .args(["-ec", script])
            .current_dir(nodes.tls_dir(1))
            .output()
            .unwrap();
        assert!(done.status.success(), "{done:?}");
    };
    shell(
        "cp node.pem own.pem
         openssl req -x509 -newkey ed25519 -nodes -keyout root.key -subj /CN=Root -days 900 -out ca.pem
         openssl x509 -x509toreq -in ../ca.pem -signkey ../ca.key -out request",
    );
    for (usage, codes) in [
        ("digitalSignature", &["authority-may-not-sign"][..]),
        ("keyCertSign", &[]),
    ] {
        shell(&format!(
            "printf 'basicConstraints=CA:TRUE\\nkeyUsage=critical,{usage}' >extensions
             openssl x509 -req -in request -CA ca.pem -CAkey root.key -set_serial 2 -days 900 -extfile extensions |
                 cat own.pem - >node.pem"
        ));
        let node = nodes.start_all().await.remove(0);
        findings(&node, codes).await;
        node.shutdown().await;
    }
}

/// Provokes and resolves `client-certificate-expiring`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_certificate_that_ends_is_named_until_it_is_renewed_or_revoked() {
    let nodes = new_rig(1);
    let node = nodes.start_all().await.remove(0);
    let certs = nodes.path().join("certs");
    let app = Subject::Client(Label::new("app").unwrap());
    let issue = || identity::issue_to(&certs, &app, &SanTemplate::default()).unwrap();
    issue();
    let dir = certs.join("client-app");
    let client = NodeIdentity::load(&dir).unwrap();
    let authority = client.authority(&certs.join("ca.key")).unwrap();
    let connect_with = async |days: u32| {
        let not_after = Validity::from_now(DAY * days + DAY / 2).not_after;
        let not_before = not_after - DAY * 365;
        let validity = Validity {
            not_before,
            not_after,
        };
        let issued = authority.sign_request(&client.request().unwrap(), client.name().clone(), validity);
        fs::write(dir.join("node.pem"), issued.unwrap()).unwrap();
        nodes.client_of(&[1]).await.shutdown().await;
    };
    let code = &["client-certificate-expiring"];
    connect_with(3).await;
    let found = findings(&node, code).await.remove(0);
    assert_eq!(found.title, "the certificate of client/app expires in 3 days");
    assert_eq!(found.command, "rivven-node cert issue --ca DIR --client app");
    assert_eq!(diagnosed(&node).await, found.title);

    let first = NodeIdentity::load(&dir).unwrap().record().unwrap().serial;
    connect_with(100).await;
    findings(&node, &[]).await;
    assert_eq!(
        diagnosed(&node).await,
        "certificates: the first expires in 100 days (client/app)"
    );
    node.revoke(Revoke::Serial(first), "").await.unwrap();
    assert!(diagnosed(&node).await.ends_with("(node 1)"));
}
