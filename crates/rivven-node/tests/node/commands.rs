//! Tests of commands with valid input.

use std::{
    fs,
    os::unix::net::UnixDatagram,
    path::Path,
    process::Stdio,
    thread::{Builder, JoinHandle},
};

use rivven_cluster::ClusterConfig;
use rivven_node::{
    client::ReadLevel,
    harness::{Harness, History, Load, LoadOptions, NodeProcess, NodeSpec, Outcome, STOP_GRACE, token_path},
};

use crate::support::{LIMIT, cluster, fails, options, prints, program, ready, said, snapshot, until};
use crate::{monitoring, tokens};

#[test]
fn the_promised_configuration_is_accepted_and_shown() {
    let promised = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/promises/config.yaml");
    let text = prints(&mut program(["config", "check", promised]));
    assert!(
        text.contains("heartbeat_interval_ms: 50") && text.contains("suspect_timeout_ms: 5000"),
        "{text}"
    );
}

#[test]
fn flags_win_over_the_environment_and_that_over_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node1.yaml");
    fs::write(
        &file,
        "cluster: { node_id: 1, data_dir: from-file, zone: from-file }",
    )
    .unwrap();
    let mut print = program(["run", "--print-config", "--data-dir", "from-flag", "--config"]);
    print.arg(&file).env("RIVVEN_CLUSTER__DATA_DIR", "from-env");
    let text = prints(print.env("RIVVEN_CLUSTER__ZONE", "from-env"));
    let shown = ClusterConfig::from_yaml_str(&text, "printed").unwrap();
    assert_eq!(shown.data_dir, Some("from-flag".into()));
    assert_eq!(shown.zone.as_deref(), Some("from-env"));
}

/// Runs a command that asks node 1, whose token it finds by itself. Returns its output and its exit code.
fn ask(harness: &Harness, words: &str) -> (String, Option<i32>) {
    let admin = harness.node(1).unwrap().spec().admin.to_string();
    let mut command = program(words.split(' '));
    said(command.args(["--admin", &admin]).output().unwrap())
}

/// Asserts that a command that asks node 1 ends with `code`, and that its output has each of `parts`.
#[track_caller]
fn check(harness: &Harness, words: &str, code: i32, parts: &[&str]) {
    let (text, exit) = ask(harness, words);
    assert_eq!(exit, Some(code), "{words}: {text}");
    for part in parts {
        assert!(text.contains(part), "{words}: no {part:?} in {text}");
    }
}

/// Standard error of a command that asks node 1, and that must fail with the error `code` and exit code 1.
#[track_caller]
fn refused(harness: &Harness, words: &str, code: &str) -> String {
    let admin = harness.node(1).unwrap().spec().admin.to_string();
    fails(program(words.split(' ')).args(["--admin", &admin]), 1, code)
}

/// Writes of a single node survive SIGTERM and SIGKILL, and `status` shows its state.
#[tokio::test]
async fn a_node_keeps_its_data_and_its_identity() {
    let mut harness = cluster(1).await;
    let first = harness.status(1).await.unwrap();
    harness.client(1).unwrap().put("k", "kept".into()).await.unwrap();

    let status = harness.node_mut(1).unwrap().terminate(STOP_GRACE).await.unwrap();
    assert!(status.success(), "{status}");
    harness.node_mut(1).unwrap().start().unwrap();
    harness.wait_ready(&[1], LIMIT).await.unwrap();
    harness.node_mut(1).unwrap().kill().unwrap();
    harness.node_mut(1).unwrap().start().unwrap();
    harness.wait_ready(&[1], LIMIT).await.unwrap();

    let mut client = harness.client(1).unwrap();
    let found = client.get("k", ReadLevel::Linearizable).await.unwrap();
    assert_eq!(found.unwrap().value, "kept");
    let third = harness.status(1).await.unwrap();
    assert_eq!(
        (&third.cluster_id, &third.instance_id),
        (&first.cluster_id, &first.instance_id)
    );
    assert_eq!(third.boot_epoch, first.boot_epoch + 2);
    check(&harness, "status --node", 0, &[&first.cluster_id, "controller"]);
    check(
        &harness,
        "status",
        0,
        &["HEALTHY · leader node 1 · survives 0 more failures"],
    );
    partitions_are_managed_from_the_shell(&harness);
    harness.stop_all().await.unwrap();
    snapshot(
        "status-without-node",
        &refused(&harness, "status", "node-unreachable"),
    );
}

