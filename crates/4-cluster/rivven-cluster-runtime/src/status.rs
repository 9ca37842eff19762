//! Status of a node: phase, problems, Raft state, health checks.

pub(super) mod backup;
pub(super) mod built_in;
pub(super) mod services;
pub(super) mod states;
pub(super) mod streams;

use rivven_raft::{RaftStatus, Role};
use rivven_transport::LocalIdentity;
use rivven_types::NodeId;
use serde::Serialize;

use crate::{BackupStatus, Problem, ProblemKind, StateStatus};

/// Phase in the life of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Phase {
    /// The founders discover each other and agree on the founding.
    Founding,
    /// The node asks to join a running cluster, or waits to receive the log.
    Joining,
    /// The cluster is founded, but this node knows no Raft leader yet.
    Electing,
    /// The node takes part in the cluster.
    Running,
    /// The node is shutting down.
    Stopping,
    /// The node has stopped.
    Stopped,
}

impl Phase {
    /// Name as in the status JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Founding => "founding",
            Self::Joining => "joining",
            Self::Electing => "electing",
            Self::Running => "running",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
        }
    }
}

/// Whether the node runs, is stopping or has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The node runs.
    Up,
    /// The node hands over its work.
    Stopping,
    /// The node has stopped.
    Stopped,
}

/// Status of a node and its view of the cluster at one moment. The views of different nodes differ briefly after every
/// change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// Cluster id, as in every certificate.
    pub cluster_id: String,
    /// Id of this node.
    pub node_id: NodeId,
    /// Id of its data directory.
    pub instance_id: String,
    /// Number of times that the data directory was started.
    pub boot_epoch: u64,
    /// Phase of the node.
    pub phase: Phase,
    /// Problems that an operator must fix.
    pub problems: Vec<Problem>,
    /// Id of the accepted founding, if any.
    pub founding_id: Option<String>,
    /// Raft leader, which acts as the controller, if known. During an election the previous one; `None` without a
    /// quorum.
    pub controller: Option<NodeId>,
    /// Raft term.
    pub term: u64,
    /// Raft role of this node.
    pub role: Role,
    /// Last log index known to be committed; 0 before the first.
    pub commit_index: u64,
    /// Last log index applied here; 0 before the first.
    pub applied_index: u64,
    /// Last log index here; 0 before the first.
    pub last_log_index: u64,
    /// Ids of the voters.
    pub voters: Vec<NodeId>,
    /// Ids of the learners, which receive the log without voting.
    pub learners: Vec<NodeId>,
    /// Log index of the last change of the assignment map.
    pub generation: u64,
    /// Epoch of the key that this node encrypts gossip with; `None` until it has one.
    pub gossip_key_epoch: Option<u64>,
    /// Result of the scheduled backups; `None` unless `backup.dir` is set.
    pub backup: Option<BackupStatus>,
    /// Age and room of all backups of the cluster, also those of other nodes and of commands.
    pub backups: crate::BackupOutlook,
    /// Replicas of the states of `rivven-state`, sorted by name.
    pub states: Vec<StateStatus>,
}

impl ClusterStatus {
    /// Status of a node that knows nothing of a cluster yet.
    pub(crate) fn new(local: &LocalIdentity, phase: Phase, problems: Vec<Problem>) -> Self {
        Self {
            cluster_id: local.cluster.to_string(),
            node_id: local.node,
            instance_id: local.instance.to_string(),
            boot_epoch: local.boot_epoch.0,
            phase,
            problems,
            founding_id: None,
            controller: None,
            term: 0,
            role: Role::Learner,
            commit_index: 0,
            applied_index: 0,
            last_log_index: 0,
            voters: Vec::new(),
            learners: Vec::new(),
            generation: 0,
            backup: None,
            backups: crate::BackupOutlook::default(),
            states: Vec::new(),
            gossip_key_epoch: None,
        }
    }

    /// Adds the Raft status. `is_fenced` tells that the members refuse the data directory, and not the id.
    pub(crate) fn with_raft(mut self, raft: RaftStatus, is_fenced: bool) -> Self {
        self.controller = raft.leader;
        self.term = raft.term;
        self.role = raft.role;
        self.commit_index = raft.commit_index.unwrap_or(0);
        self.applied_index = raft.applied_index.unwrap_or(0);
        self.last_log_index = raft.last_log_index.unwrap_or(0);
        self.voters = raft.voters.into_iter().collect();
        self.learners = raft.learners.into_iter().collect();
        let stopped = match (raft.removed, is_fenced) {
            (true, true) => ProblemKind::InstanceFenced,
            (true, false) => ProblemKind::MemberRemoved,
            (false, _) => ProblemKind::RaftStopped,
        };
        let problems = [
            (stopped, raft.stopped),
            (ProblemKind::DiskFull, raft.suspended),
            (ProblemKind::SnapshotNotWritten, raft.snapshot_failure),
            (ProblemKind::ReplicasDiffer, raft.divergence),
            (ProblemKind::LogRefilling, raft.refilling),
        ];
        for (kind, cause) in problems {
            let Some(cause) = cause else { continue };
            self.problems.retain(|known| known.code != kind.code());
            self.problems.push(Problem::new(kind, cause));
        }
        self
    }
}

/// Health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Stable name in snake case.
    pub name: &'static str,
    /// Whether it passed.
    pub ok: bool,
    /// Observation, as a message.
    pub detail: String,
}

impl Check {
    #[doc(hidden)]
    pub fn new(name: &'static str, ok: bool, detail: impl Into<String>) -> Self {
        Self {
            name,
            ok,
            detail: detail.into(),
        }
    }
}
