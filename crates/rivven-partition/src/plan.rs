//! Rebalance planning: even distribution of replicas and leaders with minimal data movement.

mod indirect_moves;
mod layout;
mod leaders;
mod moves;
mod quota;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use rivven_types::NodeId;
use serde::Serialize;

use self::layout::Layout;
use crate::{
    MAX_BATCH_BYTES, MAX_CHANGES_PER_COMMAND, PartitionError, PartitionState, PlannedMove, cell::Slot,
    ids::PartitionKey, nodes::Nodes, settings::policy::Liveness,
};

pub use self::layout::PlanOptions;

/// Maximum number of further passes until a plan leaves nothing to the next one. One has always been enough.
const MAX_CORRECTIONS: usize = 3;

/// Planned partition moves, with their cost and effect. Computing a plan changes nothing.
///
/// A plan is based on a placement generation, and is refused if that has changed. Its moves can be executed in any
/// order, and the state is valid after each of them.
#[derive(Clone, Debug)]
pub struct Plan {
    against: u64,
    /// Node ids by slot.
    ids: Vec<NodeId>,
    /// Partitions to change, each with the end of its replicas in `targets`.
    changed: Vec<(PartitionKey, usize)>,
    targets: Vec<Slot>,
    summary: PlanSummary,
}

/// Cost and effect of a plan.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PlanSummary {
    /// Partitions whose replicas or preferred leader change.
    pub partitions: u64,
    /// Replicas that must be copied to another node.
    pub replica_moves: u64,
    /// Minimum number of copies that any plan needs for this distribution.
    pub lower_bound: u64,
    /// Partitions whose preferred leader changes, with or without a copy.
    pub leader_moves: u64,
    /// Replicas that should move but cannot, because no node can take them.
    pub stuck: u64,
    /// Distribution of replicas over the nodes that can take some.
    pub replicas: Imbalance,
    /// Distribution of preferred leaders over those nodes.
    pub leaders: Imbalance,
}

impl PlanSummary {
    /// Ratio of copies to unavoidable copies; 1 if there are none.
    #[must_use]
    pub fn ratio(&self) -> f64 {
        if self.lower_bound == 0 {
            return if self.replica_moves == 0 {
                1.0
            } else {
                f64::INFINITY
            };
        }
        self.replica_moves as f64 / self.lower_bound as f64
    }
}

/// Load of the most loaded node relative to the mean, adjusted for weights; 1 is perfectly even.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Imbalance {
    /// Value before the plan.
    pub before: f64,
    /// Value after the plan.
    pub after: f64,
}

/// Plans an even distribution of replicas and leaders by the weights of the nodes: every share is within one of the
/// exact value, with as few copies as the heuristics find.
///
/// Shares are computed for zones first, since a zone must hold no more replicas of a partition than necessary, then for
/// nodes. Existing replicas stay in place if possible. A replica moves directly to a node with a free share; if the
/// zone rule forbids that, another replica makes room. Nodes that are suspect, down or draining keep their replicas and
/// get no new ones. Partitions that are already moving are not changed.
///
/// # Errors
/// [`PartitionError::NotEnoughNodes`]: no node can take replicas.
pub fn plan(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    options: &PlanOptions,
) -> Result<Plan, PartitionError> {
    let map = state.map();
    let mut layout = Layout::new(map, members, options)?;
    let before = layout.loads();
    let quotas = quota::replicas(&layout, &before.replicas);
    let lower_bound = layout.lower_bound(&quotas);
    let mut stuck = moves::make(&mut layout, &quotas, &before.replicas);
    // Where the zone rule forced other moves than the quotas asked for, the rounding of the quotas may change.
    for _ in 0..MAX_CORRECTIONS {
        let held = layout.loads().replicas;
        let quotas = quota::replicas(&layout, &held);
        if stuck > 0 || quotas.iter().zip(&held).all(|(quota, held)| quota <= held) {
            break;
        }
        stuck = moves::make(&mut layout, &quotas, &held);
    }
    leaders::spread(&mut layout);
    let after = layout.loads();

    let mut plan = Plan {
        against: map.placement_generation(),
        ids: ids(&map.nodes),
        changed: Vec::new(),
        targets: Vec::new(),
        summary: PlanSummary {
            partitions: 0,
            replica_moves: 0,
            lower_bound,
            leader_moves: 0,
            stuck,
            replicas: Imbalance {
                before: layout.max_over_mean(&before.replicas),
                after: layout.max_over_mean(&after.replicas),
            },
            leaders: Imbalance {
                before: layout.max_over_mean(&before.leaders),
                after: layout.max_over_mean(&after.leaders),
            },
        },
    };
    layout.each_changed(|key, was, is| plan.note(key, was, is));
    Ok(plan)
}

fn ids(nodes: &Nodes) -> Vec<NodeId> {
    nodes.by_slot().map(crate::Node::id).collect()
}

impl Plan {
    fn note(&mut self, key: PartitionKey, was: &[Slot], is: &[Slot]) {
        let copies = is.iter().filter(|slot| !was.contains(slot)).count();
        self.summary.partitions += 1;
        self.summary.replica_moves += copies as u64;
        self.summary.leader_moves += u64::from(was.first() != is.first());
        self.targets.extend_from_slice(is);
        self.changed.push((key, self.targets.len()));
    }

    /// Placement generation that the plan is based on.
    #[must_use]
    pub const fn against(&self) -> u64 {
        self.against
    }

    /// Cost and effect of the plan.
    #[must_use]
    pub const fn summary(&self) -> &PlanSummary {
        &self.summary
    }

    /// Whether the plan has no moves.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.changed.is_empty()
    }

    /// Moves, ascending by topic and partition.
    pub fn moves(&self) -> impl Iterator<Item = PlannedMove> {
        let starts = std::iter::once(0).chain(self.changed.iter().map(|(_, end)| *end));
        starts.zip(&self.changed).map(|(start, (key, end))| {
            let target = self.targets.get(start..*end).unwrap_or_default();
            let id = |slot: &Slot| self.ids.get(usize::from(*slot)).copied();
            PlannedMove {
                topic: key.topic(),
                partition: key.partition(),
                target: target.iter().filter_map(id).collect(),
            }
        })
    }

    /// Moves in batches that each fit into one command: the first into [`RebalanceCommand::Begin`], the others into
    /// [`RebalanceCommand::Fill`].
    ///
    /// [`RebalanceCommand::Begin`]: crate::RebalanceCommand::Begin
    /// [`RebalanceCommand::Fill`]: crate::RebalanceCommand::Fill
    #[must_use]
    pub fn batches(&self) -> Vec<Vec<PlannedMove>> {
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for planned in self.moves() {
            let size = MOVE_BYTES + NODE_BYTES * planned.target.len();
            if batch.len() == MAX_CHANGES_PER_COMMAND || bytes + size > MAX_BATCH_BYTES {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
            bytes += size;
            batch.push(planned);
        }
        if !batch.is_empty() {
            batches.push(batch);
        }
        batches
    }
}

/// Upper bounds for the encoded size in bytes of a move without its nodes, and of each node in it.
const MOVE_BYTES: usize = 20;
const NODE_BYTES: usize = 10;
