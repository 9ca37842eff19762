//! Clusters of real `rivven-node` processes, for the demo, the cluster test and other tests.
//!
//! Each node has its own directory, certificates and log file, and runs on loopback ports unless
//! [`Harness::start_on`] is given other [`Machines`]. Dropping the [`Harness`] kills all nodes and deletes all files.

mod arrivals;
mod load;
mod machine;
mod ports;
mod process;
mod wait;

use std::{
    collections::BTreeMap,
    panic::{RefUnwindSafe, UnwindSafe},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use anyhow::Context as _;
use rivven_cluster::{ClusterConfig, NodeId};
use tempfile::TempDir;
use tokio::time::Instant;

pub use arrivals::Arrivals;
pub(crate) use arrivals::PACE;
pub use load::{History, Load, LoadOptions, Outcome, Verdict, WriteRecord};
pub use machine::{Machine, Machines};
pub use process::{NodeProcess, NodeSpec, token_path};
pub use wait::until;

use self::ports::Ports;

/// Time that a node has to end after SIGTERM.
pub const STOP_GRACE: Duration = Duration::from_secs(25);
/// Number of certificates that are created in addition to those of the founders, for nodes that join later.
const SPARE_CERTIFICATES: u64 = 3;
/// Number of log lines per node in a failure report.
const TAIL_LINES: usize = 12;

/// Line of a configuration file after which the program's own sections begin.
const SECTIONS_MARK: &str = "# Sections of the program\n";

/// Settings of a harness.
#[derive(Clone, Debug)]
pub struct HarnessOptions {
    /// Path of `rivven-node`, or of a program that is built on [`main`](crate::main).
    pub binary: PathBuf,
    /// Number of nodes; their ids start at 1.
    pub nodes: u64,
    /// Minimum and maximum of the Raft election timeout, in milliseconds.
    pub election_timeout_ms: (u64, u64),
    /// SWIM protocol period in milliseconds.
    pub protocol_period_ms: u64,
    /// SWIM suspicion timeout in milliseconds.
    pub suspect_timeout_ms: u64,
    /// Keeps the directory when the harness is dropped.
    pub keep: bool,
}

impl HarnessOptions {
    /// Three nodes of `binary`, with timeouts that suit a single machine.
    #[must_use]
    pub fn new(binary: impl Into<PathBuf>) -> Self {
        Self {
            binary: binary.into(),
            nodes: 3,
            election_timeout_ms: (150, 300),
            protocol_period_ms: 200,
            suspect_timeout_ms: 800,
            keep: false,
        }
    }
}

/// Cluster of child processes.
#[derive(Debug)]
pub struct Harness {
    // Fields are dropped in this order: processes end before their machines and directories are removed.
    nodes: BTreeMap<NodeId, NodeProcess>,
    /// Never locked: the mutex makes the harness `Sync`, so that the futures of its methods are `Send`.
    machines: Mutex<Box<dyn Machines>>,
    dir: TempDir,
    founders: Vec<Arc<dyn Machine>>,
    options: HarnessOptions,
}

// A panic in a method of a machine leaves the harness as an error does.
impl UnwindSafe for Harness {}
impl RefUnwindSafe for Harness {}

impl Harness {
    /// Creates directories, certificates and configurations, and starts every node.
    pub fn start(options: HarnessOptions) -> anyhow::Result<Self> {
        Self::start_on(Box::new(Ports::reserve()?), options)
    }

    /// Starts a cluster like [`Self::start`], with each node on a machine of `machines`.
    pub fn start_on(machines: Box<dyn Machines>, options: HarnessOptions) -> anyhow::Result<Self> {
        let mut harness = Self::prepare_on(machines, options)?;
        harness.start_all()?;
        Ok(harness)
    }

    /// Starts a cluster like [`Self::start`], without the parts that the program adds. Those may need settings, ports or
    /// other servers that these nodes lack.
    pub(crate) fn start_bare(options: HarnessOptions) -> anyhow::Result<Self> {
        let mut harness = Self::prepare(options)?;
        harness.nodes.values_mut().for_each(NodeProcess::set_bare);
        harness.start_all()?;
        Ok(harness)
    }

    /// Prepares a cluster like [`Self::start`], without starting any node.
    pub fn prepare(options: HarnessOptions) -> anyhow::Result<Self> {
        Self::prepare_on(Box::new(Ports::reserve()?), options)
    }

    /// Prepares a cluster like [`Self::start_on`], without starting any node.
    pub fn prepare_on(machines: Box<dyn Machines>, options: HarnessOptions) -> anyhow::Result<Self> {
        let mut dir = tempfile::Builder::new().prefix("rivven-cluster-").tempdir()?;
        dir.disable_cleanup(options.keep);
        let ids: Vec<NodeId> = (1..=options.nodes).collect();
        let certified: Vec<NodeId> = (1..=options.nodes + SPARE_CERTIFICATES).collect();
        rivven_transport::identity::write_cluster(&dir.path().join("tls"), &certified)
            .context("cannot make certificates")?;
        let mut harness = Self {
            nodes: BTreeMap::new(),
            machines: Mutex::new(machines),
            dir,
            founders: Vec::new(),
            options,
        };
        for id in &ids {
            let machine = harness.machine(&host_name(*id))?;
            harness.founders.push(machine);
        }
        for (id, machine) in ids.iter().zip(harness.founders.clone()) {
            let tls_dir = harness.tls_dir(*id);
            let node = harness.describe(*id, &host_name(*id), &tls_dir, machine)?;
            harness.nodes.insert(*id, node);
        }
        Ok(harness)
    }

    fn machine(&mut self, name: &str) -> anyhow::Result<Arc<dyn Machine>> {
        let home = self.dir.path().join(name);
        std::fs::create_dir(&home)?;
        let machines = self.machines.get_mut().unwrap_or_else(PoisonError::into_inner);
        machines.add(name, &home)
    }

    fn tls_dir(&self, id: NodeId) -> PathBuf {
        self.dir.path().join("tls").join(host_name(id))
    }

    /// Adds a node, which joins the cluster once it is started. Certificates exist for three such nodes, whose ids
    /// follow those of the founders.
    pub fn add(&mut self, id: NodeId) -> anyhow::Result<&mut NodeProcess> {
        let tls_dir = self.tls_dir(id);
        anyhow::ensure!(tls_dir.is_dir(), "there is no certificate for node {id}");
        let node = self.outsider(id, &host_name(id), &tls_dir)?;
        self.nodes.insert(id, node);
        self.node_mut(id)
    }

    /// Removes a node from the harness, and returns it. Its process ends when the returned value is dropped.
    pub fn remove(&mut self, id: NodeId) -> anyhow::Result<NodeProcess> {
        let node = self.nodes.remove(&id);
        node.with_context(|| format!("there is no node {id}"))
    }

    /// Deletes the data directory of a stopped node.
    pub fn wipe(&self, id: NodeId) -> anyhow::Result<()> {
        let dir = &self.node(id)?.spec().data_dir;
        std::fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display()))
    }

    /// Configures a node to join this cluster with the certificates in `tls_dir`, without adding it to the harness.
    /// The caller starts and owns it.
    pub fn outsider(&mut self, node_id: NodeId, name: &str, tls_dir: &Path) -> anyhow::Result<NodeProcess> {
        let machine = self.machine(name)?;
        self.describe(node_id, name, tls_dir, machine)
    }

    fn describe(
        &self,
        node_id: NodeId,
        name: &str,
        tls_dir: &Path,
        machine: Arc<dyn Machine>,
    ) -> anyhow::Result<NodeProcess> {
        let home = self.dir.path().join(name);
        let mut config = ClusterConfig::new(node_id);
        config.tls_dir = Some(tls_dir.to_owned());
        let others = || {
            self.founders
                .iter()
                .filter(|founder| founder.quic() != machine.quic())
        };
        config.raft.peers = others().map(|founder| founder.quic()).collect();
        config.raft.election_timeout_min_ms = Some(self.options.election_timeout_ms.0);
        config.raft.election_timeout_max_ms = Some(self.options.election_timeout_ms.1);
        config.gossip.known_peers = others().map(|founder| founder.gossip()).collect();
        config.gossip.protocol_period_ms = Some(self.options.protocol_period_ms);
        config.gossip.suspect_timeout_ms = Some(self.options.suspect_timeout_ms);
        machine.configure(&mut config);
        config.validate()?;
        let spec = NodeSpec {
            node_id,
            binary: self.options.binary.clone(),
            config: home.join("config.yaml"),
            data_dir: config.data_dir.clone().context("the machine has no disk")?,
            log: home.join("log.txt"),
            admin: config.admin.address,
            health: config.admin.health_address,
        };
        std::fs::write(&spec.config, config.to_yaml())?;
        Ok(NodeProcess::new(spec).on(machine))
    }

    /// Path of the program that the nodes run.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.options.binary
    }

    /// Directory with all files of the cluster.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Ids of all nodes, running or not.
    #[must_use]
    pub fn ids(&self) -> Vec<NodeId> {
        self.nodes.keys().copied().collect()
    }

    /// Ids of the nodes whose process has not been stopped.
    #[must_use]
    pub fn running(&self) -> Vec<NodeId> {
        let running = self.nodes.iter().filter(|(_, node)| node.pid().is_some());
        running.map(|(id, _)| *id).collect()
    }

    /// Node `id`.
    pub fn node(&self, id: NodeId) -> anyhow::Result<&NodeProcess> {
        self.nodes
            .get(&id)
            .with_context(|| format!("there is no node {id}"))
    }

    /// Node `id`, as mutable, to start and stop it.
    pub fn node_mut(&mut self, id: NodeId) -> anyhow::Result<&mut NodeProcess> {
        self.nodes
            .get_mut(&id)
            .with_context(|| format!("there is no node {id}"))
    }

    /// Changes the configuration file of node `id`, which the node reads at its next start.
    pub fn configure(
        &self,
        id: NodeId,
        change: impl FnOnce(&mut ClusterConfig) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let path = &self.node(id)?.spec().config;
        let text = std::fs::read_to_string(path)?;
        let (settings, sections) = split_sections(&text);
        let mut config = ClusterConfig::from_yaml_str(settings, &path.display().to_string())?;
        change(&mut config)?;
        config.validate()?;
        Ok(std::fs::write(path, config.to_yaml() + sections)?)
    }

    /// Sets the program's own sections in the configuration file of node `id` to the text `yaml`.
    pub fn set_sections(&self, id: NodeId, yaml: &str) -> anyhow::Result<()> {
        let path = &self.node(id)?.spec().config;
        let text = std::fs::read_to_string(path)?;
        let (settings, _) = split_sections(&text);
        Ok(std::fs::write(path, format!("{settings}{SECTIONS_MARK}{yaml}"))?)
    }

    /// Starts every node that does not run.
    pub fn start_all(&mut self) -> anyhow::Result<()> {
        for node in self.nodes.values_mut().filter(|node| node.pid().is_none()) {
            node.start()?;
        }
        Ok(())
    }

    /// Kills all running nodes at the same time with SIGKILL, and waits for their end. Returns the time of the first
    /// signal.
    pub fn kill_all(&mut self) -> anyhow::Result<Instant> {
        let at = Instant::now();
        let running = self.running();
        for id in &running {
            self.node_mut(*id)?.signal_kill()?;
        }
        for id in running {
            self.node_mut(id)?.kill()?;
        }
        Ok(at)
    }

    /// Stops all running nodes at the same time with SIGTERM.
    pub async fn stop_all(&mut self) -> anyhow::Result<()> {
        for id in self.running() {
            self.node_mut(id)?.signal_stop()?;
        }
        for id in self.running() {
            let status = self.node_mut(id)?.wait_exit(STOP_GRACE).await?;
            anyhow::ensure!(status.success(), "node {id} ended with {status}");
        }
        Ok(())
    }

    /// Last log lines of every node, for a failure report.
    #[must_use]
    pub fn log_tails(&self) -> String {
        let mut text = String::new();
        for (id, node) in &self.nodes {
            let log = node.log_text().unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = lines.get(lines.len().saturating_sub(TAIL_LINES)..).unwrap_or(&[]);
            text.push_str(&format!("--- last lines of node {id} ---\n"));
            for line in tail {
                text.push_str(&format!("{line}\n"));
            }
        }
        text
    }
}

/// Splits the text of a configuration file into the settings of the node and the sections of its program.
fn split_sections(text: &str) -> (&str, &str) {
    text.split_at(text.find(SECTIONS_MARK).unwrap_or(text.len()))
}

/// Name of the machine of a node, and of its directories.
fn host_name(id: NodeId) -> String {
    format!("node-{id}")
}
