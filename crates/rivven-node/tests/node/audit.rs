//! The audit log of a node, as the real program writes it.

use std::{fs, path::Path};

use rivven_cluster::configuration::AuditTarget;
use rivven_node::{
    client::ReadLevel,
    harness::{Harness, NodeProcess, STOP_GRACE},
};
use serde_json::Value;

use crate::support::{LIMIT, fails, options, prints, program, until};

/// Number of requests with a wrong token.
const GUESSES: u64 = 50;

/// Entries in an audit file.
fn entries(file: &Path) -> Vec<Value> {
    let text = fs::read_to_string(file).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Node that records every change in a file.
async fn audited() -> Harness {
    let mut harness = Harness::prepare(options(1)).unwrap();
    let configured = harness.configure(1, |config| {
        config.audit.target = Some(AuditTarget::File);
        config.audit.keys = Some(true);
        Ok(())
    });
    configured.unwrap();
    harness.start_all().unwrap();
    harness.wait_ready(&[1], LIMIT).await.unwrap();
    harness
}

/// Outcome of the action of `who` on `object`.
fn outcome(entries: &[Value], who: &str, object: &str) -> String {
    let mut entries = entries.iter();
    let found = entries.find(|entry| entry["who"] == who && entry["object"] == object);
    found.unwrap_or_else(|| panic!("no entry about {object}"))["outcome"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Has the node refuse a token that may not change the key `denied`, and again once it is revoked. Returns its secret.
async fn refuse_token(node: &NodeProcess) -> String {
    let admin = node.spec().admin;
    let token = |args: &[&str]| {
        program(
            ["token"]
                .iter()
                .chain(args)
                .chain(&["--admin", &admin.to_string()]),
        )
    };
    let secret = until("the cluster has its feature level", async || {
        let output = token(&["create", "ci", "--role", "viewer"]).output()?;
        anyhow::ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    })
    .await;
    let mut holder = node.client_with(&secret);
    let denied = holder.put("denied", "v".into()).await.unwrap_err();
    assert_eq!(denied.code(), "key-not-granted");
    let denied = holder.get("read", ReadLevel::Linearizable).await.unwrap_err();
    assert_eq!(denied.code(), "key-not-granted");
    prints(&mut token(&["revoke", "ci"]));
    let denied = holder.put("revoked", "v".into()).await.unwrap_err();
    assert_eq!(denied.code(), "wrong-token");
    secret
}

/// Checks the entries of a new cluster about its own changes.
fn has_own_changes(entries: &[Value]) {
    for (who, action) in [
        ("node/1", "cluster.found"),
        ("node/1", "member.join"),
        ("cluster", "feature.finalize"),
    ] {
        let mut found = entries
            .iter()
            .filter(|entry| entry["who"] == who && entry["action"] == action);
        assert!(
            found.next().is_some() && found.next().is_none(),
            "{action}: {entries:#?}"
        );
    }
}

/// Checks that each request with an unknown token has an entry, or is counted in a later one.
fn counts_all_guesses(entries: &[Value]) {
    let guesses: Vec<_> = entries
        .iter()
        .filter(|entry| entry["code"] == "wrong-token" && entry["who"].is_null())
        .collect();
    let omitted = guesses.iter().filter_map(|guess| guess["omitted"].as_u64());
    assert_eq!(guesses.len() as u64 + omitted.sum::<u64>(), GUESSES);
    assert!(guesses.len() < 12, "{guesses:?}");
    assert!(guesses[0]["from"].as_str().unwrap().starts_with("127.0.0.1:"));
}

/// Waits until node 1 reports exactly these problems.
async fn until_problems(harness: &Harness, codes: &[&str]) {
    until("the problems are reported", async || {
        let problems = harness.status(1).await?.problems;
        let reported = problems.iter().map(|problem| problem.code.as_str());
        anyhow::ensure!(reported.eq(codes.iter().copied()), "{problems:?}");
        Ok(())
    })
    .await;
}

/// Provokes and resolves `audit-failed`.
#[tokio::test]
async fn the_audit_file_names_who_changed_and_who_was_refused() {
    let mut harness = audited().await;
    let spec = harness.node(1).unwrap().spec().clone();
    let file = spec.data_dir.join("audit.log");
    let tls = harness.dir().join("tls");
    prints(program(["cert", "issue", "--client", "app", "--write", "app/", "--ca"]).arg(&tls));
    let quic = rivven_cluster::ClusterConfig::from_yaml_file(&spec.config)
        .unwrap()
        .bind_address;
    let put = |key: &str| {
        let mut command = program(["kv", "put", key, "secret value", "--server", &quic.to_string()]);
        command.arg("--tls-dir").arg(tls.join("client-app"));
        command
    };
    let forged = "app/\n{\"version\":1,\"who\":\"operator/ann\"}\u{1b}[2K\u{9b}2K";
    prints(&mut put(forged));
    fails(&mut put("other"), 1, "key-not-granted");
    let secret = refuse_token(harness.node(1).unwrap()).await;
    let mut stranger = harness.node(1).unwrap().client_with(&"00".repeat(32));
    for _ in 0..GUESSES {
        let refused = stranger.put("k", "v".into()).await.unwrap_err();
        assert_eq!(refused.code(), "wrong-token");
    }

    // A file that cannot be written is a problem of the node, and delays nobody.
    until("the entries are written", async || {
        anyhow::ensure!(entries(&file).iter().any(|entry| entry["object"] == "k"));
        Ok(())
    })
    .await;
    let renamed = spec.data_dir.join("audit.before");
    fs::rename(&file, &renamed).unwrap();
    fs::create_dir(&file).unwrap();
    prints(&mut put("app/lost"));
    until_problems(&harness, &["audit-failed"]).await;
    fs::remove_dir(&file).unwrap();
    prints(&mut put("app/after"));
    until_problems(&harness, &[]).await;
    let admin = ["--admin", &spec.admin.to_string()];
    prints(program(["cert", "revoke", "--client", "app"]).args(admin));
    let https = format!("https://{}", spec.admin);
    let mut refused = program(["topic", "list", "--admin", &https, "--tls-dir"]);
    fails(refused.arg(tls.join("client-app")), 1, "certificate-refused");
    harness.node_mut(1).unwrap().terminate(STOP_GRACE).await.unwrap();

    let before = entries(&renamed);
    assert_eq!(outcome(&before, "client/app", forged), "done");
    assert_eq!(outcome(&before, "client/app", "other"), "denied");
    for key in ["denied", "read", "revoked"] {
        assert_eq!(outcome(&before, "token/ci", key), "denied");
    }
    has_own_changes(&before);
    let after = entries(&file);
    assert_eq!(after[0]["action"], "audit.lost");
    assert_eq!(outcome(&after, "client/app", "app/after"), "done");
    let over_https = after
        .iter()
        .any(|entry| entry["who"] == "client/app" && entry["code"] == "revoked");
    assert!(over_https, "{after:#?}");
    counts_all_guesses(&[before, after].concat());
    let text = fs::read_to_string(&renamed).unwrap() + &fs::read_to_string(&file).unwrap();
    assert!(!text.contains("secret value") && !text.contains(&secret));
    assert!(!text.contains(|c: char| c.is_control() && c != '\n'));
}
