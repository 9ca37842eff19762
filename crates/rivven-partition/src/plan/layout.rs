//! [`Layout`]: current and planned replicas of all partitions, as flat lists of node slots.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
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
    pub(super) is_removed: bool,
}

/// Rules for the replicas of a topic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    factor: usize,
    /// Maximum number of replicas of a partition in one zone.
    pub(super) level: usize,
}

/// Replica that the plan must not change.
pub(super) struct Fixed {
    pub(super) partition: u32,
    pub(super) slot: Slot,
}

/// Topic as the plan has found it.
pub(super) struct Span {
    pub(super) id: TopicId,
    /// Index in [`Layout::shapes`].
    pub(super) shape: usize,
    pub(super) partition_count: u32,
    /// Indexes of the partitions that the plan may change.
    pub(super) free: Range<usize>,
    pub(super) fixed: Vec<Fixed>,
    /// Number of replicas to distribute over the recipients, with the fixed ones.
    pub(super) replicas: f64,
    /// Whether replicas stay on other nodes than recipients.
    pub(super) has_bystanders: bool,
    /// Number of replicas that recipients have lost, because their partition or zone had too many.
    pub(super) spares: f64,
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
    /// Current leader of each partition, or [`VACANT`].
    leaders: Vec<Slot>,
    /// Indexes of the partitions that may have lost a replica from the start, ascending.
    pub(super) changed: Vec<usize>,
    /// Replicas per slot in partitions that the plan must not change.
    pub(super) fixed: Vec<u64>,
    /// Preferred leaders per slot in those partitions.
    pub(super) fixed_leaders: Vec<u64>,
    /// Replicas per slot, without those removed from overfull zones.
    held: Vec<u64>,
    /// [`Span::spares`] of the topic that is being added.
    spares: usize,
    /// Nodes that can take replicas.
    pub(super) recipients: Vec<Slot>,
    pub(super) shapes: Vec<Shape>,
    pub(super) spans: Rc<Vec<Span>>,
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
                is_removed: node.status == NodeStatus::Removed,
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
            recipients: zones.concat(),
            shapes: Vec::new(),
            spares: 0,
            spans: Rc::default(),
            hosts,
            zones,
            was: Vec::with_capacity(count * 3),
            was_ends: Vec::with_capacity(count),
            is: Vec::with_capacity(count * 3),
            is_ends: Vec::with_capacity(count),
            levels: Vec::with_capacity(count),
            keys: Vec::with_capacity(count),
            leaders: Vec::with_capacity(count),
            changed: Vec::new(),
        };
        layout.fill(map, options, available);
        Ok(layout)
    }

    fn fill(&mut self, map: &PartitionMap, options: &PlanOptions, available: usize) {
        let sizes: Vec<usize> = self.zones.iter().map(Vec::len).collect();
        let inhabited = sizes.iter().filter(|size| **size > 0).count();
        let factors = 0..=usize::from(MAX_REPLICATION_FACTOR);
        let preferred: Vec<usize> = factors.map(|factor| spread_level(&sizes, factor)).collect();
        let mut spans = Vec::with_capacity(map.topic_count());
        let has_frozen = self.has_frozen();
        for topic in map.topics.iter() {
            let factor = usize::from(topic.replication_factor);
            let (level, room) = match zone_rule(map, topic, options) {
                ZoneRule::Preferred => (preferred.get(factor).copied().unwrap_or(factor), available),
                ZoneRule::Hard => (1, inhabited),
            };
            let all_pinned = options.pinned_topics.contains(&topic.id);
            let before = self.keys.len();
            let mut fixed = Vec::new();
            for (number, cell) in (0..).zip(topic.cells.iter()) {
                let pinned =
                    all_pinned || !options.pins.is_empty() && options.pins.contains(&(topic.id, number));
                match PartitionKey::new(topic.id, number) {
                    Some(key) if !pinned && cell.moving().is_none() => {
                        self.push(key, cell, (factor, room), level);
                    }
                    _ => self.leave(cell, number, &mut fixed),
                }
            }
            let mut span = Span {
                id: topic.id,
                shape: self.index_of(Shape { factor, level }),
                partition_count: topic.partition_count(),
                free: before..self.keys.len(),
                fixed,
                replicas: 0.0,
                has_bystanders: false,
                spares: 0.0,
            };
            self.count_replicas(&mut span, has_frozen);
            spans.push(span);
        }
        self.spans = Rc::new(spans);
    }

    fn index_of(&mut self, shape: Shape) -> usize {
        self.shapes
            .iter()
            .position(|known| *known == shape)
            .unwrap_or_else(|| {
                self.shapes.push(shape);
                self.shapes.len() - 1
            })
    }

    fn count_replicas(&mut self, span: &mut Span, has_frozen: bool) {
        let mut bystanders = 0;
        if has_frozen || !span.fixed.is_empty() {
            bystanders = self
                .holders(span)
                .filter(|slot| *slot != VACANT && !self.is_recipient(*slot))
                .count();
        }
        span.replicas = (self.holders(span).count() - bystanders) as f64;
        span.has_bystanders = bystanders > 0;
        span.spares = std::mem::take(&mut self.spares) as f64;
    }

    /// Counts the replicas of a partition that the plan must not change.
    fn leave(&mut self, cell: &Cell, partition: u32, fixed: &mut Vec<Fixed>) {
        let target = cell.moving().map(|moving| &moving.target);
        let replicas: Vec<Slot> = match target {
            Some(target) => target.to_vec(),
            None => cell.replicas().iter().map(|replica| replica.slot).collect(),
        };
        for slot in &replicas {
            add(&mut self.fixed, *slot);
            fixed.push(Fixed {
                partition,
                slot: *slot,
            });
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
        self.levels.push(u8::try_from(level).unwrap_or(u8::MAX));
        self.keys.push(key);
        self.leaders
            .push(cell.leader().map_or(VACANT, |leader| leader.slot));
        if replicas.len() == factor.min(room) && self.all_stay(replicas, level) {
            self.is.extend(replicas.iter().map(|replica| replica.slot));
            self.is_ends
                .push(u32::try_from(self.is.len()).unwrap_or(u32::MAX));
            return;
        }
        self.changed.push(self.len() - 1);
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
        let has_spares = crowded || replicas.len() > wanted;
        while self.is.len() - start > wanted {
            self.drop_one(start);
        }
        self.is.resize(start + wanted, VACANT);
        self.is_ends
            .push(u32::try_from(self.is.len()).unwrap_or(u32::MAX));
        if has_spares {
            self.spares += self
                .dropped(self.len() - 1)
                .filter(|slot| self.is_recipient(*slot))
                .count();
        }
    }

    /// Quick test for the usual partition: all on recipients, and in different zones if that matters. It may miss one.
    fn all_stay(&self, replicas: &[Replica], level: usize) -> bool {
        let mut zones = 0_u64;
        replicas.iter().all(|replica| {
            let host = self.host(replica.slot);
            let zone = 1 << (host.zone % 64);
            let is_apart = zones & zone == 0 || level >= replicas.len();
            zones |= zone;
            is_apart && host.role == Role::Recipient
        })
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
            is_removed: false,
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

    fn range(ends: &[u32], at: usize) -> Range<usize> {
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
    fn zone_fits(&self, at: usize, position: usize, zone: u16) -> bool {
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
        slices(&self.is, &self.is_ends, 0..self.len())
    }

    /// Planned loads of all nodes, including partitions that the plan must not change.
    pub(super) fn loads(&self) -> Loads {
        let mut loads = Loads {
            replicas: self.fixed.clone(),
            leaders: self.fixed_leaders.clone(),
        };
        // The slot of a vacancy is out of range and is ignored.
        self.is.iter().for_each(|slot| add(&mut loads.replicas, *slot));
        self.sets()
            .filter_map(<[Slot]>::first)
            .for_each(|leader| add(&mut loads.leaders, *leader));
        loads
    }

    /// Whether any node is frozen.
    pub(super) fn has_frozen(&self) -> bool {
        self.hosts.iter().any(|host| host.role == Role::Frozen)
    }

    /// Number of partition `at` in its topic.
    pub(super) fn number(&self, at: usize) -> u32 {
        self.keys.get(at).map_or(0, |key| key.partition())
    }

    /// Current replicas of partition `at` that the plan removes.
    pub(super) fn dropped(&self, at: usize) -> impl Iterator<Item = Slot> {
        let set = self.set(at);
        self.before(at).iter().copied().filter(|slot| !set.contains(slot))
    }

    /// Nodes of all planned replicas of a topic, with its vacancies.
    pub(super) fn holders(&self, span: &Span) -> impl Iterator<Item = Slot> {
        let free = Self::of_topic(&self.is, &self.is_ends, span).iter().copied();
        free.chain(span.fixed.iter().map(|fixed| fixed.slot))
    }

    /// Number and current replicas of each free partition of a topic.
    pub(super) fn current(&self, span: &Span) -> impl Iterator<Item = (u32, &[Slot])> {
        let keys = self.keys.get(span.free.clone()).unwrap_or_default();
        keys.iter()
            .map(|key| key.partition())
            .zip(slices(&self.was, &self.was_ends, span.free.clone()))
    }

    /// Index and planned replicas of each free partition of a topic.
    pub(super) fn planned(&self, span: &Span) -> impl Iterator<Item = (usize, &[Slot])> {
        span.free
            .clone()
            .zip(slices(&self.is, &self.is_ends, span.free.clone()))
    }

    /// Whether the plan changes a partition of a topic.
    pub(super) fn has_changes(&self, span: &Span) -> bool {
        Self::of_topic(&self.is, &self.is_ends, span) != Self::of_topic(&self.was, &self.was_ends, span)
    }

    fn of_topic<'a>(slots: &'a [Slot], ends: &[u32], span: &Span) -> &'a [Slot] {
        let start = |at| Self::range(ends, at).start;
        slots
            .get(start(span.free.start)..start(span.free.end))
            .unwrap_or_default()
    }

    /// Plans every partition with its current replicas.
    pub(super) fn keep_all(&mut self) {
        self.is.clone_from(&self.was);
        self.is_ends.clone_from(&self.was_ends);
    }

    /// Removes the positions that no node can take. The state refuses a target with a removed node, so a partition that
    /// still has one keeps its replicas.
    pub(super) fn remove_vacancies(&mut self) {
        let sets = (0..self.len()).map(|at| {
            let set = if self.has_removed(self.set(at)) {
                self.before(at)
            } else {
                self.set(at)
            };
            set.iter().copied().filter(|slot| *slot != VACANT)
        });
        let mut is = Vec::with_capacity(self.is.len());
        let mut ends = Vec::with_capacity(self.is_ends.len());
        for set in sets {
            is.extend(set);
            ends.push(u32::try_from(is.len()).unwrap_or(u32::MAX));
        }
        self.is = is;
        self.is_ends = ends;
    }

    pub(super) fn has_removed(&self, set: &[Slot]) -> bool {
        set.iter().any(|slot| self.host(*slot).is_removed)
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

    /// Calls `each` for every partition whose replicas change, with its current leader.
    pub(super) fn each_changed(&self, mut each: impl FnMut(PartitionKey, Slot, &[Slot], &[Slot])) {
        let sets = slices(&self.was, &self.was_ends, 0..self.len()).zip(self.sets());
        for ((key, leader), (was, is)) in self.keys.iter().zip(&self.leaders).zip(sets) {
            if was.iter().ne(is) && !self.has_removed(is) {
                each(*key, *leader, was, is);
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

/// Parts of a list that belong to `partitions`.
fn slices<'a>(
    list: &'a [Slot],
    ends: &'a [u32],
    partitions: Range<usize>,
) -> impl Iterator<Item = &'a [Slot]> {
    let mut start = Layout::range(ends, partitions.start).start;
    ends.get(partitions).unwrap_or_default().iter().map(move |end| {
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
