//! [`Facts`]: observations of a node about itself and others, as input to its health checks.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use rivven_cluster_peers::report::GOSSIP_GRACE;
use rivven_cluster_runtime::{context::Reports, status::Stage};
use rivven_raft::RaftStatus;
use rivven_types::{NodeId, PeerAddr};

use super::limits::LimitUse;

/// Observations at one moment.
#[derive(Clone, Debug)]
pub struct Facts {
    pub(crate) stage: Stage,
    /// Founding of this node, or the reason why it has none that is valid.
    pub(crate) founding: Result<String, String>,
    /// `None` before Raft has started.
    pub(crate) raft: Option<RaftFacts>,
    /// Whether the partition map contains this start of the node.
    pub(crate) registered: bool,
    /// Reason why the node does not register: its storage is another's.
    pub(crate) foreign_store: Option<String>,
    /// Number of members that gossip considers alive.
    pub(crate) live_members: usize,
    /// Active nodes with a connection to this one that gossip has not discovered.
    pub(crate) unknown_to_gossip: Vec<NodeId>,
    /// Whether members answer this node's gossip only over QUIC.
    pub(crate) datagrams_blocked: bool,
    /// Addresses in `raft.peers` at which no node has answered since the start, with the causes.
    pub(crate) unanswered: Vec<(PeerAddr, String)>,
    /// Voters that do not answer, with the causes.
    pub(crate) silent: BTreeMap<NodeId, String>,
    /// Difference of this node's clock to those of other members, in milliseconds.
    pub(crate) ahead_ms: BTreeMap<NodeId, i64>,
    /// Time since the start of the node.
    pub(crate) age: Duration,
    /// Use of the limits of the cluster.
    pub(crate) limits: Vec<LimitUse>,
    pub(crate) node: NodeId,
    pub(crate) data_dir: PathBuf,
    /// Message about the disk, if it hangs.
    pub(crate) hung_disk: Option<String>,
    /// Message about the lease, if the node cannot renew it despite a quorum.
    pub(crate) lapsed_lease: Option<String>,
    pub(crate) services: Reports,
}

/// Parts of the Raft status that affect health.
#[derive(Clone, Debug)]
pub(crate) struct RaftFacts {
    /// Reason why Raft is stopped or suspended on this node.
    pub(crate) down: Option<String>,
    /// Whether the node's log contains a membership.
    pub(crate) initialized: bool,
    /// Reason why no leader has a quorum.
    pub(crate) no_quorum: Option<String>,
    pub(crate) leader: Option<NodeId>,
    /// Number of committed entries that are not applied.
    pub(crate) lag: u64,
    /// Number of voters besides this node.
    pub(crate) other_voters: usize,
}

impl From<RaftStatus> for RaftFacts {
    fn from(status: RaftStatus) -> Self {
        let committed = status.commit_index;
        let applied = status.applied_index;
        let others = status.voters.iter().filter(|voter| **voter != status.node_id);
        let outside = (!status.initialized).then(|| "this node is not a member yet".to_owned());
        Self {
            other_voters: others.count(),
            down: status.stopped.or(status.suspended),
            initialized: status.initialized,
            no_quorum: outside.or(status.no_quorum),
            leader: status.leader,
            lag: committed.unwrap_or(0).saturating_sub(applied.unwrap_or(0)),
        }
    }
}

impl Facts {
    /// Nodes that gossip has not discovered yet, while this is still expected.
    pub(super) fn awaited_by_gossip(&self) -> &[NodeId] {
        if self.age < GOSSIP_GRACE {
            &self.unknown_to_gossip
        } else {
            &[]
        }
    }

    /// Nodes that gossip should have discovered by now.
    pub(super) fn missed_by_gossip(&self) -> &[NodeId] {
        if self.age < GOSSIP_GRACE {
            &[]
        } else {
            &self.unknown_to_gossip
        }
    }
}

#[cfg(test)]
impl Facts {
    /// Facts of node 1 of three, an hour after its start.
    pub(super) fn healthy() -> Self {
        Self {
            stage: Stage::Up,
            founding: Ok("f".into()),
            raft: Some(RaftFacts::healthy()),
            registered: true,
            foreign_store: None,
            live_members: 3,
            unknown_to_gossip: Vec::new(),
            datagrams_blocked: false,
            unanswered: Vec::new(),
            silent: BTreeMap::new(),
            ahead_ms: BTreeMap::from([(2, 1), (3, -1)]),
            age: Duration::from_hours(1),
            limits: Vec::new(),
            node: 1,
            data_dir: "/data/1".into(),
            hung_disk: None,
            lapsed_lease: None,
            services: Reports::default(),
        }
    }
}

#[cfg(test)]
impl RaftFacts {
    pub(super) const fn healthy() -> Self {
        Self {
            down: None,
            initialized: true,
            no_quorum: None,
            leader: Some(2),
            lag: 0,
            other_voters: 2,
        }
    }
}
