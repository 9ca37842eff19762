//! [`Host`]: the service that runs the states of a node.

mod calls;
mod redirect;
mod relay;
mod replicas;
mod report;
mod watches;

use std::{
    fmt, mem,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use futures_util::{
    FutureExt as _,
    future::{BoxFuture, join_all},
};
use rivven_cluster::{
    WeakCluster,
    calls::Requester,
    raft::internal::SnapshotRate,
    services::{BackupPart, FindingKind, Service, ServiceBudget, ServiceNode, ServiceReport},
};
use rivven_cluster_runtime::{bootstrap::HostParts, status::Stage};
use rivven_types::internal::lock;
use tokio::time::timeout;

use self::{redirect::Redirect, replicas::Replicas, watches::Watches};
use crate::{
    findings::FINDINGS,
    local::{Clock, Common},
    replica::{Declared, OwnReplicas, Replica},
};

/// Timeouts at shutdown: `SYNC_TIMEOUT` for the program to sync a state, and `CLOSE_TIMEOUT` for it to close the state.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for each of two steps of a shutdown: handing over the leadership of all states, and closing all states.
const STOP_TIME: Duration = Duration::from_mins(1);

pub(crate) struct Host {
    /// States of the program, until the service starts them.
    declared: Mutex<Vec<Declared>>,
    replicas: OnceLock<Arc<Replicas>>,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.replicas().map(|replica| &replica.local.name);
        f.debug_set().entries(names).finish()
    }
}

impl Host {
    pub(crate) const fn new(states: Vec<Declared>) -> Self {
        Self {
            declared: Mutex::new(states),
            replicas: OnceLock::new(),
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Arc<Replica>> {
        self.replicas
            .get()
            .map(|replicas| replicas.all.values())
            .unwrap_or_default()
    }

    fn start_replicas(node: HostParts, states: Vec<Declared>) -> Arc<Replicas> {
        let pace = Arc::new(SnapshotRate::new(node.context.config.max_snapshot_rate));
        let node = Arc::new(node);
        let common = Common {
            clock: Clock::new(&node),
            node: Arc::clone(&node),
            states: states.len(),
        };
        let start = |state: Declared| (state.name.clone(), Replica::start(state, common.clone(), &pace));
        let replicas = Arc::new(Replicas {
            all: states.into_iter().map(start).collect(),
            node: Arc::clone(&node),
            watches: Watches::default(),
            redirect: Redirect::default(),
        });
        let weak = Arc::downgrade(&replicas);
        calls::register(&node.router, &weak);
        let raft = Arc::clone(&node.raft);
        let is_needed = move |member| weak.upgrade().is_some_and(|replicas| replicas.needs(member));
        node.tasks
            .spawn(async move { raft.started().await.delay_removals(Box::new(is_needed)) });
        replicas
    }
}

impl Service for Host {
    fn name(&self) -> &str {
        "rivven-state"
    }

    fn finding_kinds(&self) -> &'static [FindingKind] {
        FINDINGS
    }

    fn is_required(&self) -> bool {
        true
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.stop_time = STOP_TIME;
        // This service runs the program's code only on blocking threads, so its own methods never block.
        budget.never_blocks = true;
        budget
    }

    fn start_on(self: Arc<Self>, node: &ServiceNode) -> Result<(), String> {
        let cluster = WeakCluster::from(node).upgrade().ok_or("the node has stopped")?;
        let states = mem::take(&mut *lock(&self.declared));
        let names = states.iter().map(|state| state.name.clone()).collect();
        let parts = cluster.host_states(names);
        let replicas = self.replicas.get_or_init(|| Self::start_replicas(parts, states));
        let all = replicas.all.iter();
        let own = all.map(|(name, replica)| (name.clone(), Arc::downgrade(replica)));
        Requester::from(&cluster).share(Arc::new(OwnReplicas(own.collect())));
        Ok(())
    }

    fn report(&self) -> ServiceReport {
        report::of(self.replicas())
    }

    fn backup(&self, is_stale: bool) -> BoxFuture<'_, Result<Vec<BackupPart>, String>> {
        async move {
            let mut parts = Vec::new();
            for replica in self.replicas() {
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
            let warnings = join_all(Vec::from_iter(self.replicas().map(|replica| hand_over(replica)))).await;
            if let Some(replicas) = self.replicas.get() {
                replicas.redirect.begin().await;
            }
            // Without this sync, a replica would have to replay the latest commands after the restart.
            let syncs = self
                .replicas()
                .map(|replica| timeout(SYNC_TIMEOUT, replica.local.queue.sync(true)));
            join_all(Vec::from_iter(syncs)).await;
            warnings.into_iter().flatten().collect()
        }
        .boxed()
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        let closed = self.replicas().cloned().map(|replica| async move {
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
