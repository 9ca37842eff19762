//! Registration of this node in the partition map.

use std::{sync::Arc, time::Duration};

use rivven_cluster_client::WriteError;
use rivven_cluster_metadata::published::Published;
use rivven_cluster_peers::peers::Peers;
use rivven_cluster_runtime::{
    AuditEntry, AuditOutcome, Problem, ProblemKind, bootstrap::await_first_level, context::Context,
    members::may_register, raft_handle::RaftHandle,
};
use rivven_partition::{Applied, InSyncRule, NodeAddrs, PartitionCommand, PartitionError, Registration};
use rivven_types::codes;

use crate::data_plane::restart::Restart;

/// Interval at which failed registrations are repeated.
const TICK: Duration = Duration::from_millis(250);

/// Consecutive registration failures without a warning, since elections cause some.
const ORDINARY_FAILURES: u32 = 3;

/// Timeout for committing a registration, and then for applying it on this node.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Properties of the `DataPlane` that the cluster must know.
#[derive(Clone, Debug)]
pub struct DataPlaneKind {
    /// See `DataPlane::HOLDS_DATA`.
    pub holds_data: bool,
    /// See `DataPlane::KEEPS_MINIMUM`.
    pub keeps_minimum: bool,
    /// Data that this start has found, if the plane holds any.
    pub restart: Option<Arc<Restart>>,
}

/// Registers this node whenever the partition map lacks its current registration. Never returns.
pub async fn run(
    raft: &RaftHandle,
    context: &Context,
    published: &Published,
    peers: &Peers,
    plane: DataPlaneKind,
) {
    let node = raft.started().await;
    let mut changes = published.subscribe();
    let mut statuses = node.watch();
    let registrar = Registrar {
        raft,
        context,
        published,
    };
    let mut failures = 0;
    let mut has_awaited_level = false;
    loop {
        let status = node.status();
        if status.leader.is_some() && context.abandonment().is_none() {
            // Must precede readiness, so that a ready node names the leader through an election.
            peers.steady_leader(&status);
            if !has_awaited_level {
                await_first_level(&node, published).await;
                has_awaited_level = true;
            }
            if may_register(raft, context, published).await {
                registrar.register(&plane, &mut failures).await;
            }
        }
        tokio::select! {
            biased;
            _ = changes.changed() => {}
            _ = statuses.changed(), if status.leader.is_none() => {}
            () = context.pause(TICK) => {}
        }
    }
}

/// Proposes the registration of this process, and the changes that must precede it.
struct Registrar<'a> {
    raft: &'a RaftHandle,
    context: &'a Context,
    published: &'a Published,
}

