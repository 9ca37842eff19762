//! Waits for a step of a row, and measures its duration.

use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

/// Time limit of each step.
pub(super) const STEP_LIMIT: Duration = Duration::from_mins(5);

/// Repeats `attempt` until it succeeds. After [`STEP_LIMIT`] it returns the last error.
pub(super) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(_) if began.elapsed() < STEP_LIMIT => {}
            result => return result,
        }
        // Long waits ask rarely, because the answers cost CPU time too.
        sleep(Duration::from_millis(10).max(began.elapsed() / 20)).await;
    }
}

pub(super) fn ms_since(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e3
}
