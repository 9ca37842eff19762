//! [`Machine`]: simulated machine that a node runs on.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rivven_raft::SimulatedDisk;
use rivven_transport::{MemoryNetwork, TaskGroup};
use rivven_transport_rpc::internal::{lock, simulate_clock};

/// Simulated machine of a node: its network, disk, tasks and clock.
#[derive(Clone, Debug)]
pub struct Machine {
    /// Network for calls and gossip.
    pub network: MemoryNetwork,
    /// Disk of the Raft log.
    pub log: SimulatedDisk,
    /// Tasks of the node's process.
    pub tasks: TaskGroup,
    /// Seed of the node's random decisions.
    pub seed: u64,
    /// Speed of the consensus core's clock, in percent.
    pub clock_percent: u32,
    /// Memory in bytes; `None` for unlimited.
    pub memory: Option<u64>,
}

/// Machines by data directory. Only a directory on a simulated disk can be registered, and no real path begins like
/// one.
static MACHINES: Mutex<BTreeMap<PathBuf, Machine>> = Mutex::new(BTreeMap::new());

/// Lets nodes with the data directory `data_dir`, which is on a simulated disk, run on `machine`.
pub fn set_machine(data_dir: &Path, machine: Machine) {
    if rivven_disk::is_simulated(data_dir) {
        simulate_clock();
        lock(&MACHINES).insert(data_dir.to_path_buf(), machine);
    }
}

/// Machine of the nodes with this data directory, if it is simulated.
pub fn machine(data_dir: &Path) -> Option<Machine> {
    lock(&MACHINES).get(data_dir).cloned()
}

impl Machine {
    /// Tasks of the machine, which end when it loses power.
    pub fn tasks(&self) -> TaskGroup {
        self.tasks.clone()
    }
}
