//! Drivers on a node: they connect [the protocol](crate::protocol) to duties, disks, timers and other nodes.

mod disk;
mod faults;
mod leading;
mod metrics;
mod peers;
mod plane;
mod scrub;
mod serve;
mod state;
mod supervisor;
mod upkeep;
mod waiting_reads;

pub use self::{
    metrics::METRICS,
    plane::{Log, LogObserver, ReplicaStatus},
    state::LogOptions,
};
