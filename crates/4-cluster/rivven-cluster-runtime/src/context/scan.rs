//! Computations over all partitions. With a million of them, one takes long enough to delay the heartbeats of Raft.

use std::{future::pending, panic::resume_unwind};

use rivven_cluster_metadata::published::Published;
use rivven_transport::TaskGroup;
use tokio::task::JoinError;

use super::Context;

/// Most partitions that are scanned on the calling task: about a millisecond.
const MAX_INLINE_PARTITIONS: usize = 10_000;

impl Context {
    /// Runs `work`, which may visit every partition, on a blocking thread if there are many.
    ///
    /// Cancel safety: `work` runs to its end. A shutdown does not wait for it, so it must only compute.
    pub async fn scan<T: Send + 'static>(
        &self,
        published: &Published,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let partitions = published.read(|state| state.map().partition_count());
        if partitions <= MAX_INLINE_PARTITIONS || self.machine.is_some() {
            return work();
        }
        let result = TaskGroup::current().blocking(work).await;
        match result.map_err(JoinError::try_into_panic) {
            Ok(value) => value,
            Err(Ok(panic)) => resume_unwind(panic),
            // The runtime shuts down, and drops the calling task too.
            Err(Err(_)) => pending().await,
        }
    }
}
