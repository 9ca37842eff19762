//! [`Hosts`]: real nodes on hosts of their own, as the site of a trial.

mod processes;

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use operator_scenarios::{
    Caller, Content, Entry, Loss, Mistake, Scale, Site, Standing, Volume,
    program::{TOPIC, TOPIC_SETTINGS},
};
use rivven_cluster::{
    Client, ClientConfig, ClusterHealth, NodeId,
    advice::{Action, ActionKind},
    offline,
};
use rivven_node::harness::Machine as _;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::{Builder, Handle, Runtime};

use self::processes::Processes;
use super::{
    shell::Shell,
    volumes::{self, Aside},
};
use crate::cluster_test::{
    hosts::{Capability, DISK_MB, Host, Network},
    nemesis::node::STORE,
};

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];

const HOUR_S: i64 = 3600;

/// Age of the certificates if clocks step, so that they are valid for the slowest clock.
const CERTIFICATE_AGE_S: i64 = 750 * HOUR_S;

/// Cluster, the runtimes of its clients, and the operator's shell.
pub(super) struct Hosts {
    // Fields are dropped in this order: processes end before their hosts are removed.
    modest: ClientRuntime,
    greedy: ClientRuntime,
    processes: Processes,
    shell: Shell,
    network: Network,
    /// Number of certificate authorities so far. The last is in use.
    authorities: u32,
    backups: u32,
    /// Selects among the files to damage.
    seed: u64,
}

/// Runtime with one thread on the laptop.
struct ClientRuntime {
    handle: Handle,
    runtime: Option<Runtime>,
}

/// Backup, with the authority that has signed it.
#[derive(Clone, Debug)]
pub(super) struct Backup {
    file: PathBuf,
    authority: PathBuf,
}

impl Hosts {
    /// Creates the hosts that `mistake` needs, and starts the nodes.
    pub(super) async fn start(binary: &Path, mistake: Mistake, seed: u64, keep: bool) -> Result<Self> {
        let network = Network::new(Capability::Disks, DISK_MB)?;
        let processes = Processes::new(&network, mistake.is_exhaustion(), keep)?;
        let laptop = network.add_host("laptop")?;
        let mut site = Self {
            modest: ClientRuntime::on(&laptop)?,
            greedy: ClientRuntime::on(&laptop)?,
            shell: Shell::new(Arc::clone(&laptop), binary, processes.harness.dir()),
            processes,
            network,
            authorities: 0,
            backups: 0,
            seed,
        };
        for node in NODES {
            if mistake.content() == Some(Content::Unreadable) {
                site.host(node)?.disk.format_with_checksums()?;
            } else if mistake.steps_clocks() {
                // Only programs that start after the first call follow the clock of their host.
                site.set_clock(node, 0)?;
            }
        }
        if mistake.steps_clocks() {
            laptop.set_clock(-CERTIFICATE_AGE_S)?;
        }
        site.new_authority().await?;
        if mistake.steps_clocks() {
            site.client_certificate(Caller::Modest).await?;
            laptop.set_clock(0)?;
        }
        NODES
            .into_iter()
            .try_for_each(|node| site.processes.start(node))?;
        Ok(site)
    }

    /// Directory with the configurations and logs.
    pub(super) fn home(&self) -> &Path {
        self.processes.harness.dir()
    }

    /// Ends of the logs, and all that the operator has seen and done.
    pub(super) fn report(&self) -> String {
        let logs = self.processes.harness.log_tails();
        format!("{logs}--- transcript ---\n{}", self.shell.transcript())
    }

    fn host(&self, node: NodeId) -> Result<Arc<Host>> {
        self.network.host(&format!("node-{node}"))
    }

    /// Directory of the certificates in use.
    fn authority(&self) -> PathBuf {
        self.home().join(format!("certs-{}", self.authorities))
    }

    /// Directory with the certificate of `caller`, which is issued on first use.
    async fn client_certificate(&self, caller: Caller) -> Result<PathBuf> {
        let name = format!("{caller:?}").to_lowercase();
        let authority = self.authority();
        let tls_dir = authority.join(format!("client-{name}"));
        if !tls_dir.exists() {
            let issue = format!(
                "rivven-node cert issue --client {name} --ca {}",
                authority.display()
            );
            self.shell.run(None, &issue).await?;
        }
        Ok(tls_dir)
    }

