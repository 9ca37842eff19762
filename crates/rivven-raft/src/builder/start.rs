//! Checks the settings of a node, creates its parts and starts it.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_raft_client::{
    InitializeError, RaftConfig, StartError,
    config::{Timing, voters},
    system::membership::{Policy, Replace},
};
use rivven_raft_store::{LogOptions, MemLogStore, NodeDir, SimulatedDisk};
use rivven_transport_rpc::{LocalIdentity, Router, TaskGroup, Transport};
use rivven_types::{Explain as _, NodeId};
use tokio::sync::watch;

use crate::{
    core::{
        factory::{CoreConfig, CoreFactory, Disk},
        log_disk::LogDisk,
        vote_lease::VoteLease,
    },
    fabric::{Fabric, fabric_addr},
    node::{
        Inner, Owner,
        features::{finalize_when_agreed, reach_base_level},
        leader_exit::watch_leader,
        membership::{JoinAs, announce_until_known},
        quorum::follow_quorum,
    },
    runtime::{
        log_filter,
        scope::{ClockSpeed, NodeScope, entropy},
    },
    service,
    snapshots::{DEFAULT_MAX_GROWTH_BYTES, SnapshotRule, rate::SnapshotRate},
    state::{applied::Shared, snapshot::Snapshots},
    types::Member,
};

/// Default name of the cluster.
const DEFAULT_CLUSTER: &str = "rivven";

/// Default number of voters.
const DEFAULT_VOTER_TARGET: usize = 5;

/// Default time without an answer after which a voter is replaced.
const DEFAULT_REPLACE_AFTER: Duration = Duration::from_mins(10);

/// Shortest time without an answer after which a member no longer counts as alive. Longer with long election
/// timeouts.
const MIN_SILENCE: Duration = Duration::from_secs(1);

/// Default time for which a voter of higher priority must be alive before it becomes the leader.
const DEFAULT_PRIORITY_HOLD: Duration = Duration::from_secs(30);

/// Shortest such time. Without any, two nodes that briefly disagree about each other's health could pass leadership
/// back and forth.
const MIN_PRIORITY_HOLD: Duration = Duration::from_secs(1);

/// Maximum number of entries that a learner may lack to become a voter: about as many as a busy group writes within a
/// few heartbeats.
const CAUGHT_UP_LAG: u64 = 1_000;

/// All settings except the state machine.
pub(super) struct Settings {
    pub(super) config: RaftConfig,
    pub(super) cluster_name: String,
    pub(super) fabric: Option<Fabric>,
    pub(super) dir: Option<NodeDir>,
    pub(super) in_memory: bool,
    pub(super) transport: Option<(Transport, Router)>,
    pub(super) snapshots: SnapshotRule,
    pub(super) log: LogOptions,
    pub(super) disk: Option<SimulatedDisk>,
    pub(super) tasks: Option<TaskGroup>,
    pub(super) seed: Option<u64>,
    pub(super) clock_speed: ClockSpeed,
    pub(super) features: BTreeMap<String, u32>,
    pub(super) auto_finalize: Option<Duration>,
    pub(super) lease_reads: bool,
    pub(super) max_snapshot_rate: Option<NonZeroU64>,
    pub(super) policy: Policy,
    pub(super) joining: Option<JoinAs>,
}

impl Settings {
    pub(super) fn new(config: RaftConfig) -> Self {
        Self {
            config,
            cluster_name: DEFAULT_CLUSTER.into(),
            fabric: None,
            dir: None,
            in_memory: false,
            transport: None,
            snapshots: SnapshotRule::Growth {
                most: DEFAULT_MAX_GROWTH_BYTES,
            },
            log: LogOptions::default(),
            disk: None,
            tasks: None,
            seed: None,
            clock_speed: ClockSpeed::TRUE,
            features: BTreeMap::new(),
            auto_finalize: None,
            lease_reads: false,
            max_snapshot_rate: None,
            policy: Policy {
                voter_target: DEFAULT_VOTER_TARGET,
                replace_after: DEFAULT_REPLACE_AFTER,
                priority_hold: DEFAULT_PRIORITY_HOLD,
                silence: MIN_SILENCE,
                caught_up_lag: CAUGHT_UP_LAG,
                bound: false,
                replace: Replace::Refuse,
            },
            joining: None,
        }
    }

