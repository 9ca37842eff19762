//! [`Monitor`]: status, problems and health checks of this node.

mod disk;
pub(super) mod farewells;
pub(super) mod measurements;
pub(super) mod stalls;
mod unready;
pub(super) mod watch;

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster_metadata::{machine::ClusterState, published::Published};
use rivven_cluster_peers::{observe, peers::Peers};
use rivven_cluster_runtime::{
    BackupStatus, ClusterStatus, HealthState, Phase, Problem, ProblemKind,
    context::Context,
    quotas::{self, memory::MemoryWatch},
    raft_handle::RaftHandle,
    status::Stage,
};
use rivven_partition::{NodeStatus, PartitionState};
use rivven_raft::{RaftNode, RaftStatus};
use rivven_transport::{PeerStatus, gossip_keys::KeyRingStore};
use rivven_types::{NodeId, internal::lock};
use tokio::sync::watch::Sender;

use self::{
    disk::DiskMonitor,
    measurements::failures_tolerated,
    stalls::{OBSERVE_INTERVAL, Stalls},
};
use crate::{
    Measurements, PartitionCounts,
    node_health::{self, Facts},
};

/// Interval of a member's calls to the others while all answer.
const ASK_INTERVAL: Duration = Duration::from_millis(750);

/// Interval of the calls while some do not answer.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Time after the start in which problems are logged as information, since other nodes may still be starting.
const STARTING: Duration = Duration::from_secs(30);

/// Observes this node and its connections to the others.
#[derive(Debug)]
pub struct Monitor {
    pub(crate) raft: Arc<RaftHandle>,
    pub(crate) context: Arc<Context>,
    pub(crate) published: Arc<Published>,
    /// View of all nodes.
    pub(crate) peers: Arc<Peers>,
    /// Observer of the memory.
    pub memory: MemoryWatch,
    /// Result of the scheduled backups, if there are any.
    pub backups: Sender<Option<BackupStatus>>,
    pub(crate) farewells: farewells::Farewells,
    pub(crate) stalls: Mutex<Stalls>,
    pub(crate) keyring: Arc<KeyRingStore>,
    /// Observer of the free space.
    pub disk: Arc<DiskMonitor>,
    unready: unready::Unready,
    /// Generation of the map that was counted last, and its counts.
    counted: Mutex<(u64, PartitionCounts)>,
}

impl Monitor {
    /// Creates the monitor of a node that starts now.
    pub fn new(
        raft: &Arc<RaftHandle>,
        context: &Arc<Context>,
        published: &Arc<Published>,
        peers: &Arc<Peers>,
        keyring: &Arc<KeyRingStore>,
    ) -> Self {
        Self {
            raft: Arc::clone(raft),
            context: Arc::clone(context),
            published: Arc::clone(published),
            peers: Arc::clone(peers),
            memory: MemoryWatch::default(),
            backups: Sender::default(),
            farewells: farewells::Farewells::default(),
            stalls: Mutex::default(),
            keyring: Arc::clone(keyring),
            disk: DiskMonitor::new(&context.config.data_dir),
            unready: unready::Unready::default(),
            counted: Mutex::default(),
        }
    }

    /// Tells the other members why this node has failed, if it has.
    pub async fn say_farewell(&self) {
        Box::pin(farewells::send(&self.raft, &self.context)).await;
    }

    /// Observes the other members and the progress of replication. Never returns.
    pub async fn watch(&self, raft: &RaftNode<ClusterState>) {
        let observe_stalls = async {
            loop {
                lock(&self.stalls).observe(&raft.status(), &raft.stored_indexes());
                self.context.pause(OBSERVE_INTERVAL).await;
            }
        };
        let slow_links = observe::distance(&self.peers);
        tokio::join!(self.call_members(raft), slow_links, observe_stalls);
    }

    /// Calls the other members periodically, and logs problems when they appear and disappear. Never returns.
    async fn call_members(&self, raft: &RaftNode<ClusterState>) {
        let mut reported = BTreeSet::new();
        loop {
            let status = raft.status();
            // Records the leader, for status requests during the next election.
            self.peers.steady_leader(&status);
            let all = self.peers.call_members(&status).await;
            self.disk.review(&self.context);
            let facts = self.facts();
            self.unready.observe(&facts);
            log_changes(&facts, &mut reported);
            let pause = if all { ASK_INTERVAL } else { RETRY_INTERVAL };
            self.context.pause(pause).await;
        }
    }

    /// Status of this node and its view of the cluster.
    pub fn status(&self) -> ClusterStatus {
        let context = &self.context;
        let founding = context.founders.accepted();
        let facts = self.facts();
        // The controller may have acted on the disk since the last sample.
        context
            .problems
            .note(ProblemKind::DiskHung, facts.hung_disk.clone());
        self.memory.review(context, &self.published);
        self.disk.review(context);
        let mut problems = context.problems();
        problems.extend(node_health::problems(&facts));
        let is_fenced = self.raft.get().is_some_and(RaftNode::is_fenced);
        let mut failed = self.unready.observe(&facts);
        let unexplained = facts.services.unexplained_checks.clone();
        let mut status = context.status(
            self.phase(),
            problems,
            self.raft_status().map(|raft| (raft, is_fenced)),
            facts.services,
        );
        // Any problem may be the cause of the node's own checks, but not of those of a service that reports none.
        let has_cause = status.problems.iter().any(|problem| {
            problem
                .kind()
                .is_none_or(|kind| kind.state() > HealthState::Healthy)
        });
        failed.retain(|check| !has_cause || unexplained.contains(check));
        status.problems.extend(unready::problem(&failed));
        status.founding_id = founding.map(|founding| founding.id.to_string());
        status.generation = self.published.read(PartitionState::generation);
        status.backup = self.backups.borrow().clone();
        status.backups = lock(&context.backups).clone();
        status.gossip_key_epoch = self.keyring.keys().ring().map(|ring| ring.current().epoch());
        status
    }

