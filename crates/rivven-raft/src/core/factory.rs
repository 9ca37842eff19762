//! Starts the consensus core: opens the log, restores the state and connects both.

mod restore;

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use openraft::{
    Config, Raft, RaftLogReader, SnapshotPolicy, async_runtime::watch::WatchReceiver as _,
    storage::RaftLogStorage,
};
use rivven_raft_client::{StartError, config::Timing, system::membership::Policy};
use rivven_raft_store::{LogMonitor, MemLogStore, SnapshotStore, StoreError};
use rivven_transport_rpc::Transport;
use rivven_types::{Explain as _, Explanation, NodeId, codes};
use tokio::{sync::watch, time::Instant};

use crate::{
    core::{
        Core, CoreHandle, END_GRACE,
        adapter::{AppliedPosition, FaultCell, StateMachineAdapter, VERIFICATION_INTERVAL},
        elections::pace_elections,
        give_way::{Silence, give_way},
        heartbeats::Heartbeats,
        log_disk::LogDisk,
        log_upkeep::LogUpkeep,
        network::{PeerFactory, demand::Demands},
        node_log::{NodeLog, Store},
        prefetch::ApplyReader,
        refill::Refill,
        snapshot_schedule::maintain_snapshots,
        tick::propose_ticks,
        vote_lease::VoteLease,
        write_metrics::{WriteMetrics, report_lag},
    },
    runtime::scope::NodeScope,
    snapshots::{SnapshotRule, SnapshotState, rate::SnapshotRate},
    state::{applied::Shared, snapshot::Snapshots},
    status::StatusSource,
    types::{TypeConfig, codec::LogCodec},
};

/// Maximum number of entries read for one request to a follower. Enough small ones to fill a long link; their total
/// size is limited by the log's reader and by the link.
const MAX_PAYLOAD_ENTRIES: u64 = 2_048;

/// Delays between attempts to reach a peer. Short, so that a peer that returns is used soon; the transport itself
/// backs off between connection attempts.
const BACKOFF: &str = "10ms 20ms ..200ms";

/// Settings of the consensus core.
pub(crate) struct CoreConfig {
    pub(crate) cluster_name: String,
    pub(crate) timing: Timing,
    pub(crate) snapshots: SnapshotRule,
    pub(crate) lease_reads: bool,
}

impl CoreConfig {
    pub(crate) fn build(self) -> Result<Arc<Config>, StartError> {
        let snapshot_policy = match self.snapshots {
            SnapshotRule::Entries(entries) => SnapshotPolicy::LogsSinceLast(entries),
            // `maintain_snapshots` decides.
            SnapshotRule::Growth { .. } => SnapshotPolicy::Never,
        };
        let config = Config {
            cluster_name: self.cluster_name,
            heartbeat_interval: self.timing.heartbeat_ms,
            election_timeout_min: self.timing.election_min_ms,
            election_timeout_max: self.timing.election_max_ms,
            max_payload_entries: MAX_PAYLOAD_ENTRIES,
            snapshot_policy,
            // `maintain_snapshots` purges the log.
            max_in_snapshot_log_to_keep: u64::MAX,
            // After a restart, a restored leader would answer reads from a state older than its acknowledged
            // writes.
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            // With lease reads, `pace_elections` enables elections once earlier leases have expired.
            enable_elect: !self.lease_reads,
            // A node without a disk restarts empty, and a damaged log is refilled: both receive entries again.
            allow_log_reversion: Some(true),
            backoff: Some(BACKOFF.to_owned()),
            // `Heartbeats` sends the heartbeats.
            enable_tick: false,
            ..Config::default()
        };
        config.validate().map(Arc::new).map_err(|error| StartError::Core {
            cause: error.to_string(),
        })
    }
}

/// Storage of a node's log and snapshots.
pub(crate) enum Disk {
    /// In memory: survives the core, but not the process.
    Memory(MemLogStore<TypeConfig>),
    /// In the data directory.
    Dir {
        log: LogDisk,
        snapshots: SnapshotStore<TypeConfig, LogCodec>,
    },
}

/// Factory of a node's cores. One core runs at a time.
pub(crate) struct CoreFactory {
    pub(crate) node_id: NodeId,
    pub(crate) config: Arc<Config>,
    pub(crate) timing: Timing,
    /// Nodes that may have a snapshot for this node.
    pub(crate) peers: BTreeSet<NodeId>,
    pub(crate) transport: Transport,
    pub(crate) shared: Arc<Shared>,
    pub(crate) snapshots: Snapshots,
    pub(crate) snapshot_state: watch::Sender<SnapshotState>,
    pub(crate) scope: NodeScope,
    pub(crate) disk: Disk,
    pub(crate) write_metrics: Arc<WriteMetrics>,
    /// `None` while lease reads are off.
    pub(crate) vote_lease: Option<Arc<VoteLease>>,
    pub(crate) policy: Policy,
    pub(crate) snapshot_rate: Arc<SnapshotRate>,
}

