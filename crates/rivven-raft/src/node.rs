//! `RaftNode`: the application's handle to a running node.

pub(crate) mod append_order;
#[cfg(test)]
mod client_tests;
pub(crate) mod clients;
pub(crate) mod cut_off;
pub(crate) mod divergence;
pub(crate) mod features;
mod hooks;
pub(super) mod kv_watch;
pub(crate) mod leader_exit;
mod leader_signs;
pub(crate) mod membership;
pub(crate) mod outcomes;
pub(crate) mod propose;
pub(crate) mod quorum;
pub(crate) mod read;
mod read_index;
pub(crate) mod read_request;
mod sessions;
pub(crate) mod transfer;
mod unsynced_appends;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    marker::PhantomData,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use openraft::{async_runtime::watch::WatchReceiver, errors::RaftError};
use rivven_raft_client::submit::BatchForwarder;
use rivven_raft_client::{
    CommandObserver, InitializeError, StartError, StateMachine, TransferError, config::Timing, error::Down,
    limits::ProposalLimits, system::Levels,
};
use rivven_raft_store::{LogActivity, NodeDir};
use rivven_transport_rpc::{CallCtx, PeerStatus, Rejection, Supervisor, Transport, identity::Rights};
use rivven_types::{ClusterId, InstanceId, NodeId, PeerAddr, codes};
use tokio::sync::{Semaphore, watch};

use self::{
    append_order::AppendOrder,
    clients::{abandonment::Abandonment, departure::Departure, load::ClientLoads, reply_cache::ReplyCache},
    cut_off::CutOff,
    divergence::compare_replicas,
    leader_signs::LeaderSigns,
    membership::Driver,
    outcomes::{Outcomes, Recorder},
    read_index::ReadIndexBatchers,
    unsynced_appends::UnsyncedAppends,
};
use crate::{
    RaftStatus,
    core::{
        CoreHandle, CoreSlot,
        factory::{CoreFactory, Disk},
        supervise::supervise,
        vote_lease::VoteLease,
        write_metrics::WriteMetrics,
    },
    fabric::Fabric,
    runtime::scope::NodeScope,
    snapshots::{SnapshotState, rate::SnapshotRate},
    state::{
        applied::Shared,
        snapshot::{ReceiveSlot, Snapshots},
    },
    status::{NoLeader, RaftWatch, StatusSource, tolerance},
    types::{Member, Vote},
    wire::Ping,
};

/// Time limit for the consensus core to finish pending writes at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Time limit for connecting to the leader, after which the node looks for a leader again.
const REACH_TIMEOUT: Duration = Duration::from_millis(200);

/// A node of a Raft group, with its replica of the state machine.
///
/// Clones refer to the same node. Dropping the last clone stops the node at once; [`Self::shutdown`] stops it
/// gracefully and waits.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use rivven_raft::{Consistency, keys::KvCommand, RaftConfig, RaftNode};
///
/// // Three nodes of one process. Nothing is durable without a data directory.
/// let mut nodes = Vec::new();
/// for node_id in 1..=3 {
///     let config = RaftConfig {
///         node_id,
///         peers: (1..=3).filter(|peer| *peer != node_id).collect(),
///         election_timeout_ms: 150..300,
///         heartbeat_interval_ms: 50,
///     };
///     nodes.push(RaftNode::new(config).await?);
/// }
/// // Any node takes proposals and reads; they find the leader.
/// nodes[0].propose(KvCommand::put("greeting", "hello")).await?;
/// let read = nodes[2]
///     .read(Consistency::Linearizable, |kv| kv.get("greeting").cloned())
///     .await?;
/// assert_eq!(read.value.map(|entry| entry.value), Some("hello".into()));
/// # Ok(())
/// # }
/// ```
pub struct RaftNode<S: StateMachine> {
    handle: Handle,
    machine: PhantomData<fn() -> S>,
}

/// Reference that keeps the node running, and the rights with which it acts. Independent of the state machine's type.
#[derive(Clone)]
pub(crate) struct Handle {
    owner: Arc<Owner>,
    rights: Rights,
}

/// Stops the node when the last handle is dropped. The node's own tasks and handlers hold no `Owner`.
pub(crate) struct Owner(Arc<Inner>);

