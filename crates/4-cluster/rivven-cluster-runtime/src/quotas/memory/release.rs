//! Returns the memory of deleted state to the operating system.

use std::{path::Path, sync::Arc, time::Duration};

use rivven_transport::TaskGroup;
use tokio::time::{Instant, timeout};

use super::probe;
use crate::raft_handle::RaftHandle;

/// Time after which a delete in several commands counts as ended. Also the interval of the trims.
const PAUSE: Duration = Duration::from_secs(8);

/// Number of trims after a delete. Snapshots, listings and the log release their parts of the old state later.
const TRIMS: usize = 6;

/// Share of the memory limit, in percent, at which the defragmentation stops copying.
const MAX_USED_PERCENT: u64 = 80;

impl RaftHandle {
    /// Defragments the keys after each large delete, and calls `trim` on a blocking thread of `tasks`. Never returns.
    pub async fn return_memory(self: Arc<Self>, tasks: TaskGroup, trim: fn()) {
        let node = self.started().await;
        let root = Path::new("/");
        let frees_more = async || timeout(PAUSE, node.memory_freed()).await.is_ok();
        node.memory_freed().await;
        'freed: loop {
            while frees_more().await {}
            let began = Instant::now();
            let memory = probe::read(root);
            let has_room = move || memory.is_none_or(|memory| !memory.measured(root).uses(MAX_USED_PERCENT));
            node.defragment(has_room).await;
            tracing::debug!(node_id = node.status().node_id, took = ?began.elapsed(), "defragmented the keys");
            for _ in 0..TRIMS {
                // A panic of `trim` has been printed, and harms no state.
                let _ = tasks.blocking(trim).await;
                if frees_more().await {
                    continue 'freed;
                }
            }
            node.memory_freed().await;
        }
    }
}
