//! [`Lab`]: nodes with default settings on simulated disks and a simulated network.

use std::{collections::BTreeMap, net::SocketAddr, path::PathBuf, time::Duration};

use rivven_cluster::{
    Client, Cluster, ClusterConfig, ClusterHealth, DataPlane, HealthFinding, HealthState, MemberChange,
    MemberOptions, MetadataOnly, NodeId, ProblemKind, Renewal, TopicSpec,
    disk::SimulatedFiles,
    identity,
    raft::{DiskPace, MemoryNetwork, SimulatedDisk, TaskGroup},
    simulation::{self, Machine},
    transport::{BootEpoch, InstanceId, LinkProfile, LocalIdentity, Router},
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

/// Time after which a fault must be named.
pub(crate) const NAMED_WITHIN: Duration = Duration::from_secs(5);

/// Time limit for everything else.
const TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) const FAST_DISK: DiskPace = DiskPace {
    sync: Duration::from_millis(1),
    jitter: Duration::ZERO,
};

pub(crate) fn link(delay_ms: u64) -> LinkProfile {
    LinkProfile {
        delay: Duration::from_millis(delay_ms),
        ..LinkProfile::default()
    }
}

/// Disk of a machine.
#[derive(Clone)]
pub(crate) struct Disk {
    files: SimulatedFiles,
    pub(crate) log: SimulatedDisk,
}

impl Disk {
    pub(crate) fn empty() -> Self {
        let log = SimulatedDisk::new(1);
        log.set_pace(FAST_DISK);
        let files = SimulatedFiles::mount(1);
        Self { files, log }
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.files.path().join("data")
    }
}

pub(crate) struct Lab {
    pub(crate) network: MemoryNetwork,
    /// Real directory with the certificates.
    pub(crate) dir: TempDir,
    /// Settings for the next start of each node.
    pub(crate) configs: BTreeMap<NodeId, ClusterConfig>,
    pub(crate) disks: BTreeMap<NodeId, Disk>,
    /// Memory in bytes for the next start of the nodes that have a limit.
    pub(crate) memory: BTreeMap<NodeId, u64>,
    running: BTreeMap<NodeId, (Cluster, TaskGroup)>,
}

impl Lab {
    /// Machines for `founders` nodes and one that joins. None runs yet.
    pub(crate) fn new(founders: u8) -> Self {
        let network = MemoryNetwork::seeded(1);
        let dir = tempfile::tempdir().unwrap();
        network.default_link(link(1));
        let ids: Vec<NodeId> = (1..=founders + 1).map(NodeId::from).collect();
        identity::write_cluster(&dir.path().join("certs"), &ids).unwrap();
        let addr = |node: u8, port| SocketAddr::from(([10, 0, 0, node], port));
        let config = |node: u8| {
            let mut config = ClusterConfig::new(node.into());
            let others = || (1..=founders).filter(move |other| *other != node);
            config.bind_address = addr(node, 9093);
            config.tls_dir = Some(dir.path().join(format!("certs/node-{node}")));
            config.tls.renewal = Renewal::Manual;
            config.raft.peers = others().map(|other| addr(other, 9093).into()).collect();
            config.gossip.bind_address = Some(addr(node, 0).ip());
            config.gossip.known_peers = others().map(|other| addr(other, 7946).into()).collect();
            (node.into(), config)
        };
        Self {
            network,
            configs: (1..=founders + 1).map(config).collect(),
            disks: ids.iter().map(|node| (*node, Disk::empty())).collect(),
            memory: BTreeMap::new(),
            running: BTreeMap::new(),
            dir,
        }
    }

    /// Healthy cluster whose Raft leader is node 1.
    pub(crate) async fn cluster(founders: u8) -> Self {
        let mut lab = Self::new(founders);
        for node in 1..=founders {
            lab.start(node.into()).await;
        }
        lab.healthy().await;
        lab.node(1).transfer_leader(1).await.unwrap();
        // Gossip is judged from this age on.
        sleep(Duration::from_secs(10)).await;
        lab
    }

    pub(crate) fn node(&self, node: NodeId) -> &Cluster {
        &self.running[&node].0
    }

    pub(crate) fn config(&mut self, node: NodeId) -> &mut ClusterConfig {
        self.configs.get_mut(&node).unwrap()
    }

    pub(crate) async fn start(&mut self, node: NodeId) {
        self.start_with(node, MetadataOnly).await;
    }