pub(crate) struct Inner {
    pub(crate) node_id: NodeId,
    core: Arc<CoreSlot>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) snapshots: Snapshots,
    pub(crate) snapshot_state: watch::Sender<SnapshotState>,
    /// Permit to hold the encoded state in memory for a backup.
    pub(crate) backup_memory: Arc<Semaphore>,
    pub(crate) transport: Transport,
    /// The process-local fabric that the node has joined; `None` if the caller provides the transport.
    pub(crate) fabric: Option<Fabric>,
    pub(crate) scope: NodeScope,
    pub(crate) source: Arc<StatusSource>,
    pub(crate) receive_slot: ReceiveSlot,
    pub(crate) append_order: AppendOrder,
    pub(crate) unsynced_appends: UnsyncedAppends,
    pub(crate) timing: Timing,
    pub(crate) leader_signs: LeaderSigns,
    pub(crate) driver: Arc<Driver>,
    /// Feature levels that this release and the application support.
    pub(crate) supported: Levels,
    /// Permit to write the base level, so that concurrent proposals share one entry.
    base_level_permit: tokio::sync::Mutex<()>,
    pub(crate) proposal_limits: ProposalLimits,
    pub(crate) client_loads: Arc<ClientLoads>,
    /// Renewals of the clients, which never wait behind their other requests.
    pub(crate) renewal_loads: ClientLoads,
    pub(crate) cut_off: Arc<CutOff>,
    pub(crate) forwarder: Arc<BatchForwarder>,
    pub(crate) reply_cache: Mutex<ReplyCache>,
    pub(crate) read_batchers: ReadIndexBatchers,
    pub(crate) writes: Recorder,
    pub(crate) reads: Recorder,
    pub(crate) write_metrics: Arc<WriteMetrics>,
    /// `None` while lease reads are off.
    pub(crate) vote_lease: Option<Arc<VoteLease>>,
    pub(crate) snapshot_rate: Arc<SnapshotRate>,
    pub(crate) abandoned: Abandonment,
    pub(crate) departure: Departure,
    /// Lock of the data directory, released once all writes to it have ended.
    dir: Mutex<Option<Arc<NodeDir>>>,
    /// True once all tasks of the node have ended.
    ended: watch::Sender<bool>,
}

/// Shortest interval at which a node repeats a read or a question to the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The node, unless it has stopped.
pub(crate) fn running(node: &Weak<Inner>) -> Result<Arc<Inner>, Rejection> {
    let node = node.upgrade().filter(|node| node.stop_reason().is_none());
    node.ok_or_else(|| Rejection::new(codes::NOT_RUNNING, "the Raft node of this process has stopped"))
}

impl<S: StateMachine> Clone for RaftNode<S> {
    fn clone(&self) -> Self {
        Self {
            handle: self.handle.clone(),
            machine: PhantomData,
        }
    }
}

impl<S: StateMachine> fmt::Debug for RaftNode<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RaftNode").field(&self.status()).finish()
    }
}

impl Owner {
    pub(crate) const fn new(inner: Arc<Inner>) -> Self {
        Self(inner)
    }

    pub(crate) const fn inner(&self) -> &Arc<Inner> {
        &self.0
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.end("the last handle was dropped");
    }
}

impl<S: StateMachine> RaftNode<S> {
    pub(crate) const fn owned(owner: Arc<Owner>, rights: Rights) -> Self {
        Self {
            handle: Handle { owner, rights },
            machine: PhantomData,
        }
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.handle.owner.0
    }

    /// Founds the group with these voters. Call it once, on one founder, or with the same voters on several.
    ///
    /// # Errors
    /// [`InitializeError::AlreadyInitialized`] if the node has a log, as after a restart. No error changes
    /// anything.
    pub async fn initialize(&self, voters: BTreeMap<NodeId, PeerAddr>) -> Result<(), InitializeError> {
        let unbound = |(node, addr)| (node, Member::unbound(addr));
        self.inner()
            .initialize(voters.into_iter().map(unbound).collect())
            .await
    }

    /// Founds the group like [`Self::initialize`] and binds each founder to its data directory, so that a node with
    /// another directory cannot take over a founder's id. After [`Self::initialize`] the leader binds each founder
    /// to the first directory that it connects with.
    ///
    /// # Errors
    /// Like [`Self::initialize`].
    pub async fn initialize_bound(
        &self,
        voters: BTreeMap<NodeId, (PeerAddr, InstanceId)>,
    ) -> Result<(), InitializeError> {
        let bound = |(node, (addr, instance))| {
            let instance = Some(instance);
            (node, Member { addr, instance })
        };
        self.inner()
            .initialize(voters.into_iter().map(bound).collect())
            .await
    }

