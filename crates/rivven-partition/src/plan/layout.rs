//! [`Layout`]: current and planned replicas of all partitions, as flat lists of node slots.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

use rivven_types::NodeId;

use crate::{
    Effective, MAX_REPLICATION_FACTOR, Node, NodeStatus, PartitionError, PartitionMap, Topic, TopicId,
    ZoneRule,
    cell::{Cell, Replica, Slot},
    ids::PartitionKey,
    place::quota::spread_level,
    settings::policy::Liveness,
};

/// Options of a rebalance plan: nodes to drain, and partitions to leave unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanOptions {
    /// Nodes to drain. Removed nodes and those of weight 0 are always drained.
    pub exclude: BTreeSet<NodeId>,
    /// Whether to drain nodes that are down too. Otherwise they keep their replicas.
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
    /// Gets its share of replicas.
    Recipient,
    /// Keeps its replicas and gets no new ones.
    Frozen,
    /// Loses all replicas.
    Drained,
}

/// Node properties that affect the plan.
#[derive(Clone, Copy, Debug)]
pub(super) struct Host {
    pub(super) role: Role,
    pub(super) weight: u64,
    pub(super) zone: u16,
}

/// Marker for a vacant replica position.
pub(super) const VACANT: Slot = Slot::MAX;

/// Replicas of all partitions that the plan may change.
pub(super) struct Layout {
    pub(super) hosts: Vec<Host>,
    /// Nodes of each zone that can take replicas.
    pub(super) zones: Vec<Vec<Slot>>,
    /// Current replicas, partition by partition.
    was: Vec<Slot>,
    was_ends: Vec<u32>,
    /// Planned replicas, partition by partition.
    is: Vec<Slot>,
    is_ends: Vec<u32>,
    /// Maximum number of replicas per zone, for each partition.
    levels: Vec<u8>,
    keys: Vec<PartitionKey>,
    /// Replicas per slot in partitions that the plan must not change.
    pub(super) fixed: Vec<u64>,
    /// Preferred leaders per slot in those partitions.
    pub(super) fixed_leaders: Vec<u64>,
    /// Replicas per slot, without those removed from overfull zones.
    held: Vec<u64>,
    /// Maximum number of replicas per zone, summed over all partitions.
    pub(super) zone_caps: Vec<u64>,
}

/// Replicas and preferred leaders per slot.
pub(super) struct Loads {
    pub(super) replicas: Vec<u64>,
    pub(super) leaders: Vec<u64>,
}

impl Layout {
    pub(super) fn new(
        map: &PartitionMap,
        members: &BTreeMap<NodeId, Liveness>,
        options: &PlanOptions,
    ) -> Result<Self, PartitionError> {
        let mut zone_names: BTreeMap<Option<&str>, u16> = BTreeMap::new();
        let hosts = map.nodes.by_slot().map(|node| {
            let next = u16::try_from(zone_names.len()).unwrap_or(u16::MAX);
            Host {
                role: role(node, members, options),
                weight: node.weight().into(),
                zone: *zone_names.entry(node.zone()).or_insert(next),
            }
        });
        let hosts: Vec<Host> = hosts.collect();
        let mut zones = vec![Vec::new(); zone_names.len()];
        for (slot, host) in (0..).zip(&hosts) {
            let zone = zones.get_mut(usize::from(host.zone));
            zone.filter(|_| host.role == Role::Recipient)
                .into_iter()
                .for_each(|zone| zone.push(slot));
        }
        let available = zones.iter().map(Vec::len).sum();
        if available == 0 {
            return Err(PartitionError::NotEnoughNodes { wanted: 1, available });
        }
        let count = map.partition_count();
        let mut layout = Self {
            fixed: vec![0; hosts.len()],
            fixed_leaders: vec![0; hosts.len()],
            held: (0..)
                .zip(&hosts)
                .map(|(slot, _)| map.loads.of(slot).replicas.into())
                .collect(),
            zone_caps: vec![0; zones.len()],
            hosts,
            zones,
            was: Vec::with_capacity(count * 3),
            was_ends: Vec::with_capacity(count),
            is: Vec::with_capacity(count * 3),
            is_ends: Vec::with_capacity(count),
            levels: Vec::with_capacity(count),
            keys: Vec::with_capacity(count),
        };
        layout.fill(map, options, available);
        Ok(layout)
    }

