//! When a node writes a snapshot, and when it tries again after a failure.

mod log_growth;
pub mod rate;
mod state;

pub use log_growth::{AppliedBytes, DEFAULT_MAX_GROWTH_BYTES, LogGrowth, SnapshotRule};
pub use state::{Failure, SnapshotState};