    /// Current status of the node and its group, as this node sees it.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        self.inner().status()
    }

    /// [`RaftStatus::no_quorum`], at a cost that each request can afford.
    #[must_use]
    #[doc(hidden)]
    pub fn no_quorum(&self) -> Option<String> {
        let source = &self.inner().source;
        match source.confirmed_leader() {
            Ok(Some(_)) => None,
            Ok(None) | Err(_) => source.status().no_quorum,
        }
    }

    /// Ages of the last heartbeat or append that each other member has answered, if this node leads. Without the
    /// members that have answered none since the election. A member whose disk is slow or full may answer late or
    /// never.
    #[must_use]
    #[doc(hidden)]
    pub fn heartbeat_ages(&self) -> BTreeMap<NodeId, Duration> {
        self.inner().source.heartbeat_ages()
    }

    /// Writes of this node's log in progress, to notice a disk that does not answer. Get it anew for each look: the log
    /// is opened again after a full disk.
    #[must_use]
    #[doc(hidden)]
    pub fn log_activity(&self) -> LogActivity {
        self.inner().write_metrics.log().clone()
    }

    /// Latency and failures of the recent writes and reads through this node.
    #[must_use]
    #[doc(hidden)]
    pub fn outcomes(&self) -> Outcomes {
        let node = self.inner();
        let term = node.source.term();
        let as_leader = node.core.get().map_or(0, |core| core.pacing.flow.waiting());
        Outcomes {
            writes: node.writes.outcomes(term),
            reads: node.reads.outcomes(term),
            held_back: (as_leader + node.forwarder.held_back()) as u64,
        }
    }

    /// Slows proposals of 4 KiB and more to the pace of these `followers` while this node leads, so that bulk writers
    /// leave none of them behind. By default they go at the pace of a quorum.
    ///
    /// Committed entries wait about a second for them, so one that is dead or far behind slows bulk writers to about
    /// one proposal per second. Leave those out, and call this regularly: the node forgets it when it reopens its log.
    #[doc(hidden)]
    pub fn pace_by(&self, followers: BTreeSet<NodeId>) {
        if let Some(core) = self.inner().core.get() {
            core.pacing.await_followers(followers);
        }
    }

    /// Watches [`Self::status`]: a snapshot followed by changes ([`RaftWatch::next`]), or each new status
    /// ([`RaftWatch::changed`]).
    #[must_use]
    pub fn watch(&self) -> RaftWatch {
        RaftWatch::new(Arc::clone(&self.inner().source))
    }

    /// Waits until this node leads or follows a leader, and returns the leader's id.
    ///
    /// # Errors
    /// No leader was found within `timeout`, or the node has stopped.
    pub async fn wait_for_leader(&self, timeout: Duration) -> Result<NodeId, NoLeader> {
        let mut watch = self.watch();
        let found = tokio::time::timeout(timeout, async {
            loop {
                match self.inner().source.confirmed_leader() {
                    Ok(Some(leader)) => return Some(leader),
                    Ok(None) => drop(watch.changed().await),
                    Err(Down::DiskFull(_) | Down::Restarting(_)) => drop(watch.changed().await),
                    Err(Down::Stopped(_)) => return None,
                }
            }
        });
        found.await.ok().flatten().ok_or(NoLeader {
            node: self.inner().node_id,
            waited: timeout,
        })
    }

    /// Transfers leadership to `to` once `to` has caught up. The old leader accepts small proposals until then; those of
    /// 4 KiB and more, and all that are made during the transfer, wait for the new leader. If `to` does not catch up within 5 s, the old leader
    /// stays.
    ///
    /// # Errors
    /// `to` cannot lead, no leader could be asked, or `to` did not take over in time.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), TransferError> {
        self.inner().transfer_to(to).await
    }

    /// Reports the commands of clients and operators, and the changes that this node makes as the leader, to `observer`
    /// from then on. Only the first call has an effect.
    #[doc(hidden)]
    pub fn observe_commands(&self, observer: Arc<dyn CommandObserver>) {
        let _ = self.inner().driver.observer.set(observer);
    }

    /// Stops the node gracefully: the core finishes its writes, then all tasks end. Idempotent.
    ///
    /// After the shutdown of a leader the group has no leader for an election timeout; transfer leadership first.
    /// With lease reads, a follower waits until the lease that it granted last has expired.
    pub async fn shutdown(&self) {
        self.inner().shutdown().await;
    }

    /// Stops the node at once, as a crash would. For simulation.
    ///
    /// Returns when all tasks have ended, so that the data directory can be opened again.
    pub async fn kill(&self) {
        self.inner().kill("it was killed").await;
    }
}

