//! Rebalance planning: even distribution of replicas and leaders with minimal data movement.

mod amounts;
mod draft;
mod layout;
mod leaders;
mod options;
pub(super) mod progress;
mod quota;
mod relief;
mod shares;
pub(super) mod sizes;
mod spread;
mod tally;
#[cfg(test)]
mod tests;
mod totals;

use std::{collections::BTreeMap, rc::Rc};

use rivven_types::NodeId;
use serde::Serialize;

use self::{
    amounts::Quantity,
    draft::{Draft, Place, Topic},
    layout::{Layout, Loads},
    sizes::{Copies, PlanSizes},
    spread::Unit,
};
use crate::{
    MAX_BATCH_BYTES, MAX_CHANGES_PER_COMMAND, PartitionError, PartitionMap, PartitionState, PlannedMove,
    TopicId, Usage, cell::Slot, ids::PartitionKey, map::usage::FILL_PERCENT, nodes::Nodes, policy::Liveness,
};

pub use self::options::PlanOptions;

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
    /// Minimum number of copies that any plan needs for even counts. Even sizes may need more.
    pub lower_bound: u64,
    /// Partitions whose preferred leader changes, with or without a copy.
    pub leader_moves: u64,
    /// Replicas that should move but cannot, because no node can take them.
    pub stuck: u64,
    /// Distribution of replicas over the nodes that can take some.
    pub replicas: Imbalance,
    /// Distribution of preferred leaders over those nodes.
    pub leaders: Imbalance,
    /// Bytes and time; `None` if no node has reported sizes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sizes: Option<PlanSizes>,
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

/// Plans an even distribution of replicas and leaders by the weights of the nodes: every share of a topic is within one
/// of the exact value, with as few copies as the heuristics find. The rounding evens out the totals.
///
/// Shares are computed for zones first, since a zone must hold no more replicas of a partition than necessary, then for
/// nodes. Existing replicas stay in place if possible. A replica moves directly to a node with a free share; if the
/// zone rule forbids that, another replica makes room. Nodes that are suspect, down or draining keep their replicas and
/// get no new ones. Partitions that are already moving are not changed.
///
/// Then evens out the bytes and traffic in `usage`, as far as each topic stays spread. Pass `Usage::default()` to plan by
/// counts alone.
///
/// A node whose share would exceed 80 % of its capacity gets a smaller one. No node is filled beyond 85 %, in whatever
/// order the moves run. Nothing moves while each node has 85 to 108 % of its share of the bytes, and 50 to 125 % of
/// that of the traffic.
///
/// # Errors
/// [`PartitionError::NotEnoughNodes`]: no node can take replicas.
pub fn plan(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    options: &PlanOptions,
    usage: &Usage,
) -> Result<Plan, PartitionError> {
    let map = state.map();
    let layout = Layout::new(map, members, options)?;
    let before = layout.loads();
    let spans = Rc::clone(&layout.spans);
    let topics = Topic::all(&spans, usage);
    let mut draft = Draft::new(layout, &topics, usage, &ids(&map.nodes));
    let (light, heavy) = Topic::split(topics);
    let of_heavy = spread::run(&mut draft, &heavy, Unit::Bytes);
    let of_light = spread::run(&mut draft, &light, Unit::Replicas);
    totals::run(&mut draft, &light);
    amounts::run(&mut draft, &heavy, Quantity::Bytes);
    amounts::run(&mut draft, &heavy, Quantity::Traffic);
    relief::run(&mut draft, heavy.iter().chain(&light), usage, &ids(&map.nodes));
    let stuck = of_heavy.stuck + of_light.stuck;
    if stuck > 0 {
        draft.layout.remove_vacancies();
    }
    leaders::spread(&mut draft.layout);
    let mut plan = Plan::of(&draft, &before, map, usage);
    plan.summary.lower_bound = of_heavy.lower_bound + of_light.lower_bound;
    plan.summary.stuck = stuck;
    Ok(plan)
}

