//! Tests of signals, and of requests to a node that is still starting.

use std::{fs, process::Command};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rivven_node::{
    client::AdminClient,
    harness::{Harness, NodeProcess, STOP_GRACE, token_path},
};

use crate::support::{cluster, logged, options, until};

pub(crate) fn hang_up(node: &NodeProcess) {
    let pid = i32::try_from(node.pid().expect("it runs")).unwrap();
    kill(Pid::from_raw(pid), Signal::SIGHUP).unwrap();
}

#[tokio::test]
async fn a_hangup_reads_anew_what_can_change_and_names_the_rest() {
    let mut harness = cluster(1).await;
    let node = harness.node(1).unwrap();
    let spec = node.spec().clone();

    let text = fs::read_to_string(&spec.config).unwrap();
    let changed = text.replacen(
        "cluster:\n",
        "cluster:\n  zone: moved\n  log: info,rivven_node=debug\n",
        1,
    );
    assert_ne!(changed, text);
    fs::write(&spec.config, changed).unwrap();
    let token = token_path(&spec.data_dir);
    fs::write(&token, "ab".repeat(32)).unwrap();
    hang_up(node);
    logged(node, "cluster.zone").await;
    let log = node.log_text().unwrap();
    assert!(!log.contains("cluster.log"), "the log needs no restart: {log}");
    let mut client = AdminClient::new(spec.admin).with_token_from(&token).unwrap();
    until("the new token is taken", async || {
        Ok(client.put("k", "v".into()).await?)
    })
    .await;

    // An invalid configuration changes nothing.
    fs::write(&node.spec().config, "cluster: { node_idd: 1 }").unwrap();
    hang_up(node);
    logged(node, "config-unknown-key").await;
    client.put("k", "v".into()).await.unwrap();
    let status = harness.node_mut(1).unwrap().terminate(STOP_GRACE).await.unwrap();
    assert!(status.success(), "{status}");
}

/// The first file of the data directory is a pipe without a writer, which simulates a disk that does not answer.
#[tokio::test]
async fn a_node_that_starts_lives_and_says_why_it_is_not_ready() {
    let mut harness = Harness::prepare(options(1)).unwrap();
    let node = harness.node_mut(1).unwrap();
    let spec = node.spec().clone();
    fs::create_dir_all(&spec.data_dir).unwrap();
    let made = Command::new("mkfifo")
        .arg(spec.data_dir.join("identity.json"))
        .status();
    assert!(made.unwrap().success());
    node.start().unwrap();

    let ask = async |address, path: &str| {
        let (status, text) = AdminClient::new(address).text(path).await?;
        anyhow::Ok((status.as_u16(), text))
    };
    let live = until("/livez answers", async || ask(spec.health, "/livez").await).await;
    assert_eq!(live.0, 200, "{}", live.1);
    hang_up(harness.node(1).unwrap());
    logged(harness.node(1).unwrap(), "SIGHUP").await;
    for (address, path, expected) in [
        (spec.health, "/readyz", "[-]started failed: the node is starting"),
        (spec.admin, "/readyz", "[-]started failed: the node is starting"),
        (spec.admin, "/v1/status", "node-starting"),
    ] {
        let (status, text) = ask(address, path).await.unwrap();
        assert!(
            status == 503 && text.contains(expected),
            "{path}: {status} {text}"
        );
    }
    // A command that changes something asks for the token file first.
    let refused = AdminClient::new(spec.admin).token_file().await.unwrap_err();
    assert_eq!(refused.code(), "node-starting", "{refused}");
    let status = harness.node_mut(1).unwrap().terminate(STOP_GRACE).await.unwrap();
    assert!(status.success(), "{status}");
}