impl Inner {
    /// Starts the node's first core and its supervisor.
    pub(crate) async fn start(factory: CoreFactory, fabric: Option<Fabric>) -> Result<Arc<Self>, StartError> {
        let core = factory.start().await?;
        let metrics = core.raft.metrics();
        let limits = (factory.min_failover_time(), tolerance(factory.timing.lease()));
        let source = StatusSource::new(metrics, factory.snapshot_state.subscribe(), limits);
        source.set_refilling(core.raft.refill().is_active());
        let source = Arc::new(source);
        let slot = Arc::new(CoreSlot::new(core.raft.clone()));
        let node = Self {
            node_id: factory.node_id,
            core: Arc::clone(&slot),
            shared: Arc::clone(&factory.shared),
            snapshots: factory.snapshots.clone(),
            snapshot_state: factory.snapshot_state.clone(),
            backup_memory: Arc::new(Semaphore::new(1)),
            transport: factory.transport.clone(),
            fabric,
            scope: factory.scope.clone(),
            source: Arc::clone(&source),
            receive_slot: ReceiveSlot::default(),
            append_order: AppendOrder::default(),
            unsynced_appends: UnsyncedAppends::default(),
            timing: factory.timing,
            leader_signs: LeaderSigns::default(),
            driver: Driver::start(&factory, &slot, &source),
            supported: factory
                .shared
                .read_system(|system| system.features.supported().clone())
                .await,
            base_level_permit: tokio::sync::Mutex::default(),
            proposal_limits: ProposalLimits::default(),
            client_loads: Arc::default(),
            renewal_loads: ClientLoads::default(),
            cut_off: Arc::new(CutOff::new(Arc::clone(&source))),
            forwarder: Arc::new(BatchForwarder::new(
                factory.transport.clone(),
                factory.scope.group().clone(),
            )),
            reply_cache: Mutex::default(),
            read_batchers: ReadIndexBatchers::default(),
            writes: Recorder::default(),
            reads: Recorder::default(),
            write_metrics: Arc::clone(&factory.write_metrics),
            vote_lease: factory.vote_lease.clone(),
            snapshot_rate: Arc::clone(&factory.snapshot_rate),
            abandoned: Abandonment::new(factory.node_id),
            departure: Departure::default(),
            dir: Mutex::new(match &factory.disk {
                Disk::Dir { log, .. } => Some(Arc::clone(&log.dir)),
                Disk::Memory(_) => None,
            }),
            ended: watch::Sender::new(false),
        };
        let group = factory.scope.group().clone();
        let compare = compare_replicas(
            factory.node_id,
            Arc::clone(&factory.shared),
            factory.transport.clone(),
            Arc::clone(&source),
        );
        group.spawn_essential("raft-divergence", compare);
        let shared = Arc::clone(&factory.shared);
        let tasks = group.clone();
        group.spawn_loop("raft-readers", async move { shared.readers.expire(&tasks).await });
        group.spawn_essential("raft-restarts", supervise(factory, slot, source, core));
        let node = Arc::new(node);
        group.spawn(Self::end_at_failure(
            Arc::downgrade(&node),
            group.supervisor().clone(),
        ));
        Ok(node)
    }

    /// Stops the node once an essential task has failed, so that it does not lead without it.
    async fn end_at_failure(node: Weak<Self>, supervisor: Supervisor) {
        let failure = supervisor.failed().await;
        if let Some(node) = node.upgrade() {
            node.end(&failure.to_string());
            tracing::error!(node_id = node.node_id, %failure, "the Raft node has stopped; restart it");
        }
    }

    /// Handle of the consensus core, or the reason why no leader is known at present.
    pub(crate) fn raft(&self) -> Result<CoreHandle, Down> {
        if let Some(down) = self.source.down() {
            return Err(down);
        }
        // No core is set for a moment between the end of one and the start of the next.
        let none = || Down::Restarting("the consensus core is being replaced".into());
        self.core.get().ok_or_else(none)
    }

    /// Reason why the node has stopped; `None` while it runs.
    pub(crate) fn stop_reason(&self) -> Option<String> {
        self.source.stop_reason()
    }

    pub(crate) fn status(&self) -> RaftStatus {
        let mut status = self.source.status();
        // The core updates its own value only after the next turn of its loop.
        status.applied_index = self.shared.applied_index().max(status.applied_index);
        status
    }

