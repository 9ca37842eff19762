//! [`Fitness`]: observations of this node about itself.

use std::path::Path;

use rivven_raft::SimulatedDisk;

use super::{disk::DiskWatch, renewals::Renewals};

/// Observations of this node about itself.
#[derive(Debug)]
pub(crate) struct Fitness {
    pub(super) disk: DiskWatch,
    pub(crate) renewals: Renewals,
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
