//! Spreads each topic evenly over the nodes. Assigns a node to every replica that has none, and gives every node its
//! exact share of the topic, rounded down or up.
//!
//! Moves from a node with too many replicas to a node with too few come first, because each such move corrects the
//! counts of two nodes.
//!
//! If the shares are fractional, some nodes get one replica more than others. The planner gives these extra replicas
//! preferably to the nodes that are underloaded when all topics are counted. This leaves little to move for the later
//! stages of the plan, which even out the nodes' total loads.

mod chain;
mod forecast;
mod ranking;

use std::collections::VecDeque;

pub(super) use self::forecast::Unit;
use self::{chain::Search, forecast::Forecast, ranking::Ranking};
use super::{
    draft::{Draft, Effort, Place, Topic},
    layout::{PREFETCHED_TOPICS, VACANT},
    shares::{
        EPSILON,
        Urgency::{self, May, Must},
        whole,
    },
    tally::Tally,
};
use crate::cell::Slot;

/// Limits how many direct moves from node to node the planner may try. Each partition adds this many tries to the
/// budget.
const DIRECT_STEPS: usize = 256;
/// Limits the search for chains of moves, which pass through intermediate nodes. Each partition adds this many steps to
/// the budget of that search.
const CHAIN_STEPS: usize = 32;

/// Number of nodes that the planner tries first as sources of replicas for an underloaded node. The planner picks the
/// fullest nodes, and turns to the others only if these cannot supply enough replicas.
const FIRST_GIVERS: usize = 64;

pub(super) struct Outcome {
    /// Minimum number of replicas that any plan must copy to make the replica counts even.
    pub(super) lower_bound: u64,
    /// Number of replicas that need a node, but that no node can take.
    pub(super) stuck: u64,
}

pub(super) fn run(draft: &mut Draft, topics: &[Topic<'_>], unit: Unit) -> Outcome {
    let tally = Tally::new(&draft.layout);
    let forecast = Forecast::new(draft, topics, unit);
    let mut spreader = Spreader {
        ranking: Ranking::new(forecast.gaps, &draft.layout.recipients),
        direct_effort: Effort::new(&draft.layout, DIRECT_STEPS),
        chain_effort: Effort::new(&draft.layout, CHAIN_STEPS),
        lacking: VecDeque::new(),
        draft,
        tally,
        unit,
    };
    let mut stuck = 0;
    for topics in forecast.uneven.chunks(PREFETCHED_TOPICS) {
        spreader.draft.prefetch(topics);
        stuck += topics.iter().map(|topic| spreader.spread(topic)).sum::<u64>();
    }
    Outcome {
        lower_bound: whole(forecast.copies),
        stuck,
    }
}

struct Spreader<'a> {
    draft: &'a mut Draft,
    tally: Tally,
    ranking: Ranking,
    unit: Unit,
    /// Nodes that are at least one replica below their share of the current topic, in round-robin order.
    lacking: VecDeque<Slot>,
    direct_effort: Effort,
    chain_effort: Effort,
}