    pub(crate) async fn start_with(&mut self, node: NodeId, plane: impl DataPlane) {
        let disk = &self.disks[&node];
        let tasks = TaskGroup::simulated();
        disk.log.power_up();
        let machine = Machine {
            network: self.network.clone(),
            log: disk.log.clone(),
            tasks: tasks.clone(),
            seed: node,
            clock_percent: 100,
            memory: self.memory.get(&node).copied(),
        };
        simulation::set_machine(&disk.data_dir(), machine);
        let mut config = self.configs[&node].clone();
        config.data_dir = Some(disk.data_dir());
        let started = tasks.spawn(Cluster::start_with(config, plane)).await;
        self.running
            .insert(node, (started.unwrap().unwrap().unwrap(), tasks));
    }

    /// Cuts the power.
    pub(crate) async fn kill(&mut self, node: NodeId) {
        let (cluster, tasks) = self.running.remove(&node).unwrap();
        self.disks[&node].log.cut_power();
        self.disks[&node].files.cut_power();
        tasks.abort();
        simulation::kill(&cluster).await;
        assert!(tasks.join(TIMEOUT).await);
    }

    pub(crate) async fn restart(&mut self, node: NodeId) {
        self.kill(node).await;
        self.start(node).await;
    }

    /// Restarts a node with another disk, and returns the previous one.
    pub(crate) async fn swap_disk(&mut self, node: NodeId, disk: Disk) -> Disk {
        self.kill(node).await;
        let previous = self.disks.insert(node, disk).unwrap();
        self.start(node).await;
        previous
    }

    /// Client that knows the addresses of `nodes`.
    pub(crate) async fn client(&self, nodes: &[NodeId]) -> Client {
        let identity = LocalIdentity {
            cluster: self.node(nodes[0]).status().cluster_id.parse().unwrap(),
            node: 0,
            instance: InstanceId::from_random([0; 16]),
            boot_epoch: BootEpoch(1),
        };
        let transport = self
            .network
            .join_as(identity, identity::Role::Client, Router::new())
            .unwrap();
        let addrs: Vec<_> = nodes
            .iter()
            .map(|node| self.configs[node].bind_address.into())
            .collect();
        simulation::connect(transport, &addrs).await.unwrap()
    }

    pub(crate) async fn change_members(&self, change: MemberChange) {
        let changed = self.node(1).change_membership(change, MemberOptions::default());
        changed.await.unwrap();
    }

    /// Creates the topic `orders` with 6 partitions.
    pub(crate) async fn topic(&self, replicas: u16, minimum: u16) {
        let spec = TopicSpec::new(6).replication_factor(replicas);
        let spec = spec.setting("min-in-sync-replicas", minimum.to_string());
        self.node(1)
            .partitions()
            .create_topic("orders", spec)
            .await
            .unwrap();
    }

    /// Asks `node` until its answer satisfies `holds`.
    pub(crate) async fn until(&self, node: NodeId, holds: impl Fn(&ClusterHealth) -> bool) -> ClusterHealth {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let health = self.node(node).health().await;
            if holds(&health) {
                return health;
            }
            assert!(
                Instant::now() < deadline,
                "{}\n{:#?}",
                health.summary,
                health.findings
            );
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits until `node` has a finding of `kind`, and no other one. Returns it.
    pub(crate) async fn finds(&self, node: NodeId, kind: ProblemKind) -> HealthFinding {
        let only =
            |health: &ClusterHealth| matches!(&health.findings[..], [found] if found.kind() == Some(kind));
        self.until(node, only).await.findings.remove(0)
    }

    /// Waits until all running nodes are ready, and none has a finding or a problem.
    pub(crate) async fn healthy(&self) {
        for (node, (cluster, _)) in &self.running {
            cluster.wait_ready(TIMEOUT).await.unwrap();
            let is_clean = |health: &ClusterHealth| health.nodes.iter().all(|row| row.problems.is_empty());
            let health = self
                .until(*node, |health| health.findings.is_empty() && is_clean(health))
                .await;
            assert_eq!(health.state, HealthState::Healthy);
        }
    }
}

/// Whether a problem of `kind` is among the findings or their effects.
pub(crate) fn mentions(health: &ClusterHealth, kind: ProblemKind) -> bool {
    let effects = health.findings.iter().flat_map(|found| &found.effects);
    health
        .findings
        .iter()
        .chain(effects)
        .any(|found| found.kind() == Some(kind))
}
