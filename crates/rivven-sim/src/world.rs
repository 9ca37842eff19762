//! [`World`]: the machines of a run, their network and their faults.

mod oracle;

use std::{
    fmt::Display,
    io::Write,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_cluster::{Client, Profile, identity, simulation};
use rivven_disk::SimulatedFiles;
use rivven_raft::wiring::{MemoryNetwork, TaskGroup};
use rivven_transport::{LinkProfile, LocalIdentity, Router, identity::Role};
use rivven_types::{BootEpoch, ClusterId, InstanceId, internal::lock};
use tokio::{
    task::AbortHandle,
    time::{sleep, timeout},
};

use self::oracle::Oracle;
use crate::{
    Host, Image, Node, Trace, Volume,
    environment::{Environment, NOTE, panic_text, panics::Panics, quic_addr},
    keys::Keys,
    machine::{Machine, Program, WholeNode},
    model::Site,
    rng::Chance,
};

/// Maximum number of founders of a cluster.
const MAX_FOUNDERS: u64 = 9;

/// Number of founders of a cluster that has more nodes than [`MAX_FOUNDERS`].
const FOUNDERS_OF_LARGE: u64 = 5;

/// Maximum number of nodes that a cluster begins with, which is the limit of members.
const MAX_NODES: u64 = 128;

/// Maximum number of addresses that a client gets.
const MAX_SEEDS: usize = 16;

/// Maximum number of nodes that join later. The certificates of all nodes are made in advance.
const MAX_JOINERS: u64 = 2;

/// Number of clients that write and read keys during every run.
const KEY_CLIENTS: u64 = 2;

/// Time limit for the start of a cluster and for its recovery after the last fault, in simulated time.
pub(crate) const READY_TIME: Duration = Duration::from_secs(60);

/// Delay and jitter of every link without faults.
pub(crate) const CALM: LinkProfile = LinkProfile {
    delay: Duration::from_millis(1),
    jitter: Duration::from_millis(1),
    loss: 0.0,
    duplicate: 0.0,
    reorder: 0.0,
    bandwidth: None,
};

/// Simulated world of one seed. Clones are the same world.
#[derive(Clone, Debug)]
pub struct World(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    environment: Environment,
    cluster: Mutex<Option<ClusterId>>,
    machines: Mutex<Vec<Machine>>,
    /// Whether a random fault has damaged a file since the cluster last settled.
    damaged: Mutex<bool>,
    oracle: Oracle,
    keys: Keys,
    key_clients: Mutex<Vec<AbortHandle>>,
    /// Tasks of the simulation itself.
    tasks: TaskGroup,
}

impl World {
    pub(crate) fn new(seed: u64, out: Option<Box<dyn Write + Send>>, scratch: PathBuf) -> Self {
        let trace = Trace::new(out);
        let network = MemoryNetwork::seeded(seed);
        network.default_link(CALM);
        Self(Arc::new(Inner {
            cluster: Mutex::default(),
            machines: Mutex::default(),
            damaged: Mutex::default(),
            keys: Keys::default(),
            key_clients: Mutex::default(),
            tasks: TaskGroup::current(),
            oracle: Oracle::new(trace.clone()),
            environment: Environment {
                seed,
                trace,
                network,
                certificates: SimulatedFiles::mount(seed),
                panics: Panics::record(),
                scratch,
                scenario: Arc::default(),
                profile: Arc::new(Mutex::new(Profile::Local)),
            },
        }))
    }

    /// Runs the program and the checks.
    pub(crate) async fn play<F, Fut>(&self, program: F)
    where
        F: FnOnce(Self) -> Fut,
        Fut: Future<Output = ()> + Send + 'static,
    {
        let checks = self.0.tasks.spawn(self.clone().observe());
        let scenario = self.0.tasks.spawn(program(self.clone()));
        self.0.environment.scenario.get_or_init(|| scenario.id());
        if let Err(error) = scenario.await {
            let message = panic_text(error);
            self.0.environment.panics.forget(&message);
            self.violation(format!("the program panicked: {message}"));
        }
        checks.abort();
        self.report_panics();
        self.0.keys.check(self.trace());
        self.explain_real_files();
        for machine in self.machines() {
            machine.end().await;
        }
    }

    fn report_panics(&self) {
        for panic in self.0.environment.panics.take() {
            self.violation(panic);
        }
    }

    /// Tells the user about files of `std::fs`, which may be the cause of a failure.
    fn explain_real_files(&self) {
        let Some(files) = self.machines().iter().find_map(Machine::real_files) else {
            return;
        };
        eprintln!("{NOTE}{files}");
    }

    /// Checks all nodes in short intervals of simulated time. Never returns.
    async fn observe(self) {
        loop {
            self.trace().look();
            self.report_panics();
            let (replaced, machines): (Vec<_>, Vec<_>) =
                self.machines().into_iter().partition(Machine::is_replaced);
            for machine in &machines {
                self.0.oracle.look(machine, !replaced.is_empty());
            }
            self.0.oracle.compare_leaders(&machines);
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Seed of this world.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.0.environment.seed
    }

    /// Independent random numbers for each `stream`, from the seed.
    #[must_use]
    pub fn chance(&self, stream: u64) -> Chance {
        Chance::new(self.0.environment.seed, stream << 8 | 0xff)
    }

    /// Record of the run. A failure prints its last events.
    #[must_use]
    pub fn trace(&self) -> &Trace {
        &self.0.environment.trace
    }

    /// Network between the machines, for faults of your own.
    #[must_use]
    pub fn network(&self) -> &MemoryNetwork {
        &self.0.environment.network
    }

    /// Fails the run, which goes on.
    pub fn violation(&self, what: impl Display) {
        self.0.environment.violation(what);
    }

    /// Lets the run pass despite panics whose message or source file contains `text`. Any other panic fails it, in
    /// whichever task, and also if it is caught.
    pub fn allow_panics(&self, text: &str) {
        self.0.environment.panics.allow(text);
    }

    /// Sets the profile in [`Node::config`] for all later boots. Default: [`Profile::Local`].
    pub fn set_profile(&self, profile: Profile) {
        *lock(&self.0.environment.profile) = profile;
    }

    /// Starts a cluster of `count` nodes, at most 128, and waits until each is ready. `start` starts the program of a
    /// node, whenever its machine boots, and calls [`Cluster::start_with`](rivven_cluster::Cluster::start_with) with
    /// [`Node::config`].
    ///
    /// Up to nine nodes found the cluster together. A larger cluster is founded by five, and the others join it.
    ///
    /// # Panics
    /// More than 128 nodes, or a second cluster in one world.
    pub async fn cluster<T, E, F, Fut>(&self, count: u64, start: F) -> Vec<Host<T>>
    where
        T: Send + Sync + 'static,
        E: Display,
        F: Fn(Node) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        assert!(
            (1..=MAX_NODES).contains(&count),
            "a cluster has 1 to {MAX_NODES} nodes"
        );
        assert!(self.machines().is_empty(), "a world has one cluster");
        self.issue_certificates(count);
        let program = Program::new(start);
        let last_founder = if count > MAX_FOUNDERS {
            FOUNDERS_OF_LARGE
        } else {
            count
        };
        let founders: Vec<_> = (1..=last_founder).collect();
        for id in 1..=count {
            let machine =
                Machine::with_program(&self.0.environment, id, founders.clone(), Arc::clone(&program));
            self.lock_machines().push(machine);
        }
        self.found().await;
        self.hosts()
    }

    /// Ends the cluster, empties all volumes, and founds another cluster on the same machines, with the same
    /// certificates. [Copies](Host::copy) from before are those of another cluster then.
    pub async fn found_again(&self) {
        for machine in self.machines() {
            for volume in [Volume::DataDir, Volume::Program] {
                machine.replace(volume, &Image::default()).await;
            }
        }
        self.end_history();
        if let Some(Err(error)) = self.machines().first().map(Machine::order_founding) {
            self.violation(format!("no order to found a cluster: {error}"));
        }
        self.found().await;
    }

    /// Concludes the checks of keys and leaders so far, and ends the clients of keys. Call it before a recovery or a
    /// restore, which may lose acknowledged writes.
    pub fn end_history(&self) {
        lock(&self.0.key_clients)
            .drain(..)
            .for_each(|client| client.abort());
        self.0.keys.check(self.trace());
        self.0.keys.clear();
        self.0.oracle.clear();
    }

    /// Stops all nodes, [ends their history](Self::end_history), and gives the machines and later clients the
    /// certificates of a new cluster, which the restore of a backup needs.
    pub async fn new_authority(&self) {
        for machine in self.machines() {
            machine.stop().await;
        }
        self.end_history();
        self.0.environment.certificates.clear();
        self.issue_certificates(self.machines().len() as u64);
    }

    fn issue_certificates(&self, founders: u64) {
        let ids: Vec<_> = (1..=founders + MAX_JOINERS).collect();
        let dir = self.0.environment.certificates.path().join("certs");
        match identity::write_cluster(&dir, &ids) {
            Ok(cluster) => *self.cluster_id() = Some(cluster),
            Err(error) => self.violation(format!("no certificates: {error}")),
        }
    }

    /// Boots all machines, waits until they are ready, and starts the clients of keys.
    async fn found(&self) {
        let (founders, joiners): (Vec<_>, Vec<_>) =
            self.machines().into_iter().partition(Machine::is_founder);
        let booting: Vec<_> = founders
            .iter()
            .cloned()
            .map(|machine| self.0.tasks.spawn(async move { machine.boot().await }))
            .collect();
        for boot in booting {
            let _ = boot.await;
        }
        if !joiners.is_empty() {
            self.settle_among(&founders).await;
        }
        self.settle().await;
        for number in 1..=KEY_CLIENTS {
            let world = self.clone();
            let client = self.client().await;
            let chance = self.chance(1 << 32 | number);
            let keys = async move {
                world
                    .0
                    .keys
                    .exercise(&client, number, chance, world.trace())
                    .await
            };
            lock(&self.0.key_clients).push(self.0.tasks.spawn(keys).abort_handle());
        }
    }

    /// All machines, with those that have joined. `T` is the type of the program.
    #[must_use]
    pub fn hosts<T>(&self) -> Vec<Host<T>> {
        self.machines().into_iter().map(Host::new).collect()
    }

    /// Boots a new machine, whose node joins the cluster, unless enough have joined.
    pub(crate) async fn join(&self) {
        let joined = {
            let mut machines = self.lock_machines();
            let next = machines.last().and_then(|last| last.joiner(MAX_JOINERS));
            machines.extend(next.clone());
            next
        };
        if let Some(machine) = joined {
            machine.boot().await;
        }
    }

    /// Client of the cluster, as a program without a node has it.
    ///
    /// # Panics
    /// No node has answered for ten simulated seconds.
    #[expect(clippy::panic, reason = "fails the run")]
    pub async fn client(&self) -> Client {
        let identity = LocalIdentity {
            cluster: self
                .cluster_id()
                .unwrap_or_else(|| ClusterId::from_bytes([0; 16])),
            node: 0,
            instance: InstanceId::from_random([0; 16]),
            boot_epoch: BootEpoch(1),
        };
        let addrs: Vec<_> = self
            .machines()
            .iter()
            .take(MAX_SEEDS)
            .map(|machine| quic_addr(machine.id()).into())
            .collect();
        let transport = self
            .0
            .environment
            .network
            .join_as(identity, Role::Client, Router::new());
        let connected = match transport {
            Ok(transport) => simulation::connect(transport, &addrs)
                .await
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        connected.unwrap_or_else(|error| panic!("a client cannot connect: {error}"))
    }

    /// Ends all faults, restarts every machine that is off, and waits until every node is ready and all agree.
    pub async fn settle(&self) {
        self.settle_among(&self.machines()).await;
    }

    async fn settle_among(&self, machines: &[Machine]) {
        self.0.environment.network.heal();
        self.0.environment.network.default_link(CALM);
        let ready = timeout(READY_TIME, async {
            for machine in machines {
                machine.recover().await;
            }
            while let Some(reason) = self.0.oracle.unsettled(machines) {
                self.0.oracle.waits_for(reason);
                sleep(Duration::from_millis(20)).await;
            }
        });
        if ready.await.is_err() {
            let reason = self.0.oracle.unsettled(machines).unwrap_or_default();
            self.violation(format!(
                "the cluster has not settled after {READY_TIME:?}: {reason}"
            ));
        }
        *lock(&self.0.damaged) = false;
    }

    /// Permits one damage until the cluster has settled, since it heals one file at a time.
    pub(crate) fn may_damage(&self) -> bool {
        !std::mem::replace(&mut lock(&self.0.damaged), true)
    }

    pub(crate) fn profile(&self) -> Profile {
        self.0.environment.profile()
    }

    pub(crate) const fn site(&self) -> WorldSite<'_> {
        WorldSite(self)
    }

    pub(crate) fn machines(&self) -> Vec<Machine> {
        self.lock_machines().clone()
    }

    fn lock_machines(&self) -> MutexGuard<'_, Vec<Machine>> {
        lock(&self.0.machines)
    }

    fn cluster_id(&self) -> MutexGuard<'_, Option<ClusterId>> {
        lock(&self.0.cluster)
    }
}

/// Machines and network of a world, as faults see them.
pub(crate) struct WorldSite<'a>(&'a World);

impl Site for WorldSite<'_> {
    type System = WholeNode;

    fn trace(&self) -> &Trace {
        self.0.trace()
    }

    fn network(&self) -> &MemoryNetwork {
        self.0.network()
    }

    fn calm(&self) -> LinkProfile {
        CALM
    }

    fn computers(&self) -> Vec<Machine> {
        self.0.machines()
    }

    fn boot_soon(&self, machine: &Machine) {
        let World(world) = self.0;
        let machine = machine.clone();
        world.tasks.spawn(async move { machine.boot().await });
    }
}
