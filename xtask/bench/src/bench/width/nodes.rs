//! [`Nodes`]: three of our nodes with default settings, and the ways to reach them.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use rivven_admin::internal::{ConfigureBody, Json, ops};
use rivven_cluster::{
    Carrier, Client, ClientConfig, ClusterConfig, Consistency, NodeId, PeerAddr,
    identity::{self, Label, SanTemplate, Subject},
};
use rivven_node::{
    client::AdminClient,
    harness::{Harness, HarnessOptions, STOP_GRACE},
};
use tokio::time::{Instant, sleep};

use super::{
    node,
    system::{Errand, Step},
};
use crate::bench::own_nodes;

/// Time limit of a start.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Interval at which a starting node is asked whether it is ready. The peers have the same.
const READY_POLL: Duration = Duration::from_millis(5);

const FOUNDERS: [NodeId; 3] = [1, 2, 3];
const NEWCOMER: NodeId = 4;

/// Name in the certificates of the client and of the operator.
const HOLDER: &str = "bench";

/// The peers have no quotas, and the default of this one would limit reads.
const REQUEST_QUOTA: (&str, &str) = ("client-requests-per-second", "10000000");

/// Program of the nodes, and the way in which they are set up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// `rivven-node`, with certificates and settings that exist before the start.
    Program,
    /// The same for the program of [`node`].
    Embedding,
    /// `rivven-node`, set up by `init` and `join` as a part of the start. Only steps use it.
    Hosts,
}

/// Running nodes, killed on drop.
pub(super) struct Nodes {
    kind: Kind,
    harness: Harness,
}

impl Nodes {
    /// `binary` is `rivven-node`.
    pub(super) async fn start(kind: Kind, binary: &Path) -> Result<Self> {
        let mut nodes = Self::prepare(kind, binary)?;
        nodes.step(Step::Start).await?;
        if kind != Kind::Hosts {
            let (name, value) = REQUEST_QUOTA;
            let settings = BTreeMap::from([(name.to_owned(), Some(value.to_owned()))]);
            let body = Json::new(&ConfigureBody { settings });
            let mut admin = nodes.harness.node(nodes.leader().await?)?.client();
            admin.send(ops::Configure { body }).await?;
        }
        Ok(nodes)
    }

    fn prepare(kind: Kind, binary: &Path) -> Result<Self> {
        let mut harness = Harness::prepare(HarnessOptions::new(binary))?;
        for id in FOUNDERS {
            harness.configure(id, |config| {
                own_nodes::use_default_timeouts(config);
                config.tcp_clients = Some(true);
                config.records.enabled = (kind == Kind::Program).then_some(true);
                Ok(())
            })?;
        }
        if kind == Kind::Embedding {
            let program = harness.dir().join(node::PROGRAM);
            std::os::unix::fs::symlink(std::env::current_exe()?, &program)?;
            for id in FOUNDERS {
                harness.node_mut(id)?.set_binary(&program);
            }
        }
        for subject in [Subject::Client, Subject::Operator] {
            let subject = subject(Label::new(HOLDER)?);
            identity::issue_to(&harness.dir().join("tls"), &subject, &SanTemplate::default())?;
        }
        Ok(Self { kind, harness })
    }

    pub(super) async fn step(&mut self, step: Step) -> Result<()> {
        match (step, self.kind) {
            (Step::StopFollower, _) => {
                let follower = self.follower().await?;
                self.harness.node_mut(follower)?.terminate(STOP_GRACE).await?;
            }
            (Step::KillAll, _) => drop(self.harness.kill_all()?),
            (Step::Wipe, _) => *self = Self::prepare(self.kind, self.harness.binary())?,
            (Step::Start, Kind::Hosts) => Box::pin(self.init()).await?,
            (Step::Start, Kind::Program | Kind::Embedding) => {
                let running = self.harness.running();
                self.harness.start_all()?;
                for id in FOUNDERS.into_iter().filter(|id| !running.contains(id)) {
                    self.wait_for(id, true).await?;
                }
            }
            (Step::Join, Kind::Hosts) => {
                self.harness.add(NEWCOMER)?;
                let token = self.on_host(1, &format!("cert join-token --node {NEWCOMER}"));
                self.join(NEWCOMER, &output_of(token).await?).await?;
                self.wait_for(NEWCOMER, true).await?;
            }
            (Step::Join, Kind::Program | Kind::Embedding) => bail!("only hosts join"),
        }
        Ok(())
    }

    /// Connects a client, which then knows the leader.
    pub(super) async fn client(&self, carrier: Carrier) -> Result<Client> {
        let mut config = ClientConfig::new(self.certificate("client"), self.addresses()?);
        config.carrier = carrier;
        let client = Box::pin(Client::connect(config)).await?;
        Box::pin(client.kv().get(HOLDER, Consistency::Linearizable)).await?;
        Ok(client)
    }

    /// Client of the HTTP API with mutual TLS, at the leader of Raft, or of `topic`.
    pub(super) async fn https(&self, topic: Option<&str>) -> Result<AdminClient> {
        let mut leader = self.leader().await?;
        if let Some(topic) = topic {
            let assignments = self
                .harness
                .client(leader)?
                .send(ops::Assignments::default())
                .await?;
            let partition = assignments
                .partitions
                .iter()
                .find(|partition| partition.topic == topic);
            leader = partition
                .and_then(|partition| partition.leader)
                .context("a topic has no leader")?;
        }
        let tls = ClientConfig::new(self.certificate("operator"), []).tls_client()?;
        Ok(AdminClient::https(self.harness.node(leader)?.spec().admin, tls))
    }

