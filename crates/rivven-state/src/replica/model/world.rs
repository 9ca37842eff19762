//! [`World`]: one state of the search, and the [`Rule`]s that it must keep.

use rivven_cluster::{NodeId, membership::InstanceId, raft::internal::GroupMembers};

use super::{
    log::{Log, Polled, Queues},
    node::{Node, Role},
    program::{OLD, Programs},
};
use crate::local::Reports;

pub(super) const NODES: [NodeId; 3] = [1, 2, 3];

#[derive(Clone, Copy, Debug, Hash, PartialEq, Eq)]
pub(super) enum Rule {
    /// Each replica has applied every command up to its index exactly once, in the order of the log.
    EachCommandOnce,
    /// Each replica applies the migration exactly once, when it reaches the first log entry of the new version.
    MigrationAtOneEntry,
    /// No replica receives a command whose version is too new for its program. The exception is a node that was rolled
    /// back after the new version came into use.
    KnownVersion,
    /// When the new version comes into use, all replicas hold the same converted data.
    AlignedAtUpgrade,
    /// A replica with correct data is never outvoted in a comparison.
    ///
    /// The model corrupts at most one replica, and outvoting takes two votes. This rule can therefore break only if a
    /// second replica copies the corrupt data, and is wrongly given a vote of its own.
    SoundDataStays,
    /// After the final comparison, all replicas have equal data.
    ///
    /// The exception is a run in which some replica is still recorded as a copy of another. A copy and its source share
    /// one vote, so the comparison may find no majority from which to repair the data. The data may then differ, but
    /// the difference must be reported.
    DriftIsRepaired,
}

impl Rule {
    pub(super) const ALL: &[Self] = &[
        Self::EachCommandOnce,
        Self::MigrationAtOneEntry,
        Self::KnownVersion,
        Self::AlignedAtUpgrade,
        Self::SoundDataStays,
        Self::DriftIsRepaired,
    ];
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
pub(super) enum Stage {
    /// The script is running. The value is the number of its events that have happened so far.
    Script(usize),
    /// The script has ended and all replicas are idle. They now compare their data one last time.
    LastComparison {
        is_disputed: bool,
    },
    Ended,
}

/// Instances of production types. All model states of one search share these instances.
pub(super) struct Product {
    pub(super) programs: Programs,
    pub(super) queues: Queues,
    pub(super) cluster: GroupMembers,
}

impl Product {
    pub(super) fn build() -> Self {
        let member = ("host:1".parse().unwrap(), Some(InstanceId::from_bytes([1; 16])));
        let mut cluster = GroupMembers::default();
        cluster
            .nodes
            .extend(NODES.into_iter().zip(std::iter::repeat(member)));
        cluster.configs.push(NODES.into());
        Self {
            programs: Programs::build(),
            queues: Queues::default(),
            cluster,
        }
    }
}

#[derive(Clone, Debug, Hash, PartialEq)]
pub(super) struct World {
    pub(super) stage: Stage,
    pub(super) log: Log,
    /// Version in use, as the cluster's log has committed it.
    pub(super) version: u32,
    pub(super) nodes: [Node; 3],
    pub(super) broken: Vec<Rule>,
}

impl World {
    pub(super) fn founded() -> Self {
        Self {
            stage: Stage::Script(0),
            log: Log::default(),
            version: OLD,
            nodes: NODES.map(|_| Node::founded()),
            broken: Vec::new(),
        }
    }

    pub(super) fn node_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[usize::try_from(id - 1).unwrap()]
    }

    pub(super) fn require(&mut self, rule: Rule, holds: bool) {
        if !holds {
            self.broken.push(rule);
        }
    }

    /// Checks [`Rule::DriftIsRepaired`]. Called once the final comparison and all resulting repairs have ended.
    pub(super) fn end(&mut self, is_disputed: bool) {
        let are_equal = self.nodes.iter().all(|node| node.data == self.nodes[0].data);
        let has_copy = self.nodes.iter().any(|node| node.origin.copied_from.is_some());
        self.require(Rule::DriftIsRepaired, are_equal || (is_disputed && has_copy));
        self.stage = Stage::Ended;
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[usize::try_from(id - 1).unwrap()]
    }

    /// Polls the command queue of the node `id`.
    pub(super) fn poll(&self, product: &Product, id: NodeId) -> Polled {
        let node = self.node(id);
        let known = if node.gets_entries() {
            self.log.entries.len()
        } else {
            0
        };
        let applied = node.data.map_or(0, |data| data.index);
        product
            .queues
            .poll(&self.log.entries[..known], node.position, applied)
    }

    /// Reports of the nodes that run.
    pub(super) fn reports(&self) -> Reports {
        let report = |id| Some((id, self.node(id).report()?));
        NODES.into_iter().filter_map(report).collect()
    }

    /// Whether all nodes are voters that apply commands with the version in use.
    pub(super) fn all_serve(&self) -> bool {
        self.nodes.iter().all(|node| {
            node.role == Role::Voter && node.has_log && node.is_applying() && node.version == self.version
        })
    }
}
