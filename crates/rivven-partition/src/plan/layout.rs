//! [`Layout`]: current and planned replicas of all partitions, as flat lists of node slots.

mod build;

use std::{ops::Range, rc::Rc};

use super::options::Role;
use crate::{TopicId, cell::Slot, ids::PartitionKey};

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

/// Number of topics that are loaded into the cache together.
pub(super) const PREFETCHED_TOPICS: usize = 64;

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
    loads: Loads,
    /// [`Span::spares`] of the topic that is being added.
    spares: usize,
    /// Nodes that can take replicas.
    pub(super) recipients: Vec<Slot>,
    pub(super) shapes: Vec<Shape>,
    pub(super) spans: Rc<Vec<Span>>,
}

/// Replicas and preferred leaders per slot.
#[derive(Clone, Default)]
pub(super) struct Loads {
    pub(super) replicas: Vec<u64>,
    pub(super) leaders: Vec<u64>,
}

impl Layout {
    #[inline]
    pub(super) fn host(&self, slot: Slot) -> Host {
        const NOBODY: Host = Host {
            role: Role::Frozen,
            weight: 0,
            zone: u16::MAX,
            is_removed: false,
        };
        self.hosts.get(usize::from(slot)).copied().unwrap_or(NOBODY)
    }

    #[inline]
    pub(super) fn is_recipient(&self, slot: Slot) -> bool {
        self.host(slot).role == Role::Recipient
    }

    fn in_zone(&self, slot: Slot, zone: u16) -> bool {
        slot != VACANT && self.host(slot).zone == zone
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len()
    }

    #[inline]
    fn range(ends: &[u32], at: usize) -> Range<usize> {
        let end = |at: usize| ends.get(at).map_or(0, |end| *end as usize);
        let start = if at == 0 { 0 } else { end(at - 1) };
        start..end(at)
    }

    /// Planned replicas of partition `at`.
    #[inline]
    pub(super) fn set(&self, at: usize) -> &[Slot] {
        self.is.get(Self::range(&self.is_ends, at)).unwrap_or_default()
    }

    fn set_mut(&mut self, at: usize) -> &mut [Slot] {
        let range = Self::range(&self.is_ends, at);
        self.is.get_mut(range).unwrap_or_default()
    }

    /// Current replicas of partition `at`.
    #[inline]
    pub(super) fn before(&self, at: usize) -> &[Slot] {
        self.was.get(Self::range(&self.was_ends, at)).unwrap_or_default()
    }

    /// Whether `slot` can take `position` in partition `at`: it has no replica of it, and its zone has room.
    #[inline]
    pub(super) fn fits(&self, at: usize, position: usize, slot: Slot) -> bool {
        let zone = self.host(slot).zone;
        let mut crowd = 0;
        for (other, holder) in self.set(at).iter().enumerate() {
            if *holder == slot {
                return false;
            }
            crowd += u8::from(other != position && self.in_zone(*holder, zone));
        }
        crowd == 0 || crowd < self.levels.get(at).copied().unwrap_or(1)
    }

    /// Assigns `position` in partition `at` to `slot`; returns the previous node.
    pub(super) fn put(&mut self, at: usize, position: usize, slot: Slot) -> Slot {
        let there = self.set_mut(at).get_mut(position);
        let Some(previous) = there.map(|there| std::mem::replace(there, slot)) else {
            return VACANT;
        };
        transfer(&mut self.loads.replicas, previous, slot);
        if position == 0 {
            transfer(&mut self.loads.leaders, previous, slot);
        }
        previous
    }

    /// Makes the replica at `position` the preferred leader of partition `at`.
    pub(super) fn prefer(&mut self, at: usize, position: usize) {
        if let Ok([leader, next]) = self.set_mut(at).get_disjoint_mut([0, position]) {
            let from = *leader;
            let to = *next;
            std::mem::swap(leader, next);
            transfer(&mut self.loads.leaders, from, to);
        }
    }

    /// Planned replicas of all partitions, in order.
    pub(super) fn sets(&self) -> impl Iterator<Item = &[Slot]> {
        slices(&self.is, &self.is_ends, 0..self.len())
    }

    /// Planned loads of all nodes, including partitions that the plan must not change.
    pub(super) fn loads(&self) -> Loads {
        self.loads.clone()
    }

    fn count_loads(&mut self) {
        let mut loads = Loads {
            replicas: self.fixed.clone(),
            leaders: self.fixed_leaders.clone(),
        };
        // The slot of a vacancy is out of range and is ignored.
        self.is.iter().for_each(|slot| add(&mut loads.replicas, *slot));
        self.sets()
            .filter_map(<[Slot]>::first)
            .for_each(|leader| add(&mut loads.leaders, *leader));
        self.loads = loads;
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
        self.count_loads();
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
        self.count_loads();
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

    /// Indexes of all partitions, ordered so that the first ones are spread over the topics. A layout that exceeds the
    /// cache is read in short runs of neighbours.
    pub(super) fn strided(&self) -> impl Iterator<Item = usize> + use<> {
        let count = self.len();
        let run = 1 + count / CACHED_PARTITIONS;
        let starts = (0..STRIDE).flat_map(move |first| (first * run..count).step_by(STRIDE * run));
        starts.flat_map(move |start| start..count.min(start + run))
    }
}

/// Step width of [`Layout::strided`]. Prime, so that it visits all partition numbers of topics with round sizes.
const STRIDE: usize = 61;

/// Number of partitions whose replicas fit into the cache of a core.
const CACHED_PARTITIONS: usize = 1 << 16;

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

fn transfer(counts: &mut [u64], from: Slot, to: Slot) {
    if let Some(count) = counts.get_mut(usize::from(from)) {
        *count -= 1;
    }
    add(counts, to);
}