impl Registrar<'_> {
    /// Proposes this node's registration unless the state already contains it. Counts consecutive failures.
    async fn register(&self, plane: &DataPlaneKind, failures: &mut u32) {
        if let Some(restart) = &plane.restart
            && !restart.record(self.raft, &self.context.problems).await
        {
            return;
        }
        if !self.in_sync_is_reported(plane.holds_data).await || !self.minimum_is_kept(plane).await {
            return;
        }
        let local = &self.context.local;
        let config = &self.context.config;
        let problems = &self.context.problems;
        let quic = self.context.quic_address().await;
        let registration = Registration {
            node: local.node,
            instance: local.instance,
            boot_epoch: local.boot_epoch,
            addrs: NodeAddrs {
                gossip: self.context.gossip_address(&quic),
                quic,
                admin: None,
            },
            zone: config.zone.clone(),
            weight: config.weight,
            endpoints: config.endpoints.clone(),
        };
        if is_applied(self.published, &registration) {
            return;
        }
        let command = PartitionCommand::RegisterNode(registration.clone());
        match self.raft.propose_partitions(command, REGISTER_TIMEOUT).await {
            Ok(_) => {
                *failures = 0;
                tracing::info!(node_id = local.node, "registered");
                problems.set(codes::INSTANCE_MISMATCH.into(), None);
                // A follower that lags would otherwise register again at every tick.
                let _ = tokio::time::timeout(REGISTER_TIMEOUT, applied(self.published, &registration)).await;
            }
            // The controller removes the replaced disk from the assignments shortly.
            Err(WriteError::Partition(PartitionError::InstanceMismatch { registered, .. }))
                if self.raft.is_shut_out(local.node, registered) => {}
            Err(WriteError::Partition(error @ PartitionError::InstanceMismatch { .. })) => {
                problems.note_error(&error);
            }
            Err(error) => {
                *failures += 1;
                let node_id = local.node;
                let code = error.code();
                if *failures > ORDINARY_FAILURES {
                    tracing::warn!(node_id, code, %error, "not registered yet; trying again");
                } else {
                    tracing::info!(node_id, code, %error, "not registered yet; trying again");
                }
            }
        }
    }

    /// Sets `in-sync: reported` for the cluster before a node with a data plane gets replicas, since a live replica may
    /// then lack data. Returns `false` if that failed.
    async fn in_sync_is_reported(&self, holds_data: bool) -> bool {
        let rule = self.published.read(|state| state.map().effective().in_sync());
        let gets_replicas = self.published.read(|state| {
            let own = state.map().node(self.context.local.node);
            own.is_some_and(|own| own.weight() > 0)
        });
        let missing = rule == InSyncRule::Reported && !holds_data && gets_replicas;
        let kind = ProblemKind::NoDataPlane;
        let cause = "the cluster stores partition data, and this node has no data plane: the partitions that it leads are \
                     blocked";
        let remedy = "start it with a data plane (`rivven-node run --records`), or give it the weight 0 if other nodes have one";
        let problem = missing.then(|| Problem::new(kind, cause).with_remedy(remedy));
        self.context.problems.set(kind.code().to_owned(), problem);
        if rule == InSyncRule::Reported || !holds_data {
            return true;
        }
        let command = PartitionCommand::Configure {
            topic: None,
            changes: [("in-sync".to_owned(), Some("reported".to_owned()))].into(),
        };
        match self.raft.propose_partitions(command, REGISTER_TIMEOUT).await {
            Ok(applied) => {
                if matches!(applied, Applied::Changed { .. }) {
                    let mut entry = AuditEntry::new("setting.change", "in-sync", AuditOutcome::Done);
                    entry.parameters = Some(r#"{"settings":{"in-sync":"reported"}}"#.to_owned());
                    entry.reason = Some("this node stores partition data".to_owned());
                    self.context.audit.record(entry);
                }
                true
            }
            Err(error) => {
                tracing::warn!(
                    node_id = self.context.local.node,
                    code = error.code(),
                    %error,
                    "cannot set `in-sync` to `reported` for the data plane; trying again"
                );
                false
            }
        }
    }

    /// Records that this process acknowledges no write below `min-in-sync-replicas`. Must precede its registration, or
    /// the controller makes it a leader that might. Returns `false` if that failed.
    async fn minimum_is_kept(&self, plane: &DataPlaneKind) -> bool {
        let start = self.context.start();
        let known = self.published.read(|state| {
            let map = state.map();
            // The command has no effect until the controller has recorded the first lease.
            map.leader_lease().is_none() || map.keeps_minimum(start)
        });
        if known || !(plane.holds_data && plane.keeps_minimum) {
            return true;
        }
        let command = PartitionCommand::KeepsMinimum(start);
        let result = self.raft.propose_partitions(command, REGISTER_TIMEOUT).await;
        if let Err(error) = &result {
            tracing::info!(node_id = start.node, code = error.code(), %error, "not registered yet; trying again");
        }
        result.is_ok()
    }
}

/// Whether the partition map of this node contains `registration`.
fn is_applied(published: &Published, registration: &Registration) -> bool {
    published.read(|state| {
        let node = state.map().node(registration.node);
        node.is_some_and(|node| node.registration == *registration)
    })
}

/// Waits until the partition map of this node contains `registration`.
async fn applied(published: &Published, registration: &Registration) {
    let mut changes = published.subscribe();
    while !is_applied(published, registration) && changes.changed().await.is_ok() {}
}
