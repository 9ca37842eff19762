//! One cluster on hosts of its own, with its clients and the operator's shell.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_cluster::{ClientConfig, ClusterHealth, Found, NodeId};
use rivven_node::harness::{Harness, HarnessOptions, Machine as _, NodeProcess, STOP_GRACE};
use tempfile::NamedTempFile;
use tokio::time::{Instant, sleep};

use super::{clients::Clients, volumes::Volumes};
use crate::cluster_test::hosts::{Capability, DISK_MB, Host, Network};

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];
/// Time after which a command is killed.
const COMMAND_LIMIT: Duration = Duration::from_secs(40);
/// Interval at which a command is checked for its end.
const EXIT_POLL: Duration = Duration::from_millis(20);

/// Cluster, clients and shell.
pub(super) struct Site {
    // Fields are dropped in this order: processes end before their hosts are removed.
    pub(super) clients: Clients,
    /// Second process with the id of a member.
    pub(super) clone: Option<NodeProcess>,
    pub(super) harness: Harness,
    pub(super) volumes: Volumes,
    /// Host of the clients and of the operator, which sees the disks of all nodes.
    pub(super) laptop: Arc<Host>,
    network: Network,
    /// Path of `rivven-node`.
    binary: PathBuf,
    /// Number of certificate authorities so far. The last is in use.
    authorities: u32,
    /// Nodes that were stopped on purpose, or never started.
    stopped: BTreeSet<NodeId>,
    began: Instant,
    transcript: RefCell<String>,
}

/// Result of a command.
pub(super) struct Output {
    pub(super) is_success: bool,
    pub(super) text: String,
}

impl Site {
    /// Creates hosts and configurations.
    pub(super) fn new(binary: &Path, keep: bool) -> Result<Self> {
        let network = Network::new(Capability::Disks, DISK_MB)?;
        let mut options = HarnessOptions::new(std::env::current_exe()?);
        options.keep = keep;
        // Long timeouts, so that unoptimised nodes on a busy machine have no faults but those of the trial.
        options.election_timeout_ms = (1000, 1500);
        (options.protocol_period_ms, options.suspect_timeout_ms) = (1000, 5000);
        let harness = Harness::prepare_on(Box::new(network.clone()), options)?;

        let laptop = network.add_host("laptop")?;
        Ok(Self {
            clients: Clients::new(&laptop)?,
            clone: None,
            harness,
            volumes: Volumes::new(network.clone()),
            laptop,
            network,
            binary: binary.to_owned(),
            authorities: 0,
            stopped: NODES.into(),
            began: Instant::now(),
            transcript: RefCell::default(),
        })
    }

    /// Gives the stopped nodes and the operator certificates of a new cluster.
    pub(super) async fn new_authority(&mut self) -> Result<()> {
        self.authorities += 1;
        let dir = self.authority();
        self.must(
            None,
            &format!("rivven-node cert init --nodes 1,2,3 --out {}", dir.display()),
        )
        .await?;
        self.must(
            None,
            &format!("rivven-node cert issue --operator ann --ca {}", dir.display()),
        )
        .await?;
        NODES.into_iter().try_for_each(|node| {
            self.harness.configure(node, |config| {
                config.tls_dir = Some(dir.join(format!("node-{node}")));
                Ok(())
            })
        })
    }

    pub(super) async fn start_clients(&mut self) -> Result<()> {
        let nodes: Result<Vec<_>> = NODES.iter().map(|node| Ok(self.host(*node)?.quic())).collect();
        self.clients
            .start(ClientConfig::new(self.operator_tls(), nodes?))
            .await
    }

    /// Stops those of `nodes` that run, at the same time: with SIGKILL if `is_crash`, otherwise with SIGTERM.
    pub(super) async fn stop(&mut self, nodes: &[NodeId], is_crash: bool) -> Result<()> {
        self.note(&format!("{} {nodes:?}", if is_crash { "kill" } else { "stop" }));
        self.stopped.extend(nodes);
        let mut running = self.harness.running();
        running.retain(|node| nodes.contains(node));
        for node in &running {
            match self.harness.node_mut(*node)? {
                process if is_crash => process.signal_kill().map(drop)?,
                process => process.signal_stop()?,
            }
        }
        for node in running {
            self.harness.node_mut(node)?.wait_exit(STOP_GRACE).await?;
        }
        Ok(())
    }

