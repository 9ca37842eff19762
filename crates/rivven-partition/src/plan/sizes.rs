//! [`PlanSizes`]: the cost and the effect of a plan in bytes.

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use super::{
    draft::Draft,
    shares::{PerNode, whole},
};
use crate::{PartitionMap, Usage, cell::Slot, ids::PartitionKey, map::usage::NEARLY_FULL_PERCENT};

/// Cost and effect of a rebalance plan, computed from the sizes that the nodes have reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PlanSizes {
    /// Size of the replicas that are copied.
    pub copied_bytes: u64,
    /// Total number of bytes by which nodes are below their fair share before the plan. Nodes above their share count
    /// as 0.
    pub lacking_bytes: u64,
    /// Combined rate of all copies, if each sending leader sends at its rate limit. `None` if a sending leader reports
    /// no limit, or if nothing is copied.
    pub bytes_per_second: Option<u64>,
    /// Estimated duration of all copies at the rate `bytes_per_second`.
    pub seconds: Option<u64>,
    /// Nodes that hold data or can take replicas, ordered by node id.
    pub nodes: Vec<PlannedNode>,
}

/// Effect of a plan on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PlannedNode {
    /// Id of the node.
    pub node: NodeId,
    /// Total size of the node's replicas before the plan.
    pub bytes_before: u64,
    /// Total size of the node's replicas after the plan.
    pub bytes_after: u64,
    /// Maximum total size of the node's replicas; `None` if the node has not reported a capacity.
    pub capacity_bytes: Option<u64>,
    /// Traffic of the node's replicas before the plan, in bytes per second.
    pub traffic_before: u64,
    /// Traffic of the node's replicas after the plan, in bytes per second.
    pub traffic_after: u64,
}

impl PlannedNode {
    /// Whether the plan takes a noticeable load off the node: the node's replicas shrink by more than 5 %, and
    /// afterwards fill at most 90 % of its capacity.
    #[must_use]
    pub fn is_relieved(&self) -> bool {
        self.bytes_after < self.bytes_before - self.bytes_before / 20
            && self
                .capacity_bytes
                .is_none_or(|capacity| self.bytes_after <= capacity / 100 * NEARLY_FULL_PERCENT)
    }
}

/// New replicas of one partition.
pub(super) struct Copies {
    pub(super) key: PartitionKey,
    pub(super) sender: Slot,
    pub(super) count: u32,
}

/// Computes the cost and the effect of a finished plan in bytes. `copies` must be in ascending order of partition key.
pub(super) fn of(draft: &Draft, map: &PartitionMap, usage: &Usage, copies: &[Copies]) -> PlanSizes {
    let mut sizes = PlanSizes::default();
    let mut sent = PerNode::zeros(&draft.layout);
    let mut loads_of = usage.topics_in_order();
    for of_topic in copies.chunk_by(|one, next| one.key.topic() == next.key.topic()) {
        let loads = of_topic
            .first()
            .map_or(&[][..], |copy| loads_of(copy.key.topic()));
        for copy in of_topic {
            let load = loads.get(copy.key.partition() as usize);
            let bytes = load.map_or(0, |load| load.bytes.saturating_mul(copy.count.into()));
            sent.add(copy.sender, bytes as f64);
            sizes.copied_bytes = sizes.copied_bytes.saturating_add(bytes);
        }
    }
    let mut senders = map.nodes.by_slot().zip(sent.0).filter(|(_, bytes)| *bytes > 0.0);
    let longest = senders.try_fold(0.0, |longest: f64, (node, bytes)| {
        let rate = usage.node(node.id()).limits.copy_bytes_per_second?;
        Some(longest.max(bytes / rate.max(1) as f64))
    });
    let seconds = longest.filter(|seconds| *seconds > 0.0);
    sizes.seconds = seconds.map(|seconds| whole(seconds.ceil()));
    sizes.bytes_per_second = seconds.map(|seconds| whole(sizes.copied_bytes as f64 / seconds));
    for (slot, node) in (0..).zip(map.nodes.by_slot()) {
        let before = draft.bytes.before.of(slot);
        sizes.lacking_bytes = sizes
            .lacking_bytes
            .saturating_add(whole(draft.bytes.targets.of(slot) - before));
        if before > 0.0 || draft.layout.is_recipient(slot) {
            sizes.nodes.push(PlannedNode {
                node: node.id(),
                bytes_before: whole(before),
                bytes_after: whole(draft.bytes.planned.of(slot)),
                capacity_bytes: usage.node(node.id()).limits.capacity_bytes,
                traffic_before: whole(draft.traffic.before.of(slot)),
                traffic_after: whole(draft.traffic.planned.of(slot)),
            });
        }
    }
    sizes.nodes.sort_by_key(|node| node.node);
    sizes
}
