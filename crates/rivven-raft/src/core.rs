//! Handle of a node's consensus core. A core ends with the first error of its store; the node continues with a new
//! one.

pub(crate) mod adapter;
pub(crate) mod commit_floor;
mod detach_on_drop;
pub(crate) mod elections;
pub(crate) mod factory;
pub(crate) mod give_way;
pub(crate) mod hand_over;
mod heartbeats;
pub(crate) mod later_commit;
pub(crate) mod leader_lease;
mod log_clock;
pub(crate) mod log_disk;
pub(crate) mod log_upkeep;
pub(crate) mod network;
pub(crate) mod node_log;
pub(crate) mod pacing;
mod prefetch;
pub(crate) mod refill;
mod rounds;
pub(crate) mod snapshot_repair;
pub(crate) mod snapshot_schedule;
pub(crate) mod supervise;
mod sync_time;
#[cfg(test)]
mod tests;
pub(crate) mod tick;
pub(crate) mod vote_lease;
pub(crate) mod write_metrics;

use std::{
    future::Future,
    ops::Deref,
    panic::AssertUnwindSafe,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use futures_util::FutureExt as _;
use openraft::{
    Raft,
    async_runtime::watch::{Watch as _, WatchReceiver, WatchSender as _},
    errors::{Fatal, RaftError},
    type_config::alias::WatchReceiverOf,
};
use openraft_rt_tokio::TokioWatch;
use rivven_raft_store::LogMonitor;
use rivven_transport_rpc::TaskGroup;
use tokio::{sync::Semaphore, task::coop::unconstrained};

use crate::{
    core::{
        adapter::{FaultCell, StateMachineAdapter},
        detach_on_drop::DetachOnDrop,
        network::demand::Demands,
        pacing::Pacing,
        refill::{LogEnd, Refill},
        rounds::Rounds,
    },
    runtime::scope::NodeScope,
    state::snapshot::SnapshotData,
    types::{LogId, RaftMetrics, RaftServerMetrics, ServerWatch, Snapshot, TypeConfig, Vote},
};

/// Time limit for a core to finish its work when it is stopped.
pub(crate) const END_GRACE: Duration = Duration::from_secs(5);

/// Maximum number of calls in progress in a core. The callers limit the calls that they wait for to far fewer; the rest
/// allows for calls whose callers gave up while the core was blocked by a stalled disk. Beyond the limit callers wait.
const MAX_CALLS: usize = 1 << 18;

/// Handle of the consensus library.
pub(crate) type RaftHandle = Raft<TypeConfig, StateMachineAdapter>;

/// Handle of a core. Clones refer to the same core. Each request takes one, so a clone is a single pointer.
#[derive(Clone)]
pub(crate) struct CoreHandle(Arc<CoreParts>);

impl Deref for CoreHandle {
    type Target = CoreParts;

    fn deref(&self) -> &CoreParts {
        &self.0
    }
}

/// Target of a [`CoreHandle`].
pub(crate) struct CoreParts {
    raft: RaftHandle,
    scope: NodeScope,
    calls: Arc<Semaphore>,
    refill: Refill,
    pub(crate) pacing: Arc<Pacing>,
    pub(crate) rounds: Rounds,
    pub(crate) demands: Arc<Demands>,
    servers: ServerWatch,
}

impl CoreHandle {
    /// Creates a handle. Calls run in `scope`, which must be that of the node, because it outlives every core.
    pub(crate) fn new(raft: RaftHandle, scope: NodeScope, refill: Refill, demands: Arc<Demands>) -> Self {
        let calls = Arc::new(Semaphore::new(MAX_CALLS));
        Self(Arc::new(CoreParts {
            pacing: Pacing::new(raft.metrics(), scope.group().clone()),
            rounds: Rounds::start(raft.clone(), &scope),
            servers: watch_servers(&raft, scope.group()),
            raft,
            scope,
            calls,
            refill,
            demands,
        }))
    }

    /// Runs a call to the core in the caller's task. If the future is dropped, a task of the node runs the call to its
    /// end.
    pub(crate) async fn call<T, E, F>(&self, call: impl FnOnce(RaftHandle) -> F) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<Fatal<TypeConfig>> + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        // The semaphore is never closed; if it were, one call would run without a permit.
        let permit = Arc::clone(&self.calls).acquire_owned().await;
        if self.scope.group().is_aborted() {
            return Err(Fatal::Stopped.into());
        }
        let scope = self.scope.clone();
        let call = call(self.raft.clone());
        let running = Box::pin(async move {
            let _permit = permit;
            // The first poll must reach the core's queue even if the task has used up its budget: appends keep their
            // order by that.
            let call = unconstrained(scope.run(call));
            let answer = AssertUnwindSafe(call).catch_unwind().await;
            answer.unwrap_or_else(|_panic| Err(Fatal::Panicked.into()))
        });
        DetachOnDrop::new(running, self.scope.group()).await
    }

    /// Watch of the core's metrics.
    pub(crate) fn metrics(&self) -> WatchReceiverOf<TypeConfig, RaftMetrics> {
        self.raft.metrics()
    }

    /// Watch of the leader and the members only.
    pub(crate) fn server_metrics(&self) -> ServerWatch {
        self.servers.clone()
    }

    /// Brings this node up to a snapshot from the leader with `vote`. Returns the vote of this node.
    pub(crate) async fn install_snapshot(
        &self,
        vote: Vote,
        snapshot: Snapshot<SnapshotData>,
    ) -> Result<Vote, RaftError<TypeConfig>> {
        self.call(move |raft| async move { Ok(raft.install_full_snapshot(vote, snapshot).await?.vote) })
            .await
    }

    /// Enables or disables elections that the core starts when it hears of no leader. During a refill they stay off.
    pub(crate) fn set_elections_enabled(&self, enabled: bool) {
        self.refill
            .want_elections(enabled, |now| self.raft.runtime_config().elect(now));
    }

    /// Refill of the core's log; not active if the log is complete.
    pub(crate) fn refill(&self) -> &Refill {
        &self.refill
    }

    /// End of the core's log; `None` if it is empty.
    pub(crate) async fn log_end(&self) -> Result<Option<LogEnd>, Fatal<TypeConfig>> {
        self.call(|raft| async move { raft.with_raft_state(LogEnd::of).await })
            .await
    }

    /// Sets the [committed entry](commit_floor) that the log lacks, or that there is none.
    pub(crate) fn set_lacked(&self, lacked: Option<LogId>) {
        self.refill
            .set_lacked(lacked, |now| self.raft.runtime_config().elect(now));
    }

    pub(crate) fn end_refill(&self) {
        self.refill.end(|now| self.raft.runtime_config().elect(now));
    }

    /// Last entry that is durable and known to match the log of a leader.
    pub(crate) fn last_synced(&self) -> Option<LogId> {
        self.raft.watch_log_progress().get()?.last_log_id
    }

    /// Stops the core, and waits for it for at most [`END_GRACE`].
    pub(crate) async fn end(&self) {
        let ended = self.call(|raft| async move {
            let _joined = raft.shutdown().await;
            Ok::<(), Fatal<TypeConfig>>(())
        });
        if tokio::time::timeout(END_GRACE, ended).await.is_err() {
            tracing::warn!("the core did not stop in time");
        }
    }
}

