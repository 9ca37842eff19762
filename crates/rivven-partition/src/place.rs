//! Placement of new topics: exact quotas per node and zone, with the hash ring as a tie-breaker.

pub(super) mod apportion;
pub(crate) mod quota;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use rivven_hashring::{DEFAULT_VIRTUAL_NODES, MAX_TOKENS, Ring, TopicKey};
use rivven_settings::{Effective, Scope, Settings, ZoneRule};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use self::quota::{Candidate, Quotas, spread_level};
use crate::{
    DEFAULT_REPLICATION_FACTOR, PartitionCommand, PartitionError, PartitionState, Usage,
    map::usage::FILL_PERCENT,
    policy::Liveness,
    topic::{check_counts, name::TopicName},
};

/// Specification of a new topic.
///
/// ```
/// use rivven_partition::TopicSpec;
/// let spec = TopicSpec::new(12).replication_factor(3);
/// assert_eq!((spec.partitions, spec.replication_factor), (12, Some(3)));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSpec {
    /// Number of partitions, from 1 to [`MAX_PARTITIONS_PER_TOPIC`](crate::MAX_PARTITIONS_PER_TOPIC).
    pub partitions: u32,
    /// Replicas per partition, from 1 to [`MAX_REPLICATION_FACTOR`](crate::MAX_REPLICATION_FACTOR); default
    /// [`DEFAULT_REPLICATION_FACTOR`].
    pub replication_factor: Option<u16>,
    /// Whether fewer replicas are acceptable while the cluster has too few nodes. Off by default, since such a topic
    /// tolerates fewer failures than its replication factor suggests.
    pub allow_fewer_replicas: bool,
    /// Settings of the topic by key; see [`Key`](crate::Key).
    pub settings: BTreeMap<String, String>,
    /// Virtual nodes per node on the ring that breaks ties in [`place`]; default [`DEFAULT_VIRTUAL_NODES`]. The number
    /// is lowered where the ring would exceed [`MAX_TOKENS`].
    ///
    /// A cluster uses its setting `partitioning.virtual_nodes` instead, so this field is not serialised.
    #[serde(skip)]
    pub virtual_nodes: Option<u32>,
}

impl TopicSpec {
    /// Creates a specification with the given number of partitions and the default replication factor.
    #[must_use]
    pub const fn new(partitions: u32) -> Self {
        Self {
            partitions,
            replication_factor: None,
            allow_fewer_replicas: false,
            settings: BTreeMap::new(),
            virtual_nodes: None,
        }
    }

    /// Sets the number of replicas per partition.
    #[must_use]
    pub fn replication_factor(mut self, replicas: u16) -> Self {
        self.replication_factor = Some(replicas);
        self
    }

    /// Sets a topic setting, such as `min-in-sync-replicas`.
    #[must_use]
    pub fn setting(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.insert(key.into(), value.into());
        self
    }

    /// Allows fewer replicas while the cluster has too few nodes.
    #[must_use]
    pub fn allow_fewer_replicas(mut self) -> Self {
        self.allow_fewer_replicas = true;
        self
    }
}

/// Computes the command that creates a topic.
///
/// Uses live nodes that are neither draining nor down and have a weight. Within the topic, replicas are distributed
/// over the nodes of a zone by weight, exactly within one; likewise over the zones, as long as no zone holds more
/// replicas of a partition than necessary. Remainders go to the nodes with the fewest existing replicas, then by the
/// ring. Preferred leaders are distributed in the same way.
///
/// # Errors
/// [`PartitionError::NotEnoughNodes`], [`PartitionError::NotEnoughZones`], or an invalid name, number or setting. An
/// existing topic of the same name is detected only when the command is applied.
pub fn place(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    name: &str,
    spec: &TopicSpec,
) -> Result<PartitionCommand, PartitionError> {
    let name = TopicName::new(name)?;
    let replication_factor = spec.replication_factor.unwrap_or(DEFAULT_REPLICATION_FACTOR);
    let partitions = usize::try_from(spec.partitions).unwrap_or(usize::MAX);
    check_counts(partitions, replication_factor)?;
    let settings = spec
        .settings
        .iter()
        .map(|(key, value)| (key.clone(), Some(value.clone())));
    let settings = Settings::default().with(Scope::Topic, &settings.collect())?;
    let effective = Effective::new(Some(&settings), state.map().settings());
    let wanted = Requirements {
        replication_factor,
        allow_fewer: spec.allow_fewer_replicas,
        zones: effective.zones(),
        virtual_nodes: spec.virtual_nodes.unwrap_or(DEFAULT_VIRTUAL_NODES),
    };
    Ok(PartitionCommand::CreateTopic {
        assignment: assignment(state, members, &name, 0..spec.partitions, wanted)?,
        name: name.into(),
        replication_factor,
        allow_fewer_replicas: spec.allow_fewer_replicas,
        settings: spec.settings.clone(),
    })
}

