//! Random rounds of faults, from a seed. Every round leaves a healthy majority whose nodes reach each other.

use std::fmt;

use rand_pcg::{
    Pcg64,
    rand_core::{Rng as _, SeedableRng as _},
};
use rivven_cluster::{NodeId, Profile};

use super::fault::{Damage, Fault};

/// Number of kinds of [`Fault`] of a sick node.
const SICKNESSES: usize = 11;
/// Number of kinds of [`Event`].
const EVENTS: usize = 4;
/// Number of kinds of links between healthy nodes.
const LINKS: usize = 5;

/// Faults of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Round {
    pub(super) before: Event,
    /// Fault of the link of every healthy node. The cluster must serve over such links.
    pub(super) links: Vec<Fault>,
    /// Nodes of a minority, with their faults.
    pub(super) sick: Vec<(NodeId, Fault)>,
    /// Whether a value of the largest size is written while the faults are in place.
    pub(super) large_value: bool,
    /// Node that is killed if the verdict says that the cluster survives another failure.
    pub(super) victim: NodeId,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = (self.before != Event::Nothing).then(|| format!("first {:?}", self.before));
        let sick = self
            .sick
            .iter()
            .map(|(node, fault)| format!("node {node} {fault:?}"));
        let links = self.links.iter().map(|fault| format!("healthy nodes {fault:?}"));
        let large_value = self.large_value.then(|| "a large value".to_owned());
        let parts: Vec<String> = before
            .into_iter()
            .chain(sick)
            .chain(links)
            .chain(large_value)
            .collect();
        f.write_str(&parts.join("; "))
    }
}

/// Short disturbance that has ended when the faults of a round begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Event {
    Nothing,
    /// The switch forwards nothing for this time.
    Outage {
        ms: u64,
    },
    /// All hosts lose power.
    PowerCut,
    /// A node restarts with another profile.
    Profile(NodeId, Profile),
}

/// Source of rounds.
#[derive(Debug)]
pub(super) struct Schedule {
    random: Pcg64,
    nodes: Vec<NodeId>,
    /// Kinds that are still to come. Each kind comes once before any comes again, so a short run has most of them.
    sicknesses: Vec<usize>,
    events: Vec<usize>,
    links: Vec<usize>,
}

impl Schedule {
    pub(super) fn new(seed: u64, nodes: Vec<NodeId>) -> Self {
        Self {
            random: Pcg64::seed_from_u64(seed),
            nodes,
            sicknesses: Vec::new(),
            events: Vec::new(),
            links: Vec::new(),
        }
    }

    /// Next round. `leader` is among the sick nodes in at least every second one.
    pub(super) fn round(&mut self, leader: NodeId) -> Round {
        let mut healthy = self.nodes.clone();
        let minority = (healthy.len() - 1) / 2;
        // With fewer sick nodes than a minority, the verdict promises that another may fail.
        let count = minority - usize::from(below(&mut self.random, 4) == 0);
        let mut nodes = Vec::new();
        if below(&mut self.random, 2) == 0 && count > 0 {
            healthy.retain(|node| *node != leader);
            nodes.push(leader);
        }
        while nodes.len() < count {
            nodes.push(take(&mut self.random, &mut healthy));
        }
        let sick = nodes.iter().map(|node| (*node, self.sickness(&healthy)));
        Round {
            sick: sick.collect(),
            before: self.event(),
            links: self.links(),
            large_value: below(&mut self.random, 3) == 0,
            victim: take(&mut self.random, &mut healthy),
        }
    }

