//! [`Workers`]: converts large records from and to JSON on blocking threads, outside the async runtime.

use std::{sync::Arc, thread::available_parallelism};

use rivven_cluster::transport::TaskGroup;
use rivven_types::codes;
use tokio::sync::Semaphore;

use crate::error::ApiError;

/// A JSON conversion of at least this many bytes runs on a blocking thread. For a smaller conversion, switching threads
/// would cost more than the work.
const LARGE_BYTES: usize = 32 << 10;

/// Runs large JSON conversions on blocking threads, using at most half of the cores. Further conversions wait in a
/// queue.
///
/// One conversion can take some milliseconds. If hundreds of them ran on the async runtime, they would delay heartbeats
/// and key-value calls.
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

    /// Runs the JSON conversion `work`. `bytes` is the approximate size of its input. A small conversion runs directly
    /// on the calling task.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        if bytes < LARGE_BYTES {
            return work();
        }
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        // Move the permit into the closure, because the closure keeps running even if the caller is cancelled.
        let converted = self.tasks.blocking(move || {
            let _permit = permit;
            work()
        });
        converted.await.unwrap_or_else(|error| {
            let cause = format!("the records were not converted: {error}");
            Err(ApiError::new(codes::SHUTTING_DOWN, cause, "ask another node"))
        })
    }
}
