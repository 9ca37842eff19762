//! [`Draft`]: a plan under construction, with the bytes, traffic and free capacity that each node would have.

use std::hint::black_box;

use rivven_types::NodeId;

use super::{
    layout::{Layout, Span, VACANT},
    shares::{PerNode, Shares},
};
use crate::{
    ReplicaLoad, Usage,
    cell::Slot,
    map::usage::{FILL_PERCENT, RELIEVED_PERCENT},
};

/// Threshold for a *light* topic, which is balanced only by its number of replicas. A topic is light if its average
/// partition has at most this fraction of the size of the cluster's average replica, and at most this fraction of its
/// traffic. Even all light topics together hardly affect the balance of bytes and traffic.
const LIGHT_FRACTION: f64 = 1.0 / 32.0;

/// A topic always counts as *light* if its average partition exceeds neither this size nor the traffic
/// `LIGHT_BYTES_PER_SECOND`. Light topics are balanced only by their number of replicas.
const LIGHT_BYTES: f64 = 16_384.0;
const LIGHT_BYTES_PER_SECOND: f64 = 1_024.0;

/// Maximum number of rounds in which the planner adjusts node weights. Each round lowers the weight of every node whose
/// share of the bytes would not fit into its capacity.
const MAX_WEIGHT_ROUNDS: usize = 64;

/// Position of a replica in the layout.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// Index of the partition.
    pub(super) at: usize,
    pub(super) position: usize,
}

/// Topic with the reported size and traffic of its partitions.
#[derive(Clone, Copy)]
pub(super) struct Topic<'a> {
    pub(super) span: &'a Span,
    loads: &'a [ReplicaLoad],
    /// Mean size of the topic's partitions, in bytes.
    pub(super) bytes: f64,
    /// Mean traffic of the topic's partitions, in bytes per second.
    traffic: f64,
}

impl<'a> Topic<'a> {
    /// Creates a `Topic` for each entry of `spans`, with the sizes and traffic that `usage` reports for its partitions.
    /// `spans` must be sorted by ascending topic id.
    pub(super) fn all(spans: &'a [Span], usage: &'a Usage) -> Vec<Self> {
        let mut loads_of = usage.topics_in_order();
        spans
            .iter()
            .map(|span| Self::new(span, loads_of(span.id)))
            .collect()
    }

    fn new(span: &'a Span, loads: &'a [ReplicaLoad]) -> Self {
        let mut sum = ReplicaLoad::default();
        for load in loads {
            sum.bytes = sum.bytes.saturating_add(load.bytes);
            sum.bytes_per_second = sum.bytes_per_second.saturating_add(load.bytes_per_second);
        }
        let count = f64::from(span.partition_count.max(1));
        Self {
            span,
            loads,
            bytes: sum.bytes as f64 / count,
            traffic: sum.bytes_per_second as f64 / count,
        }
    }

    /// Splits `topics` into *light* topics, whose size and traffic hardly affect the balance, and the remaining *heavy*
    /// topics. The heavy topics are sorted largest first.
    pub(super) fn split(mut topics: Vec<Self>) -> (Vec<Self>, Vec<Self>) {
        let replicas: f64 = topics.iter().map(|topic| topic.span.replicas).sum();
        let limit = |figure: fn(&Self) -> f64| {
            let sum: f64 = topics
                .iter()
                .map(|topic| figure(topic) * topic.span.replicas)
                .sum();
            sum / replicas.max(1.0) * LIGHT_FRACTION
        };
        let bytes = limit(|topic| topic.bytes).max(LIGHT_BYTES);
        let traffic = limit(|topic| topic.traffic).max(LIGHT_BYTES_PER_SECOND);
        let is_heavy = |topic: &Self| topic.bytes > bytes || topic.traffic > traffic;
        let mut heavy: Vec<Self> = topics.iter().copied().filter(is_heavy).collect();
        topics.retain(|topic| !is_heavy(topic));
        // Sort the topics only roughly, by the power of two of their size. Topics of similar size then keep their order
        // in memory, so iterating over them causes fewer cache misses.
        heavy.sort_by_cached_key(|topic| super::shares::whole(topic.bytes).leading_zeros());
        (topics, heavy)
    }

    fn load(&self, partition: u32) -> ReplicaLoad {
        self.loads.get(partition as usize).copied().unwrap_or_default()
    }
}

/// Load of each node before the plan, its load after the plan, and its target load. One `Amounts` holds sizes in bytes,
/// and another holds traffic.
pub(super) struct Amounts {
    pub(super) before: PerNode,
    pub(super) planned: PerNode,
    /// Bytes or traffic that each node would have in a perfectly balanced cluster.
    pub(super) targets: PerNode,
}