    /// Starts a node with this state machine.
    pub(super) fn start(self, shared: Shared) -> BoxFuture<'static, Result<Arc<Owner>, StartError>> {
        async move {
            let timing = Timing::of(&self.config)?;
            let node_id = self.config.node_id;
            let mut voters = voters(&self.config)?;
            if self.joining.is_some() {
                voters.remove(&node_id);
            }
            let durable = self.dir.is_some();
            if let Some(dir) = &self.dir {
                check_identity(node_id, dir.node(), "data directory")?;
            }
            let (transport, router, fabric) = self.network(&voters)?;
            let claim = transport
                .claim(&router, "raft")
                .ok_or(StartError::TransportInUse)?;
            let tasks = self.tasks.unwrap_or_else(TaskGroup::current);
            let tasks = tasks.supervised_by(&router.lifecycle());
            let scope = NodeScope::new(tasks, self.seed.unwrap_or_else(entropy))
                .with_clock_speed(self.clock_speed)
                .with_subscriber(log_filter::subscriber());
            let config = CoreConfig {
                cluster_name: self.cluster_name,
                timing,
                snapshots: self.snapshots,
                lease_reads: self.lease_reads,
            };
            let (disk, snapshots) = match self.dir {
                Some(dir) => open(dir, self.log, self.disk, &scope).await?,
                None => (Disk::Memory(MemLogStore::new()), Snapshots::memory()),
            };
            let lease = || Arc::new(VoteLease::new(timing.lease(), self.clock_speed));
            let factory = CoreFactory {
                node_id,
                config: config.build()?,
                timing,
                peers: voters.clone(),
                transport,
                shared: Arc::new(shared),
                snapshots,
                snapshot_state: watch::Sender::default(),
                scope,
                disk,
                write_metrics: Arc::default(),
                vote_lease: self.lease_reads.then(lease),
                policy: within_limits(self.policy, timing, durable),
                snapshot_rate: Arc::new(SnapshotRate::new(self.max_snapshot_rate)),
            };
            let inner = Inner::start(factory, fabric).await?;
            inner.source.hold(claim);
            serve(&router, &inner, self.auto_finalize);
            // From here on, dropping `owner` stops the node.
            let owner = Arc::new(Owner::new(Arc::clone(&inner)));
            if let Some(join) = self.joining {
                announce(&inner, voters, join);
            } else if inner.fabric.is_some() {
                found(&inner, voters.into_iter()).await?;
            }
            Ok(owner)
        }
        .boxed()
    }

    /// Checks the caller's transport, or joins a fabric.
    fn network(&self, voters: &BTreeSet<NodeId>) -> Result<(Transport, Router, Option<Fabric>), StartError> {
        let node_id = self.config.node_id;
        if let Some((transport, router)) = self.transport.clone() {
            check_identity(node_id, transport.local().node, "transport")?;
            if let Some(dir) = &self.dir {
                check_directory(transport.local(), dir)?;
            }
            // A network without sockets finds nodes by id.
            if self.joining.as_ref().is_some_and(|join| join.addr.is_none())
                && transport.local_addr().is_some()
            {
                return Err(StartError::NoAddress);
            }
            if transport.local_addr().is_some() && self.dir.is_none() && !self.in_memory {
                return Err(StartError::NoDataDir);
            }
            return Ok((transport, router, None));
        }
        let fabric = self
            .fabric
            .clone()
            .unwrap_or_else(|| Fabric::named(&self.cluster_name));
        let founders = self.joining.is_none().then_some(voters);
        let router = Router::new();
        let node = (node_id, self.cluster_name.as_str());
        let transport = fabric.join(node, self.dir.as_ref(), founders, router.clone())?;
        Ok((transport, router, Some(fabric)))
    }
}

/// Applies the limits of the settings to `policy`.
fn within_limits(policy: Policy, timing: Timing, durable: bool) -> Policy {
    Policy {
        voter_target: policy.voter_target.clamp(1, Policy::MAX_VOTERS),
        silence: MIN_SILENCE.max(Duration::from_millis(timing.election_max_ms.saturating_mul(4))),
        priority_hold: policy.priority_hold.max(MIN_PRIORITY_HOLD),
        bound: durable,
        ..policy
    }
}