impl CoreFactory {
    /// Shortest time in which the other nodes can replace a leader that they do not hear: a lease and an election
    /// timeout.
    pub(crate) fn min_failover_time(&self) -> Duration {
        let config = &self.config;
        Duration::from_millis(
            config
                .election_timeout_min
                .saturating_add(config.election_timeout_max),
        )
    }

    /// Opens the log and starts a core with it. A damaged log is salvaged first, if other voters can refill it.
    ///
    /// # Errors
    /// [`StartError::Storage`] with code `disk-full` can be retried once the disk has space.
    pub(crate) async fn start(&self) -> Result<Core, StartError> {
        match self.start_once().await {
            Err(error) if store_error(&error).is_some_and(StoreError::is_damage) => {
                self.start_salvaged(error).await
            }
            started => started,
        }
    }

    /// Salvages a log with this `damage` and starts a core with it. Returns the damage if no refill is possible.
    pub(crate) async fn start_salvaged(&self, damage: StartError) -> Result<Core, StartError> {
        let Disk::Dir { log, .. } = &self.disk else {
            return Err(damage);
        };
        let log = log.clone();
        let salvaged = self.scope.group().blocking(move || log.salvage()).await;
        if !salvaged.map_err(ended)?.map_err(of_store)? {
            return Err(damage);
        }
        let cause = store_error(&damage).map(|error| error.explain().cause);
        tracing::error!(
            node_id = self.node_id,
            cause,
            "the damaged log is set aside; the leader refills it"
        );
        self.start_once().await
    }

    async fn start_once(&self) -> Result<Core, StartError> {
        let scope = self.scope.child();
        let started = Box::pin(self.start_in(&scope)).await;
        if started.is_err() {
            // Tasks of a core that failed to start must not keep the log open.
            scope.group().abort();
            scope.group().join(END_GRACE).await;
        }
        started
    }

    async fn start_in(&self, scope: &NodeScope) -> Result<Core, StartError> {
        match &self.disk {
            Disk::Memory(log) => {
                let at = AppliedPosition::default();
                self.start_from(Store::Memory(log.clone()), None, at, scope).await
            }
            Disk::Dir { log, snapshots } => {
                let disk = log.clone();
                let group = scope.group().clone();
                let opened = self.scope.group().blocking(move || {
                    let log = disk.open_log(&group)?;
                    Ok((log.monitor().file_bytes(), log))
                });
                let (log_bytes, mut log) = opened.await.map_err(ended)?.map_err(of_store)?;
                let at = self.restore_state(&mut log, snapshots).await?;
                let kept: Vec<u64> = self.snapshots.kept().iter().map(|(_, data)| data.len()).collect();
                self.shared.growth().opened(log_bytes, &kept);
                let monitor = log.monitor();
                *self.write_metrics.log() = monitor.activity();
                self.start_from(Store::File(Box::new(log)), Some(monitor), at, scope)
                    .await
            }
        }
    }

    async fn start_from(
        &self,
        log: Store,
        monitor: Option<LogMonitor<TypeConfig>>,
        at: AppliedPosition,
        scope: &NodeScope,
    ) -> Result<Core, StartError> {
        let fault = FaultCell::default();
        let mut log = NodeLog::new(log, Arc::clone(&self.write_metrics));
        let machine = StateMachineAdapter {
            log: ApplyReader::new(log.get_log_reader().await),
            shared: Arc::clone(&self.shared),
            snapshots: self.snapshots.clone(),
            snapshot_state: self.snapshot_state.clone(),
            scope: scope.clone(),
            at,
            fault: Arc::clone(&fault),
            next_verification: Instant::now() + VERIFICATION_INTERVAL,
        };
        let silence = Arc::<Silence>::default();
        let demands = Arc::<Demands>::default();
        let metrics = Arc::<OnceLock<_>>::default();
        let peers = PeerFactory {
            transport: self.transport.clone(),
            sender_check: Arc::clone(self.shared.sender_check()),
            snapshot_rate: Arc::clone(&self.snapshot_rate),
            timing: self.timing,
            silence: Arc::clone(&silence),
            demands: Arc::clone(&demands),
            metrics: Arc::clone(&metrics),
            vote_lease: self.vote_lease.clone(),
            write_metrics: Arc::clone(&self.write_metrics),
        };
        if let Some(vote_lease) = &self.vote_lease {
            vote_lease.restart();
        }
        let vote = log.get_log_reader().await.read_vote().await.map_err(storage)?;
        let is_incomplete = monitor.as_ref().is_some_and(LogMonitor::is_incomplete);
        let refill = Refill::new(is_incomplete.then(|| vote.map_or(0, |vote| vote.leader_id.term)));
        let mut config = Config::clone(&self.config);
        config.enable_elect &= !is_incomplete;
        let starting = Raft::new(self.node_id, Arc::new(config), peers, log, machine);
        let started = scope.run(starting).await;
        let raft = started.map_err(|error| not_started(monitor.as_ref(), error.to_string()))?;
        metrics.get_or_init(|| raft.metrics());
        // Until the core's task has run, its metrics show term 0 and an empty log. Wait for its first report, because
        // the pacing of elections and the guard of committed entries rely on the metrics. If the core has ended
        // instead, its supervisor reports why.
        let _ = raft.metrics().changed().await;
        let giving_way = give_way(raft.metrics(), self.transport.clone(), self.timing, silence);
        drop(scope.group().spawn_essential("raft-give-way", giving_way));
        Ok(Core {
            raft: CoreHandle::new(raft, self.scope.clone(), refill, demands),
            group: scope.group().clone(),
            log: monitor,
            fault,
        })
    }