impl Amounts {
    fn zeros(layout: &Layout) -> Self {
        Self {
            before: PerNode::zeros(layout),
            planned: PerNode::zeros(layout),
            targets: PerNode::zeros(layout),
        }
    }

    pub(super) fn gap(&self, slot: Slot) -> f64 {
        self.planned.of(slot) - self.targets.of(slot)
    }
}

/// Number of steps that a search may still take. If a search runs out of steps, the plan is still valid, but less even.
pub(super) struct Effort(pub(super) usize);

impl Effort {
    /// Creates the step budget of a search: a fixed number of steps, plus `steps_per_partition` for each partition. In
    /// a small cluster, the budget suffices for any search. In a large cluster, it suffices for a few passes over all
    /// partitions.
    pub(super) const fn new(layout: &Layout, steps_per_partition: usize) -> Self {
        Self(4_000_000 + layout.len() * steps_per_partition)
    }

    pub(super) const fn spend(&mut self, steps: usize) {
        self.0 = self.0.saturating_sub(steps);
    }

    pub(super) const fn is_left(&self) -> bool {
        self.0 > 0
    }
}

/// Plan under construction: the placement of the replicas, with each node's share, bytes and traffic.
pub(super) struct Draft {
    pub(super) layout: Layout,
    pub(super) shares: Shares,
    pub(super) bytes: Amounts,
    pub(super) traffic: Amounts,
    /// Bytes that the plan may still move to each node. Moving a replica off a node does not raise this value, because
    /// moves run in any order: the incoming replicas may arrive before the outgoing replica has left.
    room: PerNode,
    /// `taken` counts the replicas that the plan has so far moved to each node. `given` counts those that it has moved
    /// off each node.
    pub(super) taken: PerNode,
    pub(super) given: PerNode,
}

