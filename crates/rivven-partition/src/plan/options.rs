//! [`PlanOptions`], and the node roles and zone rules that follow from these options.

use std::collections::{BTreeMap, BTreeSet};

use rivven_settings::{Effective, ZoneRule};
use rivven_types::NodeId;

use crate::{Node, NodeStatus, PartitionMap, Topic, TopicId, policy::Liveness};

/// Options of a rebalance plan: nodes to drain, and partitions to leave unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanOptions {
    /// Nodes to drain. Removed nodes and nodes of weight 0 are always drained.
    pub exclude: BTreeSet<NodeId>,
    /// Whether to also drain the nodes that are down. Otherwise those nodes keep their replicas.
    pub replace_down: bool,
    /// Partitions to leave unchanged.
    pub pins: BTreeSet<(TopicId, u32)>,
    /// Topics to leave unchanged.
    pub pinned_topics: BTreeSet<TopicId>,
    /// Zone rule that overrides the settings of cluster and topics.
    pub zones: Option<ZoneRule>,
}

/// Role of a node in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The node can receive replicas. The plan gives it a fair share of them.
    Recipient,
    /// The node keeps its replicas, and gets no new ones.
    Frozen,
    /// The node gives up all its replicas.
    Drained,
}

pub(super) fn zone_rule(map: &PartitionMap, topic: &Topic, options: &PlanOptions) -> ZoneRule {
    let effective = Effective::new(Some(&topic.settings), map.settings());
    options.zones.unwrap_or_else(|| effective.zones())
}

pub(super) fn role(node: &Node, members: &BTreeMap<NodeId, Liveness>, options: &PlanOptions) -> Role {
    let life = members.get(&node.id()).copied().unwrap_or(Liveness::Unknown);
    if node.status == NodeStatus::Removed || node.weight() == 0 || options.exclude.contains(&node.id()) {
        return Role::Drained;
    }
    match (life, node.status) {
        (Liveness::Alive, NodeStatus::Joining | NodeStatus::Active | NodeStatus::Down) => Role::Recipient,
        (Liveness::Dead | Liveness::Left, _) if options.replace_down => Role::Drained,
        (Liveness::Alive | Liveness::Suspect | Liveness::Unknown | Liveness::Dead | Liveness::Left, _) => {
            Role::Frozen
        }
    }
}
