//! [`Workers`]: converts large records from and to JSON outside of the runtime.

use std::{sync::Arc, thread::available_parallelism};

use hyper::StatusCode;
use rivven_cluster::transport::TaskGroup;
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// Size in bytes from which a conversion costs more than the change to another thread.
const LARGE_BYTES: usize = 32 << 10;

/// Threads for conversions.
///
/// The runtime takes its tasks in turn. If each of hundreds of callers had a conversion of milliseconds there, heartbeats
/// and calls for keys would wait for all of them. So large ones queue here, and take at most half of the cores.
#[derive(Debug)]
pub(crate) struct Workers {
    permits: Arc<Semaphore>,
    tasks: TaskGroup,
}

impl Workers {
    pub(crate) fn new(tasks: TaskGroup) -> Self {
        let cores = available_parallelism().map_or(1, usize::from);
        let permits = Arc::new(Semaphore::new((cores / 2).max(1)));
        Self { permits, tasks }
    }

    /// Runs `work`, which converts about `bytes`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        if bytes < LARGE_BYTES {
            return work();
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        // The work goes on if its caller leaves, so it keeps the permit itself.
        let converted = self.tasks.blocking(move || {
            let _permit = permit;
            work()
        });
        converted.await.unwrap_or_else(|error| {
            let cause = format!("the records were not converted: {error}");
            Err(ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "shutting-down",
                cause,
                "ask another node",
            ))
        })
    }
}
