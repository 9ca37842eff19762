//! Tests of bad input: it gets a stable error code, a cause, a remedy and the right exit code, and damages no files.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_admin::internal::ops;
use rivven_cluster::ClusterConfig;
use rivven_node::harness::{Harness, STOP_GRACE};
use rivven_transport::identity::{
    CA_FILE, CA_KEY_FILE, CERT_FILE, CertificateAuthority, KEY_FILE, NodeName, Validity, node_dir_name,
    write_cluster,
};

use crate::support::{LIMIT, cluster, fails, join, options, prints, program, snapshot, until};

/// Node with a valid configuration, in which each test breaks something.
struct Fixture {
    harness: Harness,
}

impl Fixture {
    fn new() -> Self {
        Self {
            harness: Harness::prepare(options(1)).unwrap(),
        }
    }

    fn config_path(&self) -> PathBuf {
        self.harness.node(1).unwrap().spec().config.clone()
    }

    fn config(&self) -> ClusterConfig {
        ClusterConfig::from_yaml_file(self.config_path()).unwrap()
    }

    fn tls_dir(&self) -> PathBuf {
        self.config().tls_dir.unwrap()
    }

    fn data_dir(&self) -> PathBuf {
        self.config().data_dir.unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut ClusterConfig)) {
        let mut config = self.config();
        change(&mut config);
        fs::write(self.config_path(), config.to_yaml()).unwrap();
    }

    /// Asserts that `run` fails with `code` and exit code `exit`; returns its standard error.
    #[track_caller]
    fn run_fails(&self, exit: i32, code: &str) -> String {
        fails(program(["run", "--config"]).arg(self.config_path()), exit, code)
    }

    /// Runs the node until it is ready, and stops it.
    async fn runs_and_stops(&mut self) {
        let node = self.harness.node_mut(1).unwrap();
        node.start().unwrap();
        self.harness.wait_ready(&[1], LIMIT).await.unwrap();
        let node = self.harness.node_mut(1).unwrap();
        assert!(node.terminate(STOP_GRACE).await.unwrap().success());
    }
}

#[test]
fn wrong_usage_ends_with_code_2() {
    for args in [
        &["run"][..],
        &["no-such-command"],
        &["cert", "init", "--nodes", "x", "--out", "y"],
    ] {
        let ended = program(args).output().unwrap();
        assert_eq!(ended.status.code(), Some(2), "{args:?}");
    }
}

#[test]
fn the_help_groups_the_commands_and_shows_examples() {
    snapshot("help", &prints(&mut program(["--help"])));
    snapshot("help-of-a-command", &prints(&mut program(["kv", "get", "-h"])));
}

#[test]
fn configuration_mistakes_show_their_place() {
    let fixture = Fixture::new();
    let misspelled = "cluster:\n  node_id: 1\n  raft:\n    election_timout_min_ms: 200\n";
    fs::write(fixture.config_path(), misspelled).unwrap();
    snapshot(
        "config-misspelled-key",
        &fixture.run_fails(2, "config-unknown-key"),
    );
}

#[test]
fn a_missing_file_and_a_wrong_variable_are_named() {
    let printed = fails(
        &mut program(["config", "check", "no-such.yaml"]),
        2,
        "config-unreadable",
    );
    snapshot("config-missing-file", &printed);
    let fixture = Fixture::new();
    let name = "RIVVEN_CLUSTER__RAFT__ELECTION_TIMOUT_MIN_MS";
    let mut check = program(["config", "check"]);
    check.arg(fixture.config_path()).env(name, "200");
    let printed = fails(&mut check, 2, "config-unknown-key");
    snapshot("config-misspelled-variable", &printed);
}

#[test]
fn a_log_filter_that_is_none_is_refused() {
    let fixture = Fixture::new();
    let mut run = program(["run", "--config"]);
    run.arg(fixture.config_path()).env("RIVVEN_LOG", "info,=,=");
    snapshot("bad-log-filter", &fails(&mut run, 2, "bad-log-filter"));
}

#[test]
fn missing_certificates_name_the_command_that_makes_them() {
    let fixture = Fixture::new();
    fixture.change(|config| config.tls_dir = None);
    let printed = fixture.run_fails(2, "identity-missing");
    snapshot("run-without-certificates", &printed);
    assert!(
        !fixture.data_dir().exists(),
        "a node that cannot start leaves nothing behind"
    );
}