/// Watch that changes only with the vote, the role, the leader and the members.
///
/// The core's own watch also has the time of the leader's last message, so each append would wake all its receivers.
fn watch_servers(raft: &RaftHandle, group: &TaskGroup) -> ServerWatch {
    let read = |watch: &mut ServerWatch| RaftServerMetrics {
        last_leader_contact: None,
        ..watch.borrow_and_update().clone()
    };
    let mut all = raft.server_metrics();
    let (sender, receiver) = TokioWatch::channel(read(&mut all));
    drop(group.spawn_essential("raft-server-metrics", async move {
        while all.changed().await.is_ok() {
            sender.send_if_different(read(&mut all));
        }
    }));
    receiver
}

/// A running core with its tasks and monitors.
pub(crate) struct Core {
    pub(crate) raft: CoreHandle,
    pub(crate) group: TaskGroup,
    /// Reports why the log has stopped; `None` for a log in memory.
    pub(crate) log: Option<LogMonitor<TypeConfig>>,
    /// Reports why the state machine has failed.
    pub(crate) fault: FaultCell,
}

impl Core {
    /// Stops the core and its tasks. Afterwards its log is closed and can be opened again.
    pub(crate) async fn end(self) {
        self.raft.end().await;
        self.group.abort();
        if !self.group.join(END_GRACE).await {
            tracing::warn!("some tasks of a core did not end in time");
        }
    }

    /// Error with which the core has ended.
    pub(crate) fn final_error(&self) -> String {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let fatal = metrics.running_state.as_ref().err();
        fatal.map_or_else(
            || "the consensus core ended without an error".to_owned(),
            ToString::to_string,
        )
    }
}

/// The node's current core, if it has one.
pub(crate) struct CoreSlot(RwLock<Option<CoreHandle>>);

impl CoreSlot {
    pub(crate) const fn new(raft: CoreHandle) -> Self {
        Self(RwLock::new(Some(raft)))
    }

    pub(crate) fn get(&self) -> Option<CoreHandle> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, raft: Option<CoreHandle>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = raft;
    }
}
