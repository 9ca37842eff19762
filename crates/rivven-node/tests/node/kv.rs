//! Tests of `rivven-node kv`: a client reads, sets and watches keys of three real nodes.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use rivven_cluster::{Client, ClientConfig, ClusterConfig, Consistency, KvTxn, NodeId, PeerAddr, keys::KvOp};
use rivven_node::harness::Harness;

use crate::{
    locks,
    remote::{self, Laptop},
    support::{self, cluster, prints, program, snapshot},
};

/// Cluster, and the certificate of a client.
struct Fixture {
    harness: Harness,
    tls_dir: PathBuf,
    nodes: Vec<PeerAddr>,
}

impl Fixture {
    async fn start() -> Self {
        Self::of(cluster(3).await)
    }

    fn of(harness: Harness) -> Self {
        let ca = harness.dir().join("tls");
        let text = prints(program(["cert", "issue", "--client", "app", "--ca"]).arg(&ca));
        assert!(text.starts_with("client app: give it "), "{text}");
        let quic = |id: NodeId| {
            let spec = harness.node(id).unwrap().spec();
            let config = ClusterConfig::from_yaml_file(&spec.config).unwrap();
            PeerAddr::from(config.bind_address)
        };
        let nodes = harness.ids().into_iter().map(quic).collect();
        Self {
            tls_dir: ca.join("client-app"),
            harness,
            nodes,
        }
    }

    fn command(&self, args: &[&str]) -> Command {
        let nodes: Vec<String> = self.nodes.iter().map(ToString::to_string).collect();
        let mut command = program(["kv"]);
        command.args(args).args(["--node", &nodes.join(",")]);
        command.arg("--tls-dir").arg(&self.tls_dir);
        command
    }

    /// Standard output of `kv` with `args`, which must succeed.
    #[track_caller]
    fn prints(&self, args: &[&str]) -> String {
        prints(&mut self.command(args))
    }

    /// Asserts that `kv` with `args` fails with `code` and exit code `exit`; returns its standard error.
    #[track_caller]
    fn fails(&self, args: &[&str], exit: i32, code: &str) -> String {
        let text = support::fails(&mut self.command(args), exit, code);
        assert!(text.contains("\n  help: "), "{text}");
        text
    }

    async fn kill_the_leader(&mut self) {
        let status = self.harness.status(1).await.unwrap();
        let leader = status.controller.unwrap();
        self.harness.node_mut(leader).unwrap().kill().unwrap();
    }
}

/// Running `kv watch`; killed on drop.
struct Watching(Child, BufReader<std::process::ChildStdout>);

