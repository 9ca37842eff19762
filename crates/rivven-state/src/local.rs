//! [`Local`]: the parts that the Raft group and the replica of one state share on a node.

mod acknowledged;
mod clock;
mod effects;
mod free_space;
mod schedule;
pub(crate) mod upgrade;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rivven_cluster::{NodeId, disk, transport::CallCtx};
use rivven_cluster_metadata::states::StateRecord;
use rivven_cluster_runtime::bootstrap::HostParts;
use tokio::{sync::watch, time::Instant};

pub(crate) use self::clock::Clock;
use self::{acknowledged::Acknowledged, effects::Effects, free_space::FreeSpace};
use crate::{
    queue::Queue,
    wire::{AskOrigin, AskReport, DataOrigin, Report, ReportRequest},
};

/// Name of the directory that holds one subdirectory for each state. It lies inside the node's data directory.
pub(crate) const STATES_DIR: &str = "states";

/// A replica counts as lagging if a command waits in its queue for this long.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(3);

/// Interval of the periodic checks while a state is idle. These checks send no messages.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a request for the report of another node.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Status reports about one state, by node. A node has no entry if it has not answered, or if its program does not
/// include this state.
pub(crate) type Reports = BTreeMap<NodeId, Report>;

/// Whether a request for a node's report also asks that node to check the leader of its Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderCheck {
    Request,
    Skip,
}

/// Current activity of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The replica loads its data.
    #[default]
    Opening,
    /// After a failure, the replica has reopened its last durable data, and looks for the command that caused the
    /// failure.
    Searching,
    Applying,
    /// The replica needs a full copy of the data (an image) from another replica, for this reason.
    Refilling(String),
    Stopped {
        cause: String,
        /// Index of the command that the replica cannot apply.
        index: Option<u64>,
        /// Whether another replica is still working. If a command has failed here, that replica must have applied the
        /// command.
        is_alone: bool,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) generation: u64,
    pub(crate) phase: Phase,
    /// Index of the last applied command.
    pub(crate) index: u64,
}

impl Progress {
    /// Whether the replica is applying commands, and these come from the Raft group with the number `generation`.
    pub(crate) fn is_applying(&self, generation: u64) -> bool {
        self.generation == generation && self.phase == Phase::Applying
    }
}

/// Parts that all states of a node share.
#[derive(Clone)]
pub(crate) struct Common {
    pub(crate) node: Arc<HostParts>,
    pub(crate) clock: Arc<Clock>,
    /// Number of states on the node.
    pub(crate) states: usize,
}

pub(crate) struct Local {
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    /// Version of the program.
    pub(crate) version: u32,
    pub(crate) node: Arc<HostParts>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) progress: watch::Sender<Progress>,
    /// Number (generation) of the Raft group that this process must create for the state; 0 if there is none. The
    /// cluster chooses one node to create each group. This field is set once the cluster has chosen this process.
    pub(crate) claimed: watch::Sender<u64>,
    pub(crate) acknowledged: Acknowledged,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) effects: Effects,
    /// Time at which the node has started.
    pub(crate) started: Instant,
}

impl Local {
    /// Runs `transfer`, which moves the leadership to the node `to`, once the running effects have ended.
    pub(crate) async fn after_effects<T>(&self, to: NodeId, transfer: impl Future<Output = T>) -> T {
        self.effects
            .hand_over(&self.node.context, &self.name, to, transfer)
            .await
    }

