//! [`Context`]: configuration, identity and connections of this node, and its progress in founding or joining.

mod own_address;
mod scan;
pub(crate) mod service;
mod services;

use std::{
    collections::BTreeSet,
    fmt,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

pub use self::services::{BackupStates, Reports, Services};
use rivven_cluster_config::validate::CheckedConfig;
use rivven_partition::Start;
use rivven_raft::RaftStatus;
use rivven_swim::SwimNode;
use rivven_transport::{CallError, Lifecycle, LocalIdentity, Router, Transport, identity::IdentityWatch};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::{sync::watch, time::Sleep};

use crate::{ClusterStatus, Phase, catalogue::root_causes, machine::Machine};

pub(crate) use self::own_address::OBSERVE_INTERVAL;
use crate::{
    AuditLog, Problem,
    catalogue::problems::Problems,
    certificates,
    founding::{Founders, Resolver, Starts},
    status::Stage,
};

/// Parts of this node that all others use. They exist before Raft starts.
#[derive(Debug)]
pub struct Context {
    /// Settings of this node.
    pub config: CheckedConfig,
    /// Cluster, id, data directory and start of this node.
    pub local: LocalIdentity,
    /// Certificate and authorities of this node; updated on renewal.
    pub identity: IdentityWatch,
    /// Calls to other nodes.
    pub transport: Transport,
    /// Gossip.
    pub swim: SwimNode,
    /// Founding, or the agreement on one.
    pub founders: Arc<Founders>,
    /// Problems that tasks of this node have run into.
    pub problems: Problems,
    /// Audit log.
    pub audit: AuditLog,
    /// Simulated machine that this node runs on.
    pub machine: Option<Machine>,
    /// Protocols that run on this node.
    pub services: Services,
    /// Work that a drain and a shutdown wait for.
    pub lifecycle: Lifecycle,
    /// Notes of all backups, as last read.
    pub backups: Mutex<crate::BackupOutlook>,
    /// Starts of this data directory that the cluster may know.
    pub(crate) starts: Arc<Starts>,
    /// Finder of the nodes behind `raft.peers`.
    pub(crate) resolver: Arc<Resolver>,
    /// Address that QUIC is bound to.
    bound: SocketAddr,
    /// Whether the node runs or stops.
    stage: watch::Receiver<Stage>,
    /// While this node asks to join a running cluster: a message with the contact and its latest answer.
    joins: Mutex<Option<String>>,
}

/// Parts that a starting node opens before its ports. [`Self::connect`] turns them into its [`Context`].
#[derive(Debug)]
pub struct OpenedParts {
    /// Settings of this node.
    pub config: CheckedConfig,
    /// Cluster, id, data directory and start of this node.
    pub local: LocalIdentity,
    /// Certificate and authorities of this node.
    pub identity: IdentityWatch,
    /// Founding, or the agreement on one.
    pub founders: Arc<Founders>,
    /// Starts of this data directory that the cluster may know.
    pub starts: Arc<Starts>,
    /// Simulated machine that this node runs on.
    pub machine: Option<Machine>,
}

impl Context {
    /// Creates the context of a node that starts on the current runtime. Opens its audit log, which also records the
    /// refusals of `router`.
    pub(crate) fn new(
        parts: OpenedParts,
        transport: Transport,
        swim: SwimNode,
        router: &Router,
        stage: watch::Receiver<Stage>,
    ) -> Self {
        let OpenedParts {
            config,
            local,
            identity,
            founders,
            starts,
            machine,
        } = parts;
        let is_simulated = machine.is_some();
        Self {
            audit: AuditLog::of_node(&config, router, is_simulated),
            resolver: Resolver::new(transport.clone(), config.peers.clone()),
            problems: Problems::new(local.node),
            bound: transport.local_addr().unwrap_or(config.bind_address),
            services: Services::new(&local, &config.data_dir, is_simulated),
            lifecycle: router.lifecycle(),
            backups: Mutex::default(),
            config,
            local,
            identity,
            transport,
            swim,
            founders,
            starts,
            stage,
            joins: Mutex::default(),
            machine,
        }
    }

    /// Task that dials the addresses in `raft.peers`, until their nodes are found.
    pub fn resolve_peers(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.resolver).run()
    }

    /// Configured addresses at which no node has answered, with the causes.
    pub fn unanswered(&self) -> Vec<(PeerAddr, String)> {
        let failures = self.resolver.failures().into_iter();
        let explained = failures.map(|(addr, error)| match error {
            CallError::Unreachable { cause, .. } => (addr, cause),
            error => (addr, error.to_string()),
        });
        explained.collect()
    }

    /// Address that QUIC is bound to.
    pub const fn local_addr(&self) -> SocketAddr {
        self.bound
    }

    /// Status of this node with the root causes of its `problems`. The flag beside the status of `raft` tells that the
    /// members refuse the data directory, and not the id.
    pub fn status(
        &self,
        phase: Phase,
        problems: Vec<Problem>,
        raft: Option<(RaftStatus, bool)>,
        services: Reports,
    ) -> ClusterStatus {
        let mut status = ClusterStatus::new(&self.local, phase, problems);
        let is_led = raft.as_ref().is_some_and(|(raft, _)| raft.leader.is_some());
        let findings = services
            .findings
            .iter()
            .filter(|finding| is_led || !finding.needs_leader);
        status.problems.extend(findings.map(|finding| finding.problem()));
        status.states = services.built_in.states;
        if let Some((raft, is_fenced)) = raft {
            status = status.with_raft(raft, is_fenced);
        }
        status.problems = root_causes(status.problems, &services.kinds);
        status
    }

    /// Whether this node has caught up since its start, and so knows that its data directory is no old copy.
    pub fn has_caught_up(&self) -> bool {
        self.starts.is_recorded()
    }

    /// Whether the data directory was recognised as an old copy, in this start or an earlier one.
    pub fn is_old_copy(&self) -> bool {
        self.starts.is_old_copy()
    }

    /// Pause of a periodic check: about `time`, so that it ends together with those of this node's other checks.
    pub fn pause(&self, time: Duration) -> Sleep {
        self.transport.ticks().sleep(time)
    }

    /// This start of the node, as the partition map names it.
    pub const fn start(&self) -> Start {
        Start {
            node: self.local.node,
            instance: self.local.instance,
            boot_epoch: self.local.boot_epoch,
        }
    }

    /// Round trip of the connection to `node`; zero without one.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.transport
            .link(node)
            .map_or(Duration::ZERO, |link| link.round_trip)
    }

    /// Directory with the files of the Raft log.
    pub fn log_dir(&self) -> &Path {
        (self.machine.as_ref()).map_or(&self.config.data_dir, |machine| machine.log.path())
    }

    /// Space that services must leave to the Raft log.
    pub fn disk_reserve(&self) -> rivven_raft::storage::DiskReserve {
        rivven_raft::storage::DiskReserve::of(&self.config.data_dir).with_log_in(self.log_dir())
    }

    /// Whether the node runs or stops at present.
    pub fn stage(&self) -> Stage {
        *self.stage.borrow()
    }

    /// Receiver that changes with [`Self::stage`].
    pub fn subscribe_stage(&self) -> watch::Receiver<Stage> {
        self.stage.clone()
    }

    /// Ids of the nodes that have answered at a configured address, and of the founders.
    pub fn contacts(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.resolver.found().into_iter().collect();
        if let Some(founding) = self.founders.accepted() {
            nodes.extend(founding.founders.keys());
        }
        nodes
    }

    /// Problems recorded by failed operations, as opposed to those derived from health observations.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.starts.problem());
        problems.extend(self.problems.list());
        problems.extend(self.founders.problems());
        problems.extend(self.resolver.rejection());
        problems.extend(certificates::problem(&self.identity, &self.config));
        problems.extend(certificates::signing_problem(&self.identity));
        problems.extend(self.audit.problem());
        problems
    }

    /// Cause and remedy while this node serves no programs, because its history must not be continued.
    pub fn abandonment(&self) -> Option<String> {
        let cause = self.founders.refusal.borrow().clone()?;
        Some(format!("this node {cause}"))
    }

    /// Records that this node asks to join through `contact`, with the latest answer.
    pub(crate) fn wait_to_join(&self, contact: NodeId, cause: impl fmt::Display) {
        let waits = format!("this node asks to join the cluster through node {contact}: {cause}");
        *lock(&self.joins) = Some(waits);
    }

    /// Message about the cluster that this node asks to join.
    pub fn asks_to_join(&self) -> Option<String> {
        let joins = lock(&self.joins).clone();
        joins.filter(|_| self.founders.accepted().is_none())
    }

    /// Whether this data directory is not among the founders.
    pub fn is_joiner(&self) -> bool {
        let founding = self.founders.accepted();
        founding.is_some_and(|founding| !founding.names(&self.local))
    }

    /// Condition that a node without Raft waits for, as a message.
    pub fn waiting_for(&self) -> String {
        if self.stage() > Stage::Up {
            return "this node is stopping; ask another one".into();
        }
        if let Some(problem) = self.problems().first() {
            let code = format!(" ({})", problem.code);
            return format!("{}{code}", problem.message.trim_end_matches(&code));
        }
        if let Some(asked) = self.asks_to_join() {
            return asked;
        }
        match self.founders.waiting_for() {
            Some(waits) => format!("the cluster is not founded yet; {waits}"),
            None if self.local.boot_epoch.0 > 1 && self.founders.accepted().is_some() => {
                "this node is starting; wait a moment".into()
            }
            None => "the founders are agreeing on the founding; wait a moment".into(),
        }
    }
}
