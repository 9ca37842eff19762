//! [`Rig`]: the certificates, addresses and directories of a cluster, and its running nodes.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig, DataPlane, NodeId, PeerAddr, StartError,
    configuration::Renewal,
    duties::MetadataOnly,
    identity, offline,
    raft::wiring::MemoryNetwork,
    simulation,
    transport::{BootEpoch, InstanceId, LinkProfile, LocalIdentity, Router},
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::machine::{Machine, SEED, Starting};

/// Maximum wait for any condition; typically a second or two.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Cluster of the nodes 1 to `n`, of which none runs at first.
///
/// The methods named `start…` return the nodes, and the test ends them itself. The methods named `boot…` leave a node
/// with the rig, which can then stop, kill and restart it by its id.
#[derive(Debug)]
pub struct Rig {
    dir: TempDir,
    /// Number of founders; the other nodes join.
    founders: u64,
    /// Settings for the next start of each node.
    configs: BTreeMap<NodeId, ClusterConfig>,
    /// `None` on loopback.
    simulation: Option<Simulation>,
    nodes: BTreeMap<NodeId, Cluster>,
}

#[derive(Debug)]
struct Simulation {
    network: MemoryNetwork,
    machines: BTreeMap<NodeId, Machine>,
}

impl Rig {
    /// Prepares founders on loopback, with real files and the settings of [`ClusterConfig::dev_cluster`].
    pub fn new(founders: u64) -> Self {
        Self::with_newcomers(founders, 0)
    }

    /// Like [`Self::new`], with further nodes that know only the founders, and join.
    pub fn with_newcomers(founders: u64, newcomers: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut configs = BTreeMap::new();
        for mut config in ClusterConfig::dev_cluster(dir.path(), founders + newcomers).unwrap() {
            let founders = usize::try_from(founders).unwrap();
            config.raft.peers.truncate(founders);
            config.gossip.known_peers.truncate(founders);
            configs.insert(config.node_id, config);
        }
        Self {
            dir,
            founders,
            configs,
            simulation: None,
            nodes: BTreeMap::new(),
        }
    }

    /// Prepares founders and one newcomer with default settings, on simulated machines and a memory network. The test
    /// must pause tokio's clock.
    ///
    /// The first start turns the wall clock of the whole process into a simulated one, so such tests cannot share a
    /// program with tests on loopback.
    pub fn simulated(founders: u64) -> Self {
        let network = MemoryNetwork::seeded(SEED);
        network.default_link(link(1));
        let dir = tempfile::tempdir().unwrap();
        let ids: Vec<NodeId> = (1..=founders + 1).collect();
        identity::write_cluster(&dir.path().join("certs"), &ids).unwrap();
        let addr =
            |node: NodeId, port: u16| SocketAddr::from(([10, 0, 0, u8::try_from(node).unwrap()], port));
        let mut configs = BTreeMap::new();
        let mut machines = BTreeMap::new();
        for node in ids {
            let machine = Machine::new(node);
            let others = || (1..=founders).filter(move |other| *other != node);
            let mut config = ClusterConfig::new(node);
            config.bind_address = addr(node, 9093);
            config.data_dir = Some(machine.data_dir());
            config.tls_dir = Some(dir.path().join(format!("certs/node-{node}")));
            config.tls.renewal = Renewal::Manual;
            config.raft.peers = others().map(|other| addr(other, 9093).into()).collect();
            config.gossip.bind_address = Some(addr(node, 0).ip());
            config.gossip.known_peers = others().map(|other| addr(other, 7946).into()).collect();
            configs.insert(node, config);
            machines.insert(node, machine);
        }
        Self {
            dir,
            founders,
            configs,
            simulation: Some(Simulation { network, machines }),
            nodes: BTreeMap::new(),
        }
    }

    /// Changes the settings of every node for its next start.
    pub fn configure(&mut self, change: impl FnMut(&mut ClusterConfig)) {
        self.configs.values_mut().for_each(change);
    }

    /// Settings for the next start of `node`.
    pub fn config_mut(&mut self, node: NodeId) -> &mut ClusterConfig {
        self.configs.get_mut(&node).unwrap()
    }

    /// Starts a node without a data plane, and keeps it.
    pub async fn boot(&mut self, node: NodeId) {
        self.boot_with(node, MetadataOnly).await;
    }

