//! Decides when a node writes a snapshot, and when it retries after a failure.

mod log_growth;
pub(crate) mod rate;
mod state;

pub(crate) use log_growth::{AppliedBytes, DEFAULT_MAX_GROWTH_BYTES, LogGrowth, SnapshotRule};
pub(crate) use state::{Failure, SnapshotState};
