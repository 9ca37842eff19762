//! [`Shares`]: the exact fraction of a topic that each node should hold.
//!
//! The *gap* of a node is the number of replicas that it holds, minus its exact share. A node's count is *even* if its
//! gap is less than one in either direction.

use super::layout::{Layout, Span, VACANT};
use crate::cell::Slot;

/// Two fractional replica counts are treated as equal if they differ by less than this. The value is far above
/// floating-point rounding errors.
pub(super) const EPSILON: f64 = 1e-6;

/// One number for each node, indexed by the node's slot. The special slot `VACANT` stands for no node: it reads as 0,
/// and writes to it are ignored.
#[derive(Clone, Debug)]
pub(super) struct PerNode(pub(super) Vec<f64>);

impl PerNode {
    pub(super) fn zeros(layout: &Layout) -> Self {
        Self(vec![0.0; layout.hosts.len()])
    }

    pub(super) fn add(&mut self, slot: Slot, amount: f64) {
        if let Some(figure) = self.0.get_mut(usize::from(slot)) {
            *figure += amount;
        }
    }

    pub(super) fn set(&mut self, slot: Slot, amount: f64) {
        if let Some(figure) = self.0.get_mut(usize::from(slot)) {
            *figure = amount;
        }
    }

    pub(super) fn of(&self, slot: Slot) -> f64 {
        self.0.get(usize::from(slot)).copied().unwrap_or(0.0)
    }
}

/// How urgently a node needs to give away or to take a replica, judged by its distance from its exact share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The node must give or take a replica, because its replica count differs from its fair share by at least 1.
    Must,
    /// The node may give a replica if it holds even a fraction more than its fair share. It may take a replica if it
    /// holds even a fraction less. For example, a node with 3 replicas and a share of 2.4 may give one.
    ///
    /// After such a move, the node is less than one replica away from its share, or at least closer than before.
    May,
}

impl Urgency {
    pub(super) fn gives(self, gap: f64) -> bool {
        match self {
            Self::Must => gap > 1.0 - EPSILON,
            Self::May => gap > EPSILON,
        }
    }

    pub(super) fn takes(self, gap: f64) -> bool {
        self.gives(-gap)
    }
}

/// Group of topics with the same replication factor and the same limit of replicas per zone. A node should hold the
/// same fraction of every topic in the group.
struct Class {
    partitions: f64,
    /// Number of replicas to distribute over the nodes that accept replicas.
    replicas: f64,
    /// For each zone, the maximum number of replicas that the plan may distribute over the zone's nodes. Replicas that
    /// stay on nodes which accept no new replicas also count towards the zone's limit, so they are already subtracted.
    zone_caps: Vec<f64>,
    fractions: PerNode,
    largest_fraction: f64,
}

/// Fraction of each topic's replicas that each node should hold.
pub(super) struct Shares(Vec<Class>);

impl Shares {
    /// Creates the shares. All are 0 until [`Self::weigh`] is called.
    pub(super) fn new(layout: &Layout) -> Self {
        let mut classes = Vec::new();
        for (index, shape) in layout.shapes.iter().enumerate() {
            let spans = || layout.spans.iter().filter(|span| span.shape == index);
            let partitions: f64 = spans().map(|span| f64::from(span.partition_count)).sum();
            let mut zone_caps = vec![partitions * shape.level as f64; layout.zones.len()];
            let slots = spans()
                .filter(|span| span.has_bystanders)
                .flat_map(|span| layout.holders(span));
            for slot in slots.filter(|slot| *slot != VACANT && !layout.is_recipient(*slot)) {
                if let Some(cap) = zone_caps.get_mut(usize::from(layout.host(slot).zone)) {
                    *cap -= 1.0;
                }
            }
            classes.push(Class {
                partitions,
                replicas: spans().map(|span| span.replicas).sum(),
                zone_caps,
                fractions: PerNode::zeros(layout),
                largest_fraction: 0.0,
            });
        }
        Self(classes)
    }