    fn sickness(&mut self, healthy: &[NodeId]) -> Fault {
        let random = &mut self.random;
        match deal(random, &mut self.sicknesses, SICKNESSES) {
            0 => Fault::Killed,
            1 => Fault::Suspended,
            2 => Fault::HungDisk,
            3 => {
                use Damage::{CutShort, Deleted, FlippedBit, ZeroedPage};
                let damage = take(random, &mut vec![FlippedBit, ZeroedPage, CutShort, Deleted]);
                Fault::Damaged(damage, random.next_u64())
            }
            4 => Fault::LostDisk,
            5 => Fault::Rejected,
            6 => {
                let nodes = some(random, healthy);
                let to = nodes.clone();
                let from = nodes;
                Fault::Cut { to, from }
            }
            7 => {
                let nodes = some(random, healthy);
                let none = Vec::new();
                let (to, from) = take(random, &mut vec![(nodes.clone(), none.clone()), (none, nodes)]);
                Fault::Cut { to, from }
            }
            10 => take(random, &mut vec![Fault::SlowDisk, Fault::ReadOnlyDisk]),
            9 => take(
                random,
                &mut vec![Fault::FLAPPING, Fault::Starved, Fault::SmallMtu],
            ),
            _ => Fault::Delayed {
                delay_ms: take(random, &mut vec![100, 400]),
                jitter_ms: 20,
            },
        }
    }

    fn event(&mut self) -> Event {
        let random = &mut self.random;
        match deal(random, &mut self.events, EVENTS) {
            0 => Event::Nothing,
            1 => Event::Outage {
                ms: take(random, &mut vec![300, 1_500, 4_000]),
            },
            2 => Event::PowerCut,
            _ => Event::Profile(
                take(random, &mut self.nodes.clone()),
                take(random, &mut vec![Profile::Lan, Profile::Wan]),
            ),
        }
    }

    /// A round trip passes the links of two hosts twice each.
    fn links(&mut self) -> Vec<Fault> {
        let delayed = |delay_ms, jitter_ms| Fault::Delayed { delay_ms, jitter_ms };
        match deal(&mut self.random, &mut self.links, LINKS) {
            0 => vec![delayed(37, 0)],
            1 => vec![delayed(15, 5), Fault::Lossy { percent: 1 }],
            2 => vec![Fault::Thin { kbit: 8_000 }],
            _ => Vec::new(),
        }
    }
}

fn below(random: &mut Pcg64, limit: usize) -> usize {
    random.next_u32() as usize % limit
}

/// Removes a random item from a list that is not empty.
fn take<T>(random: &mut Pcg64, items: &mut Vec<T>) -> T {
    items.swap_remove(below(random, items.len()))
}

/// Removes a random one of the kinds that are left, after refilling them if necessary.
fn deal(random: &mut Pcg64, left: &mut Vec<usize>, kinds: usize) -> usize {
    if left.is_empty() {
        left.extend(0..kinds);
    }
    take(random, left)
}

/// At least one of `nodes`.
fn some(random: &mut Pcg64, nodes: &[NodeId]) -> Vec<NodeId> {
    let mut left = nodes.to_vec();
    let count = 1 + below(random, nodes.len());
    (0..count).map(|_| take(random, &mut left)).collect()
}

#[cfg(test)]
mod tests {
    use std::{collections::HashSet, mem::discriminant};

    use super::*;

    fn rounds(seed: u64, nodes: NodeId) -> Vec<Round> {
        let mut schedule = Schedule::new(seed, (1..=nodes).collect());
        (0..400).map(|_| schedule.round(1)).collect()
    }

    #[test]
    fn a_seed_determines_its_rounds() {
        assert_eq!(rounds(7, 5), rounds(7, 5));
        assert_ne!(rounds(7, 5), rounds(8, 5));
    }

    #[test]
    fn every_round_leaves_a_majority_and_every_kind_of_fault_occurs() {
        for (seed, nodes) in (0..20).zip((3..=7).cycle()) {
            let mut kinds = HashSet::new();
            for round in rounds(seed, nodes) {
                let sick: HashSet<NodeId> = round.sick.iter().map(|(node, _)| *node).collect();
                assert_eq!(sick.len(), round.sick.len(), "{round:?}");
                assert!(2 * sick.len() < usize::try_from(nodes).unwrap(), "{round:?}");
                assert!(!sick.contains(&round.victim), "{round:?}");
                let faults = round.sick.iter().map(|(_, fault)| fault);
                kinds.extend(faults.chain(&round.links).map(discriminant));
            }
            assert_eq!(kinds.len(), 15, "seed {seed}");
        }
    }
}