#[test]
fn certificates_that_do_not_fit_are_refused() {
    let fixture = Fixture::new();
    let dir = fixture.harness.dir().to_owned();
    let own = fixture.tls_dir();
    let ours = authority(&dir.join("tls"));

    let name = NodeName {
        cluster: ours.cluster(),
        node: 1,
    };
    let expired = Validity {
        not_before: Duration::ZERO,
        not_after: Duration::from_secs(1),
    };
    let issued = ours.issue_as(name, expired).unwrap();
    let tls = variant(&own, &dir.join("expired"));
    fs::write(tls.join(CERT_FILE), issued.cert_pem()).unwrap();
    fs::write(tls.join(KEY_FILE), issued.key_pem()).unwrap();
    fixture.change(|config| config.tls_dir = Some(tls));
    fixture.run_fails(2, "certificate-expired");

    let other = dir.join("other");
    write_cluster(&other, &[1, 2]).unwrap();
    let tls = variant(&own, &dir.join("mixed"));
    fs::copy(other.join(CA_FILE), tls.join(CA_FILE)).unwrap();
    fixture.change(|config| config.tls_dir = Some(tls));
    fixture.run_fails(2, "certificate-not-signed-by-ca");

    let tls = variant(&own, &dir.join("swapped"));
    fs::copy(other.join(node_dir_name(1)).join(KEY_FILE), tls.join(KEY_FILE)).unwrap();
    fixture.change(|config| config.tls_dir = Some(tls));
    fixture.run_fails(2, "identity-key-mismatch");

    fixture.change(|config| config.tls_dir = Some(other.join(node_dir_name(2))));
    let printed = fixture.run_fails(2, "node-id-mismatch");
    snapshot("run-with-certificate-of-other-node", &printed);
}

#[test]
fn a_port_in_use_is_named() {
    let fixture = Fixture::new();
    let good = fixture.config();
    {
        let _taken = UdpSocket::bind(good.bind_address).unwrap();
        let printed = fixture.run_fails(1, "port-in-use");
        assert!(
            printed.contains(&good.bind_address.port().to_string()),
            "{printed}"
        );
    }
    {
        let _taken = UdpSocket::bind(("127.0.0.1", good.gossip.bind_port)).unwrap();
        let printed = fixture.run_fails(1, "port-in-use");
        assert!(printed.contains(&good.gossip.bind_port.to_string()), "{printed}");
    }
    for address in [good.admin.address, good.admin.health_address] {
        let _taken = TcpListener::bind(address).unwrap();
        let printed = fixture.run_fails(1, "port-in-use");
        assert!(printed.contains(&address.to_string()), "{printed}");
    }
}

#[test]
fn a_data_directory_that_cannot_be_written_is_named() {
    let fixture = Fixture::new();
    // A file in place of the directory stops every user, including root.
    let file = fixture.harness.dir().join("file");
    fs::write(&file, "in the way").unwrap();
    fixture.change(|config| config.data_dir = Some(file.join("data")));
    let printed = fixture.run_fails(1, "data-dir-not-writable");
    assert!(printed.contains(&file.display().to_string()), "{printed}");
    assert_eq!(fs::read(&file).unwrap(), b"in the way");
}

#[test]
fn certificates_are_never_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let init = |nodes: &str| {
        let mut command = program(["cert", "init", "--nodes", nodes, "--out"]);
        command.arg(dir.path());
        command
    };
    prints(&mut init("1,2,3"));
    let before = fs::read(dir.path().join(CA_KEY_FILE)).unwrap();
    fails(&mut init("1"), 2, "identity-exists");
    assert_eq!(fs::read(dir.path().join(CA_KEY_FILE)).unwrap(), before);
    fails(&mut init("1,1"), 2, "identity-bad-nodes");
}