/// Computes the command that extends a topic to a total of `partitions`, placed like those of [`place`] on a ring
/// with `virtual_nodes` per node.
///
/// Most record keys then map to other partitions.
///
/// # Errors
/// [`PartitionError::UnknownTopic`], [`PartitionError::PartitionsOnlyGrow`], or the errors of [`place`].
pub fn grow(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    name: &str,
    partitions: u32,
    virtual_nodes: u32,
) -> Result<PartitionCommand, PartitionError> {
    let topic = state.map().topic(name).ok_or(PartitionError::UnknownTopic)?;
    let first = topic.partition_count();
    if partitions <= first {
        return Err(PartitionError::PartitionsOnlyGrow { partitions: first });
    }
    let count = usize::try_from(partitions).unwrap_or(usize::MAX);
    check_counts(count, topic.replication_factor)?;
    let wanted = Requirements {
        replication_factor: topic.replication_factor,
        allow_fewer: topic.allow_fewer_replicas,
        zones: topic.effective().zones(),
        virtual_nodes,
    };
    Ok(PartitionCommand::AddPartitions {
        topic: topic.id,
        first,
        assignment: assignment(state, members, &topic.name, first..partitions, wanted)?,
    })
}

/// `members` without the nodes that have used 85 % of their capacity, for [`place`] and [`grow`].
///
/// Such a node stays if partitions of `replication_factor` would otherwise have fewer replicas, or have them in fewer
/// zones. The fullest nodes are left out first.
#[must_use]
pub fn with_room(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    usage: &Usage,
    replication_factor: u16,
) -> BTreeMap<NodeId, Liveness> {
    let wanted = usize::from(replication_factor.min(rivven_settings::MAX_REPLICATION_FACTOR));
    let safety = |members: &BTreeMap<NodeId, Liveness>| {
        let mut zones = BTreeMap::<_, usize>::new();
        for node in state.map().nodes() {
            if node.takes_replicas() && members.get(&node.id()) == Some(&Liveness::Alive) {
                *zones.entry(node.zone()).or_default() += 1;
            }
        }
        let sizes: Vec<usize> = zones.into_values().collect();
        let replicas = wanted.min(sizes.iter().sum());
        (replicas, wanted.min(sizes.len()), spread_level(&sizes, replicas))
    };
    let mut full: Vec<_> = members.iter().collect();
    full.retain(|(node, _)| usage.node(**node).bytes >= usage.limit(**node, FILL_PERCENT));
    full.sort_by_key(|(node, _)| usage.limit(**node, 100).saturating_sub(usage.node(**node).bytes));
    let needed = safety(members);
    let mut left = members.clone();
    for (node, liveness) in full {
        left.remove(node);
        if safety(&left) != needed {
            left.insert(*node, *liveness);
        }
    }
    left
}

/// Requirements for new partitions.
#[derive(Clone, Copy)]
struct Requirements {
    replication_factor: u16,
    allow_fewer: bool,
    zones: ZoneRule,
    virtual_nodes: u32,
}

/// Assigns replicas to the partitions `numbers` of a topic.
fn assignment(
    state: &PartitionState,
    members: &BTreeMap<NodeId, Liveness>,
    name: &TopicName,
    numbers: Range<u32>,
    asked: Requirements,
) -> Result<Vec<Vec<NodeId>>, PartitionError> {
    let map = state.map();
    let nodes = map
        .nodes()
        .filter(|node| node.takes_replicas() && members.get(&node.id()) == Some(&Liveness::Alive));
    let nodes = nodes.map(|node| Candidate {
        node: node.id(),
        zone: node.zone(),
        weight: node.weight(),
    });
    let nodes: Vec<Candidate<'_>> = nodes.collect();
    let available = nodes.len();
    let wanted = asked.replication_factor;
    if available == 0 || available < usize::from(wanted) && !asked.allow_fewer {
        return Err(PartitionError::NotEnoughNodes { wanted, available });
    }
    let zones = nodes.iter().map(|node| node.zone).collect::<BTreeSet<_>>().len();
    let room = match asked.zones {
        ZoneRule::Preferred => available,
        ZoneRule::Hard if zones < usize::from(wanted) && !asked.allow_fewer => {
            return Err(PartitionError::NotEnoughZones { wanted, zones });
        }
        ZoneRule::Hard => zones,
    };
    let replicas = room.min(usize::from(wanted));
    let walks = RingWalks::new(asked.virtual_nodes, nodes.iter().map(|node| node.node), name);
    let turns: BTreeMap<NodeId, usize> = walks.walk(0).zip(0..).collect();
    let quotas = Quotas::new(&nodes, (numbers.len(), replicas), asked.zones, |node| {
        (map.replicas_of(node), turns.get(&node).copied())
    });
    let weights = nodes.iter().map(|node| (node.node, u64::from(node.weight)));
    let sets = assign(quotas, &walks, numbers);
    Ok(lead(sets, &weights.collect(), |node| map.leaders_of(node).into()))
}

