//! Tests of `rivven-node init` and `join`.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use anyhow::ensure;
use rivven_cluster::{ClusterConfig, NodeId, identity::CLUSTER_DNS_NAME};
use rivven_node::harness::Harness;

use crate::support::{fails, options, prints, program, said, until};

/// Hosts on loopback, each with a directory of its own. The harness only supplies free ports.
struct Hosts(Harness);

/// Process of a node, which is killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Hosts {
    fn new() -> Self {
        Self(Harness::prepare(options(3)).unwrap())
    }

    fn home(&self, host: NodeId) -> PathBuf {
        self.0.dir().join(format!("host-{host}"))
    }

    fn ports(&self, host: NodeId) -> ClusterConfig {
        ClusterConfig::from_yaml_file(&self.0.node(host).unwrap().spec().config).unwrap()
    }

    fn on(&self, host: NodeId, words: &str) -> Command {
        let mut command = program(words.split(' '));
        command.env("RIVVEN_HOME", self.home(host));
        command
    }

    /// Command `init` or `join`, with the ports of `host`.
    fn set_up(&self, host: NodeId, words: &str) -> Command {
        let ports = self.ports(host);
        let mut command = self.on(
            host,
            &format!("{words} --host 127.0.0.1 --host host{host}.example"),
        );
        for setting in [
            format!("bind_address={}", ports.bind_address),
            format!("gossip.bind_port={}", ports.gossip.bind_port),
            format!("gossip.known_peers=127.0.0.1:{}", self.ports(1).gossip.bind_port),
            format!("admin.address={}", ports.admin.address),
            format!("admin.health_address={}", ports.admin.health_address),
        ] {
            command.arg("--set").arg(setting);
        }
        command
    }

    fn join(&self, host: NodeId, token: &str, wait: &str) -> Command {
        let file = self.0.dir().join("token");
        fs::write(&file, token).unwrap();
        let mut command = self.set_up(host, &format!("join --wait {wait}"));
        command.stdin(File::open(file).unwrap());
        command
    }

    fn start(&self, host: NodeId) -> Running {
        let mut command = self.on(host, "run --end-with-stdin");
        let log = File::create(self.0.dir().join(format!("host-{host}.log"))).unwrap();
        Running(command.stdin(Stdio::piped()).stderr(log).spawn().unwrap())
    }

    /// Repeats a command on `host` until its output has `text`.
    async fn until_says(&self, host: NodeId, words: &str, text: &str) {
        until(words, async || {
            let (shown, _) = said(self.on(host, words).output()?);
            let log = fs::read_to_string(self.0.dir().join(format!("host-{host}.log")))?;
            ensure!(shown.contains(text), "{shown}\n{log}");
            Ok(())
        })
        .await;
    }

    /// Repeats a command on `host` until it succeeds, and returns its standard output.
    async fn until_done(&self, host: NodeId, words: &str) -> String {
        until(words, async || {
            let output = self.on(host, words).output()?;
            ensure!(output.status.success(), "{}", said(output).0);
            Ok(String::from_utf8(output.stdout)?)
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_commands_make_a_cluster_and_one_token_replaces_a_host() {
    let hosts = Hosts::new();
    let printed = prints(&mut hosts.set_up(1, "init --nodes 3"));
    let tokens = Vec::from_iter(printed.lines());
    assert_eq!(tokens.len(), 2, "{printed}");

    // Node 2 joins and starts before the issuer runs, and node 3 afterwards.
    assert!(prints(&mut hosts.join(2, tokens[0], "1s")).contains("when it starts"));
    let second = hosts.start(2);
    until("node 2 says what it waits for", async || {
        let url = format!("http://{}/readyz", hosts.ports(2).admin.health_address);
        let (shown, _) = said(
            Command::new("curl")
                .args(["--silent", "--noproxy", "*", &url])
                .output()?,
        );
        ensure!(shown.contains("waits for its certificate"), shown);
        Ok(())
    })
    .await;
    let first = hosts.start(1);
    prints(&mut hosts.join(3, tokens[1], "1m"));
    assert!(hosts.home(3).join("tls/node.pem").exists());
    let mut renamed = hosts.on(3, "join --host localhost");
    renamed.stdin(File::open(hosts.0.dir().join("token")).unwrap());
    assert!(fails(&mut renamed, 1, "already-set-up").contains("for the host 127.0.0.1"));
    let third = hosts.start(3);
    hosts.until_says(2, "status", "survives 1 more").await;
    hosts.until_done(2, "status").await;
    assert!(!hosts.home(2).join("tls/join.token").exists());

    hosts.until_done(2, "kv put greeting hello").await;
    assert_eq!(hosts.until_done(3, "kv get greeting").await.trim(), "hello");
    let node = rivven_cluster::identity::NodeIdentity::load(&hosts.home(2).join("tls")).unwrap();
    let named = Vec::from_iter(node.hosts().iter().map(ToString::to_string));
    assert_eq!(named, ["127.0.0.1", "host2.example"]);
    for name in ["host2.example", CLUSTER_DNS_NAME] {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--fail",
            "--noproxy",
            "*",
            "--connect-to",
        ]);
        curl.arg(format!("::{}", hosts.ports(2).admin.address));
        curl.arg("--cacert").arg(hosts.home(1).join("ca/ca.pem"));
        prints(curl.arg(format!("https://{name}/livez")));
    }

    drop(third);
    fs::remove_dir_all(hosts.home(3)).unwrap();
    fails(&mut hosts.join(3, tokens[1], "1m"), 1, "join-token-used");
    let token = hosts.until_done(1, "cert join-token --node 3 --replace").await;
    prints(&mut hosts.join(3, &format!("\"{}\"", token.trim()), "1m"));
    let third = hosts.start(3);
    hosts.until_says(3, "kv get greeting", "hello").await;
    hosts.until_says(3, "status", "survives 1 more").await;

    drop((first, second, third));
    for host in 1..=3 {
        fs::remove_dir_all(hosts.home(host).join("data")).unwrap();
    }
    let _emptied = [1, 2, 3].map(|host| hosts.start(host));
    hosts.until_says(1, "status --node -o json", "founding-off").await;
    assert!(!hosts.home(1).join("data/founding.json").exists());
}

#[test]
fn a_mistake_changes_nothing() {
    let hosts = Hosts::new();
    fails(&mut hosts.on(1, "run"), 2, "not-set-up");
    fails(
        &mut hosts.set_up(1, "init --set zonne=a"),
        2,
        "config-unknown-key",
    );
    assert!(!hosts.home(1).exists());

    let tokens = prints(&mut hosts.set_up(1, "init"));
    let files =
        || ["node.yaml", "ca/ca.key", "tls/node.pem"].map(|file| fs::read(hosts.home(1).join(file)).unwrap());
    let before = files();
    fails(&mut hosts.set_up(1, "init"), 1, "already-set-up");
    fails(
        &mut hosts.join(1, tokens.lines().next().unwrap(), "1s"),
        1,
        "already-set-up",
    );
    assert_eq!(files(), before);

    let text = fails(&mut hosts.join(2, &tokens, "1s"), 2, "join-token-unreadable");
    assert!(text.contains("2 join tokens"), "{text}");
    assert!(!hosts.home(2).exists());
}