    /// Raft status. During an election it names the previous leader.
    fn raft_status(&self) -> Option<RaftStatus> {
        let mut status = self.raft.get()?.status();
        status.leader = self.peers.steady_leader(&status);
        Some(status)
    }

    fn phase(&self) -> Phase {
        let context = &self.context;
        match (context.stage(), self.raft_status()) {
            (Stage::Stopping, _) => Phase::Stopping,
            (Stage::Stopped, _) => Phase::Stopped,
            (Stage::Up, None) if context.asks_to_join().is_some() => Phase::Joining,
            (Stage::Up, None) => Phase::Founding,
            (Stage::Up, Some(raft)) if !raft.initialized && context.is_joiner() => Phase::Joining,
            (Stage::Up, Some(raft)) if raft.leader.is_none() => Phase::Electing,
            (Stage::Up, Some(_)) => Phase::Running,
        }
    }

    /// Observations from which checks and problems are derived.
    pub fn facts(&self) -> Facts {
        let context = &*self.context;
        let Context {
            local,
            swim,
            transport,
            ..
        } = context;
        let raft = self.raft.get().map(RaftNode::status);
        let founding = context.founders.accepted().filter(|_| raft.is_some());
        let (registered, active) = self.published.read(|state| {
            let map = state.map();
            let start = (local.instance, local.boot_epoch);
            let own = map.node(local.node).map(|node| &node.registration);
            let active = map.nodes().filter(|node| node.status == NodeStatus::Active);
            let active: Vec<NodeId> = active.map(|node| node.registration.node).collect();
            (
                own.is_some_and(|own| (own.instance, own.boot_epoch) == start),
                active,
            )
        });
        let is_unknown_to_gossip =
            |node: &NodeId| swim.member(*node).is_none() && transport.status(*node) == PeerStatus::Up;
        let members = swim.members();
        let mut silent = self.peers.collect(|report| report.answers?.silence);
        silent.retain(|node, _| raft.as_ref().is_some_and(|raft| raft.voters.contains(node)));
        Facts {
            stage: context.stage(),
            founding: founding.map_or_else(
                || Err(context.waiting_for()),
                |founding| {
                    context
                        .abandonment()
                        .map_or_else(|| Ok(founding.id.to_string()), Err)
                },
            ),
            raft: raft.map(Into::into),
            registered,
            foreign_store: context.problems.message(ProblemKind::ForeignStore),
            live_members: members.iter().filter(|view| view.state.is_live()).count(),
            unknown_to_gossip: active.into_iter().filter(is_unknown_to_gossip).collect(),
            unanswered: context.unanswered(),
            datagrams_blocked: swim.datagrams_blocked(),
            silent,
            ahead_ms: self.peers.collect(|report| report.answers?.ahead_ms),
            age: self.peers.age(),
            limits: node_health::limits::LimitUse::all(&self.raft, &self.published, local.cluster),
            node: local.node,
            data_dir: context.config.data_dir.clone(),
            hung_disk: self.peers.hung_disk(),
            lapsed_lease: self.peers.lapsed_lease(),
            services: context.services.reports(),
        }
    }

    /// Numbers for monitoring.
    pub fn measure(&self) -> Measurements {
        let context = &self.context;
        let voters = self
            .raft
            .get()
            .map(|raft| raft.status().voters)
            .unwrap_or_default();
        let is_live = |voter: &NodeId| !self.peers.is_gone(*voter);
        let live_voters = voters.iter().filter(|voter| is_live(voter)).count();
        let voters = voters.len();
        Measurements {
            voters,
            live_voters,
            failures_tolerated: failures_tolerated(voters, live_voters),
            partitions: self.partition_counts(),
            certificate_expiry: context.identity.current().validity().not_after,
            state: quotas::total(&self.raft, &self.published),
            disk: self.disk.latest(),
        }
    }

    /// Numbers of the partitions, by their state.
    pub fn partition_counts(&self) -> PartitionCounts {
        let map = self.published.read(|state| state.map().clone());
        let leaders = map.leaders_per_node().into_iter();
        let orphaned = leaders.filter(|(node, _)| self.peers.is_gone(*node));
        let orphaned: u64 = orphaned.map(|(_, led)| led).sum();
        let (generation, mut counts) = *lock(&self.counted);
        if generation != map.generation() {
            counts = PartitionCounts::of(&map);
            *lock(&self.counted) = (map.generation(), counts);
        }
        PartitionCounts {
            leaderless: counts.leaderless.saturating_add(orphaned),
            ..counts
        }
    }
}

/// Logs the problems that appeared or disappeared since the codes in `reported`.
fn log_changes(facts: &Facts, reported: &mut BTreeSet<String>) {
    let node_id = facts.node;
    let problems = node_health::problems(facts);
    for Problem { code, message, .. } in &problems {
        if reported.contains(code) {
            continue;
        }
        if facts.age < STARTING {
            tracing::info!(
                node_id,
                code,
                problem = message,
                "a problem while the cluster starts"
            );
        } else if facts.stage != Stage::Up {
            // The last node of a cluster that is shut down has no quorum.
            tracing::info!(node_id, code, problem = message, "a problem while the node stops");
        } else {
            tracing::warn!(node_id, code, problem = message, "a problem needs attention");
        }
    }
    let codes = problems.into_iter().map(|problem| problem.code).collect();
    for code in reported.difference(&codes) {
        tracing::info!(node_id, code, "a problem is resolved");
    }
    *reported = codes;
}
