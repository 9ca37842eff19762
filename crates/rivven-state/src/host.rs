//! [`Host`]: the service that runs the states of a node.

mod calls;
mod redirect;
mod relay;
mod replicas;
mod report;
mod watches;

use std::{fmt, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use rivven_cluster::{
    raft::internal::{GroupControl as _, SnapshotRate},
    services::{BackupPart, Service, ServiceBudget, ServiceReport},
};
use rivven_cluster_runtime::{bootstrap::HostParts, status::Stage};
use tokio::time::timeout;

use self::{redirect::Redirect, replicas::Replicas, watches::Watches};
use crate::{
    local::{Clock, Common, Level},
    replica::{Declared, Replica},
};

/// Timeouts at shutdown: `SYNC_TIMEOUT` for the program to sync a state, and `CLOSE_TIMEOUT` for it to close the state.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for each of two steps of a shutdown: handing over the leadership of all states, and closing all states.
const STOP_TIME: Duration = Duration::from_secs(60);

pub(crate) struct Host {
    replicas: Arc<Replicas>,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.replicas.all.keys()).finish()
    }
}

impl Host {
    pub(crate) fn start(node: HostParts, states: Vec<Declared>) -> Arc<Self> {
        let pace = Arc::new(SnapshotRate::new(node.context.config.max_snapshot_rate));
        let node = Arc::new(node);
        let common = Common {
            clock: Clock::new(&node),
            level: Level::new(&node),
            node: Arc::clone(&node),
            states: states.len(),
        };
        let start = |state: Declared| (state.name.clone(), Replica::start(state, common.clone(), &pace));
        let replicas = Arc::new(Replicas {
            all: states.into_iter().map(start).collect(),
            node: Arc::clone(&node),
            level: common.level,
            watches: Watches::default(),
            redirect: Redirect::default(),
        });
        let weak = Arc::downgrade(&replicas);
        calls::register(&node.router, &weak);
        let raft = Arc::clone(&node.raft);
        let is_needed = move |member| weak.upgrade().is_some_and(|replicas| replicas.needs(member));
        node.tasks
            .spawn(async move { raft.started().await.delay_removals(Box::new(is_needed)) });
        Arc::new(Self { replicas })
    }
}

impl Service for Host {
    fn name(&self) -> &str {
        "rivven-state"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.stop_time = STOP_TIME;
        // This service runs the program's code only on blocking threads, so its own methods never block.
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        report::of(self.replicas.all.values())
    }

    fn backup(&self, is_stale: bool) -> BoxFuture<'_, Result<Vec<BackupPart>, String>> {
        async move {
            let mut parts = Vec::new();
            for replica in self.replicas.all.values() {
                if replica.local.record().is_some_and(|record| record.has_data) {
                    let part = replica.backup_part(is_stale).await;
                    let failed =
                        |error: crate::StateError| BackupPart::failed(&replica.local.name, error.to_string());
                    parts.push(part.unwrap_or_else(failed));
                }
            }
            Ok(parts)
        }
        .boxed()
    }

    fn hand_over(&self) -> BoxFuture<'_, Vec<String>> {
        async move {
            let replicas = || self.replicas.all.values();
            let warnings = join_all(Vec::from_iter(replicas().map(|replica| hand_over(replica)))).await;
            self.replicas.redirect.begin().await;
            // Without this sync, a replica would have to replay the latest commands after the restart.
            let syncs = replicas().map(|replica| timeout(SYNC_TIMEOUT, replica.local.queue.sync(true)));
            join_all(Vec::from_iter(syncs)).await;
            warnings.into_iter().flatten().collect()
        }
        .boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        let closed = self.replicas.all.values().cloned().map(|replica| async move {
            replica.group.stop().await;
            // Store the highest acknowledged command index only in an orderly shutdown. This code also runs when the
            // node is killed, and a killed node must leave its files as a crash would.
            if replica.local.node.context.stage() == Stage::Stopping {
                drop(timeout(CLOSE_TIMEOUT, replica.store_acknowledged()).await);
            }
            // Ignore a timeout. The node already logs a warning if a method of the program does not return.
            drop(timeout(CLOSE_TIMEOUT, replica.close()).await);
        });
        join_all(closed.collect::<Vec<_>>()).map(drop).boxed()
    }
}

/// Hands over the leadership of one state, if this node has it. Returns a warning if that fails.
async fn hand_over(replica: &Replica) -> Option<String> {
    let cause = replica.group.hand_over().await.err()?;
    let name = &replica.local.name;
    Some(format!(
        "the leadership of state {name} was not handed over: {cause}"
    ))
}