impl Spreader<'_> {
    /// Spreads one topic evenly. Returns the number of replicas that need a node, but that no node can take.
    fn spread(&mut self, topic: &Topic<'_>) -> u64 {
        self.tally.count(self.draft, topic);
        self.tally.list_places(self.draft, topic);
        if topic.span.spares > 0.0 {
            self.choose_spares(topic);
        }
        let mut crowded = self.find_uneven(topic);
        for (giver, taker) in [(Must, Must), (Must, May), (May, Must)] {
            if self.has_work(topic, &mut crowded, giver, taker) {
                match giver {
                    Must => crowded
                        .iter()
                        .for_each(|from| self.give(topic, *from, giver, taker)),
                    May => self.take_from_fullest(topic),
                }
                self.move_along_chains(
                    topic,
                    &mut crowded,
                    Search {
                        giver,
                        taker,
                        is_free: true,
                    },
                );
            }
        }
        for (giver, taker) in [(Must, May), (May, Must)] {
            self.move_along_chains(
                topic,
                &mut crowded,
                Search {
                    giver,
                    taker,
                    is_free: false,
                },
            );
        }
        if self.tally.vacancies == 0 {
            0
        } else {
            self.fill_anyhow(topic)
        }
    }

    /// Finds the nodes that are at least one replica away from their share of the topic. Returns the nodes above their
    /// share, and stores the nodes below their share in `self.lacking`.
    fn find_uneven(&mut self, topic: &Topic<'_>) -> Vec<Slot> {
        let mut crowded = Vec::from_iter((self.tally.vacancies > 0).then_some(VACANT));
        self.lacking.clear();
        for slot in self.tally.nodes().iter().copied() {
            let gap = self.tally.gap(self.draft, topic, slot);
            if Must.gives(gap) {
                crowded.push(slot);
            } else if Must.takes(gap) && self.draft.has_room(slot) {
                self.lacking.push_back(slot);
            }
        }
        crowded
    }

    /// Chooses which replica to drop if a partition has too many replicas, in total or in one zone. The plan drops the
    /// replica on the node that is furthest above its share of the topic.
    fn choose_spares(&mut self, topic: &Topic<'_>) {
        for at in topic.span.free.clone() {
            for position in 0..self.draft.layout.set(at).len() {
                let place = Place { at, position };
                let from = self.draft.holder(place);
                let layout = &self.draft.layout;
                let better = layout.dropped(at).find(|to| {
                    layout.is_recipient(from)
                        && layout.is_recipient(*to)
                        && self.gap(topic, from) - self.gap(topic, *to) > 1.0 + EPSILON
                        && self.draft.fits(topic, place, *to)
                });
                if let Some(to) = better {
                    self.put(topic, place, to);
                }
            }
        }
    }

    /// Returns whether a replica may still need to move between two nodes. With `giver` set to `Must`, this requires an
    /// overloaded node in `crowded`. With `taker` set to `Must`, it requires an underloaded node in `self.lacking`.
    ///
    /// First removes from both lists the nodes that are now less than one replica away from their fair share.
    fn has_work(
        &mut self,
        topic: &Topic<'_>,
        crowded: &mut Vec<Slot>,
        giver: Urgency,
        taker: Urgency,
    ) -> bool {
        crowded.retain(|slot| Must.gives(self.gap(topic, *slot)));
        self.lacking
            .retain(|slot| Must.takes(self.tally.gap(self.draft, topic, *slot)));
        (giver == May || !crowded.is_empty()) && (taker == May || !self.lacking.is_empty())
    }

    fn take_from_fullest(&mut self, topic: &Topic<'_>) {
        for most in [FIRST_GIVERS, usize::MAX] {
            if !self.lacking.is_empty() {
                let givers: Vec<Slot> = self.ranking.emptiest_first().rev().take(most).collect();
                givers
                    .into_iter()
                    .for_each(|from| self.give(topic, from, May, Must));
            }
        }
    }

    /// Moves replicas away from the node `from`, each directly to a node that can take it. Does not try chains of moves
    /// through third nodes.
    fn give(&mut self, topic: &Topic<'_>, from: Slot, giver: Urgency, taker: Urgency) {
        if taker == Must && self.lacking.is_empty() {
            return;
        }
        let count = self.tally.places(from).len();
        // Vary the replica at which the search starts, by node and by topic. If the search always started at the
        // beginning of the list, a new node would receive the lowest-numbered partitions of every topic.
        let first = (topic.span.free.start + usize::from(from) * 7_919) % count.max(1);
        for index in (first..count).chain(0..first) {
            if !giver.gives(self.gap(topic, from)) || !self.direct_effort.is_left() {
                return;
            }
            let place = self.tally.places(from).get(index).copied();
            if let Some(place) = place.filter(|place| self.draft.holder(*place) == from)
                && let Some(to) = self.next_taker(topic, place, taker)
            {
                self.put(topic, place, to);
                if taker == Must && Must.takes(self.gap(topic, to)) {
                    self.lacking.push_back(to);
                }
            }
        }
    }

    fn next_taker(&mut self, topic: &Topic<'_>, place: Place, taker: Urgency) -> Option<Slot> {
        let mut fits = |to: &Slot| {
            self.direct_effort.spend(1);
            taker.takes(self.tally.gap(self.draft, topic, *to)) && self.draft.fits(topic, place, *to)
        };
        match taker {
            Must => {
                let turn = self.lacking.iter().position(&mut fits)?;
                self.lacking.remove(turn)
            }
            May => self.ranking.emptiest_first().find(fits),
        }
    }

    fn move_along_chains(&mut self, topic: &Topic<'_>, crowded: &mut Vec<Slot>, search: Search) {
        while self.has_work(topic, crowded, search.giver, search.taker)
            && let Some(chain) = search.run(self.draft, topic, &self.tally, &mut self.chain_effort)
        {
            chain
                .into_iter()
                .for_each(|(place, to)| self.put(topic, place, to));
        }
    }

    /// Assigns a node to each replica that still has none, even if the node then exceeds its share. If no node can take
    /// a replica, the replica stays on its previous node. Returns the number of replicas that no node could take.
    fn fill_anyhow(&mut self, topic: &Topic<'_>) -> u64 {
        let mut vacancies = self.tally.places(VACANT).to_vec();
        vacancies.retain(|place| self.draft.holder(*place) == VACANT);
        let mut stuck = 0;
        for place in vacancies {
            let able = self
                .ranking
                .emptiest_first()
                .filter(|to| self.draft.fits(topic, place, *to));
            let best = able.min_by(|a, b| self.gap(topic, *a).total_cmp(&self.gap(topic, *b)));
            stuck += u64::from(best.is_none());
            let layout = &self.draft.layout;
            // If no node can take the replica, put it back on a node that held the partition before this plan. Among
            // those nodes, prefer one that is still in the cluster: the state machine refuses to assign a partition to
            // a removed node.
            let previous = || {
                layout
                    .dropped(place.at)
                    .min_by_key(|slot| layout.host(*slot).is_removed)
            };
            if let Some(to) = best.or_else(previous) {
                self.put(topic, place, to);
            }
        }
        stuck
    }

    fn put(&mut self, topic: &Topic<'_>, place: Place, to: Slot) {
        let from = self.draft.holder(place);
        // `ranking` orders the nodes by their predicted load. The prediction already includes all mandatory moves,
        // which bring a node within one replica of its fair share. So update a node's load only if this move was
        // optional for that node. A mandatory move would otherwise be counted twice.
        if !Must.gives(self.gap(topic, from)) {
            self.ranking.add(from, -self.unit.of(topic));
        }
        if !Must.takes(self.gap(topic, to)) {
            self.ranking.add(to, self.unit.of(topic));
        }
        self.tally.put(self.draft, topic, place, to);
    }

    fn gap(&self, topic: &Topic<'_>, slot: Slot) -> f64 {
        self.tally.gap(self.draft, topic, slot)
    }
}