    /// Computes the fraction of the replicas that each node should hold, in proportion to `weights`.
    ///
    /// First distributes the replicas over the zones, as far as the zone rule allows. Then distributes the replicas of
    /// each zone over its nodes, with at most one replica of a partition per node.
    pub(super) fn weigh(&mut self, layout: &Layout, weights: &PerNode) {
        for class in &mut self.0 {
            let zones = layout
                .zones
                .iter()
                .zip(&class.zone_caps)
                .map(|(zone, cap)| Vessel {
                    weight: zone.iter().map(|slot| weights.of(*slot)).sum(),
                    cap: cap.clamp(0.0, class.partitions * zone.len() as f64),
                });
            for (zone, share) in layout.zones.iter().zip(pour(zones.collect(), class.replicas)) {
                let nodes = zone.iter().map(|slot| Vessel {
                    weight: weights.of(*slot),
                    cap: class.partitions,
                });
                for (slot, share) in zone.iter().zip(pour(nodes.collect(), share)) {
                    class.fractions.set(*slot, share / class.replicas.max(1.0));
                }
            }
            class.largest_fraction = class.fractions.0.iter().copied().fold(0.0, f64::max);
        }
    }

    /// Exact number of replicas of a topic that a node should hold.
    pub(super) fn of(&self, span: &Span, slot: Slot) -> f64 {
        self.0
            .get(span.shape)
            .map_or(0.0, |class| class.fractions.of(slot) * span.replicas)
    }

    /// Fraction of a topic's replicas that each node should hold, indexed by the node's slot.
    pub(super) fn fractions(&self, span: &Span) -> &[f64] {
        self.0.get(span.shape).map_or(&[], |class| &class.fractions.0)
    }

    /// Whether the topic is *wide*: large enough that the fair share of some node is at least one replica.
    ///
    /// In a topic that is not wide, every share is below one replica, so a node without replicas is always close enough
    /// to its share. The planner then needs to check only the nodes that hold replicas of the topic.
    pub(super) fn is_wide(&self, span: &Span) -> bool {
        let class = self.0.get(span.shape);
        class.is_some_and(|class| Urgency::Must.gives(class.largest_fraction * span.replicas))
    }

    /// Splits amounts of bytes or traffic among the nodes in proportion to their shares. Returns the total for each
    /// node.
    ///
    /// A node's share of a topic depends on the topic's `Shape`: its replication factor and its limit of replicas per
    /// zone. So each item of `amounts` is a pair of the index of a `Shape` and an amount to split.
    pub(super) fn distribute(&self, layout: &Layout, amounts: impl Iterator<Item = (usize, f64)>) -> PerNode {
        let mut shares = PerNode::zeros(layout);
        for (class, sum) in self.0.iter().zip(self.sum_by_shape(amounts)) {
            for slot in &layout.recipients {
                shares.add(*slot, class.fractions.of(*slot) * sum);
            }
        }
        shares
    }

    pub(super) fn sum_by_shape(&self, amounts: impl Iterator<Item = (usize, f64)>) -> Vec<f64> {
        let mut sums = vec![0.0; self.0.len()];
        for (shape, amount) in amounts {
            if let Some(sum) = sums.get_mut(shape) {
                *sum += amount;
            }
        }
        sums
    }
}

struct Vessel {
    weight: f64,
    cap: f64,
}

/// Distributes `total` in proportion to the weights of `vessels`, each of which stands for a zone or a node. No vessel
/// gets more than its cap; the surplus goes to the other vessels. Returns the unrounded amount for each vessel.
fn pour(vessels: Vec<Vessel>, total: f64) -> Vec<f64> {
    let mut level = 0.0;
    // Water-filling algorithm: raise `level`, the amount per unit of weight, until `total` is used up. Every round
    // except the last fills at least one more vessel to its cap, so the number of rounds is bounded.
    for _ in 0..=vessels.len() {
        let is_full = |vessel: &&Vessel| vessel.weight * level >= vessel.cap;
        let taken: f64 = vessels.iter().filter(is_full).map(|vessel| vessel.cap).sum();
        let open = vessels.iter().filter(|vessel| !is_full(vessel));
        let weight: f64 = open.map(|vessel| vessel.weight).sum();
        if weight <= 0.0 || (total - taken) / weight <= level {
            break;
        }
        level = (total - taken) / weight;
    }
    vessels
        .iter()
        .map(|vessel| vessel.cap.min(vessel.weight * level))
        .collect()
}

/// Rounds to the nearest whole number. Negative numbers give 0.
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
pub(super) fn whole(number: f64) -> u64 {
    (number + 0.5) as u64
}

/// Number of replicas that a node must give away if it holds `gap` replicas more than its exact share.
pub(super) fn excess(gap: f64) -> f64 {
    if Urgency::Must.gives(gap) {
        (gap + EPSILON).floor()
    } else {
        0.0
    }
}