impl Draft {
    /// Sums the bytes and traffic of each node in `layout`, and computes how much each node should have. `ids` maps
    /// each slot to its node id.
    pub(super) fn new(layout: Layout, topics: &[Topic<'_>], usage: &Usage, ids: &[NodeId]) -> Self {
        let mut draft = Self {
            shares: Shares::new(&layout),
            bytes: Amounts::zeros(&layout),
            traffic: Amounts::zeros(&layout),
            room: PerNode::zeros(&layout),
            taken: PerNode::zeros(&layout),
            given: PerNode::zeros(&layout),
            layout,
        };
        draft.measure(topics);
        let mut relieved = PerNode::zeros(&draft.layout);
        for (slot, node) in (0..).zip(ids) {
            let used = draft.bytes.before.of(slot).max(usage.node(*node).bytes as f64);
            draft
                .room
                .set(slot, usage.limit(*node, FILL_PERCENT) as f64 - used);
            relieved.set(slot, usage.limit(*node, RELIEVED_PERCENT) as f64);
        }
        draft.set_targets(topics, &relieved);
        draft
    }

    fn measure(&mut self, topics: &[Topic<'_>]) {
        // This is the innermost loop of planning. For speed, sum bytes and traffic in a single list of pairs.
        let mut sums = vec![[0.0; 2]; self.layout.hosts.len()];
        let mut count = |slots: &[Slot], load: ReplicaLoad| {
            for slot in slots {
                if let Some([bytes, traffic]) = sums.get_mut(usize::from(*slot)) {
                    *bytes += load.bytes as f64;
                    *traffic += load.bytes_per_second as f64;
                }
            }
        };
        let mut changed = self.layout.changed.iter().copied().peekable();
        for topic in topics.iter().filter(|topic| !topic.loads.is_empty()) {
            for fixed in &topic.span.fixed {
                count(&[fixed.slot], topic.load(fixed.partition));
            }
            for (number, slots) in self.layout.current(topic.span) {
                count(slots, topic.load(number));
            }
            while let Some(at) = changed.next_if(|at| *at < topic.span.free.end) {
                let load = topic.load(self.layout.number(at));
                for slot in self.layout.dropped(at).filter(|_| at >= topic.span.free.start) {
                    self.bytes.planned.add(slot, -(load.bytes as f64));
                    self.traffic.planned.add(slot, -(load.bytes_per_second as f64));
                }
            }
        }
        for (slot, [bytes, traffic]) in (0..).zip(sums) {
            for (amounts, sum) in [(&mut self.bytes, bytes), (&mut self.traffic, traffic)] {
                amounts.before.set(slot, sum);
                amounts.planned.add(slot, sum);
            }
        }
    }

    /// Computes each node's targets: the bytes and the traffic that it should have. The targets follow the nodes'
    /// weights. If a node's byte target would exceed its limit in `most_bytes`, this computation uses a lower weight
    /// for that node.
    ///
    /// The targets depend on sizes and capacities, but not on where the replicas are. So a full node keeps its low
    /// target after a plan has moved replicas off it, and a later plan does not move them back.
    fn set_targets(&mut self, topics: &[Topic<'_>], most_bytes: &PerNode) {
        let layout = &self.layout;
        let bytes = topics
            .iter()
            .map(|topic| (topic.span.shape, topic.bytes * topic.span.replicas));
        let bytes = self.shares.sum_by_shape(bytes);
        let mut weights = PerNode(layout.hosts.iter().map(|host| host.weight as f64).collect());
        for _ in 0..MAX_WEIGHT_ROUNDS {
            self.shares.weigh(layout, &weights);
            self.bytes.targets = self.shares.distribute(layout, bytes.iter().copied().enumerate());
            let mut all_fit = true;
            for slot in &layout.recipients {
                let factor = (most_bytes.of(*slot) + 1.0) / (self.bytes.targets.of(*slot) + 1.0);
                if factor < 0.999 {
                    weights.set(*slot, weights.of(*slot) * factor.max(0.1));
                    all_fit = false;
                }
            }
            if all_fit {
                break;
            }
        }
        let traffic = topics
            .iter()
            .map(|topic| (topic.span.shape, topic.traffic * topic.span.replicas));
        self.traffic.targets = self.shares.distribute(layout, traffic);
    }

    /// Assigns the replica at `place` to the node `to`. Returns the node to which the replica was assigned before.
    pub(super) fn put(&mut self, topic: &Topic<'_>, place: Place, to: Slot) -> Slot {
        let from = self.layout.put(place.at, place.position, to);
        self.given.add(from, 1.0);
        self.taken.add(to, 1.0);
        if !topic.loads.is_empty() {
            let load = self.load(topic, place.at);
            for (slot, sign) in [(from, -1.0), (to, 1.0)] {
                self.count(slot, load, sign);
                if self.is_copy(place, slot) {
                    self.room.add(slot, -sign * load.bytes as f64);
                }
            }
        }
        from
    }

    fn count(&mut self, slot: Slot, load: ReplicaLoad, sign: f64) {
        self.bytes.planned.add(slot, sign * load.bytes as f64);
        self.traffic
            .planned
            .add(slot, sign * load.bytes_per_second as f64);
    }

    #[inline]
    pub(super) fn load(&self, topic: &Topic<'_>, at: usize) -> ReplicaLoad {
        if topic.loads.is_empty() {
            return ReplicaLoad::default();
        }
        if topic.span.fixed.is_empty() {
            return topic
                .loads
                .get(at - topic.span.free.start)
                .copied()
                .unwrap_or_default();
        }
        topic.load(self.layout.number(at))
    }

    #[inline]
    pub(super) fn holder(&self, place: Place) -> Slot {
        self.layout
            .set(place.at)
            .get(place.position)
            .copied()
            .unwrap_or(VACANT)
    }

    /// Whether assigning the replica at `place` to the node `slot` requires copying data, because the node had no
    /// replica of that partition before the plan.
    #[inline]
    pub(super) fn is_copy(&self, place: Place, slot: Slot) -> bool {
        !self.layout.before(place.at).contains(&slot)
    }

    /// Loads the partition sizes and replica lists of small `topics` into the CPU cache, before the planner needs them.
    ///
    /// `topics` are sorted by size and not by address, so reading their data causes many cache misses. The processor
    /// can wait for several misses at once, but only if the loop body is very short. So the loads run in short loops
    /// here, apart from the real work.
    pub(super) fn prefetch(&self, topics: &[&Topic<'_>]) {
        for topic in topics {
            for number in [0, topic.loads.len() / 2, topic.loads.len().saturating_sub(1)] {
                black_box(topic.loads.get(number).copied());
            }
        }
        for topic in topics {
            for at in [topic.span.free.start, topic.span.free.end.saturating_sub(1)] {
                black_box(self.layout.set(at).first().copied());
                black_box(self.layout.before(at).first().copied());
            }
        }
    }

    pub(super) fn has_room(&self, slot: Slot) -> bool {
        self.room.of(slot) > 0.0
    }

    /// Whether the node `to` may take the replica at `place`: the zone rule allows it, and the node has enough free
    /// capacity.
    #[inline]
    pub(super) fn fits(&self, topic: &Topic<'_>, place: Place, to: Slot) -> bool {
        self.layout.fits(place.at, place.position, to)
            && (self.room.of(to) > self.load(topic, place.at).bytes as f64 || !self.is_copy(place, to))
    }
}
