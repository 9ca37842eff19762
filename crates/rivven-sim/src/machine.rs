//! [`Machine`]: a simulated machine, its disks and its process.

mod program_disk;

use std::{
    any::Any,
    fmt::{self, Display},
    path::PathBuf,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_cluster::{
    Cluster, ClusterConfig, Lead, Profile, Renewal,
    simulation::{self, Observed},
};
use rivven_disk::SimulatedFiles;
use rivven_raft::{DiskPace, SimulatedDisk, TaskGroup};
use rivven_types::NodeId;
use tokio::time::timeout;

use self::program_disk::ProgramDisk;
use crate::{
    Damage, Node, damage,
    environment::{Environment, gossip_addr, panic_text, quic_addr},
    rng::Chance,
};

/// Time limit for the start of a program, in simulated time.
const BOOT_TIME: Duration = Duration::from_secs(60);

/// Time limit for the end of a killed node's tasks.
const KILL_TIME: Duration = Duration::from_secs(1);

/// Latency of a disk without faults.
const DISK_PACE: DiskPace = DiskPace {
    sync: Duration::from_millis(1),
    jitter: Duration::from_millis(2),
};

/// Slowest and fastest clock of a consensus core, in percent. Lease reads tolerate a difference of a tenth.
const CLOCKS: (u64, u64) = (95, 104);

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
#[derive(Clone)]
pub(crate) struct Machine(Arc<Inner>);

struct Inner {
    id: NodeId,
    environment: Environment,
    /// Disk with the data directory, except for the Raft log.
    files: SimulatedFiles,
    program_disk: ProgramDisk,
    log: SimulatedDisk,
    founders: Vec<NodeId>,
    program: Arc<Program>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    boots: u64,
    /// Profile of the next boot, if it is not that of the world.
    profile: Option<Profile>,
    process: Option<Process>,
}

struct Process {
    tasks: TaskGroup,
    observed: Arc<Observed>,
    program: Option<Arc<dyn Any + Send + Sync>>,
    paused: bool,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Machine").field(&self.0.id).finish()
    }
}

impl Machine {
    /// Machine that is off. Its node contacts the founders, or is one of them.
    pub(crate) fn new(
        environment: &Environment,
        id: NodeId,
        founders: Vec<NodeId>,
        program: Arc<Program>,
    ) -> Self {
        let mut chance = Chance::new(environment.seed, id << 16 | 1);
        let log = SimulatedDisk::new(chance.bits());
        log.set_pace(DISK_PACE);
        Self(Arc::new(Inner {
            id,
            environment: environment.clone(),
            files: SimulatedFiles::mount(chance.bits()),
            program_disk: ProgramDisk::new(environment, id, chance.bits()),
            log,
            founders,
            program,
            state: Mutex::default(),
        }))
    }

    /// Machine with the next id, whose node contacts the founders and joins. `None` if `most` have joined.
    pub(crate) fn joiner(&self, most: u64) -> Option<Self> {
        let founders = self.0.founders.clone();
        let id = self.0.id + 1;
        let joined = id.saturating_sub(founders.len() as u64);
        (joined <= most).then(|| Self::new(&self.0.environment, id, founders, Arc::clone(&self.0.program)))
    }

