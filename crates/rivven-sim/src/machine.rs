//! [`Machine`]: a simulated machine with a whole node and the user's program.

pub(crate) mod image;
mod program_disk;
mod volumes;

use std::{
    any::Any,
    fmt::Display,
    path::PathBuf,
    pin::Pin,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use rivven_cluster::{
    Cluster, ClusterConfig, Lead, Profile,
    configuration::Renewal,
    offline::{self, OfflineError},
    simulation::{self, Observed},
};
use rivven_disk::{SimulatedFiles, SimulatedVolume};
use rivven_types::{NodeId, internal::lock};

use self::program_disk::ProgramDisk;
use crate::{
    Node,
    environment::{Environment, gossip_addr, quic_addr},
    model::{Boot, Computer, System},
    rng::Chance,
};

type Started = Result<Arc<dyn Any + Send + Sync>, String>;
type Starting = Pin<Box<dyn Future<Output = Started> + Send>>;

/// Starts the program of a node.
pub(crate) struct Program(Box<dyn Fn(Node) -> Starting + Send + Sync>);

impl Program {
    pub(crate) fn new<T, E, F, Fut>(start: F) -> Arc<Self>
    where
        T: Send + Sync + 'static,
        E: Display,
        F: Fn(Node) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        Arc::new(Self(Box::new(move |node| {
            let started = start(node);
            Box::pin(async move {
                let started = started.await.map_err(|error| error.to_string())?;
                Ok(Arc::new(started) as Arc<dyn Any + Send + Sync>)
            })
        })))
    }
}

/// Simulated machine without the type of its program. Clones are the same machine.
pub(crate) type Machine = Computer<WholeNode>;

/// Software and files of a [`Machine`].
pub(crate) struct WholeNode {
    environment: Environment,
    /// Disk with the data directory, except for the Raft log.
    files: SimulatedFiles,
    program_disk: ProgramDisk,
    /// Space and descriptors of all three disks, once a scenario has limited them.
    volume: OnceLock<SimulatedVolume>,
    /// Memory of the next boot in bytes; `None` for unlimited.
    memory: Mutex<Option<u64>>,
    founders: Vec<NodeId>,
    program: Arc<Program>,
    /// Profile of the next boot, if it is not that of the world.
    profile: Mutex<Option<Profile>>,
    /// Node of the running process.
    observed: Mutex<Option<Arc<Observed>>>,
    /// Whether the run is over, so that a power cut can harm no file.
    is_over: AtomicBool,
    /// Whether a volume was replaced since the cluster last settled.
    is_replaced: AtomicBool,
}

impl System for WholeNode {
    type Program = Arc<dyn Any + Send + Sync>;

    fn start(machine: &Machine, boot: Boot) -> impl Future<Output = Started> + Send + 'static {
        let this = machine.system();
        let data_dir = machine.data_dir();
        *lock(&this.observed) = Some(simulation::observe(&data_dir));
        let simulated = simulation::Machine {
            network: this.environment.network.clone(),
            log: machine.log().clone(),
            // A node that stops ends its own tasks, and not those of the program, which may have an error to report.
            tasks: boot.tasks.child(),
            seed: boot.seed,
            clock_percent: boot.clock_percent,
            memory: *lock(&this.memory),
        };
        simulation::set_machine(&data_dir, simulated);
        let node = Node {
            config: machine.config(),
            dir: this.program_disk.boot(boot.number),
            tasks: boot.tasks,
        };
        if let Err(error) = rivven_disk::create_dir(&node.dir())
            && !machine.log().is_off()
        {
            let text = format_args!("node {} has no directory: {error}", machine.id());
            this.environment.violation(text);
        }
        (this.program.0)(node)
    }

    fn cut_power(machine: &Machine, program: Option<Self::Program>) -> impl Future<Output = ()> + Send {
        let this = machine.system();
        if !this.is_over.load(Ordering::Relaxed)
            && let Some(files) = machine.real_files()
        {
            this.environment.violation(files);
        }
        this.files.cut_power();
        this.program_disk.cut_power();
        let observed = lock(&this.observed).take();
        async move {
            if let Some(cluster) = observed.and_then(|observed| observed.cluster()) {
                simulation::kill(&cluster).await;
            }
            this.program_disk.refusing_all(|| drop(program));
        }
    }

    fn set_paused(&self, paused: bool) {
        self.program_disk.set_paused(paused);
    }
}

