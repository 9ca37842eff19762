//! Simulated machines of this process, on which its nodes start.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rivven_cluster_runtime::machine::Machine;
use rivven_transport_rpc::internal::simulate_clock;
use rivven_types::internal::lock;

/// Simulated machines, keyed by data directory. Only directories on a simulated disk can be registered, so a node on a
/// real disk never finds an entry.
static MACHINES: Mutex<BTreeMap<PathBuf, Machine>> = Mutex::new(BTreeMap::new());

/// Makes any node that starts with the data directory `data_dir` run on the simulated `machine`. Does nothing unless
/// `data_dir` is on a simulated disk.
pub fn set_machine(data_dir: &Path, machine: Machine) {
    if rivven_disk::is_simulated(data_dir) {
        simulate_clock();
        lock(&MACHINES).insert(data_dir.to_path_buf(), machine);
    }
}

/// Machine of the nodes with this data directory, if it is simulated.
pub(crate) fn machine(data_dir: &Path) -> Option<Machine> {
    lock(&MACHINES).get(data_dir).cloned()
}
