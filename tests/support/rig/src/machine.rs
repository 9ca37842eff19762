//! [`Machine`]: a machine of `rivven-sim` with an exact clock and a steady disk, on which only a node runs.

use std::{path::PathBuf, sync::Mutex, time::Duration};

use futures_util::future::BoxFuture;
use rivven_cluster::{
    Cluster, NodeId, StartError,
    disk::SimulatedFiles,
    raft::{
        storage::{DiskPace, SimulatedDisk},
        wiring::MemoryNetwork,
    },
    simulation,
};
use rivven_sim::{
    Trace,
    internal::{Boot, Computer, System},
};

/// Pace of the Raft log's disk on a new machine.
pub const FAST_DISK: DiskPace = DiskPace {
    sync: Duration::from_millis(1),
    jitter: Duration::ZERO,
};

/// Seed of the network and of the disks.
pub(crate) const SEED: u64 = 1;

/// Start of a node, which does nothing until it is polled.
pub(crate) type Starting = BoxFuture<'static, Result<Cluster, StartError>>;

/// Simulated machine of one node, with its disks.
#[derive(Debug)]
pub struct Machine {
    computer: Computer<Software>,
    /// Record in which the computer notes a failed start, and tasks that outlive their node.
    trace: Trace,
}

struct Software {
    /// Disk with the data directory, except for the Raft log.
    files: SimulatedFiles,
    /// Memory of the next boot in bytes; `None` for unlimited.
    memory: Mutex<Option<u64>>,
    next_boot: Mutex<Option<NextBoot>>,
}

struct NextBoot {
    network: MemoryNetwork,
    starting: Starting,
}

impl Machine {
    /// Creates a machine for `node` that is off, and has empty disks.
    pub fn new(node: NodeId) -> Self {
        let software = Software {
            files: SimulatedFiles::mount(SEED),
            memory: Mutex::new(None),
            next_boot: Mutex::new(None),
        };
        let trace = Trace::new(None);
        let computer = Computer::new(node, SEED, trace.clone(), software);
        computer.log().set_pace(FAST_DISK);
        Self { computer, trace }
    }

    /// Id of the machine's node.
    pub fn id(&self) -> NodeId {
        self.computer.id()
    }

    /// Disk of the Raft log.
    pub fn log(&self) -> &SimulatedDisk {
        self.computer.log()
    }

    /// Sets the memory limit that the node finds from its next start on.
    pub fn set_memory(&self, bytes: u64) {
        *self.computer.system().memory.lock().unwrap() = Some(bytes);
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.computer.system().data_dir()
    }

    pub(crate) async fn boot(&self, network: MemoryNetwork, starting: Starting) -> Cluster {
        *self.computer.system().next_boot.lock().unwrap() = Some(NextBoot { network, starting });
        let has_started = self.computer.boot().await;
        assert!(
            has_started,
            "node {} has not started: {:?}",
            self.id(),
            self.trace.violations()
        );
        let (cluster, _tasks) = self.computer.program().unwrap();
        cluster
    }

    pub(crate) async fn cut_power(&self) {
        self.computer.kill().await;
        let violations = self.trace.violations();
        assert!(violations.is_empty(), "{violations:?}");
    }
}

impl Software {
    fn data_dir(&self) -> PathBuf {
        self.files.path().join("data")
    }
}

impl System for Software {
    type Program = Cluster;

    fn start(
        computer: &Computer<Self>,
        boot: Boot,
    ) -> impl Future<Output = Result<Cluster, String>> + Send + 'static {
        let software = computer.system();
        let NextBoot { network, starting } = software.next_boot.lock().unwrap().take().unwrap();
        let machine = simulation::Machine {
            network,
            log: computer.log().clone(),
            tasks: boot.tasks,
            seed: computer.id(),
            clock_percent: boot.clock_percent,
            memory: *software.memory.lock().unwrap(),
        };
        simulation::set_machine(&software.data_dir(), machine);
        async move { starting.await.map_err(|error| error.to_string()) }
    }

    fn cut_power(computer: &Computer<Self>, program: Option<Cluster>) -> impl Future<Output = ()> + Send {
        computer.system().files.cut_power();
        async move {
            if let Some(cluster) = program {
                simulation::kill(&cluster).await;
            }
        }
    }

    fn clock_percent(&self, _drifted: u32) -> u32 {
        100
    }
}
