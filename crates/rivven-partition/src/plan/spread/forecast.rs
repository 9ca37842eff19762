//! [`Forecast`]: finds the unevenly spread topics, and counts the replicas that must move to spread them.

use crate::{
    cell::Slot,
    plan::{
        draft::{Draft, Topic},
        shares::{PerNode, Urgency::Must, excess},
    },
};

/// Unit in which a node's total load over all topics is measured.
///
/// A node's share of a topic is often fractional, and must be rounded to whole replicas. The total loads decide which
/// nodes round up and which round down.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Replicas,
    Bytes,
}

impl Unit {
    pub(super) fn of(self, topic: &Topic<'_>) -> f64 {
        match self {
            Self::Replicas => 1.0,
            Self::Bytes => topic.bytes.max(1.0),
        }
    }
}

/// Predicted effect of the moves that any plan must make to spread each topic evenly.
pub(super) struct Forecast<'a> {
    pub(super) uneven: Vec<&'a Topic<'a>>,
    /// For each node, its load minus its fair share, summed over all topics. Negative if the node is underloaded.
    ///
    /// The load is the one that the node will have after the moves that are needed to spread each topic evenly.
    pub(super) gaps: PerNode,
    pub(super) copies: f64,
}

impl<'a> Forecast<'a> {
    pub(super) fn new(draft: &Draft, topics: &'a [Topic<'a>], unit: Unit) -> Self {
        let shares = topics
            .iter()
            .map(|topic| (topic.span.shape, -unit.of(topic) * topic.span.replicas));
        let mut gaps = draft.shares.distribute(&draft.layout, shares);
        let mut counter = Counter::new(draft);
        let mut uneven = Vec::new();
        let mut copies = 0.0;
        let mut all_given = 0.0;
        let mut all_taken = 0.0;
        for topic in topics {
            let Obligations {
                vacancies,
                given,
                taken,
            } = counter.count(draft, topic, unit.of(topic), &mut gaps);
            if given + taken > 0.0 {
                uneven.push(topic);
            }
            // `spares` counts the replicas that the plan has dropped because their partition or zone had too many. The
            // node of a dropped replica still has the data, and can take a replica of that partition without a copy.
            // Each spare may thus save one copy, so subtract them.
            copies += vacancies.max(given.max(taken) - topic.span.spares);
            all_given += given - topic.span.spares;
            all_taken += taken - topic.span.spares;
        }
        if unit == Unit::Replicas {
            for slot in &draft.layout.recipients {
                all_given += excess(gaps.of(*slot));
                all_taken += excess(-gaps.of(*slot));
            }
        }
        let copies = all_given.max(all_taken).max(copies);
        Self { uneven, gaps, copies }
    }
}

/// Replicas of one topic that must move.
#[derive(Default)]
struct Obligations {
    vacancies: f64,
    /// Number of replicas that need a new node: the replicas that have no node yet, plus the surplus replicas on nodes
    /// that hold more than their share of the topic.
    given: f64,
    taken: f64,
}

/// Number of replicas of one topic on each node, indexed by slot. All counts are back at 0 before the next topic is
/// counted.
///
/// Unlike a `Tally`, the counter keeps no lists of replicas, because it has to visit every replica of the cluster.
struct Counter(Vec<f64>);

impl Counter {
    fn new(draft: &Draft) -> Self {
        Self(vec![0.0; draft.layout.hosts.len()])
    }

    /// Counts the replicas that must move for `topic` to be spread evenly.
    ///
    /// Also adds to each node's entry in `gaps` the load that this topic will put on the node after those moves. Each
    /// replica counts as a load of `amount`.
    fn count(&mut self, draft: &Draft, topic: &Topic<'_>, amount: f64, gaps: &mut PerNode) -> Obligations {
        let span = topic.span;
        let layout = &draft.layout;
        let counts = self.0.as_mut_slice();
        let mut found = Obligations::default();
        layout
            .holders(span)
            .for_each(|slot| match counts.get_mut(usize::from(slot)) {
                Some(count) => *count += 1.0,
                None => found.vacancies += 1.0,
            });
        found.given = found.vacancies;
        let fractions = draft.shares.fractions(span);
        let settle = |slot: Slot| {
            let index = usize::from(slot);
            let Some((count, fraction)) = counts.get_mut(index).zip(fractions.get(index)) else {
                return;
            };
            let mut held = std::mem::take(count);
            let gap = held - fraction * span.replicas;
            if Must.gives(gap.abs()) && !span.free.is_empty() && layout.is_recipient(slot) {
                found.given += excess(gap);
                found.taken += excess(-gap);
                held += excess(-gap) - excess(gap);
            }
            gaps.add(slot, held * amount);
        };
        if draft.shares.is_wide(span) {
            (0..).take(layout.hosts.len()).for_each(settle);
        } else {
            // Every node's share of this topic is below one replica, so only nodes that hold replicas can need a move.
            // `holders` yields a node once for each of its replicas. The repeats are harmless: the first call of
            // `settle` resets the node's count to 0, and with that count later calls change nothing.
            layout.holders(span).for_each(settle);
        }
        found
    }
}