/// Hash ring of the nodes, which orders them differently for each partition.
pub(crate) struct RingWalks {
    ring: Ring,
    topic: TopicKey,
}

impl RingWalks {
    pub(crate) fn new(
        virtual_nodes: u32,
        nodes: impl ExactSizeIterator<Item = NodeId>,
        topic: &TopicName,
    ) -> Self {
        let most = u32::try_from(MAX_TOKENS / nodes.len().max(1)).unwrap_or(u32::MAX);
        let mut ring = Ring::new(virtual_nodes.min(most));
        // The ids are valid names, distinct, and within the limits of a ring. If the ring refused them, the sets would
        // be too small, and applying the command would fail.
        let _ = ring.add_all(nodes.map(|node| node.to_string()));
        Self {
            ring,
            topic: TopicKey::new(topic),
        }
    }

    pub(crate) fn walk(&self, partition: u32) -> impl Iterator<Item = NodeId> {
        let walk = self.ring.walk(self.topic.partition(partition));
        walk.filter_map(|node| node.name().parse().ok())
    }
}

/// Chooses the replicas of each partition: first the nodes whose quota requires it, then along the ring.
fn assign(mut quotas: Quotas, walks: &RingWalks, numbers: Range<u32>) -> Vec<Vec<NodeId>> {
    let sets = numbers.map(|partition| {
        let chosen = quotas.choose(|| walks.walk(partition));
        let mut left: BTreeSet<_> = chosen.into_iter().collect();
        let mut set: Vec<_> = Vec::with_capacity(left.len());
        let mut walk = walks.walk(partition);
        while !left.is_empty() {
            let Some(node) = walk.next() else { break };
            if left.remove(&node) {
                set.push(node);
            }
        }
        set.extend(left);
        set
    });
    sets.collect()
}

/// Moves the preferred leader of each partition to the front, so that nodes lead in proportion to their weights.
///
/// `elsewhere` returns the number of partitions that a node already leads, which breaks ties.
fn lead(
    mut sets: Vec<Vec<NodeId>>,
    weights: &BTreeMap<NodeId, u64>,
    elsewhere: impl Fn(NodeId) -> u64,
) -> Vec<Vec<NodeId>> {
    let mut here: BTreeMap<NodeId, u64> = BTreeMap::new();
    let weight = |node: &NodeId| weights.get(node).copied().unwrap_or(1).max(1);
    let load = |here: &BTreeMap<NodeId, u64>, node: &NodeId| {
        let count = here.get(node).copied().unwrap_or(0);
        let scaled = count * SCALE / weight(node);
        (scaled, (count + elsewhere(*node)) * SCALE / weight(node))
    };
    for set in &mut sets {
        let least = (0..set.len()).min_by_key(|at| set.get(*at).map(|node| load(&here, node)));
        if let Some(front) = set.get_mut(..=least.unwrap_or(0)) {
            front.rotate_right(1);
        }
        if let Some(leader) = set.first() {
            *here.entry(*leader).or_insert(0) += 1;
        }
    }
    // Improves the greedy result: swaps leaders wherever this narrows a gap. Every swap lowers the sum of squares over
    // weights, so the loop terminates; the number of rounds is limited in any case.
    for _ in 0..MAX_EXCHANGE_ROUNDS {
        let mut settled = true;
        for set in &mut sets {
            let Some((leader, others)) = set.split_first_mut() else {
                continue;
            };
            let count = |node: &NodeId| here.get(node).copied().unwrap_or(0);
            let Some(least) = others.iter_mut().min_by_key(|node| load(&here, node).0) else {
                continue;
            };
            let more = 2 * count(leader);
            let less = 2 * count(least) + 1;
            if less * weight(leader) < more.saturating_sub(1) * weight(least) {
                *here.entry(*leader).or_insert(0) -= 1;
                *here.entry(*least).or_insert(0) += 1;
                std::mem::swap(leader, least);
                settled = false;
            }
        }
        if settled {
            break;
        }
    }
    sets
}

/// Fixed-point factor for comparing counts divided by weights.
const SCALE: u64 = 1 << 20;

/// Maximum number of rounds of leader swaps; two or three suffice except in contrived cases.
const MAX_EXCHANGE_ROUNDS: usize = 16;