impl Machine {
    /// Machine that is off. Its node contacts the founders, or is one of them.
    pub(crate) fn with_program(
        environment: &Environment,
        id: NodeId,
        founders: Vec<NodeId>,
        program: Arc<Program>,
    ) -> Self {
        let mut chance = Chance::new(environment.seed, id << 16 | 2);
        let system = WholeNode {
            environment: environment.clone(),
            files: SimulatedFiles::mount(chance.bits()),
            program_disk: ProgramDisk::new(environment, id, chance.bits()),
            volume: OnceLock::new(),
            memory: Mutex::default(),
            founders,
            program,
            profile: Mutex::default(),
            observed: Mutex::default(),
            is_over: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
        };
        Self::new(id, environment.seed, environment.trace.clone(), system)
    }

    /// Machine with the next id, whose node contacts the founders and joins. `None` if `most` have joined.
    pub(crate) fn joiner(&self, most: u64) -> Option<Self> {
        let this = self.system();
        let id = self.id() + 1;
        let joined = id.saturating_sub(this.founders.len() as u64);
        let founders = this.founders.clone();
        let program = Arc::clone(&this.program);
        (joined <= most).then(|| Self::with_program(&this.environment, id, founders, program))
    }

    pub(crate) fn is_founder(&self) -> bool {
        self.system().founders.contains(&self.id())
    }

    /// Does what `rivven-node found` does.
    pub(crate) fn order_founding(&self) -> Result<(), OfflineError> {
        offline::order_founding(&self.data_dir())
    }

    fn observed(&self) -> Option<Arc<Observed>> {
        lock(&self.system().observed).clone()
    }

    pub(crate) fn cluster(&self) -> Option<Cluster> {
        self.observed()?.cluster()
    }

    /// Leaderships that the running node was given.
    pub(crate) fn leads(&self) -> Vec<Lead> {
        let running = self.observed().filter(|_| self.runs());
        running.map(|observed| observed.leads()).unwrap_or_default()
    }

    pub(crate) fn config(&self) -> ClusterConfig {
        let mut config = ClusterConfig::new(self.id());
        let others = || self.system().founders.iter().filter(|peer| **peer != self.id());
        config.bind_address = quic_addr(self.id());
        config.data_dir = Some(self.data_dir());
        config.tls_dir = Some(self.system().environment.tls_dir(self.id()));
        config.tls.renewal = Renewal::Manual;
        config.profile = lock(&self.system().profile).unwrap_or_else(|| self.system().environment.profile());
        config.raft.peers = others().map(|peer| quic_addr(*peer).into()).collect();
        config.gossip.bind_address = Some(gossip_addr(self.id()).ip());
        config.gossip.known_peers = others().map(|peer| gossip_addr(*peer).into()).collect();
        config
    }

    fn data_dir(&self) -> PathBuf {
        self.system().files.path().join("data")
    }

    /// Explanation of the files that the program has written with `std::fs`, if there are any.
    pub(crate) fn real_files(&self) -> Option<String> {
        self.system().program_disk.real_files()
    }

    /// Cuts the power at the end of the run, without a look at the files.
    pub(crate) async fn end(&self) {
        self.system().is_over.store(true, Ordering::Relaxed);
        self.kill().await;
    }

    pub(crate) fn set_profile(&self, profile: Option<Profile>) {
        *lock(&self.system().profile) = profile;
    }

    pub(crate) fn set_memory(&self, bytes: u64) {
        *lock(&self.system().memory) = Some(bytes);
    }

    /// Volume of the Raft log, the data directory and the program's directory.
    pub(crate) fn volume(&self) -> &SimulatedVolume {
        let this = self.system();
        let disks = [
            self.log().path(),
            this.files.path(),
            this.program_disk.files().path(),
        ];
        this.volume.get_or_init(|| SimulatedVolume::of(&disks))
    }

    /// Ends all faults of the machine, and starts it if it is off.
    pub(crate) async fn recover(&self) {
        self.system().is_replaced.store(false, Ordering::Relaxed);
        self.resume();
        self.heal_disk();
        if let Some(volume) = self.system().volume.get() {
            volume.make_room();
            volume.exhaust_descriptors(false);
        }
        self.log().cut_power_after(u64::MAX);
        if self.log().is_off() {
            self.kill().await;
        }
        self.boot().await;
    }
}