    /// Starts the tasks that run and end with a core.
    pub(crate) fn spawn_core_tasks(&self, core: &Core, source: &Arc<StatusSource>) {
        let raft = core.raft.clone();
        let maintenance = maintain_snapshots(
            raft.clone(),
            self.snapshots.clone(),
            Arc::clone(self.shared.growth()),
            self.snapshot_state.subscribe(),
        );
        drop(core.group.spawn_essential("raft-snapshots", maintenance));
        let ticks = self.transport.ticks();
        if !self.shared.is_attached() {
            drop(
                core.group
                    .spawn_essential("raft-lag", report_lag(raft.metrics(), ticks)),
            );
        }
        // Leases that this node granted before have to expire first.
        let bound = self.vote_lease.as_ref().map(|vote_lease| vote_lease.duration());
        let timeout = Duration::from_millis(self.config.election_timeout_max);
        let elections = pace_elections(
            (raft.clone(), self.node_id),
            bound.unwrap_or_default(),
            timeout,
            self.scope.clone(),
        );
        drop(core.group.spawn_essential("raft-elections", elections));
        if let Some(log) = core.log.clone() {
            let upkeep = LogUpkeep {
                node_id: self.node_id,
                raft: raft.clone(),
                log,
                transport: self.transport.clone(),
                peers: self.peers.clone(),
                source: Arc::clone(source),
                group: core.group.clone(),
            };
            drop(core.group.spawn_essential("raft-log-upkeep", upkeep.run()));
            let senders = Arc::clone(self.shared.sender_check());
            drop(core.group.spawn_essential(
                "raft-commit-floor",
                super::commit_floor::run(raft.clone(), self.transport.clone(), senders),
            ));
        }
        let heartbeats = Heartbeats {
            core: raft.clone(),
            source: Arc::clone(source),
            timing: self.timing,
            ticks,
        };
        drop(core.group.spawn_essential("raft-heartbeats", heartbeats.run()));
        let log_time = propose_ticks(
            self.node_id,
            raft,
            Arc::clone(&self.shared),
            Arc::clone(source),
            ticks,
        );
        if !self.shared.is_attached() {
            drop(core.group.spawn_essential("raft-log-time", log_time));
        }
    }
}

fn ended(error: tokio::task::JoinError) -> StartError {
    StartError::Core {
        cause: error.to_string(),
    }
}

pub(crate) fn storage(cause: io::Error) -> StartError {
    let of_log = cause.get_ref().and_then(|inner| inner.downcast_ref());
    let explanation = of_log.map_or_else(|| Explanation::new(codes::LOG_IO, &cause), StoreError::explain);
    StartError::storage(explanation, cause)
}

pub(crate) fn of_store(error: StoreError) -> StartError {
    storage(error.into())
}

/// Error of the log that has made a start fail.
fn store_error(error: &StartError) -> Option<&StoreError> {
    let StartError::Storage(error) = error else {
        return None;
    };
    error.io_error().get_ref()?.downcast_ref()
}

/// Error of a failed start. The error of the log is more precise than that of the core.
fn not_started(monitor: Option<&LogMonitor<TypeConfig>>, cause: String) -> StartError {
    match monitor.and_then(LogMonitor::failure) {
        Some(cause) => of_store(StoreError::Poisoned { cause }),
        None => StartError::Core { cause },
    }
}