    pub(crate) fn id(&self) -> NodeId {
        self.0.id
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Each critical section leaves the state consistent.
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Disk of the Raft log.
    pub(crate) fn log(&self) -> &SimulatedDisk {
        &self.0.log
    }

    pub(crate) fn program(&self) -> Option<Arc<dyn Any + Send + Sync>> {
        self.state().process.as_ref()?.program.clone()
    }

    pub(crate) fn cluster(&self) -> Option<Cluster> {
        let observed = Arc::clone(&self.state().process.as_ref()?.observed);
        observed.cluster()
    }

    /// Leaderships that the running node was given.
    pub(crate) fn leads(&self) -> Vec<Lead> {
        let state = self.state();
        let running = state.process.as_ref().filter(|process| !process.paused);
        running
            .map(|process| process.observed.leads())
            .unwrap_or_default()
    }

    /// Whether a process runs, and is not suspended.
    pub(crate) fn runs(&self) -> bool {
        self.state()
            .process
            .as_ref()
            .is_some_and(|process| !process.paused)
    }

    fn config(&self) -> ClusterConfig {
        let mut config = ClusterConfig::new(self.0.id);
        let others = || self.0.founders.iter().filter(|peer| **peer != self.0.id);
        config.bind_address = quic_addr(self.0.id);
        config.data_dir = Some(self.data_dir());
        config.tls_dir = Some(self.0.environment.tls_dir(self.0.id));
        config.tls.renewal = Renewal::Manual;
        config.profile = self
            .state()
            .profile
            .unwrap_or_else(|| self.0.environment.profile());
        config.raft.peers = others().map(|peer| quic_addr(*peer).into()).collect();
        config.gossip.bind_address = Some(gossip_addr(self.0.id).ip());
        config.gossip.known_peers = others().map(|peer| gossip_addr(*peer).into()).collect();
        config
    }

    fn data_dir(&self) -> PathBuf {
        self.0.files.path().join("data")
    }

    /// Starts the machine, unless it is on, and waits until its program has started or the power is cut.
    pub(crate) async fn boot(&self) {
        let environment = &self.0.environment;
        let tasks = TaskGroup::simulated();
        let boot = {
            let mut state = self.state();
            if state.process.is_some() {
                return;
            }
            state.boots += 1;
            state.process = Some(Process {
                tasks: tasks.clone(),
                observed: simulation::observe(&self.data_dir()),
                program: None,
                paused: false,
            });
            state.boots
        };
        self.0.log.power_up();
        let mut chance = Chance::new(environment.seed, self.0.id << 16 | boot << 32 | 3);
        let (slowest, fastest) = CLOCKS;
        let clock = slowest + chance.below(fastest - slowest + 1);
        environment
            .trace
            .event(format_args!("node {} boots, its clock at {clock} %", self.0.id));
        let machine = simulation::Machine {
            network: environment.network.clone(),
            log: self.0.log.clone(),
            // A node that stops ends its own tasks, and not those of the program, which may have an error to report.
            tasks: tasks.child(),
            seed: chance.bits(),
            clock_percent: u32::try_from(clock).unwrap_or(100),
        };
        simulation::set_machine(&self.data_dir(), machine);
        let node = Node {
            config: self.config(),
            dir: self.0.program_disk.boot(boot),
            tasks: tasks.clone(),
        };
        if let Err(error) = rivven_disk::create_dir(&node.dir())
            && !self.0.log.is_off()
        {
            environment.violation(format_args!("node {} has no directory: {error}", self.0.id));
        }
        let started = timeout(BOOT_TIME, tasks.spawn((self.0.program.0)(node))).await;
        let failure = match started {
            Ok(Ok(Some(Ok(program)))) => {
                let mut state = self.state();
                if let Some(process) = state.process.as_mut().filter(|_| !tasks.is_aborted()) {
                    process.program = Some(program);
                }
                return;
            }
            // The machine was killed, or lost its power during a write.
            Ok(Ok(None)) => return,
            Ok(Ok(Some(Err(_)))) if self.0.log.is_off() => return,
            Ok(Ok(Some(Err(error)))) => error,
            Ok(Err(panic)) => format!("it panicked: {}", panic_text(panic)),
            Err(_) => format!("it has not started after {BOOT_TIME:?}"),
        };
        environment.violation(format_args!(
            "the program of node {} does not start: {failure}",
            self.0.id
        ));
    }

    /// Cuts the power, if the machine is on.
    pub(crate) async fn kill(&self) {
        if self.state().process.is_some()
            && let Some(files) = self.real_files()
        {
            self.0.environment.violation(files);
        }
        self.end().await;
    }

    /// Explanation of the files that the program has written with `std::fs`, if there are any.
    pub(crate) fn real_files(&self) -> Option<String> {
        self.0.program_disk.real_files()
    }

    /// Cuts the power without a look at the files, as at the end of the run.
    pub(crate) async fn end(&self) {
        let Some(process) = self.state().process.take() else {
            return;
        };
        let environment = &self.0.environment;
        environment
            .trace
            .event(format_args!("node {} loses its power", self.0.id));
        environment.trace.count("power-cuts");
        self.0.log.cut_power();
        self.0.log.cut_power_after(u64::MAX);
        self.0.files.cut_power();
        self.0.program_disk.cut_power();
        process.tasks.abort();
        if let Some(cluster) = process.observed.cluster() {
            simulation::kill(&cluster).await;
        }
        self.0.program_disk.refusing_all(|| drop(process.program));
        if !process.tasks.join(KILL_TIME).await {
            environment.violation(format_args!("tasks of node {} outlive it", self.0.id));
        }
    }

    pub(crate) fn pause(&self) {
        self.set_paused(true);
    }

    pub(crate) fn resume(&self) {
        self.set_paused(false);
    }

    fn set_paused(&self, paused: bool) {
        if let Some(process) = self.state().process.as_mut() {
            process.paused = paused;
            self.0.program_disk.set_paused(paused);
            if paused {
                process.tasks.pause();
            } else {
                process.tasks.resume();
            }
        }
    }

    pub(crate) fn slow_disk(&self, sync: Duration, jitter: Duration) {
        self.0.log.set_pace(DiskPace { sync, jitter });
    }

    pub(crate) fn heal_disk(&self) {
        self.0.log.set_pace(DISK_PACE);
        self.0.log.unhang();
    }

    pub(crate) fn set_profile(&self, profile: Option<Profile>) {
        self.state().profile = profile;
    }

    /// Kills the process, and damages a random file of the node.
    pub(crate) async fn damage(&self, damage: Damage) {
        let data = self.data_dir();
        let dirs = [self.0.log.path().to_path_buf(), data.join("snapshots"), data];
        // With everything on the disk, the power cut does no more than a kill.
        damage::write_back(&dirs);
        self.kill().await;
        let (environment, id) = (&self.0.environment, self.0.id);
        // The store catches the panics that redb raises on damaged pages.
        environment.panics.allow("/redb-");
        let mut chance = Chance::new(environment.seed, id << 16 | self.state().boots << 32 | 5);
        match damage.apply(&dirs, &mut chance) {
            Ok(place) => environment
                .trace
                .event(format_args!("node {id} has {damage:?} in {place}")),
            Err(error) => environment.violation(format_args!("no file of node {id} can be damaged: {error}")),
        }
    }

    /// Ends all faults of the machine, and starts it if it is off.
    pub(crate) async fn recover(&self) {
        self.resume();
        self.heal_disk();
        self.0.log.cut_power_after(u64::MAX);
        if self.0.log.is_off() {
            self.kill().await;
        }
        self.boot().await;
    }
}
