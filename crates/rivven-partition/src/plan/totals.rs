//! Evens out the nodes' replica counts, summed over several topics. Uses only moves that keep each topic evenly spread.

use std::collections::VecDeque;

use super::{
    draft::{Draft, Effort, Place, Topic},
    shares::{
        PerNode,
        Urgency::{self, May, Must},
    },
    tally::Tally,
};
use crate::cell::Slot;

/// Limits the search for moves. Each partition adds this many steps to the budget of the search. A step examines one
/// replica or one destination node.
const STEPS: usize = 64;

pub(super) fn run(draft: &mut Draft, topics: &[Topic<'_>]) {
    let shares = topics
        .iter()
        .map(|topic| (topic.span.shape, -topic.span.replicas));
    let mut gaps = draft.shares.distribute(&draft.layout, shares);
    for topic in topics {
        draft
            .layout
            .holders(topic.span)
            .for_each(|slot| gaps.add(slot, 1.0));
    }
    for (slot, gap) in (0..).zip(&mut gaps.0) {
        if !draft.layout.is_recipient(slot) {
            *gap = 0.0;
        }
    }
    let mut totals = Totals {
        tally: Tally::new(&draft.layout),
        effort: Effort::new(&draft.layout, STEPS),
        draft,
        gaps,
    };
    loop {
        let mut moves = 0;
        for (giver, taker) in [(Must, Must), (Must, May), (May, Must)] {
            for is_free in [true, false] {
                moves += totals.sweep(topics, giver, taker, is_free);
            }
        }
        if moves == 0 {
            return;
        }
    }
}

struct Totals<'a> {
    draft: &'a mut Draft,
    tally: Tally,
    gaps: PerNode,
    effort: Effort,
}

impl Totals<'_> {
    /// Makes one pass over `topics`, and moves replicas from nodes that hold more than their fair share to nodes that
    /// hold less. Returns the number of moves.
    ///
    /// `giver` says how far above its share a source node must be, and `taker` how far below its share a destination
    /// node must be. If `is_free` is set, makes only moves that need no extra copy of data.
    fn sweep(&mut self, topics: &[Topic<'_>], giver: Urgency, taker: Urgency, is_free: bool) -> usize {
        let recipients = self.draft.layout.recipients.iter().copied();
        let mut givers = recipients
            .clone()
            .filter(|slot| giver.gives(self.gaps.of(*slot)))
            .count();
        let takers = recipients.filter(|slot| taker.takes(self.gaps.of(*slot)) && self.draft.has_room(*slot));
        let mut takers: VecDeque<Slot> = takers.collect();
        // A move needs no extra copy of data only if it redirects or undoes an earlier move of this plan. That is
        // possible in two cases: the plan has moved a replica to a node that is now overloaded, or away from a node
        // that is now underloaded.
        let has_taken = |slot: &Slot| giver.gives(self.gaps.of(*slot)) && self.draft.taken.of(*slot) > 0.0;
        let may_be_free = self.draft.layout.recipients.iter().any(has_taken)
            || takers.iter().any(|slot| self.draft.given.of(*slot) > 0.0);
        let mut moves = 0;
        for topic in topics {
            if givers == 0 || takers.is_empty() || !self.effort.is_left() {
                break;
            }
            if is_free
                && (!may_be_free && topic.span.spares == 0.0 || !self.draft.layout.has_changes(topic.span))
            {
                continue;
            }
            let free = topic.span.free.clone();
            self.effort.spend(free.len());
            self.tally.count(self.draft, topic);
            // Start at a different partition in each topic. Otherwise a new node would get the first partition of every
            // topic.
            let first = free.start + moves % free.len().max(1);
            let mut is_open = self.has_taker(topic, &takers);
            for at in (first..free.end).chain(free.start..first) {
                if !is_open {
                    break;
                }
                let Some((place, turn)) = self.find_move(topic, at, giver, &takers, is_free) else {
                    continue;
                };
                let Some(to) = takers.remove(turn) else { continue };
                let from = self.tally.put(self.draft, topic, place, to);
                self.gaps.add(from, -1.0);
                self.gaps.add(to, 1.0);
                givers -= usize::from(!giver.gives(self.gaps.of(from)));
                takers.extend(taker.takes(self.gaps.of(to)).then_some(to));
                is_open = self.has_taker(topic, &takers);
                moves += 1;
            }
        }
        moves
    }

    fn has_taker(&self, topic: &Topic<'_>, takers: &VecDeque<Slot>) -> bool {
        takers
            .iter()
            .any(|to| May.takes(self.tally.gap(self.draft, topic, *to)))
    }

    /// Looks for a replica of the partition with the index `at` that can move to one of the nodes in `takers`. Returns
    /// the position of the replica, and the index of the destination node in `takers`.
    fn find_move(
        &mut self,
        topic: &Topic<'_>,
        at: usize,
        giver: Urgency,
        takers: &VecDeque<Slot>,
        is_free: bool,
    ) -> Option<(Place, usize)> {
        let draft = &*self.draft;
        let set = draft.layout.set(at);
        if is_free && set.iter().eq(draft.layout.before(at)) {
            return None;
        }
        // The first replica of a partition is its preferred leader. If the search always began with that replica, a new
        // node would receive only preferred leaders. So the search begins with the first replica in only one of every
        // three partitions, and tries it last in the others.
        let first = if at.is_multiple_of(3) { 0 } else { set.len().min(1) };
        (first..set.len()).chain(0..first).find_map(|position| {
            let place = Place { at, position };
            let from = *set.get(position)?;
            if !giver.gives(self.gaps.of(from)) || !May.gives(self.tally.gap(draft, topic, from)) {
                return None;
            }
            let turn = takers.iter().position(|to| {
                May.takes(self.tally.gap(draft, topic, *to))
                    && (!is_free || draft.is_copy(place, from) || !draft.is_copy(place, *to))
                    && draft.fits(topic, place, *to)
            });
            self.effort.spend(turn.unwrap_or(takers.len()));
            Some((place, turn?))
        })
    }
}
