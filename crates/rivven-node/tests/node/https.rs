//! Tests of the admin API over HTTPS, at an address that other machines reach.

use std::{net::SocketAddr, path::Path, process::Command, time::Duration};

use rivven_admin::internal::ops;
use rivven_cluster::{AnonymousAccess, ClientConfig};
use rivven_node::{client::AdminClient, harness::Harness};
use tokio::time::{Instant, timeout};

use crate::support::{LIMIT, curl, fails, options, prints, program, until};

/// Node whose admin API other machines reach, and certificates of operators and a client.
async fn open_node() -> (Harness, SocketAddr) {
    let mut harness = Harness::prepare(options(1)).unwrap();
    let mut port = 0;
    let open = harness.configure(1, |config| {
        port = config.admin.address.port();
        config.admin.address = SocketAddr::from(([0, 0, 0, 0], port));
        config.admin.anonymous = AnonymousAccess::Read;
        Ok(())
    });
    open.unwrap();
    for (role, name) in [("--operator", "ann"), ("--operator", "bob"), ("--client", "app")] {
        let ca = harness.dir().join("tls");
        prints(program(["cert", "issue", role, name, "--ca"]).arg(ca));
    }
    harness.start_all().unwrap();
    until("the node is ready", async || {
        let (status, text) = harness.node(1)?.health().text("/readyz").await?;
        anyhow::ensure!(status.is_success(), text);
        Ok(())
    })
    .await;
    (harness, SocketAddr::from(([127, 0, 0, 1], port)))
}

#[tokio::test]
async fn an_address_for_other_machines_serves_every_host_name_over_tls() {
    let (harness, address) = open_node().await;
    for (path, expected) in [("/metrics", "# TYPE"), ("/v1/status", "token-missing")] {
        let mut request = curl(harness.node(1).unwrap(), path, &harness.dir().join("tls/ca.pem"));
        let answer = prints(request.args(["--header", "Host: balancer.example"]));
        assert!(answer.contains(expected), "{answer}");
    }

    // Over loopback it serves plain HTTP too, but no data without a credential, and no other host name.
    for (host, path, expected) in [
        ("localhost", "/", "<html"),
        ("localhost", "/v1/status", "token-missing"),
        ("balancer.example", "/metrics", "host-not-allowed"),
    ] {
        let mut request = Command::new("curl");
        request.args(["--silent", "--noproxy", "*", "--header", &format!("Host: {host}")]);
        let answer = prints(request.arg(format!("http://{address}{path}")));
        assert!(answer.contains(expected), "{host}{path}: {answer}");
    }
}

#[tokio::test]
async fn other_machines_use_tls_and_a_certificate() {
    let (harness, address) = open_node().await;
    let dir = |name: &str| harness.dir().join("tls").join(name);
    let ask = |scheme: &str, words: &str, dir: Option<&Path>| -> Command {
        let mut command = program(words.split(' '));
        command.arg("--admin").arg(format!("{scheme}{address}"));
        if let Some(dir) = dir {
            command.arg("--tls-dir").arg(dir);
        }
        command
    };
    let ann = dir("operator-ann");
    let bob = dir("operator-bob");
    let app = dir("client-app");
    let shown = prints(&mut ask("https://", "status", Some(&ann)));
    assert!(shown.contains("HEALTHY"), "{shown}");
    prints(&mut ask(
        "https://",
        "settings set moves-in-flight 32",
        Some(&ann),
    ));
    // Commands on the node's machine need no certificate.
    prints(&mut ask("", "status", None));
    prints(&mut ask("", "settings set moves-in-flight 31", None));
    fails(&mut ask("https://", "status", Some(&app)), 1, "role-not-allowed");
    fails(&mut ask("https://", "status", None), 2, "no-certificate");
    fails(&mut ask("http://", "status", Some(&ann)), 2, "no-certificate");

    // A revocation ends the open connections.
    let client = |dir: &Path| {
        let config = ClientConfig::new(dir, []);
        AdminClient::https(address, config.tls_client().unwrap())
    };
    let mut events = client(&bob).events("/v1/status").await.unwrap();
    events.next().await.unwrap();
    let revoke = "cert revoke --operator bob --reason test";
    prints(&mut ask("https://", revoke, Some(&ann)));
    let began = Instant::now();
    let ended = async { while let Ok(Some(_)) = events.next().await {} };
    timeout(LIMIT, ended).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert!(client(&bob).send(ops::Status).await.is_err());
    client(&ann).send(ops::Status).await.unwrap();

    let revoke = "cert revoke --operator ann";
    let shown = prints(&mut ask("https://", revoke, Some(&ann)));
    assert!(shown.contains("your own certificate is revoked"), "{shown}");
}