    async fn ask(&self, member: NodeId, line: &str) -> Result<Value> {
        self.shell.run(Some(&*self.host(member)?), line).await
    }

    /// Command of an action on the data directory of a stopped node.
    fn offline_command(&self, kind: ActionKind, node: NodeId) -> Result<String> {
        let dir = self.dir(node, Volume::Data)?;
        command_of(&Action::new(kind).at(dir.display().to_string()))
    }
}

impl Site for Hosts {
    type Files = Aside;
    type Backup = Backup;

    const SCALE: Scale = Scale {
        // One for each node to lead.
        partitions: 3,
        reading_time: Duration::from_secs(2),
        notice_time: Duration::from_secs(6),
        // Generous, since the nodes and the clients share the cores with the rest of the machine.
        added_pause: Duration::from_secs(10),
        damages_oldest_records: true,
    };

    fn note(&self, event: &str) {
        self.shell.note(event);
    }

    fn runtime(&self, caller: Caller) -> Handle {
        match caller {
            Caller::Modest => self.modest.handle.clone(),
            Caller::Greedy => self.greedy.handle.clone(),
        }
    }

    async fn connect(&mut self, caller: Caller, through: &[NodeId]) -> Result<Client> {
        let tls_dir = self.client_certificate(caller).await?;
        let nodes: Result<Vec<_>> = through.iter().map(|node| Ok(self.host(*node)?.quic())).collect();
        let connect = Box::pin(Client::connect(ClientConfig::new(tls_dir, nodes?)));
        Ok(self.runtime(caller).spawn(connect).await??)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the stalled client must not even read its sockets"
    )]
    fn stall_greedy_client(&self, time: Duration) -> Result<()> {
        self.greedy.handle.spawn(async move { std::thread::sleep(time) });
        Ok(())
    }

    fn nodes(&self) -> Vec<NodeId> {
        NODES.to_vec()
    }

    async fn start(&mut self, node: NodeId) -> Result<()> {
        self.processes.start(node)
    }

    async fn stop(&mut self, nodes: &[NodeId], is_crash: bool) -> Result<()> {
        self.note(&format!("{} {nodes:?}", if is_crash { "kill" } else { "stop" }));
        self.processes.stop(nodes, is_crash).await
    }

    fn suspend(&mut self, node: NodeId, is_suspended: bool) -> Result<()> {
        self.processes.suspend(node, is_suspended)
    }

    fn standing(&mut self, node: NodeId) -> Result<Standing> {
        self.processes.standing(node)
    }

    async fn health(&self, node: NodeId) -> Result<Option<ClusterHealth>> {
        let host = self.host(node)?;
        // HTTP needs the node's token, and a descriptor for each connection. QUIC needs neither.
        let has_token = rivven_node::harness::token_path(&self.dir(node, Volume::Data)?).exists();
        let asked = match self.processes.lacks_descriptors(node) || !has_token {
            true => self
                .shell
                .execute(&self.shell.laptop, Some(&host), "rivven-node status"),
            false => self.shell.execute(&host, None, "rivven-node status"),
        };
        let health = serde_json::from_value::<ClusterHealth>(asked.await?.json);
        Ok(health.ok().filter(|health| health.asked == node))
    }

    async fn start_clone(&mut self, node: NodeId) -> Result<()> {
        let tls_dir = self.authority().join(format!("node-{node}"));
        let clone = self.processes.harness.outsider(node, "clone", &tls_dir)?;
        self.suspend(node, true)?;
        volumes::copy(&self.dir(node, Volume::Data)?, &clone.spec().data_dir)?;
        volumes::copy(
            &self.dir(node, Volume::Store)?,
            &clone.spec().data_dir.with_file_name(STORE),
        )?;
        self.suspend(node, false)?;
        // The original goes on, so the clone lacks its latest writes.
        tokio::time::sleep(Self::SCALE.reading_time).await;
        self.note(&format!("a clone of node {node} starts"));
        self.processes.start_clone(clone)
    }

    fn stop_clone(&mut self) -> bool {
        self.processes.stop_clone()
    }

    fn set_clock(&mut self, node: NodeId, hours: i64) -> Result<()> {
        Ok(self.host(node)?.set_clock(hours * HOUR_S)?)
    }

    async fn new_authority(&mut self) -> Result<()> {
        self.processes.stop(&NODES, true).await?;
        self.authorities += 1;
        let dir = self.authority();
        for words in ["cert init --nodes 1,2,3 --out", "cert issue --operator ann --ca"] {
            self.shell
                .run(None, &format!("rivven-node {words} {}", dir.display()))
                .await?;
        }
        self.shell.tls_dir = dir.join("operator-ann");
        NODES.into_iter().try_for_each(|node| {
            self.processes.harness.configure(node, |config| {
                config.tls_dir = Some(dir.join(format!("node-{node}")));
                Ok(())
            })
        })
    }

    async fn found_again(&mut self) -> Result<()> {
        self.processes.stop(&NODES, true).await?;
        for node in NODES {
            Volume::BOTH
                .into_iter()
                .try_for_each(|volume| self.take(node, volume).map(drop))?;
            self.processes.start(node)?;
        }
        Ok(offline::order_founding(&self.dir(1, Volume::Data)?)?)
    }

    fn dir(&self, node: NodeId, volume: Volume) -> Result<PathBuf> {
        let data_dir = &self.processes.harness.node(node)?.spec().data_dir;
        Ok(match volume {
            Volume::Data => data_dir.clone(),
            Volume::Store => data_dir.with_file_name(STORE),
        })
    }

    fn copy(&mut self, node: NodeId, volume: Volume) -> Result<Aside> {
        Aside::copy_of(&self.dir(node, volume)?)
    }

    fn take(&mut self, node: NodeId, volume: Volume) -> Result<Aside> {
        self.note(&format!(
            "the {} directory of node {node} is moved away",
            volume.name()
        ));
        Aside::taken_from(&self.dir(node, volume)?)
    }

    fn put(&mut self, node: NodeId, volume: Volume, files: &Aside) -> Result<()> {
        files.copy_to(&self.dir(node, volume)?)
    }

    fn has(&self, node: NodeId, volume: Volume, files: &Aside) -> Result<bool> {
        files.equals(&self.dir(node, volume)?)
    }

    fn damage(&mut self, node: NodeId, volume: Volume, content: Content) -> Result<()> {
        for file in volumes::files_to_damage(&self.dir(node, volume)?, volume, self.seed)? {
            self.note(&format!("{} is damaged", file.display()));
            match content {
                Content::Unreadable => self.host(node)?.disk.make_unreadable(&file)?,
                _ => fs::remove_file(file)?,
            }
        }
        Ok(())
    }

    fn fill_disk(&mut self, node: NodeId, left: u64) -> Result<()> {
        self.host(node)?.disk.fill_but(left)
    }

    fn make_room(&mut self, node: NodeId) -> Result<()> {
        Ok(self.host(node)?.disk.make_room()?)
    }

    fn exhaust_descriptors(&mut self, node: NodeId, is_exhausted: bool) -> Result<()> {
        self.processes.exhaust_descriptors(node, is_exhausted)
    }

    async fn set_memory(&mut self, node: NodeId, bytes: u64) -> Result<()> {
        self.processes.set_memory(node, bytes)
    }

    fn peak_memory(&self, node: NodeId) -> Result<Option<u64>> {
        self.processes.peak_memory(node).map(Some)
    }

    async fn create_topic(&mut self, member: NodeId, name: &str, partitions: u32) -> Result<()> {
        let settings =
            String::from_iter(TOPIC_SETTINGS.map(|(name, value)| format!(" --set {name}={value}")));
        let create =
            format!("rivven-node topic create {name} --partitions {partitions} --replication-factor 3");
        self.ask(member, &format!("{create}{settings}")).await.map(drop)
    }

    async fn delete_topic(&mut self, member: NodeId, name: &str) -> Result<()> {
        self.ask(member, &format!("rivven-node topic delete {name}"))
            .await
            .map(drop)
    }

    async fn run(&mut self, member: NodeId, action: &Action) -> Result<Vec<Loss>> {
        let result = self.ask(member, &command_of(action)?).await?;
        if action.kind != ActionKind::ElectLeaders || !action.is_last_resort {
            return Ok(Vec::new());
        }
        let elections: Vec<Value> = field(&result, "/elections")?;
        let of_topic = elections
            .iter()
            .filter(|election| election.get("topic") == Some(&TOPIC.into()));
        of_topic.map(loss_of_election).collect()
    }

    async fn replay(&mut self, member: NodeId, action: &Action, topic: Option<&str>) -> Result<()> {
        let line = command_of(action)?.replace(" NAME", &format!(" {}", topic.unwrap_or_default()));
        self.ask(member, &line).await.map(drop)
    }

    async fn reset(&mut self, node: NodeId) -> Result<()> {
        let reset = self.offline_command(ActionKind::ResetDataDir, node)?;
        self.shell.run(None, &reset).await.map(drop)
    }

    async fn salvage(&mut self, node: NodeId) -> Result<Vec<Loss>> {
        let dir = self.dir(node, Volume::Store)?;
        let check = format!("rivven-node store check {}", dir.display());
        // It fails if it finds damage.
        let checked = self.shell.execute(&self.shell.laptop, None, &check).await?;
        let mut losses = Vec::new();
        for replica in field::<Vec<Value>>(&checked.json, "/replicas")? {
            if field::<Option<String>>(&replica, "/error")?.is_none() {
                continue;
            }
            let name: String = field(&replica, "/replica")?;
            let salvage = format!("rivven-node store salvage {} {name}", dir.display());
            let salvaged = self.shell.run(None, &salvage).await?;
            losses.push(Loss {
                partition: name.split_once('-').context("no partition")?.1.parse()?,
                offsets: 0..field(&salvaged, "/replicas/0/offsets/start")?,
            });
        }
        Ok(losses)
    }

    async fn save_backup(&mut self, node: NodeId, is_stale: bool) -> Result<(Backup, Entry)> {
        self.backups += 1;
        let file = self.home().join(format!("{}.backup", self.backups));
        let stale = if is_stale { " --stale" } else { "" };
        let saved = self
            .ask(
                node,
                &format!("rivven-node backup save {} --only keys{stale}", file.display()),
            )
            .await?;
        let last = Entry {
            term: field(&saved, "/last_term")?,
            index: field(&saved, "/last_index")?,
        };
        let authority = self.authority();
        Ok((Backup { file, authority }, last))
    }

    async fn restore(&mut self, node: NodeId, backup: &Backup) -> Result<()> {
        let file = backup.file.display();
        let authority = backup.authority.display();
        let config = self.processes.harness.node(node)?.spec().config.display();
        let restore = format!("rivven-node backup restore {file} --ca {authority} --config {config}");
        self.shell.run(None, &restore).await.map(drop)
    }

    async fn plan_recovery(&mut self, node: NodeId) -> Result<Entry> {
        let plan = self
            .shell
            .run(None, &self.offline_command(ActionKind::Recover, node)?)
            .await?;
        Ok(Entry {
            term: field(&plan, "/last/term")?,
            index: field(&plan, "/last/index")?,
        })
    }

    async fn recover(&mut self, node: NodeId) -> Result<String> {
        let plan = self.offline_command(ActionKind::Recover, node)?;
        let done = self
            .shell
            .run(None, &plan.replace("--plan", "--yes-data-may-be-lost"))
            .await?;
        field(&done, "/founding")
    }
}

impl ClientRuntime {
    fn on(laptop: &Host) -> Result<Self> {
        let runtime = laptop.inside(|| Builder::new_multi_thread().worker_threads(1).enable_all().build())?;
        Ok(Self {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }
}

impl Drop for ClientRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

fn command_of(action: &Action) -> Result<String> {
    action.command().context("the action has no command")
}

/// Records beyond the end of the elected replica.
fn loss_of_election(election: &Value) -> Result<Loss> {
    let positions: Vec<Value> = field(election, "/positions")?;
    let elected = positions
        .iter()
        .find(|position| position.get("node") == election.get("node"));
    Ok(Loss {
        partition: field(election, "/partition")?,
        offsets: field(elected.context("the leader has no position")?, "/offset")?..u64::MAX,
    })
}

fn field<T: DeserializeOwned>(json: &Value, pointer: &str) -> Result<T> {
    let value = json
        .pointer(pointer)
        .with_context(|| format!("no {pointer} in {json}"))?;
    Ok(serde_json::from_value(value.clone())?)
}
