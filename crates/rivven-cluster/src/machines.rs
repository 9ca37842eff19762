//! Simulated machines of this process, on which its nodes start.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Mutex,
};

use rivven_cluster_runtime::machine::Machine;
use rivven_transport_rpc::internal::{lock, simulate_clock};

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
pub(crate) fn machine(data_dir: &Path) -> Option<Machine> {
    lock(&MACHINES).get(data_dir).cloned()
}
