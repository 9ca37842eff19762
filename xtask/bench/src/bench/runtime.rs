//! Tokio runtime of the benchmarks.

use anyhow::{Context as _, Result};

/// Runtime with one worker, because a machine with two cores also runs the other process.
pub(super) fn with_one_worker() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .context("cannot start a runtime")
}