/// Commands for topics, nodes, rebalances and the ring.
fn partitions_are_managed_from_the_shell(harness: &Harness) {
    let folder = tempfile::tempdir().unwrap();
    let picture = folder.path().join("ring.svg");
    let ring = format!("ring --svg {}", picture.display());
    let cases: [(&str, i32, &[&str]); 15] = [
        (
            "topic create orders --partitions 3 --replication-factor 1",
            0,
            &["created orders"],
        ),
        (
            "topic change orders --partitions 4 --set x-owner=me",
            0,
            &["changed orders"],
        ),
        ("topic list", 0, &["TOPIC", "orders", "4"]),
        ("topic list orders", 0, &["LEADER", "IN SYNC"]),
        ("node weight 1 50", 0, &["node 1 has the weight 50"]),
        ("node list", 0, &["active", "50", "LEADERS"]),
        ("node weight 1", 0, &["the weight of its configuration"]),
        ("rebalance plan --pin orders", 0, &["MAX/MEAN"]),
        ("rebalance start --pin orders/1", 0, &["nothing is to be moved"]),
        ("rebalance status", 0, &["no rebalance is under way"]),
        (&ring, 0, &["fingerprint", "100.00 %", "drawn to"]),
        ("topic delete orders", 0, &["deleted orders"]),
        ("rebalance pause 9", 1, &["error[unknown-rebalance]"]),
        ("rebalance plan --pin orders", 1, &["error[unknown-topic]"]),
        ("topic list orders", 1, &["error[unknown-topic]"]),
    ];
    for (words, code, parts) in cases {
        check(harness, words, code, parts);
    }
    assert!(fs::read_to_string(picture).unwrap().starts_with("<svg "));
}

/// A key rotation that is requested from one of three members reaches all of them.
#[tokio::test]
async fn the_keys_of_gossip_are_changed_with_one_command() {
    let mut harness = cluster(3).await;
    let spec = harness.node(2).unwrap().spec().clone();
    let rotate = |more: &[&str]| {
        let mut command = program(["gossip-keys", "rotate", "--admin", &spec.admin.to_string()]);
        command.arg("--admin-token").arg(token_path(&spec.data_dir));
        prints(command.args(more))
    };
    // The key in `gossip.key` is replaced soon after the start, so another rotation may be in progress.
    let before = harness.status(2).await.unwrap().gossip_key_epoch.unwrap();
    let first = key_that(&rotate(&[]), " encrypts gossip");
    assert!(first > before, "{first} after {before}");
    let second = key_that(&rotate(&["--wait", "0s"]), " is being distributed");
    assert!(second > first, "{second} after {first}");
    for id in harness.ids() {
        until("every member uses the second key or a later one", async || {
            let epoch = harness.status(id).await?.gossip_key_epoch;
            anyhow::ensure!(epoch >= Some(second), "{epoch:?}");
            Ok(())
        })
        .await;
    }
    // These use the same cluster, to save time.
    tokens::check(&harness).await;
    monitoring::check(&mut harness).await;
}

/// Number of the key in `key 2 encrypts gossip; …`.
fn key_that(text: &str, does: &str) -> u64 {
    let number = text
        .strip_prefix("key ")
        .and_then(|text| text.split_once(does)?.0.parse().ok());
    number.unwrap_or_else(|| panic!("no key that{does}: {text}"))
}

/// Messages that a service gets between the first one that it sends and the end of its process, joined.
fn notifications(socket: &Path) -> JoinHandle<String> {
    let manager = UnixDatagram::bind(socket).unwrap();
    let read = move || {
        let mut all = String::new();
        let mut message = [0; 1_024];
        while !all.contains("STOPPING=1") {
            let length = manager.recv(&mut message).unwrap();
            all.push_str(&String::from_utf8_lossy(&message[..length]));
            all.push('\n');
        }
        all
    };
    Builder::new().name("manager".into()).spawn(read).unwrap()
}

/// `--dev` creates certificates and data itself. A service manager is told about the state of the node.
#[tokio::test]
async fn dev_runs_without_any_file() {
    // Used only for its free ports.
    let ports = Harness::prepare(options(1)).unwrap();
    let config = ClusterConfig::from_yaml_file(&ports.node(1).unwrap().spec().config).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut run = program(["run", "--dev", "--end-with-stdin", "--data-dir"]);
    run.arg(dir.path()).stdin(Stdio::piped()).stderr(Stdio::null());
    for (setting, value) in [
        ("BIND_ADDRESS", config.bind_address.to_string()),
        ("GOSSIP__BIND_PORT", config.gossip.bind_port.to_string()),
        ("ADMIN__ADDRESS", config.admin.address.to_string()),
        ("ADMIN__HEALTH_ADDRESS", config.admin.health_address.to_string()),
    ] {
        run.env(format!("RIVVEN_CLUSTER__{setting}"), value);
    }
    let socket = dir.path().join("notify");
    let notified = notifications(&socket);
    let mut child = run.env("NOTIFY_SOCKET", socket).spawn().unwrap();
    let node = NodeProcess::new(NodeSpec {
        data_dir: dir.path().to_owned(),
        ..ports.node(1).unwrap().spec().clone()
    });
    ready(&node).await;
    node.client().put("k", "v".into()).await.unwrap();
    // The node stops when its standard input is closed, as at the end of its parent process.
    drop(child.stdin.take());
    let status = child.wait().unwrap();
    assert!(status.success(), "{status}");
    let notified = notified.join().unwrap();
    assert!(notified.starts_with("READY=1\nWATCHDOG=1\nSTATUS="), "{notified}");
}

