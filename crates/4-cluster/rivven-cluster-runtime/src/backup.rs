//! Backups of a running cluster: their files, their schedule, and the watch over their age.

mod last_written;
mod names;
pub(crate) mod request;
pub(crate) mod schedule;
pub(crate) mod series;
pub(crate) mod volume;
mod watch;

use std::sync::Arc;

use rivven_cluster_client::Kv;
use rivven_transport::TaskGroup;
use tokio::sync::watch::Sender;

use crate::{BackupStatus, context::Context, raft_handle::RaftHandle};

/// Watches the age of all backups, and makes those of this node. Never returns.
pub async fn run(
    raft: Arc<RaftHandle>,
    context: Arc<Context>,
    kv: Kv,
    published: Sender<Option<BackupStatus>>,
    tasks: TaskGroup,
) {
    if let Some(config) = context.config.backup.clone() {
        tasks.spawn_loop(
            "backup-volume",
            watch::probe_volume(Arc::clone(&context), kv.clone(), tasks.clone()),
        );
        let raft = Arc::clone(&raft);
        let context = Arc::clone(&context);
        tasks.spawn_loop(
            "backup-schedule",
            schedule::run(raft, context, kv.clone(), config, published, tasks.clone()),
        );
    }
    watch::run(&raft, &context, &kv).await;
}
