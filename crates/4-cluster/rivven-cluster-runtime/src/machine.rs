//! [`Machine`]: simulated machine that a node runs on.

use rivven_raft::storage::SimulatedDisk;
use rivven_transport::{MemoryNetwork, TaskGroup};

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

impl Machine {
    /// Tasks of the machine, which end when it loses power.
    pub fn tasks(&self) -> TaskGroup {
        self.tasks.clone()
    }
}