    fn fill(&mut self, map: &PartitionMap, options: &PlanOptions, available: usize) {
        let sizes: Vec<usize> = self.zones.iter().map(Vec::len).collect();
        let inhabited = sizes.iter().filter(|size| **size > 0).count();
        let factors = 0..=usize::from(MAX_REPLICATION_FACTOR);
        let preferred: Vec<usize> = factors.map(|factor| spread_level(&sizes, factor)).collect();
        for topic in map.topics.iter() {
            let factor = usize::from(topic.replication_factor);
            let (level, room) = match zone_rule(map, topic, options) {
                ZoneRule::Preferred => (preferred.get(factor).copied().unwrap_or(factor), available),
                ZoneRule::Hard => (1, inhabited),
            };
            let all_pinned = options.pinned_topics.contains(&topic.id);
            let before = self.keys.len();
            for (number, cell) in (0..).zip(topic.cells.iter()) {
                let pinned =
                    all_pinned || !options.pins.is_empty() && options.pins.contains(&(topic.id, number));
                match PartitionKey::new(topic.id, number) {
                    Some(key) if !pinned && cell.moving().is_none() => {
                        self.push(key, cell, (factor, room), level);
                    }
                    _ => self.leave(cell),
                }
            }
            let partitions = (self.keys.len() - before) as u64;
            for (cap, size) in self.zone_caps.iter_mut().zip(&sizes) {
                *cap += partitions * level.min(*size) as u64;
            }
        }
    }

    /// Counts the replicas of a partition that the plan must not change.
    fn leave(&mut self, cell: &Cell) {
        let target = cell.moving().map(|moving| &moving.target);
        let replicas: Vec<Slot> = match target {
            Some(target) => target.to_vec(),
            None => cell.replicas().iter().map(|replica| replica.slot).collect(),
        };
        for slot in &replicas {
            add(&mut self.fixed, *slot);
        }
        if let Some(leader) = replicas.first() {
            add(&mut self.fixed_leaders, *leader);
        }
    }

    /// Adds a partition with the replicas that it keeps, and vacancies for missing ones.
    fn push(&mut self, key: PartitionKey, cell: &Cell, (factor, room): (usize, usize), level: usize) {
        let replicas = cell.replicas();
        self.was.extend(replicas.iter().map(|replica| replica.slot));
        self.was_ends
            .push(u32::try_from(self.was.len()).unwrap_or(u32::MAX));
        let start = self.is.len();
        let mut frozen = 0;
        let mut crowded = false;
        for replica in replicas {
            let host = self.host(replica.slot);
            let here = self.is.get(start..).unwrap_or_default();
            let crowd = here.iter().filter(|slot| self.in_zone(**slot, host.zone)).count();
            let kept = match host.role {
                Role::Recipient => crowd < level,
                Role::Frozen => true,
                Role::Drained => false,
            };
            frozen += usize::from(kept && host.role == Role::Frozen);
            crowded |= !kept && host.role == Role::Recipient;
            self.is.push(if kept { replica.slot } else { VACANT });
        }
        if crowded {
            self.thin_out_zone(start, replicas);
        }
        let wanted = factor.min(room + frozen);
        while self.is.len() - start > wanted {
            self.drop_one(start);
        }
        self.is.resize(start + wanted, VACANT);
        self.is_ends
            .push(u32::try_from(self.is.len()).unwrap_or(u32::MAX));
        self.levels.push(u8::try_from(level).unwrap_or(u8::MAX));
        self.keys.push(key);
    }

    /// For a zone with too many replicas of the partition that starts at `start`: removes those on the nodes with the
    /// highest load for their weight, which would otherwise have to lose a replica later.
    fn thin_out_zone(&mut self, start: usize, replicas: &[Replica]) {
        for (at, replica) in replicas.iter().enumerate() {
            let host = self.host(replica.slot);
            if host.role != Role::Recipient || self.is.get(start + at) != Some(&VACANT) {
                continue;
            }
            let kept = self.is.get(start..).unwrap_or_default().iter().enumerate();
            let rivals = kept.filter(|(_, slot)| {
                let rival = self.host(**slot);
                **slot != VACANT && rival.role == Role::Recipient && rival.zone == host.zone
            });
            let fullest = rivals
                .map(|(rival, slot)| (rival, *slot))
                .max_by(|a, b| self.compare_load(a.1, b.1));
            let mut leaves = replica.slot;
            if let Some((rival, slot)) =
                fullest.filter(|(_, slot)| self.compare_load(*slot, replica.slot).is_gt())
            {
                for (position, taken) in [(rival, VACANT), (at, replica.slot)] {
                    if let Some(position) = self.is.get_mut(start + position) {
                        *position = taken;
                    }
                }
                leaves = slot;
            }
            if let Some(held) = self.held.get_mut(usize::from(leaves)) {
                *held = held.saturating_sub(1);
            }
        }
    }

