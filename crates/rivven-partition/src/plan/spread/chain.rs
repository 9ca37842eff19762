//! Finds chains of moves, for a replica that cannot move directly to a node that is below its share.
//!
//! The replica moves to a third node, which passes on one of its own replicas. This is an augmenting path in a
//! bipartite matching.
//!
//! An additional move in a chain is *free* if the plan needs no extra copy of data for it. A move is free if its
//! replica was going to be copied anyway. It is also free if the replica returns to a node that already has its data.

use crate::{
    cell::Slot,
    plan::{
        draft::{Draft, Effort, Place, Topic},
        layout::VACANT,
        shares::Urgency,
        tally::Tally,
    },
};

/// Parameters of a search for a chain of replica moves.
///
/// `giver` says how far above its fair share the first node of the chain must be. `taker` says how far below its share
/// the last node must be. If `is_free` is set, every move after the first must need no extra copy of data.
#[derive(Clone, Copy)]
pub(super) struct Search {
    pub(super) giver: Urgency,
    pub(super) taker: Urgency,
    pub(super) is_free: bool,
}

/// Node that the search for a chain of moves has reached.
#[derive(Clone, Copy)]
struct Reached {
    slot: Slot,
    /// Move that leads to this node: the index of the previous node in the chain, and the replica that this node takes
    /// from it. `None` for the first node of a chain.
    by: Option<(usize, Place)>,
}

impl Search {
    /// Finds a shortest chain of moves. Returns each move as the position of a replica and the node that takes it.
    pub(super) fn run(
        self,
        draft: &Draft,
        topic: &Topic<'_>,
        tally: &Tally,
        effort: &mut Effort,
    ) -> Option<Vec<(Place, Slot)>> {
        let gives = |slot: &Slot| self.giver.gives(tally.gap(draft, topic, *slot));
        let takes = |slot: &Slot| self.taker.takes(tally.gap(draft, topic, *slot)) && draft.has_room(*slot);
        if !effort.is_left() || !draft.layout.recipients.iter().any(takes) {
            return None;
        }
        let givers = [VACANT].iter().chain(tally.nodes()).copied().filter(gives);
        let mut reached: Vec<Reached> = givers.map(|slot| Reached { slot, by: None }).collect();
        let mut unseen = draft.layout.recipients.clone();
        unseen.retain(|slot| !gives(slot));
        let mut index = 0;
        while let Some(Reached { slot: from, by }) = reached.get(index).copied().filter(|_| effort.is_left())
        {
            // Go through the node's replicas in reverse, so that those which the plan has already moved are tried
            // first.
            for place in tally.places(from).iter().rev().copied() {
                effort.spend(1);
                // Skip a partition that the chain already moves. Each move is checked against the zone rule on its own,
                // so two moves of one partition could together put too many replicas into one zone.
                if draft.holder(place) != from
                    || moves(&reached, index).any(|(other, _)| other.at == place.at)
                {
                    continue;
                }
                let may_copy = !self.is_free || by.is_none() || draft.is_copy(place, from);
                if !may_copy && draft.layout.dropped(place.at).next().is_none() {
                    continue;
                }
                effort.spend(unseen.len());
                let fits =
                    |to: &mut Slot| (may_copy || !draft.is_copy(place, *to)) && draft.fits(topic, place, *to);
                for slot in unseen.extract_if(.., fits) {
                    reached.push(Reached {
                        slot,
                        by: Some((index, place)),
                    });
                    if takes(&slot) {
                        return Some(moves(&reached, reached.len() - 1).collect());
                    }
                }
            }
            index += 1;
        }
        None
    }
}

/// Moves of the chain that leads to the node at `index`, in reverse order.
fn moves(reached: &[Reached], mut index: usize) -> impl Iterator<Item = (Place, Slot)> {
    std::iter::from_fn(move || {
        let node = reached.get(index)?;
        let (before, place) = node.by?;
        index = before;
        Some((place, node.slot))
    })
}