/// Asks `members` for the admission of this node, until it is a member.
fn announce(node: &Arc<Inner>, members: BTreeSet<NodeId>, join: JoinAs) {
    let request = join.request(node.transport.local());
    let contacts = members.into_iter().collect();
    let announcing = announce_until_known(Arc::downgrade(node), contacts, request);
    drop(node.scope.group().spawn_essential("raft-joining", announcing));
}

/// Registers the node's handlers and starts its background tasks. With lease reads the leader's process is not
/// checked, because an early election would break the lease.
fn serve(router: &Router, node: &Arc<Inner>, auto_finalize: Option<Duration>) {
    node.shared.readers.charge_to(router.admission());
    service::register(router, node);
    drop(
        node.scope
            .group()
            .spawn_essential("raft-quorum", follow_quorum(Arc::downgrade(node))),
    );
    drop(
        node.scope
            .group()
            .spawn_essential("raft-base-level", reach_base_level(Arc::downgrade(node))),
    );
    if let Some(after) = auto_finalize {
        let finalize = finalize_when_agreed(Arc::downgrade(node), after);
        drop(
            node.scope
                .group()
                .spawn_essential("raft-feature-levels", finalize),
        );
    }
    if node.vote_lease.is_none() && !node.shared.is_attached() {
        let watch = watch_leader(Arc::downgrade(node));
        drop(node.scope.group().spawn_essential("raft-leader-exit", watch));
    }
}

/// Opens the snapshots of a data directory. Each core opens the log by itself.
async fn open(
    dir: NodeDir,
    options: LogOptions,
    simulated: Option<SimulatedDisk>,
    scope: &NodeScope,
) -> Result<(Disk, Snapshots), StartError> {
    let open = move || {
        let snapshots = dir.open_snapshots();
        let snapshots = snapshots.map_err(|error| StartError::storage(error.explain(), error.into()))?;
        Ok((Arc::new(dir), snapshots))
    };
    let opened = scope.group().blocking(open).await;
    let (dir, snapshots) = opened.map_err(|error| StartError::Core {
        cause: error.to_string(),
    })??;
    let kept = Snapshots::Files(snapshots.clone());
    let log = LogDisk {
        dir,
        options,
        simulated,
    };
    let disk = Disk::Dir { log, snapshots };
    Ok((disk, kept))
}

fn check_identity(configured: NodeId, found: NodeId, what: &'static str) -> Result<(), StartError> {
    if configured == found {
        return Ok(());
    }
    Err(StartError::IdentityMismatch {
        configured,
        found,
        what,
    })
}

/// Refuses a transport that names another cluster or instance than a new data directory. The group binds the node to
/// the instance of its transport, and only that of the directory is sure to survive a restart.
///
/// A directory with a log may be bound to an instance that the program stores itself, so it is accepted.
fn check_directory(local: &LocalIdentity, dir: &NodeDir) -> Result<(), StartError> {
    if (local.cluster, local.instance) == (dir.cluster(), dir.instance()) {
        return Ok(());
    }
    let describe = |cluster, instance| format!("instance {instance} of cluster {cluster}");
    let error = StartError::TransportOfOtherInstance {
        transport: describe(local.cluster, local.instance),
        directory: describe(dir.cluster(), dir.instance()),
    };
    if !dir.has_log() {
        return Err(error);
    }
    tracing::warn!(
        transport = %local.instance,
        directory = %dir.instance(),
        "the transport has another identity than the data directory; peers refuse this node unless it has the identity of its first start"
    );
    Ok(())
}

async fn found(node: &Inner, voters: impl Iterator<Item = NodeId>) -> Result<(), StartError> {
    let voters = voters
        .map(|voter| (voter, Member::unbound(fabric_addr(voter))))
        .collect();
    match node.initialize(voters).await {
        // A node with a log is already a member.
        Ok(()) | Err(InitializeError::AlreadyInitialized) => Ok(()),
        Err(error) => Err(StartError::Core {
            cause: error.to_string(),
        }),
    }
}