    /// Starts a node with `plane`, and keeps it.
    pub async fn boot_with(&mut self, node: NodeId, plane: impl DataPlane) {
        self.try_boot_with(node, plane).await.unwrap();
    }

    /// Like [`Self::boot_with`], for a start that may fail.
    ///
    /// # Errors
    /// The node does not start. On a simulated machine, that fails the test instead.
    pub async fn try_boot_with(&mut self, node: NodeId, plane: impl DataPlane) -> Result<(), StartError> {
        let starting: Starting = Box::pin(Cluster::start_with(self.config(node), plane));
        let cluster = self.launch(node, starting).await?;
        self.nodes.insert(node, cluster);
        Ok(())
    }

    /// Hands a booted node over to the test. The node keeps running.
    pub fn take(&mut self, node: NodeId) -> Cluster {
        self.nodes.remove(&node).unwrap()
    }

    /// Shuts a booted node down.
    pub async fn stop(&mut self, node: NodeId) {
        let cluster = self.take(node);
        self.shut_down(&cluster).await;
    }

    /// Ends a booted node at once. A simulated machine also loses a part of its unsynced writes.
    pub async fn kill(&mut self, node: NodeId) {
        let cluster = self.take(node);
        self.crash(&cluster).await;
    }

    /// Shuts all booted nodes down at the same time.
    pub async fn stop_all(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        join_all(nodes.values().map(|cluster| self.shut_down(cluster))).await;
    }

    /// Kills all booted nodes at the same time.
    pub async fn kill_all(&mut self) {
        let nodes = std::mem::take(&mut self.nodes);
        join_all(nodes.values().map(|cluster| self.crash(cluster))).await;
    }

    /// Kills a node, and boots it without a data plane.
    pub async fn restart(&mut self, node: NodeId) {
        self.kill(node).await;
        self.boot(node).await;
    }

    /// Restarts a simulated node on another machine, and returns its previous one.
    pub async fn restart_on(&mut self, machine: Machine) -> Machine {
        let node = machine.id();
        self.kill(node).await;
        let previous = self.swap_machine(machine);
        self.boot(node).await;
        previous
    }

    /// Gives a simulated node that does not run another machine, and returns its previous one.
    pub fn swap_machine(&mut self, machine: Machine) -> Machine {
        let node = machine.id();
        self.config_mut(node).data_dir = Some(machine.data_dir());
        let machines = &mut self.simulation.as_mut().unwrap().machines;
        machines.insert(node, machine).unwrap()
    }

    /// Does what `rivven-node found` does for `node`. Only a second cluster with the same certificates needs that.
    pub fn order_founding(&self, node: NodeId) {
        offline::order_founding(&self.data_dir(node)).unwrap();
    }

    /// Starts a node without a data plane.
    pub async fn start(&self, node: NodeId) -> Cluster {
        let starting: Starting = Box::pin(Cluster::start(self.config(node)));
        self.launch(node, starting).await.unwrap()
    }

    /// Starts the founders one after the other, and waits until they are ready.
    pub async fn start_all(&self) -> Vec<Cluster> {
        let mut nodes = Vec::new();
        for node in self.founders() {
            nodes.push(self.start(node).await);
        }
        ready(&nodes).await;
        nodes
    }

    /// Starts the founders with `program`, all at the same time, and waits until they are ready.
    pub async fn start_all_with<F>(&self, program: impl Fn(ClusterConfig) -> F) -> Vec<Cluster>
    where
        F: Future<Output = Result<Cluster, StartError>> + Send + 'static,
    {
        let mut starts = Vec::new();
        for node in self.founders() {
            starts.push(self.launch(node, Box::pin(program(self.config(node)))));
        }
        let nodes = try_join_all(starts).await.unwrap();
        ready(&nodes).await;
        nodes
    }

    /// Waits until every booted node is ready.
    pub async fn wait_ready(&self) {
        for node in self.nodes.values() {
            ready(std::slice::from_ref(node)).await;
        }
    }