    /// Compares the load of two nodes relative to their weights.
    fn compare_load(&self, a: Slot, b: Slot) -> Ordering {
        let held = |slot: Slot| self.held.get(usize::from(slot)).copied().unwrap_or(0);
        let weight = |slot: Slot| self.host(slot).weight.max(1);
        (held(a) * weight(b)).cmp(&(held(b) * weight(a)))
    }

    /// Removes one replica from the partition that starts at `start`: a vacancy if there is one, else the last.
    fn drop_one(&mut self, start: usize) {
        let here = self.is.get(start..).unwrap_or_default();
        let vacancy = here.iter().rposition(|slot| *slot == VACANT);
        let at = vacancy.unwrap_or(here.len().saturating_sub(1));
        self.is.remove(start + at);
    }

    pub(super) fn host(&self, slot: Slot) -> Host {
        const NOBODY: Host = Host {
            role: Role::Frozen,
            weight: 0,
            zone: u16::MAX,
        };
        self.hosts.get(usize::from(slot)).copied().unwrap_or(NOBODY)
    }

    pub(super) fn is_recipient(&self, slot: Slot) -> bool {
        self.host(slot).role == Role::Recipient
    }

    fn in_zone(&self, slot: Slot, zone: u16) -> bool {
        slot != VACANT && self.host(slot).zone == zone
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len()
    }

    fn range(ends: &[u32], at: usize) -> std::ops::Range<usize> {
        let end = |at: usize| ends.get(at).map_or(0, |end| *end as usize);
        let start = if at == 0 { 0 } else { end(at - 1) };
        start..end(at)
    }

    /// Planned replicas of partition `at`.
    pub(super) fn set(&self, at: usize) -> &[Slot] {
        self.is.get(Self::range(&self.is_ends, at)).unwrap_or_default()
    }

    pub(super) fn set_mut(&mut self, at: usize) -> &mut [Slot] {
        let range = Self::range(&self.is_ends, at);
        self.is.get_mut(range).unwrap_or_default()
    }

    /// Current replicas of partition `at`.
    pub(super) fn before(&self, at: usize) -> &[Slot] {
        self.was.get(Self::range(&self.was_ends, at)).unwrap_or_default()
    }

    /// Whether `slot` can take `position` in partition `at`.
    pub(super) fn fits(&self, at: usize, position: usize, slot: Slot) -> bool {
        let set = self.set(at);
        self.zone_fits(at, position, self.host(slot).zone) && !set.contains(&slot)
    }

