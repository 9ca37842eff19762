//! [`Fitness`]: observations of this node about itself.

mod disk;
pub(crate) mod limits;
mod renewals;

use std::path::Path;

use rivven_raft::SimulatedDisk;

use self::{disk::DiskWatch, renewals::Renewals};

/// Observations of this node about itself.
#[derive(Debug)]
pub struct Fitness {
    /// Duration of writes to the disk.
    pub disk: DiskWatch,
    /// Latest renewal of the lease.
    pub renewals: Renewals,
}

impl Fitness {
    /// Creates the observations of a node with this data directory, whose log may be on a `simulated` disk.
    pub(crate) fn new(data_dir: &Path, simulated: Option<SimulatedDisk>) -> Self {
        Self {
            disk: DiskWatch::new(data_dir, simulated),
            renewals: Renewals::default(),
        }
    }
}
