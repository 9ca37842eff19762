//! Quick first pass of balancing bytes. It moves single replicas from nodes above their target size to nodes below
//! their target size, and begins with the largest topics.
//!
//! The full search for moves and swaps is too slow for many small partitions. This pass leaves little work for that
//! search.

use std::collections::VecDeque;

use super::pair::Quantity;
use crate::{
    cell::Slot,
    plan::{
        draft::{Draft, Place, Topic},
        shares::Urgency::May,
        tally::Tally,
    },
};

/// This pass stops filling a node once the node is within this fraction of its target size.
const NEAR: f64 = 0.01;

/// The second step of `run`, which moves replicas off overfull nodes, runs only if the plan has more than this many
/// partitions. Smaller plans leave those nodes to the full search for moves and swaps, which is slower, but finds a
/// plan that copies less data.
const FEW_PARTITIONS: usize = 2_000;

/// Maximum number of nodes that are tried as the destination of one replica.
const TRIES: usize = 8;

/// Balances bytes in two steps. First moves replicas to the nodes that were far below their target size before the
/// plan. Then, in a large plan, moves replicas off the nodes that are still far above their target size.
pub(super) fn run(draft: &mut Draft, topics: &[Topic<'_>]) {
    let bytes = Quantity::Bytes;
    let nodes = draft.layout.recipients.clone();
    let empty = nodes
        .iter()
        .copied()
        .filter(|slot| bytes.was_far_below(draft, *slot));
    let takers = empty
        .filter(|slot| bytes.deviation(draft, *slot) < -bytes.tolerance().aim)
        .collect();
    pass(draft, topics, takers, 0.0, -NEAR);
    if draft.layout.len() > FEW_PARTITIONS
        && nodes
            .iter()
            .any(|slot| bytes.deviation(draft, *slot) > bytes.tolerance().far_above)
    {
        let takers = nodes
            .iter()
            .copied()
            .filter(|slot| bytes.deviation(draft, *slot) < 0.0)
            .collect();
        pass(draft, topics, takers, bytes.tolerance().aim, 0.0);
    }
}

/// Moves replicas to the nodes in `takers`.
///
/// The two thresholds apply to a node's deviation from its target size, as a fraction of that target. A node gives
/// replicas while its deviation is above `gives_above`. A node takes replicas while its deviation is below
/// `takes_below`.
fn pass(
    draft: &mut Draft,
    topics: &[Topic<'_>],
    mut takers: VecDeque<Slot>,
    gives_above: f64,
    takes_below: f64,
) {
    let mut tally = Tally::new(&draft.layout);
    for topic in topics {
        if takers.is_empty() {
            return;
        }
        tally.count(draft, topic);
        let takes = |draft: &Draft, tally: &Tally, to: Slot| May.takes(tally.gap(draft, topic, to));
        for at in topic.span.free.clone() {
            if !takers.iter().any(|to| takes(draft, &tally, *to)) {
                break;
            }
            let size = draft.load(topic, at).bytes as f64;
            for position in 0..draft.layout.set(at).len() {
                let place = Place { at, position };
                let from = draft.holder(place);
                if size == 0.0
                    || draft.bytes.gap(from) < size
                    || Quantity::Bytes.deviation(draft, from) <= gives_above
                    || !May.gives(tally.gap(draft, topic, from))
                {
                    continue;
                }
                let turn = takers.iter().take(TRIES).position(|to| {
                    size <= -draft.bytes.gap(*to)
                        && takes(draft, &tally, *to)
                        && draft.fits(topic, place, *to)
                });
                match turn.and_then(|turn| takers.remove(turn)) {
                    Some(to) => {
                        tally.put(draft, topic, place, to);
                        takers.extend((Quantity::Bytes.deviation(draft, to) < takes_below).then_some(to));
                    }
                    None => takers.rotate_left(TRIES.min(takers.len())),
                }
            }
        }
    }
}
