//! Evens out bytes or traffic between nodes by *trades*. A trade moves one replica, or swaps two, and keeps each topic
//! evenly spread.
//!
//! Each node has a *target* amount of bytes or traffic. The node's *gap* is its planned amount minus its target.
//! Nothing moves while all nodes are near their targets.
//!
//! Two kinds of trades are tried first, because they cause the least unnecessary copying:
//!
//! - A *direct* trade copies data only to a node that was far below its target before the plan. Such a node has to
//!   receive data anyway.
//! - A *thrifty* trade wastes almost no copying: nearly every byte that it copies brings both nodes closer to their
//!   targets.
//!
//! Replicas do not move back and forth between plans. A trade is made only if it lowers the sum of `gap² / target` over
//! all nodes, and the reverse trade would raise that sum.

mod pair;
mod skim;

pub(super) use self::pair::Quantity;
use self::pair::{Held, Kind, Pair};
use super::draft::{Draft, Effort, Topic};
use crate::cell::Slot;

/// Maximum number of replicas that the search for moves and swaps examines. The limit keeps the search below one
/// second.
const MAX_STEPS: usize = 1_000_000;

pub(super) fn run(draft: &mut Draft, topics: &[Topic<'_>], quantity: Quantity) {
    if quantity == Quantity::Bytes {
        skim::run(draft, topics);
    }
    let mut nodes = draft.layout.recipients.clone();
    if topics.is_empty() || is_even(draft, quantity) {
        return;
    }
    let mut market = Market {
        held: list_replicas(draft, topics),
        effort: Effort(MAX_STEPS),
        draft,
        topics,
        quantity,
    };
    let kinds = [true, false].map(|is_direct| {
        [true, false].map(|is_thrifty| Kind {
            is_direct,
            is_thrifty,
        })
    });
    while !is_even(market.draft, quantity)
        && kinds
            .as_flattened()
            .iter()
            .any(|kind| market.round(&mut nodes, *kind))
    {}
}

fn is_even(draft: &Draft, quantity: Quantity) -> bool {
    let mut nodes = draft.layout.recipients.iter();
    let tolerance = quantity.tolerance();
    nodes.all(|slot| (-tolerance.far_below..=tolerance.far_above).contains(&quantity.deviation(draft, *slot)))
}

/// Lists the movable replicas of each node, in ascending order. The result is indexed by the node's slot.
fn list_replicas(draft: &Draft, topics: &[Topic<'_>]) -> Vec<Vec<Held>> {
    let mut lists = vec![Vec::new(); draft.layout.hosts.len()];
    for (index, topic) in (0..).zip(topics) {
        for (offset, at) in (0..).zip(topic.span.free.clone()) {
            for slot in draft.layout.set(at) {
                if let Some(list) = lists.get_mut(usize::from(*slot)) {
                    list.push(Held::new(index, offset));
                }
            }
        }
    }
    lists
}

struct Market<'a> {
    draft: &'a mut Draft,
    topics: &'a [Topic<'a>],
    quantity: Quantity,
    held: Vec<Vec<Held>>,
    effort: Effort,
}

impl Market<'_> {
    /// Moves or swaps replicas between the fullest nodes and the emptiest nodes. Returns whether any replica has moved.
    fn round(&mut self, nodes: &mut [Slot], kind: Kind) -> bool {
        let Kind {
            is_direct,
            is_thrifty,
        } = kind;
        let quantity = self.quantity;
        let tolerance = quantity.tolerance();
        nodes.sort_by(|a, b| {
            quantity
                .deviation(self.draft, *a)
                .total_cmp(&quantity.deviation(self.draft, *b))
        });
        let mut has_traded = false;
        if is_direct && !nodes.iter().any(|slot| quantity.was_far_below(self.draft, *slot)) {
            return false;
        }
        for giver in nodes.iter().rev().copied() {
            for taker in nodes.iter().copied() {
                if !self.effort.is_left() {
                    return false;
                }
                let above = quantity.deviation(self.draft, giver);
                let below = -quantity.deviation(self.draft, taker);
                let is_across_target = above > 0.0 && below > 0.0;
                let is_due = match is_direct {
                    true => above.max(below) > tolerance.aim,
                    false => above > tolerance.far_above || below > tolerance.far_below,
                };
                if !is_due || above + below <= tolerance.aim || is_thrifty && !is_across_target {
                    continue;
                }
                let Ok(lists) = self.held.get_disjoint_mut([giver, taker].map(usize::from)) else {
                    continue;
                };
                let mut pair = Pair {
                    draft: self.draft,
                    topics: self.topics,
                    quantity,
                    kind,
                    giver,
                    taker,
                };
                if pair.trade(lists, &mut self.effort) {
                    has_traded = true;
                    if !is_thrifty {
                        break;
                    }
                }
            }
            self.effort.spend(1 + nodes.len() / 16);
        }
        has_traded
    }
}
