//! Builds a [`Layout`] from the partition map. A replica that cannot stay on its node becomes a *vacancy*: a position
//! that the plan must fill.

use std::{cmp::Ordering, collections::BTreeMap, hint::black_box, rc::Rc};

use rivven_settings::{MAX_REPLICATION_FACTOR, ZoneRule};
use rivven_types::NodeId;

use super::{Fixed, Host, Layout, Loads, PREFETCHED_TOPICS, Shape, Span, VACANT, add};
use crate::{
    NodeStatus, PartitionError, PartitionMap, Topic,
    cell::{Cell, Replica, Slot},
    ids::PartitionKey,
    place::quota::spread_level,
    plan::options::{PlanOptions, Role, role, zone_rule},
    policy::Liveness,
};

/// Number of partitions of each topic that are prefetched into the CPU cache. The hardware prefetcher loads the rest.
const PREFETCHED_PARTITIONS: u32 = 8;

impl Layout {
    pub(in crate::plan) fn new(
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
            loads: Loads::default(),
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
        layout.count_loads();
        Ok(layout)
    }

    fn fill(&mut self, map: &PartitionMap, options: &PlanOptions, available: usize) {
        let sizes: Vec<usize> = self.zones.iter().map(Vec::len).collect();
        let inhabited = sizes.iter().filter(|size| **size > 0).count();
        let factors = 0..=usize::from(MAX_REPLICATION_FACTOR);
        let preferred: Vec<usize> = factors.map(|factor| spread_level(&sizes, factor)).collect();
        let mut spans = Vec::with_capacity(map.topic_count());
        let has_frozen = self.has_frozen();
        let topics: Vec<&Topic> = map.topics.replicated().collect();
        for topic in topics.chunks(PREFETCHED_TOPICS).flat_map(prefetched) {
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
            self.levels
                .resize(self.len(), u8::try_from(level).unwrap_or(u8::MAX));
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

    /// Adds a partition that the plan must not change. Appends its replicas to `fixed`, and includes them in the
    /// replica count of each node.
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

    /// Adds a partition to the layout. Each replica that can stay on its node is left there. If the partition needs
    /// more replicas than that, each missing replica gets a placeholder (`VACANT`), to which the planner later assigns
    /// a node.
    fn push(&mut self, key: PartitionKey, cell: &Cell, (factor, room): (usize, usize), level: usize) {
        let replicas = cell.replicas();
        for replica in replicas {
            self.was.push(replica.slot);
        }
        self.was_ends
            .push(u32::try_from(self.was.len()).unwrap_or(u32::MAX));
        self.keys.push(key);
        self.leaders
            .push(cell.leader().map_or(VACANT, |leader| leader.slot));
        if replicas.len() == factor.min(room) && self.all_stay(replicas, level) {
            for replica in replicas {
                self.is.push(replica.slot);
            }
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

    /// Fast check that all `replicas` of a partition can stay on their nodes. It may return `false` even if they can.
    ///
    /// Returns `true` if both conditions hold:
    ///
    /// - Each replica is on a node that accepts replicas.
    /// - No zone can exceed `level`, the maximum number of replicas per zone. That is certain if the partition has at
    ///   most `level` replicas, or if all its replicas are in different zones.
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

    /// If a zone has too many replicas of a partition, chooses which of them leave the zone.
    ///
    /// It chooses the replicas on the fullest nodes, measured in replicas per unit of weight. Those nodes would have to
    /// give up a replica later anyway.
    ///
    /// `self.is` holds the planned replicas of all partitions. Those of this partition begin at index `start`.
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

    /// Removes one planned replica of the partition that is being added. Prefers a replica that has no node yet
    /// (`VACANT`), and otherwise removes the last replica.
    ///
    /// `self.is` holds the planned replicas of all partitions. Those of this partition begin at index `start`.
    fn drop_one(&mut self, start: usize) {
        let here = self.is.get(start..).unwrap_or_default();
        let vacancy = here.iter().rposition(|slot| *slot == VACANT);
        let at = vacancy.unwrap_or(here.len().saturating_sub(1));
        self.is.remove(start + at);
    }
}

/// Prefetches the first few partitions of each topic into the CPU cache, and returns `topics`.
///
/// Reaching a topic's partitions takes a chain of four pointer loads. The processor can overlap these loads for several
/// topics, but only if the loop body is very short. So the prefetching runs in separate loops, ahead of the real work.
fn prefetched<'a>(topics: &'a [&'a Topic]) -> &'a [&'a Topic] {
    for topic in topics {
        black_box(topic.cells.len());
    }
    for partition in 0..PREFETCHED_PARTITIONS {
        for topic in topics {
            black_box(topic.cells.get(partition).map(|cell| cell.in_sync));
        }
    }
    topics
}