    /// Starts the nodes that [`Self::stop`] has stopped, but none that has ended by itself.
    pub(super) fn start_stopped(&mut self) -> Result<()> {
        let nodes = std::mem::take(&mut self.stopped);
        nodes
            .iter()
            .try_for_each(|node| self.harness.node_mut(*node)?.start())
    }

    /// Code and message of the error with which `node` has ended; `None` if it runs.
    pub(super) fn error_of(&mut self, node: NodeId) -> Result<Option<(String, String)>> {
        let process = self.harness.node_mut(node)?;
        if process.is_running() {
            return Ok(None);
        }
        let log = process.log_text()?;
        let error = log
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("error: ")?.split_once(": "));
        let (code, message) = error.with_context(|| format!("node {node} has ended without a reason"))?;
        Ok(Some((code.to_owned(), message.to_owned())))
    }

    /// Sets `raft.found: never`, as the manual advises.
    pub(super) fn forbid_founding(&self) -> Result<()> {
        NODES.into_iter().try_for_each(|node| {
            self.harness.configure(node, |config| {
                config.founding.found = Found::Never;
                Ok(())
            })
        })
    }

    pub(super) fn host(&self, node: NodeId) -> Result<Arc<Host>> {
        self.network.host(&format!("node-{node}"))
    }

    /// Directory of the certificates in use.
    pub(super) fn authority(&self) -> PathBuf {
        self.harness.dir().join(format!("certs-{}", self.authorities))
    }

    /// Output of `rivven-node status` on the host of `node`; `None` if the node does not answer.
    pub(super) async fn status(&self, node: NodeId) -> Result<Option<ClusterHealth>> {
        let output = self
            .execute(&*self.host(node)?, None, "rivven-node status -o json")
            .await?;
        Ok(serde_json::from_str(&output.text).ok())
    }

    /// Runs a command line, in which `rivven-node` asks `server`, and adds it to the transcript.
    pub(super) async fn shell(&self, server: Option<NodeId>, line: &str) -> Result<Output> {
        let output = self.execute(&self.laptop, server, line).await?;
        self.note(&format!("$ {line}\n{}", output.text.trim_end()));
        Ok(output)
    }

    /// Runs a command line like [`Self::shell`], which must succeed.
    pub(super) async fn must(&self, server: Option<NodeId>, line: &str) -> Result<String> {
        let Output { is_success, text } = self.execute(&self.laptop, server, line).await?;
        self.note(&format!("$ {line}"));
        ensure!(is_success, "`{line}` failed: {text}");
        Ok(text)
    }

    /// Adds a line to the transcript.
    pub(super) fn note(&self, text: &str) {
        let seconds = self.began.elapsed().as_secs_f64();
        let next = self.clients.history().next;
        self.transcript
            .borrow_mut()
            .push_str(&format!("{seconds:>5.1} s, write {next}: {text}\n"));
    }

    /// Ends of the logs, and all that the operator has seen and done.
    pub(super) fn report(&self) -> String {
        format!(
            "{}--- transcript ---\n{}",
            self.harness.log_tails(),
            self.transcript.borrow()
        )
    }

    fn operator_tls(&self) -> PathBuf {
        self.authority().join("operator-ann")
    }

    async fn execute(&self, host: &Host, server: Option<NodeId>, line: &str) -> Result<Output> {
        let arguments = line
            .strip_prefix("rivven-node ")
            .context("not a command of rivven-node")?;
        let mut command = Command::new(&self.binary);
        let output = NamedTempFile::new()?;
        // Without the environment, no saved context of the user can name another cluster.
        command
            .args(arguments.split_whitespace())
            .env_clear()
            .env("HOME", self.harness.dir());
        if let Some(node) = server {
            command.env("RIVVEN_SERVER", self.host(node)?.quic().to_string());
            command.env("RIVVEN_TLS_DIR", self.operator_tls());
        }
        let file = output.as_file();
        command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file.try_clone()?);
        let mut child = host.spawn(&mut command)?;
        let deadline = Instant::now() + COMMAND_LIMIT;
        while child.try_wait()?.is_none() && Instant::now() < deadline {
            sleep(EXIT_POLL).await;
        }
        child.kill()?;
        Ok(Output {
            is_success: child.wait()?.success(),
            text: fs::read_to_string(output.path())?,
        })
    }
}