/// Checks the check for lost writes, with a record of a write that never happened.
#[tokio::test]
async fn a_promised_write_that_is_missing_or_altered_is_counted_as_lost() {
    let harness = cluster(1).await;
    let load = Load::start(&harness, &LoadOptions::new("load")).unwrap();
    load.wait_acknowledged(20, LIMIT).await.unwrap();
    let mut history = load.stop().await.unwrap();
    let verify = async |history: &History| {
        let verdict = history.verify(&harness, 1, ReadLevel::Linearizable);
        verdict.await.unwrap()
    };
    let kept = verify(&history).await;
    assert!(kept.acknowledged >= 20 && kept.lost() == 0, "{kept:?}");

    let mut client = harness.client(1).unwrap();
    let altered = &history.writes[0].key;
    client.put(altered, "another value".into()).await.unwrap();
    let mut invented = history.writes[0].clone();
    invented.key = "load/never/written".into();
    history.writes.push(invented.clone());
    assert_eq!(verify(&history).await.lost(), 2);

    invented.outcome = Outcome::Unknown;
    history.writes = vec![invented];
    assert_eq!(
        verify(&history).await.acknowledged,
        0,
        "only acknowledged writes count"
    );
}

#[tokio::test]
async fn a_state_that_the_cluster_lacks_cannot_be_changed() {
    let harness = cluster(1).await;
    let commands = [
        "state skip bank 7",
        "state skip bank 7 --lose-acknowledged",
        "state delete bank",
    ];
    let errors = commands.map(|words| refused(&harness, words, "state-unknown"));
    snapshot("state-unknown", &errors.concat());
}

#[tokio::test]
async fn a_feature_level_is_shown_and_finalised_from_the_command_line() {
    let harness = cluster(1).await;
    refused(&harness, "feature finalize rivven 11", "feature-not-supported");
    // A new cluster begins with the newest level, perhaps a moment after it is ready.
    let (text, code) = ask(&harness, "feature finalize rivven 1");
    assert!(text.starts_with("level ") && code == Some(0), "{text}");
    let (text, code) = ask(&harness, "feature finalize rivven 10");
    assert_eq!(
        (text.trim(), code),
        ("level 10 of feature rivven is finalised", Some(0))
    );
    check(&harness, "feature list", 0, &["nothing is left to finalise"]);
}

/// A node is admitted, joins, becomes a voter and is removed, each time as planned.
#[tokio::test]
async fn members_are_shown_planned_and_changed_from_the_command_line() {
    let mut harness = cluster(1).await;
    let list = "member list";
    check(
        &harness,
        list,
        0,
        &["leader", "1 of 1 voters live", "nothing is left to do"],
    );
    until("the certificate of the node is listed", async || {
        let (text, _) = ask(&harness, "member list -o wide");
        // The date begins with the century.
        let listed = text.contains("CERTIFICATE UNTIL") && text.contains("  20");
        anyhow::ensure!(listed, "{text}");
        Ok(())
    })
    .await;
    snapshot(
        "member-remove-last",
        &refused(&harness, "member remove 1 --plan", "no-successor"),
    );
    refused(&harness, "member promote 9", "unknown-member");
    check(
        &harness,
        "member add 2 --role observer",
        0,
        &["node 2 may join; start it"],
    );

    harness.add(2).unwrap().start().unwrap();
    harness.wait_ready(&[2], LIMIT).await.unwrap();
    check(&harness, list, 0, &["learner", "observer"]);
    let plan = [
        "voters   1  ->  1, 2",
        "2 of 2 voters live",
        "nothing was changed",
    ];
    check(&harness, "member promote 2 --plan", 0, &plan);
    check(&harness, list, 0, &["1 of 1 voters live"]);
    check(&harness, "member promote 2", 0, &["make node 2 a voter", "done"]);
    check(&harness, list, 0, &["2 of 2 voters live"]);
    refused(&harness, "member replace 2", "member-lives");
    remove_and_revoke(&harness);
    harness.client(1).unwrap().put("k", "v".into()).await.unwrap();
}

/// Removes node 2 with its certificates, and revokes some that do not exist.
fn remove_and_revoke(harness: &Harness) {
    check(
        harness,
        "member remove 2 --revoke",
        0,
        &["block the id of node 2", "done", "certificates are revoked"],
    );
    check(harness, "member list", 0, &["1 of 1 voters live", "removed  2"]);
    check(
        harness,
        "member remove 2 --revoke",
        0,
        &["certificates are revoked"],
    );
    snapshot(
        "member-remove-unknown",
        &refused(harness, "member remove 7 --revoke", "unknown-member"),
    );
    check(harness, "cert list", 0, &["the node was removed", "node/2"]);
    // Nothing was revoked that exists, so this must not look like a success.
    check(
        harness,
        "cert revoke --operator 2",
        1,
        &["certificate-not-seen", "did you mean node/2?", "cert unrevoke"],
    );
    check(
        harness,
        "cert unrevoke --ended",
        0,
        &["0 revocations are deleted, 3 are"],
    );
}
