//! Actual state of the simulated cluster: running nodes, connectivity, terms.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use rivven_types::NodeId;
use tokio::time::Instant;

pub(super) const EVERYBODY: RangeInclusive<NodeId> = 1..=5;
pub(super) const HOW_MANY: usize = 5;

pub(super) struct World {
    pub(super) cuts: BTreeSet<(NodeId, NodeId)>,
    pub(super) up: BTreeSet<NodeId>,
    /// Highest term in which each node has voted.
    terms: BTreeMap<NodeId, u64>,
    /// Whether controllers are active. If not, all of them behave as if paused.
    pub(super) has_controller: bool,
    /// Nodes reachable from a node, and the time since which none was added.
    company: BTreeMap<NodeId, (BTreeSet<NodeId>, Instant)>,
}

pub(super) const fn pair(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
    if one < other { (one, other) } else { (other, one) }
}

impl World {
    pub(super) fn new() -> Self {
        Self {
            cuts: BTreeSet::new(),
            up: BTreeSet::new(),
            terms: BTreeMap::new(),
            has_controller: true,
            company: BTreeMap::new(),
        }
    }

    pub(super) fn linked(&self, one: NodeId, other: NodeId) -> bool {
        self.up.contains(&one) && self.up.contains(&other) && !self.cuts.contains(&pair(one, other))
    }

    /// Nodes whose state gossip can carry to `node`, directly or through others.
    pub(super) fn heard_by(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.reached_from(node).0
    }

    /// Nodes reachable from `node`, and the maximum number of links to them.
    pub(super) fn reached_from(&self, node: NodeId) -> (BTreeSet<NodeId>, u32) {
        let mut reached = BTreeSet::from([node]);
        let mut links = 0;
        loop {
            let more: BTreeSet<NodeId> = EVERYBODY
                .filter(|next| reached.iter().any(|at| *at == *next || self.linked(*at, *next)))
                .collect();
            if more.len() == reached.len() {
                return (reached, links);
            }
            reached = more;
            links += 1;
        }
    }

    /// Updates the reachable nodes. Call it after every change of links and nodes.
    pub(super) fn settle(&mut self) {
        let now = Instant::now();
        for node in EVERYBODY {
            let company = if self.up.contains(&node) {
                self.heard_by(node)
            } else {
                BTreeSet::new()
            };
            let before = self.company.get(&node);
            let since = match before {
                Some((before, since)) if company.is_subset(before) => *since,
                Some(_) | None => now,
            };
            self.company.insert(node, (company, since));
        }
    }

    /// Time since which no node became reachable from `node`.
    pub(super) fn settled(&self, node: NodeId) -> Instant {
        self.company
            .get(&node)
            .map_or_else(Instant::now, |(_, since)| *since)
    }

    /// Whether a majority of nodes reachable from `node` knows of no later term.
    pub(super) fn leads(&self, node: NodeId, term: u64) -> bool {
        let agrees = |other: &NodeId| {
            let reached = *other == node && self.up.contains(&node) || self.linked(node, *other);
            reached && self.terms.get(other).is_none_or(|known| *known <= term)
        };
        EVERYBODY.filter(agrees).count() * 2 > HOW_MANY
    }

    /// Elects `node` as the controller of `term`, if a majority can vote for it.
    pub(super) fn elect(&mut self, node: NodeId, term: u64) -> bool {
        let voters: Vec<NodeId> = EVERYBODY
            .filter(|other| *other == node || self.linked(node, *other))
            .collect();
        let elected = self.up.contains(&node) && voters.len() * 2 > HOW_MANY;
        if elected {
            self.terms.extend(voters.into_iter().map(|voter| (voter, term)));
        }
        elected
    }
}