/// Plans to move the replica of one partition from the node `from` to the node `to`, and nothing else.
///
/// # Errors
/// [`PartitionError::InvalidMove`], [`PartitionError::NoRoom`], or the partition or a node does not exist.
pub fn plan_move(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    usage: &Usage,
    (topic, partition): (TopicId, u32),
    from: NodeId,
    to: NodeId,
) -> Result<Plan, PartitionError> {
    let map = state.map();
    let unknown = || PartitionError::UnknownPartition { topic, partition };
    let invalid = |reason: String| PartitionError::InvalidMove { reason };
    map.partition_of(topic, partition).ok_or_else(unknown)?;
    let slot_of = |node| map.nodes.slot(node).ok_or(PartitionError::UnknownNode { node });
    let giver = slot_of(from)?;
    let taker = slot_of(to)?;
    let mut layout = Layout::new(map, members, &PlanOptions::default())?;
    layout.keep_all();
    let spans = Rc::clone(&layout.spans);
    let topics = Topic::all(&spans, usage);
    let moved = topics
        .iter()
        .find(|known| known.span.id == topic)
        .ok_or_else(unknown)?;
    let at = moved.span.free.clone().find(|at| layout.number(*at) == partition);
    let at =
        at.ok_or_else(|| invalid("it is moving already; wait for that, or cancel the rebalance".into()))?;
    let position = layout.set(at).iter().position(|slot| *slot == giver);
    let position = position.ok_or_else(|| {
        invalid(format!(
            "node {from} has no replica of it; name one of its replicas"
        ))
    })?;
    if let Some(obstacle) = obstacle(&layout, Place { at, position }, taker) {
        return Err(invalid(format!("node {to} {obstacle}; choose another node")));
    }
    let before = layout.loads();
    let mut draft = Draft::new(layout, &topics, usage, &ids(&map.nodes));
    if !draft.fits(moved, Place { at, position }, taker) {
        return Err(PartitionError::NoRoom {
            node: to,
            bytes: usage.bytes(topic, partition),
            limit: usage.limit(to, FILL_PERCENT),
        });
    }
    draft.put(moved, Place { at, position }, taker);
    if draft.layout.has_removed(draft.layout.set(at)) {
        return Err(invalid(
            "it has a replica on a removed node; move that one first".into(),
        ));
    }
    let mut plan = Plan::of(&draft, &before, map, usage);
    plan.summary.lower_bound = 1;
    Ok(plan)
}

/// Reason why a node cannot take a place, whatever its room.
fn obstacle(layout: &Layout, place: Place, taker: Slot) -> Option<&'static str> {
    if layout.set(place.at).contains(&taker) {
        Some("has a replica of it already")
    } else if !layout.is_recipient(taker) {
        Some("does not answer, is drained or has the weight 0")
    } else if !layout.fits(place.at, place.position, taker) {
        Some("is in a zone that has its share of the replicas")
    } else {
        None
    }
}

fn ids(nodes: &Nodes) -> Vec<NodeId> {
    nodes.by_slot().map(crate::Node::id).collect()
}

impl Plan {
    fn of(draft: &Draft, before: &Loads, map: &PartitionMap, usage: &Usage) -> Self {
        let layout = &draft.layout;
        let after = layout.loads();
        let mut plan = Self {
            against: map.placement_generation(),
            ids: ids(&map.nodes),
            changed: Vec::new(),
            targets: Vec::new(),
            summary: PlanSummary {
                partitions: 0,
                replica_moves: 0,
                lower_bound: 0,
                leader_moves: 0,
                stuck: 0,
                replicas: Imbalance {
                    before: layout.max_over_mean(&before.replicas),
                    after: layout.max_over_mean(&after.replicas),
                },
                leaders: Imbalance {
                    before: layout.max_over_mean(&before.leaders),
                    after: layout.max_over_mean(&after.leaders),
                },
                sizes: None,
            },
        };
        let mut copied = Vec::new();
        layout.each_changed(|key, sender, was, is| {
            let count: u32 = is.iter().map(|slot| u32::from(!was.contains(slot))).sum();
            copied.extend((count > 0 && !usage.is_empty()).then_some(Copies { key, sender, count }));
            plan.summary.partitions += 1;
            plan.summary.replica_moves += u64::from(count);
            plan.summary.leader_moves += u64::from(was.first() != is.first());
            plan.targets.extend_from_slice(is);
            plan.changed.push((key, plan.targets.len()));
        });
        plan.summary.sizes = (!usage.is_empty()).then(|| sizes::of(draft, map, usage, &copied));
        plan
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