    /// Waits until every booted node knows that the feature level `level` is finalised.
    pub async fn wait_for_level(&self, level: u32) {
        let deadline = Instant::now() + TIMEOUT;
        for node in self.nodes.values() {
            while !node.has_feature_level(level).await {
                assert!(Instant::now() < deadline, "the feature level is never finalised");
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Connects a client that knows the addresses of all nodes.
    pub async fn client(&self) -> Client {
        let nodes: Vec<NodeId> = self.configs.keys().copied().collect();
        self.client_of(&nodes).await
    }

    /// Connects a client that knows only the configured addresses of `nodes`. In a simulation, the first of them must
    /// be booted.
    pub async fn client_of(&self, nodes: &[NodeId]) -> Client {
        let addrs: Vec<PeerAddr> = nodes.iter().map(|node| self.quic(*node).into()).collect();
        let Some(Simulation { network, .. }) = &self.simulation else {
            let config = ClientConfig::new(self.path().join("certs/client-app"), addrs);
            return Client::connect(config).await.unwrap();
        };
        let local = LocalIdentity {
            cluster: self.node(nodes[0]).status().cluster_id.parse().unwrap(),
            node: 0,
            instance: InstanceId::from_random([0; 16]),
            boot_epoch: BootEpoch(1),
        };
        let transport = network
            .join_as(local, identity::Role::Client, Router::new())
            .unwrap();
        simulation::connect(transport, &addrs).await.unwrap()
    }

    /// Booted node with this id.
    pub fn node(&self, node: NodeId) -> &Cluster {
        &self.nodes[&node]
    }

    /// Booted node with the lowest id.
    pub fn any(&self) -> &Cluster {
        self.nodes.values().next().unwrap()
    }

    /// All booted nodes.
    pub fn nodes(&self) -> &BTreeMap<NodeId, Cluster> {
        &self.nodes
    }

    /// Ids of the founders.
    pub fn founders(&self) -> RangeInclusive<NodeId> {
        1..=self.founders
    }

    /// Copy of the settings for the next start of `node`.
    pub fn config(&self, node: NodeId) -> ClusterConfig {
        self.configs[&node].clone()
    }

    /// Real directory that is deleted with the rig. The authority and all certificates are in its folder `certs`.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Data directory of `node`.
    pub fn data_dir(&self, node: NodeId) -> PathBuf {
        self.configs[&node].data_dir.clone().unwrap()
    }

    /// Directory with the certificate of `node`.
    pub fn tls_dir(&self, node: NodeId) -> PathBuf {
        self.configs[&node].tls_dir.clone().unwrap()
    }

    /// Address of `node` for calls.
    pub fn quic(&self, node: NodeId) -> SocketAddr {
        self.configs[&node].bind_address
    }

    /// Address of `node` for gossip.
    pub fn gossip(&self, node: NodeId) -> SocketAddr {
        SocketAddr::new(self.quic(node).ip(), self.configs[&node].gossip.bind_port)
    }

    /// Network of a simulated rig.
    pub fn network(&self) -> &MemoryNetwork {
        &self.simulation.as_ref().unwrap().network
    }

    /// Machine of a simulated node.
    pub fn machine(&self, node: NodeId) -> &Machine {
        &self.simulation.as_ref().unwrap().machines[&node]
    }

    async fn launch(&self, node: NodeId, starting: Starting) -> Result<Cluster, StartError> {
        if self.simulation.is_none() {
            return starting.await;
        }
        Ok(self.machine(node).boot(self.network().clone(), starting).await)
    }

    async fn shut_down(&self, cluster: &Cluster) {
        cluster.shutdown().await;
        // A machine boots again only after it was off.
        if self.simulation.is_some() {
            self.crash(cluster).await;
        }
    }

    async fn crash(&self, cluster: &Cluster) {
        if self.simulation.is_some() {
            self.machine(cluster.node_id()).cut_power().await;
        } else {
            cluster.kill().await;
        }
    }
}

/// Waits until every node is ready.
pub async fn ready(nodes: &[Cluster]) {
    for node in nodes {
        if let Err(error) = node.wait_ready(TIMEOUT).await {
            panic!("node {}: {error}\n{:?}", node.node_id(), node.status());
        }
    }
}

/// Link of the memory network with this delay in each direction. Every link of a simulated rig starts with 1 ms.
pub fn link(delay_ms: u64) -> LinkProfile {
    LinkProfile {
        delay: Duration::from_millis(delay_ms),
        ..LinkProfile::default()
    }
}
