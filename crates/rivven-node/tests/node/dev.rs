//! Commands that name no cluster, beside a node on the default ports.
//!
//! The commands are in `dev_commands.txt`, which a unit test compares with the command tree of the program.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::TcpListener,
    process::{Child, Command, Stdio},
    sync::{MutexGuard, PoisonError},
};

use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::{
    operating::PORTS,
    support::{fails, prints, program, said, until},
};

/// Node on the default ports, in a directory of its own. Dropping it kills the process.
struct LocalNode {
    process: Child,
    dir: TempDir,
    _ports: MutexGuard<'static, ()>,
}

impl LocalNode {
    /// Runs the command `run` in `dir`, and creates the topic `orders` once the node has finalised its feature level.
    fn start(dir: TempDir, run: &str) -> Self {
        let ports = PORTS.lock().unwrap_or_else(PoisonError::into_inner);
        // The commands would change whichever node listens there.
        drop(TcpListener::bind("127.0.0.1:9640").expect("another node uses the default ports; stop it"));
        let mut run = command_in(&dir, &format!("{run} --data-dir data --end-with-stdin"));
        let process = run.stdin(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let node = Self {
            process,
            dir,
            _ports: ports,
        };
        let create = "topic create orders --partitions 1 --replication-factor 1 --set retention-time=7d";
        Runtime::new()
            .unwrap()
            .block_on(until("the node is ready", async || {
                let (text, exit) = said(node.command(create).output()?);
                anyhow::ensure!(exit == Some(0), text);
                Ok(())
            }));
        node
    }

    fn command(&self, words: &str) -> Command {
        command_in(&self.dir, words)
    }
}

impl Drop for LocalNode {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Command that runs in `dir`. In `words`, a `+` stands for a space within one argument.
fn command_in(dir: &TempDir, words: &str) -> Command {
    let mut command = program(words.split(' ').map(|word| word.replace('+', " ")));
    command.current_dir(dir).env("RIVVEN_CONTEXTS", "contexts.yaml");
    command
}

/// Proof that a command has reached the node.
#[derive(Clone, Copy)]
enum Outcome {
    Succeeds,
    Follows,
    RefusedWith(&'static str),
}

impl Outcome {
    /// Runs `command`. If it has another outcome, returns what it has printed.
    fn check(self, command: &mut Command) -> Result<(), String> {
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut first_line = String::new();
        if matches!(self, Self::Follows) {
            let mut output = BufReader::new(child.stdout.as_mut().unwrap());
            output.read_line(&mut first_line).unwrap();
            child.kill().unwrap();
        }
        let (text, exit) = said(child.wait_with_output().unwrap());
        let is_right = match self {
            Self::Succeeds => exit == Some(0),
            Self::Follows => !first_line.is_empty(),
            Self::RefusedWith(code) => exit == Some(1) && text.contains(&format!("error[{code}]: ")),
        };
        if is_right { Ok(()) } else { Err(text) }
    }
}

/// Commands that ask a cluster, each with its outcome.
fn asking() -> impl Iterator<Item = (&'static str, Outcome)> {
    let lines = include_str!("dev_commands.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| match line.split_once(" => ") {
        Some((_, "offline")) => None,
        Some((words, "follows")) => Some((words, Outcome::Follows)),
        Some((words, code)) => Some((words, Outcome::RefusedWith(code))),
        None => Some((line, Outcome::Succeeds)),
    })
}

#[test]
fn every_command_finds_a_dev_node_unless_a_cluster_is_named() {
    let node = LocalNode::start(tempfile::tempdir().unwrap(), "run --dev --records");
    let mut wrong = Vec::new();
    for (words, outcome) in asking() {
        if let Err(text) = outcome.check(&mut node.command(words)) {
            wrong.push(format!("{words}: {text}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.concat());
    a_named_cluster_takes_precedence(&node);
}

/// A command that names a server or a certificate never gets the certificate of the node with `--dev`.
fn a_named_cluster_takes_precedence(node: &LocalNode) {
    let put = |flags: &str| node.command(format!("kv put stray 1 --timeout 1s {flags}").trim_end());
    fails(&mut put("--server 127.0.0.1:9093"), 2, "no-certificate");
    fails(&mut put("--node 127.0.0.1:9093"), 2, "no-certificate");
    fails(
        put("").env("RIVVEN_SERVER", "127.0.0.1:9093"),
        2,
        "no-certificate",
    );
    fails(&mut put("--context gone"), 2, "unknown-context");

    // The node rejects the certificate of another cluster, which shows that the command has used it.
    prints(&mut node.command("cert init --nodes 1 --out other"));
    prints(&mut node.command("cert issue --ca other --client app"));
    fails(
        put("").env("RIVVEN_TLS_DIR", "other/client-app"),
        1,
        "no-node-answered",
    );
    prints(&mut node.command("context set other --server 127.0.0.1:9093 --tls-dir other/client-app"));
    fails(&mut put(""), 1, "no-node-answered");
    prints(&mut node.command("context remove other"));
    fails(&mut node.command("kv get stray"), 1, "key-not-found");
}

#[test]
fn commands_on_the_host_need_no_certificate_whatever_the_api_listens_on() {
    let dir = tempfile::tempdir().unwrap();
    prints(&mut command_in(&dir, "cert init --nodes 1 --out certs"));
    let config = "cluster: { node_id: 1, tls_dir: certs/node-1, bind_address: '127.0.0.1:9093', \
                  admin: { address: '0.0.0.0:9640' } }";
    fs::write(dir.path().join("node.yaml"), config).unwrap();
    let _node = LocalNode::start(dir, "run --config node.yaml");
    // The node's `tls_dir` is relative, and the commands run elsewhere.
    let elsewhere = tempfile::tempdir().unwrap();
    for words in ["member list", "kv put greeting hello", "lock job -- true"] {
        prints(&mut command_in(&elsewhere, words));
    }
}