    /// `rivven-node` with the words of `line`, as an operator, over its default carrier. Like `etcdctl`, it asks the leader.
    pub(super) async fn command(&self, line: &str) -> Result<Command> {
        let leader = self.config(self.leader().await?)?.bind_address;
        let mut command = self.program(line);
        command.env("RIVVEN_SERVER", leader.to_string());
        command.env("RIVVEN_TLS_DIR", self.certificate("operator"));
        Ok(command)
    }

    pub(super) async fn errand(&self, errand: Errand) -> Result<Command> {
        let line = match errand {
            Errand::Put { key, value } => format!("kv put {key} {value}"),
            Errand::Get { key } => format!("kv get {key}"),
            Errand::Lock { name } => format!("lock {name} -- true"),
            Errand::Status => "status".to_owned(),
            Errand::List { prefix, count } => format!("kv list {prefix} --limit {count}"),
            Errand::Export { prefix } => format!("kv export {prefix}"),
            Errand::Snapshot { file } => {
                let mut command = self.command("backup save --only keys").await?;
                command.arg(file);
                return Ok(command);
            }
        };
        self.command(&line).await
    }

    pub(super) async fn follower(&self) -> Result<NodeId> {
        Ok(self.leader().await? % FOUNDERS.len() as u64 + 1)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        let nodes = self.harness.ids().into_iter();
        nodes.filter_map(|id| self.harness.node(id).ok()?.pid()).collect()
    }

    async fn leader(&self) -> Result<NodeId> {
        self.harness.wait_leader(START_LIMIT).await
    }

    /// Founds a cluster as the manual does, and starts each node as soon as it is set up.
    async fn init(&mut self) -> Result<()> {
        let tokens = output_of(self.set_up(1, "init --nodes 3")?).await?;
        self.start_host(1)?;
        self.wait_for(1, false).await?;
        for (id, token) in (2..).zip(tokens.lines()) {
            self.join(id, token).await?;
        }
        for id in FOUNDERS {
            self.wait_for(id, true).await?;
        }
        Ok(())
    }

    async fn join(&mut self, id: NodeId, token: &str) -> Result<()> {
        let file = self.harness.dir().join("token");
        fs::write(&file, token)?;
        let mut join = self.set_up(id, "join --wait 1m")?;
        join.arg("--token-file").arg(file);
        output_of(join).await?;
        self.start_host(id)
    }

    /// Command `init` or `join`, with the ports that the harness has reserved for node `id`.
    fn set_up(&self, id: NodeId, line: &str) -> Result<Command> {
        let ports = self.config(id)?;
        let mut command = self.on_host(id, &format!("{line} --host 127.0.0.1"));
        for setting in [
            format!("bind_address={}", ports.bind_address),
            format!("gossip.bind_port={}", ports.gossip.bind_port),
            format!(
                "gossip.known_peers=127.0.0.1:{}",
                self.config(1)?.gossip.bind_port
            ),
            format!("admin.address={}", ports.admin.address),
            format!("admin.health_address={}", ports.admin.health_address),
        ] {
            command.arg("--set").arg(setting);
        }
        Ok(command)
    }

    fn start_host(&mut self, id: NodeId) -> Result<()> {
        fs::copy(
            self.home(id).join("node.yaml"),
            &self.harness.node(id)?.spec().config,
        )?;
        self.harness.node_mut(id)?.start()
    }

    fn on_host(&self, id: NodeId, line: &str) -> Command {
        let mut command = self.program(line);
        command.env("RIVVEN_HOME", self.home(id));
        command
    }

    /// The command gets none of the user's settings, which may name another cluster.
    fn program(&self, line: &str) -> Command {
        let mut command = Command::new(self.harness.binary());
        command.args(line.split(' '));
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("RIVVEN_") {
                command.env_remove(name);
            }
        }
        command.env("RIVVEN_CONTEXTS", self.harness.dir().join("contexts.yaml"));
        command
    }

    /// Waits until node `id` answers, and also until it is ready if it `must_be_ready`.
    async fn wait_for(&self, id: NodeId, must_be_ready: bool) -> Result<()> {
        let deadline = Instant::now() + START_LIMIT;
        let mut health = self.harness.node(id)?.health();
        loop {
            let answer = health.text("/readyz").await;
            if answer
                .as_ref()
                .is_ok_and(|(status, _)| status.is_success() || !must_be_ready)
            {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "node {id} is not ready: {answer:?}\n{}",
                self.harness.log_tails()
            );
            sleep(READY_POLL).await;
        }
    }

    fn home(&self, id: NodeId) -> PathBuf {
        self.harness.dir().join(format!("host-{id}"))
    }

    fn certificate(&self, role: &str) -> PathBuf {
        self.harness.dir().join(format!("tls/{role}-{HOLDER}"))
    }

    fn config(&self, id: NodeId) -> Result<ClusterConfig> {
        Ok(ClusterConfig::from_yaml_file(
            &self.harness.node(id)?.spec().config,
        )?)
    }

    fn addresses(&self) -> Result<Vec<PeerAddr>> {
        let address = |id| Ok(self.config(id)?.bind_address.into());
        FOUNDERS.into_iter().map(address).collect()
    }
}

async fn output_of(mut command: Command) -> Result<String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    Ok(String::from_utf8(run(command).await?)?)
}

/// Runs a command of any system to its end. Returns its output, if that is a pipe.
pub(super) async fn run(command: Command) -> Result<Vec<u8>> {
    let mut command = tokio::process::Command::from(command);
    let child = command.stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = child.wait_with_output().await?;
    ensure!(
        output.status.success(),
        "{:?} has failed: {}",
        Vec::from_iter(command.as_std().get_args()),
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(output.stdout)
}