impl Watching {
    fn start(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        Self(child, lines)
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.1.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn keys_are_set_read_watched_and_removed_from_outside() {
    let mut fixture = Fixture::start().await;
    let laptop = Laptop::new(&fixture.harness.dir().join("tls"), &fixture.nodes);
    let absent = fixture.fails(&["get", "greeting"], 1, "key-not-found");
    snapshot("kv-get-missing", &absent);
    assert_eq!(
        fixture.prints(&["put", "greeting", "hello"]),
        "greeting is at revision 1\n"
    );
    assert_eq!(fixture.prints(&["get", "greeting"]), "hello");
    assert_eq!(fixture.prints(&["get", "greeting", "--stale"]), "hello");
    let mut watch = Watching::start(fixture.command(&["watch", "g", "--from", "1"]));
    assert_eq!(watch.line(), "1 put greeting hello");

    // Conditional writes.
    fixture.fails(&["put", "greeting", "new", "--if-absent"], 1, "key-changed");
    fixture.fails(
        &["put", "greeting", "new", "--if-revision", "9"],
        1,
        "key-changed",
    );
    fixture.fails(&["delete", "nothing", "--if-revision", "9"], 1, "key-not-found");
    fixture.prints(&["put", "greeting", "new", "--if-revision", "1"]);
    assert_eq!(watch.line(), "2 put greeting new");
    fixture.prints(&["put", "other", "1", "--if-absent"]);

    // Values need not be UTF-8.
    let mut child = fixture
        .command(&["put", "g/bytes", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(&[0, 0xff, b'\n']).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(
        fixture.command(&["get", "g/bytes"]).output().unwrap().stdout,
        [0, 0xff, b'\n']
    );
    assert_eq!(watch.line(), "4 put g/bytes (3 bytes)");
    let json: serde_json::Value =
        serde_json::from_str(&fixture.prints(&["get", "g/bytes", "--json"])).unwrap();
    assert_eq!(
        (&json["value_base64"], &json["version"]),
        (&"AP8K".into(), &1.into())
    );

    let listed = fixture.prints(&["list"]);
    assert!(
        listed.contains("greeting") && listed.ends_with("3 keys at revision 4\n"),
        "{listed}"
    );
    let before = fixture.prints(&["list", "g", "--revision", "1", "--limit", "1"]);
    assert!(
        before.contains("hello") && before.contains("1 key at revision 1"),
        "{before}"
    );
    fixture.fails(&["list", "--revision", "99"], 1, "future-revision");

    // The watch survives the loss of the leader, and the next write waits for the new leader.
    fixture.kill_the_leader().await;
    fixture.prints(&["delete", "greeting"]);
    assert_eq!(watch.line(), "5 delete greeting");
    fixture.prints(&["put", "g/short", "lived", "--ttl", "1s"]);
    assert_eq!(watch.line(), "6 put g/short lived");
    assert_eq!(watch.line(), "7 delete g/short");

    // One of the addresses is that of the lost node.
    remote::an_operator_administers_the_cluster_from_another_machine(&laptop).await;
    remote::a_wrong_certificate_or_context_is_explained(&laptop);
    locks::keys_are_changed_together_and_end_with_their_lease(&laptop);
    locks::a_command_runs_while_its_lock_is_held(&laptop);
    fixture.harness.stop_all().await.unwrap();
}

#[tokio::test]
async fn a_semicolon_in_a_name_stays_in_the_cause() {
    let harness = cluster(1).await;
    let laptop = Laptop::of(&harness);
    let command = |words: &str| {
        let (first, rest) = words.split_once(' ').unwrap();
        let mut command = laptop.as_holder("operator-me", first);
        command.args(rest.split(' ').map(|word| word.replace("NAME", "a; b")));
        command
    };
    let check = |words: &str, code: &str| {
        let output = command(&format!("{words} -o json")).output().unwrap();
        let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let error = &printed["error"];
        assert_eq!(error["code"], code, "{words}: {error}");
        assert!(
            error["message"].as_str().unwrap().contains("a; b"),
            "{words}: {error}"
        );
        String::from_utf8(output.stderr).unwrap()
    };
    let mut errors = vec![
        check("kv get NAME", "key-not-found"),
        check("kv delete NAME --if-revision 1", "key-not-found"),
        check("kv delete --prefix NAME", "key-not-found"),
        check("kv txn NAME", "bad-operation"),
        check("kv import NAME", "bad-import"),
        check("context use NAME", "unknown-context"),
        check("backup verify NAME", "archive-unusable"),
    ];
    prints(&mut command("kv put NAME 1"));
    errors.push(check("kv put NAME 2 --if-absent", "key-changed"));
    errors.push(check("kv delete --prefix NAME", "not-confirmed"));
    snapshot("semicolon-in-name", &errors.concat());
}

#[tokio::test]
async fn a_list_of_several_pages_is_one_answer() {
    let fixture = Fixture::of(cluster(1).await);
    let config = ClientConfig::new(fixture.tls_dir.clone(), fixture.nodes.clone());
    let client = Client::connect(config).await.unwrap();
    // More than a page of the client, and more than a part of the table.
    for first in (0..1_200).step_by(100) {
        let puts = (first..first + 100).map(|key| KvOp::put(format!("{key:04}"), vec![b'v'; 2_200]));
        let txn = puts.fold(KvTxn::new(), KvTxn::then);
        support::until("keys are put", async || Ok(client.kv().txn(txn.clone()).await?)).await;
    }
    let keys = Vec::from_iter((0..1_100).map(|key| format!("{key:04}")));
    let all = client
        .kv()
        .list("", 1_100, Consistency::Linearizable)
        .await
        .unwrap();
    assert!(all.iter().map(|(key, _)| key).eq(&keys));

    let json = fixture.prints(&["list", "--limit", "1100", "-o", "json"]);
    let listing: rivven_admin::internal::ListingBody = serde_json::from_str(&json).unwrap();
    assert!(listing.more && listing.entries.iter().map(|entry| &entry.key).eq(&keys));
    let table = fixture.prints(&["list", "--limit", "1100"]);
    let rows = table
        .lines()
        .skip(1)
        .map_while(|row| row.split_whitespace().next());
    assert!(rows.eq(&keys), "{table}");
    assert!(
        table.contains("\n1100 keys at") && table.contains("--after 1099 "),
        "{table}"
    );
}

#[tokio::test]
async fn a_client_without_access_gets_the_reason() {
    let mut fixture = Fixture::start().await;
    let own = fixture.tls_dir.clone();
    let ca = fixture.harness.dir().join("tls");
    // With a member's certificate, the client would replace the connections of that member.
    fixture.tls_dir = ca.join("node-1");
    fixture.fails(&["get", "k"], 2, "not-a-client");
    fixture.tls_dir = ca.join("missing");
    fixture.fails(&["get", "k"], 2, "identity-missing");
    // Certificate of another cluster.
    let foreign = tempfile::tempdir().unwrap();
    for args in [
        &["cert", "init", "--nodes", "1", "--out"][..],
        &["cert", "issue", "--operator", "eve", "--ca"],
    ] {
        prints(program(args).arg(foreign.path()));
    }
    fixture.tls_dir = foreign.path().join("operator-eve");
    let text = fixture.fails(&["get", "k", "--timeout", "3s"], 1, "no-node-answered");
    assert!(text.contains("certificate"), "{text}");
    // No node at the address.
    fixture.tls_dir = own.clone();
    let nodes = std::mem::replace(&mut fixture.nodes, vec!["127.0.0.1:1".parse().unwrap()]);
    fixture.fails(&["get", "k", "--timeout", "1s"], 1, "no-node-answered");
    fixture.nodes = nodes;

    // Use of the library, with the address of one node.
    let config = ClientConfig::new(&own, fixture.nodes.iter().take(1).cloned());
    let client = Client::connect(config).await.unwrap();
    let kv = client.kv();
    let session = kv.open_session(Duration::from_secs(60)).await.unwrap();
    kv.clone().with_id(session, 1).put("k", "once").await.unwrap();
    kv.clone().with_id(session, 1).put("k", "once").await.unwrap();
    kv.renew_session(session).await.unwrap();
    kv.close_session(session).await.unwrap();
    let entry = kv.get("k", Consistency::Linearizable).await.unwrap().unwrap();
    assert_eq!((&entry.value[..], entry.version), (&b"once"[..], 1));
    let lease = kv.grant_lease(Duration::from_secs(60)).await.unwrap();
    assert!(
        kv.lease(lease, Consistency::Linearizable)
            .await
            .unwrap()
            .is_some()
    );
    assert!(client.leader().is_some());
    client.shutdown().await;
    assert!(
        kv.with_timeout(Duration::from_millis(200))
            .put("k", "late")
            .await
            .is_err()
    );
    // The nodes notice the end of a client that does not shut down.
    let config = ClientConfig::new(&own, fixture.nodes.clone());
    drop(Client::connect(config).await.unwrap());
    fixture.harness.stop_all().await.unwrap();
}
