//! Drivers on a node: they connect [the protocol](crate::protocol) to duties, disks, timers and other nodes.

mod adoption;
mod arrivals;
mod backups;
mod capacity;
mod clock;
mod deleted;
mod disk;
mod erase;
mod faults;
mod full_disk;
mod holes;
mod leading;
mod lost_files;
mod metrics;
mod overruled;
mod pace;
mod peers;
mod plane;
mod report;
mod retention;
mod rounds;
mod scrub;
mod serve;
mod service;
mod state;
mod supervisor;
mod upkeep;
mod vain_deletions;
mod warning;

pub use self::{
    metrics::METRICS,
    plane::{Log, LogObserver, ReplicaStatus},
    state::LogOptions,
};