    /// Cluster that the snapshots of this node name.
    pub(crate) fn cluster(&self) -> ClusterId {
        let dir = self.dir.lock().unwrap_or_else(PoisonError::into_inner);
        dir.as_ref()
            .map_or(self.transport.local().cluster, |dir| dir.cluster())
    }

    /// Leader that this node knows, or the reason why it has no core to ask.
    pub(crate) fn leader(&self) -> Result<Option<NodeId>, Down> {
        self.source.leader()
    }

    /// Replies that their proposers still have to fetch.
    pub(crate) fn reply_cache(&self) -> MutexGuard<'_, ReplyCache> {
        // No critical section can leave the value inconsistent.
        self.reply_cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn current_vote(&self) -> Vote {
        self.source.metrics().borrow_watched().vote
    }

    pub(crate) fn initialize(
        &self,
        voters: BTreeMap<NodeId, Member>,
    ) -> BoxFuture<'_, Result<(), InitializeError>> {
        async move {
            let founders: Vec<NodeId> = voters.keys().copied().collect();
            let raft = self.raft().map_err(|down| InitializeError::Stopped {
                cause: down.to_string(),
            })?;
            // An emptied log belongs to a group that exists.
            if raft.refill().is_active() {
                return Err(InitializeError::AlreadyInitialized);
            }
            let initialized = raft.call(|raft| async move { raft.initialize(voters).await });
            initialized.await.map_err(|error| match error {
                RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_)) => {
                    InitializeError::AlreadyInitialized
                }
                RaftError::APIError(openraft::errors::InitializeError::NotInMembers(_)) => {
                    InitializeError::NotAFounder {
                        node: self.node_id,
                        founders,
                    }
                }
                other => InitializeError::Stopped {
                    cause: other.to_string(),
                },
            })
        }
        .boxed()
    }

    /// Connects to `leader` first, so that the next call does not wait for a connection to a dead node while
    /// another node takes over.
    pub(crate) async fn reach(&self, leader: NodeId) -> Result<(), String> {
        if self.transport.status(leader) == PeerStatus::Up {
            return Ok(());
        }
        let ctx = CallCtx::timeout(REACH_TIMEOUT);
        let reached = self.transport.call::<Ping>(leader, &(), ctx).await;
        reached.map_err(|error| format!("node {leader}: {error}"))
    }

    /// Stops all tasks at once.
    fn end(&self, reason: &str) {
        self.source.stop(reason.to_owned());
        self.scope.group().abort();
        if self.fabric.is_some() {
            // Leaving a process-local network does not block, and frees the node id at once.
            let _ = self.transport.shutdown(Duration::ZERO).now_or_never();
        }
        let dir = self.dir.lock().unwrap_or_else(PoisonError::into_inner).take();
        if *self.ended.borrow() {
            return;
        }
        // The lock on the data directory is released last: disk operations cannot be cancelled, and no other
        // process may write there while they run.
        let group = self.scope.group().clone();
        let ended = self.ended.clone();
        let receive_slot = Arc::clone(&self.receive_slot);
        let core = Arc::clone(&self.core);
        let release = async move {
            core.set(None);
            while !group.join(SHUTDOWN_GRACE).await {
                tracing::warn!("a stopped node still waits for disk operations to end");
            }
            *receive_slot.lock().await = None;
            drop(dir);
            ended.send_replace(true);
        };
        drop(self.scope.group().sibling().spawn(release));
    }

    fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move {
            let reason = "it was shut down";
            let raft = self.raft();
            self.scope.silence_library();
            self.source.stop(reason.into());
            if let Ok(raft) = raft {
                raft.end().await;
                // The next start may have a shorter lease, or none, and would not wait for the one granted last.
                if let Some(vote_lease) = &self.vote_lease {
                    tokio::time::sleep_until(self.leader_signs.heard() + vote_lease.duration()).await;
                }
            }
            self.kill(reason).await;
        }
        .boxed()
    }

    fn kill<'a>(&'a self, reason: &'a str) -> BoxFuture<'a, ()> {
        async move {
            let mut ended = self.ended.subscribe();
            self.end(reason);
            let ended = tokio::time::timeout(SHUTDOWN_GRACE, ended.wait_for(|ended| *ended)).await;
            if ended.is_err() {
                tracing::warn!(
                    node_id = self.node_id,
                    "some tasks have not ended yet; the data directory stays locked until they have"
                );
            }
        }
        .boxed()
    }
}