    /// Whether the zone rule permits a node of `zone` at `position` in partition `at`.
    pub(super) fn zone_fits(&self, at: usize, position: usize, zone: u16) -> bool {
        let level = self.levels.get(at).copied().unwrap_or(1);
        let others = self
            .set(at)
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != position);
        let crowd = others.filter(|(_, slot)| self.in_zone(**slot, zone)).count();
        crowd < usize::from(level)
    }

    /// Assigns `position` in partition `at` to `slot`; returns the previous node.
    pub(super) fn put(&mut self, at: usize, position: usize, slot: Slot) -> Slot {
        let there = self.set_mut(at).get_mut(position);
        there.map_or(VACANT, |there| std::mem::replace(there, slot))
    }

    /// Planned replicas of all partitions, in order.
    pub(super) fn sets(&self) -> impl Iterator<Item = &[Slot]> {
        slices(&self.is, &self.is_ends)
    }

    /// Planned loads of all nodes, including partitions that the plan must not change.
    pub(super) fn loads(&self) -> Loads {
        let mut loads = Loads {
            replicas: self.fixed.clone(),
            leaders: self.fixed_leaders.clone(),
        };
        for set in self.sets() {
            for slot in set {
                // The slot of a vacancy is out of range and is ignored.
                add(&mut loads.replicas, *slot);
            }
            if let Some(leader) = set.first() {
                add(&mut loads.leaders, *leader);
            }
        }
        loads
    }

    /// Whether any node is frozen.
    pub(super) fn has_frozen(&self) -> bool {
        self.hosts.iter().any(|host| host.role == Role::Frozen)
    }

    /// Whether any position is vacant.
    pub(super) fn has_vacancies(&self) -> bool {
        self.is.contains(&VACANT)
    }

    /// Total number of replicas to distribute over the recipients, including those that the plan must not change.
    pub(super) fn places(&self) -> u64 {
        let frozen = if self.has_frozen() {
            let kept = self
                .is
                .iter()
                .filter(|slot| **slot != VACANT && !self.is_recipient(**slot));
            kept.count()
        } else {
            0
        };
        let free = (self.is.len() - frozen) as u64;
        let fixed = (0..)
            .zip(&self.fixed)
            .filter(|(slot, _)| self.is_recipient(*slot));
        free + fixed.map(|(_, count)| count).sum::<u64>()
    }

    /// Minimum number of copies to reach the quotas: the sum of the deficits if every node keeps all its replicas.
    pub(super) fn lower_bound(&self, quotas: &[u64]) -> u64 {
        let mut held = self.fixed.clone();
        self.was.iter().for_each(|slot| add(&mut held, *slot));
        let lacks = quotas
            .iter()
            .zip(held)
            .map(|(quota, held)| quota.saturating_sub(held));
        lacks.sum()
    }

    /// Removes the positions that no node can take.
    pub(super) fn remove_vacancies(&mut self) {
        let sets = (0..self.len()).map(|at| self.set(at).iter().copied().filter(|slot| *slot != VACANT));
        let mut is = Vec::with_capacity(self.is.len());
        let mut ends = Vec::with_capacity(self.is_ends.len());
        for set in sets {
            is.extend(set);
            ends.push(u32::try_from(is.len()).unwrap_or(u32::MAX));
        }
        self.is = is;
        self.is_ends = ends;
    }

    /// Load of the most loaded recipient relative to the mean, adjusted for weights.
    pub(super) fn max_over_mean(&self, counts: &[u64]) -> f64 {
        let recipients = || {
            self.hosts
                .iter()
                .zip(counts)
                .filter(|(host, _)| host.role == Role::Recipient)
        };
        let total: u64 = recipients().map(|(_, count)| *count).sum();
        let weight: u64 = recipients().map(|(host, _)| host.weight).sum();
        let mean = total as f64 / weight.max(1) as f64;
        if total == 0 {
            return 1.0;
        }
        let levels = recipients().map(|(host, count)| *count as f64 / host.weight.max(1) as f64 / mean);
        levels.fold(0.0, f64::max)
    }

    /// Calls `each` for every partition whose replicas change.
    pub(super) fn each_changed(&self, mut each: impl FnMut(PartitionKey, &[Slot], &[Slot])) {
        let sets = slices(&self.was, &self.was_ends).zip(self.sets());
        for (key, (was, is)) in self.keys.iter().zip(sets) {
            if was != is {
                each(*key, was, is);
            }
        }
    }

    /// Calls `each` for every position with a node that held no replica of the partition.
    pub(super) fn each_new(&self, mut each: impl FnMut(usize, usize, Slot)) {
        let sets = slices(&self.was, &self.was_ends).zip(self.sets());
        for (at, (was, is)) in sets.enumerate() {
            if was != is {
                let new = is.iter().enumerate().filter(|(_, slot)| !was.contains(slot));
                new.for_each(|(position, slot)| each(at, position, *slot));
            }
        }
    }

    /// Indexes of all partitions, ordered so that consecutive ones belong to different topics.
    pub(super) fn strided(&self) -> impl Iterator<Item = usize> + use<> {
        let count = self.len();
        (0..STRIDE).flat_map(move |first| (first..count).step_by(STRIDE))
    }
}

/// Step width of [`Layout::strided`]. Prime, so that it visits all partition numbers of topics with round sizes.
const STRIDE: usize = 61;

/// Splits a list at the given ends.
fn slices<'a>(list: &'a [Slot], ends: &'a [u32]) -> impl Iterator<Item = &'a [Slot]> {
    let mut start = 0;
    ends.iter().map(move |end| {
        let part = list.get(start..*end as usize).unwrap_or_default();
        start = *end as usize;
        part
    })
}

pub(super) fn add(counts: &mut [u64], slot: Slot) {
    if let Some(count) = counts.get_mut(usize::from(slot)) {
        *count += 1;
    }
}

fn zone_rule(map: &PartitionMap, topic: &Topic, options: &PlanOptions) -> ZoneRule {
    let effective = Effective {
        topic: Some(&topic.settings),
        cluster: map.settings(),
    };
    options.zones.unwrap_or_else(|| effective.zones())
}

fn role(node: &Node, members: &BTreeMap<NodeId, Liveness>, options: &PlanOptions) -> Role {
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