#[test]
fn a_token_that_is_none_and_an_issuer_that_is_not_there_are_named() {
    let fixture = Fixture::new();
    let out = fixture.harness.dir().join("joined");
    for token in ["token", "rivven-join-aaaa", ""] {
        fails(&mut join(token, &out), 2, "join-token-unreadable");
    }
    assert!(!out.exists(), "an invalid token creates no directory");
    let admin = fixture.config().admin.address.to_string();
    let no_token = fixture.data_dir().join("admin.token");
    let ask = || {
        let mut ask = program(["cert", "join-token", "--node", "4", "--admin", &admin]);
        ask.arg("--admin-token").arg(&no_token);
        ask
    };
    fails(&mut ask(), 2, "admin-token-unusable");
    fs::create_dir_all(fixture.data_dir()).unwrap();
    fs::write(&no_token, "00".repeat(32)).unwrap();
    fs::set_permissions(&no_token, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    fails(&mut ask(), 1, "node-unreachable");
    let unclear = ask().args(["--ttl", "soon"]).status().unwrap();
    assert_eq!(unclear.code(), Some(2));
}

#[tokio::test]
async fn a_directory_of_another_cluster_or_process_is_left_alone() {
    let mut fixture = Fixture::new();
    fixture.runs_and_stops().await;
    let tls = fixture.tls_dir();
    let data = fixture.data_dir();

    let other = fixture.harness.dir().join("other");
    write_cluster(&other, &[1]).unwrap();
    fixture.change(|config| config.tls_dir = Some(other.join(node_dir_name(1))));
    let before = contents(&data);
    fixture.run_fails(1, "data-dir-foreign-cluster");
    assert_eq!(contents(&data), before, "refusing must not write");
    fixture.change(|config| config.tls_dir = Some(tls.clone()));

    fixture.harness.node_mut(1).unwrap().start().unwrap();
    fixture.harness.wait_ready(&[1], LIMIT).await.unwrap();
    let second = fixture.harness.outsider(1, "second", &tls).unwrap();
    let mut config = ClusterConfig::from_yaml_file(&second.spec().config).unwrap();
    config.data_dir = Some(data);
    fs::write(&second.spec().config, config.to_yaml()).unwrap();
    let mut run = program(["run", "--config"]);
    fails(run.arg(&second.spec().config), 1, "data-dir-locked");

    let node = fixture.harness.node_mut(1).unwrap();
    assert!(node.is_running(), "the first process goes on");
    assert!(node.client().is_ready().await.unwrap());
    assert!(node.terminate(STOP_GRACE).await.unwrap().success());
}

/// Two machines with the same certificate: the first one keeps running, and both report the conflict.
#[tokio::test]
async fn a_second_node_of_the_same_id_is_refused_by_name() {
    let mut harness = cluster(3).await;
    let tls = harness.dir().join("tls").join(node_dir_name(2));
    let mut twin = harness.outsider(2, "twin", &tls).unwrap();
    twin.start().unwrap();
    until("everybody knows", async || {
        let twin_log = twin.log_text()?;
        let first_log = harness.node(1)?.log_text()?;
        let problems = harness.status(2).await?.problems;
        let named = problems.iter().any(|problem| problem.code == "duplicate-node-id");
        let refused = twin_log.contains("duplicate-node-id") && first_log.contains("refused");
        anyhow::ensure!(named && refused, "{problems:?}\n{twin_log}");
        Ok(())
    })
    .await;
    assert!(!twin.client().is_ready().await.unwrap());
    let phase = twin.client().send(ops::Status).await.unwrap().phase;
    assert_eq!(phase, "founding", "an empty disk takes no part in Raft");
    assert!(twin.terminate(STOP_GRACE).await.unwrap().success());
    let mut client = harness.client(2).unwrap();
    client.put("still", "here".into()).await.unwrap();
    harness.stop_all().await.unwrap();
}

fn authority(dir: &Path) -> CertificateAuthority {
    let certificate = fs::read_to_string(dir.join(CA_FILE)).unwrap();
    let key = fs::read_to_string(dir.join(CA_KEY_FILE)).unwrap();
    CertificateAuthority::from_pem(&certificate, &key).unwrap()
}

/// Copy of a node's certificates, which a test then breaks.
fn variant(of: &Path, dir: &Path) -> PathBuf {
    fs::create_dir(dir).unwrap();
    for entry in fs::read_dir(of).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), dir.join(entry.file_name())).unwrap();
    }
    dir.to_owned()
}

/// Every file of a directory with its bytes, except the lock file.
fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .filter(|path| path.is_file() && !path.ends_with("lock"))
        .map(|path| (path.clone(), fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}
