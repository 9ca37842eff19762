//! [`Task`]: work of the program that runs on every node, from its start to its shutdown.

use futures_util::future::BoxFuture;
use rivven_cluster::{Cluster, Result};
use rivven_transport::TaskGroup;
use tracing::warn;

use super::fault::with_causes;

/// Task that has not begun yet.
pub(super) struct Task {
    pub(super) name: &'static str,
    pub(super) run: Box<dyn FnOnce(Cluster) -> BoxFuture<'static, Result<()>> + Send>,
}

impl Task {
    /// Runs the task in `tasks`, whose supervisor learns of its error or its panic.
    pub(super) fn spawn(self, cluster: &Cluster, tasks: &TaskGroup) {
        let Self { name, run } = self;
        let work = cluster.lifecycle().begin_standing(name);
        let supervisor = tasks.supervisor().clone();
        let cluster = cluster.clone();
        tasks.spawn_essential(name, async move {
            let ended = tokio::select! {
                biased;
                () = work.cut() => return,
                ended = run(cluster) => ended,
            };
            if let Err(error) = ended {
                let cause = with_causes(&*error);
                warn!(task = name, cause, "a task of the program has failed");
                supervisor.report_error(name, cause);
            }
        });
    }
}