    pub(crate) fn new(name: String, version: u32, common: Common) -> Self {
        let Common { node, clock, states } = common;
        let dir = node.context.config.data_dir.join(STATES_DIR).join(&name);
        Self {
            acknowledged: Acknowledged::new(dir.clone(), node.context.local.clone()),
            free_space: FreeSpace::new(&node.context.config.data_dir, node.context.disk_reserve()),
            effects: Effects::default(),
            started: Instant::now(),
            dir,
            name,
            version,
            clock,
            queue: Arc::new(Queue::new(node.router.admission().clone(), states)),
            node,
            progress: watch::Sender::default(),
            claimed: watch::Sender::default(),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.node.context.local.node
    }

    /// The cluster's record of this state, as of the last entry of the cluster's log that this node has applied.
    pub(crate) fn record(&self) -> Option<StateRecord> {
        self.node.published.states().records.get(&self.name).cloned()
    }

    /// Calls `look` with the cluster's record of this state after each change, until `look` returns `Some`.
    pub(crate) async fn await_record<T>(&self, look: impl Fn(Option<&StateRecord>) -> Option<T>) -> T {
        let mut list = self.node.published.subscribe_states();
        loop {
            if let Some(found) = look(list.borrow_and_update().records.get(&self.name)) {
                return found;
            }
            if list.changed().await.is_err() {
                return pending().await;
            }
        }
    }

    /// Waits until the cluster has chosen a node to start the state's Raft group. Returns the cluster's metadata of the
    /// state.
    pub(crate) async fn begun(&self) -> StateRecord {
        self.await_record(|record| record.filter(|record| record.founder.is_some()).cloned())
            .await
    }

    /// Waits until the state no longer uses the Raft group with the number `generation`.
    pub(crate) async fn replaced(&self, generation: u64) {
        let is_same = |record: &StateRecord| record.generation == generation && record.founder.is_some();
        self.await_record(|record| (!record.is_some_and(is_same)).then_some(()))
            .await;
    }

    /// Whether the replica is applying commands from the Raft group `generation`, and is not lagging.
    pub(crate) fn serves(&self, generation: u64) -> bool {
        let progress = self.progress.borrow();
        progress.is_applying(generation) && self.queue.delay() < MAX_DELAY
    }

    /// Leader of the cluster's own Raft group.
    pub(crate) fn controller(&self) -> Option<NodeId> {
        self.node.raft.get()?.watch().leadership().leader
    }

    /// Asks `node` for its status report about this state. Returns `None` if the node does not answer, or if its
    /// program does not include this state.
    pub(crate) async fn ask(&self, node: NodeId, leader_check: LeaderCheck) -> Option<(NodeId, Report)> {
        let context = &self.node.context;
        let ctx = CallCtx::timeout(REPORT_TIMEOUT + context.round_trip(node) * 4);
        let request = ReportRequest {
            name: self.name.clone(),
            checks_leader: leader_check == LeaderCheck::Request,
        };
        let report = context.transport.call::<AskReport>(node, &request, ctx).await;
        Some((node, report.ok()??))
    }

    /// Asks `node` for two facts about its data: the node from which the data was copied, if any, and the last hash
    /// that was computed for an upgrade.
    pub(crate) async fn ask_origin(&self, node: NodeId) -> Option<DataOrigin> {
        let context = &self.node.context;
        let ctx = CallCtx::timeout(REPORT_TIMEOUT + context.round_trip(node) * 4);
        let origin = context.transport.call::<AskOrigin>(node, &self.name, ctx).await;
        origin.ok().flatten()
    }

    /// Whether this program has a newer version of the state than the one that the cluster uses.
    pub(crate) fn is_upgrading(&self) -> bool {
        self.record().is_some_and(|record| record.version < self.version)
    }

    /// Members that must have equal data before the version of this program comes into use. These are all members whose
    /// replica has not stopped. Returns `None` if any member has not reported, or runs another version.
    pub(crate) fn upgrading_members(&self, reports: &Reports) -> Option<BTreeSet<NodeId>> {
        upgrade::members_to_align(self.members(), self.version, reports)
    }

    /// Whether all `members` had the same data when their replicas were last compared. An upgrade requires equal data.
    pub(crate) async fn are_aligned(&self, members: &BTreeSet<NodeId>) -> bool {
        if members.len() <= 1 {
            return true;
        }
        let origins = join_all(members.iter().map(|node| self.ask_origin(*node))).await;
        upgrade::are_all_aligned(&origins)
    }

    /// Members of the cluster.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let members = self.node.raft.get().map(|raft| raft.members().nodes);
        members.unwrap_or_default().into_keys().collect()
    }

    /// Asks all members of the cluster for their reports, including this node. Skips members that gossip considers
    /// down.
    pub(crate) async fn ask_all(&self) -> Reports {
        let asked = self
            .members()
            .into_iter()
            .filter(|node| !self.is_down(*node))
            .map(|node| self.ask(node, LeaderCheck::Skip));
        FuturesUnordered::from_iter(asked)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    /// Whether gossip considers `node` down.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        let member = self.node.context.swim.member(node);
        node != self.me() && member.is_some_and(|member| !member.state.is_live())
    }

    /// Runs `work` on a thread where blocking is allowed.
    pub(crate) async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        match self.node.tasks.blocking(work).await {
            Ok(result) => result,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The task was cancelled, because the runtime is shutting down.
            Err(_) => pending().await,
        }
    }
}

/// Removes a directory with its content, if it exists. Blocks.
pub(crate) fn remove_tree(dir: &Path) -> io::Result<()> {
    if !disk::exists(dir)? {
        return Ok(());
    }
    if !disk::is_simulated(dir) {
        return std::fs::remove_dir_all(dir);
    }
    for path in disk::names(dir)?.into_iter().map(|name| dir.join(name)) {
        if disk::is_dir(&path) {
            remove_tree(&path)?
        } else {
            disk::remove(&path)?
        }
    }
    disk::remove_dir(dir)
}
