//! Quick first pass that moves single replicas from nodes above their targets to nodes below them, largest topics
//! first.
//!
//! The pass leaves little work for the search for trades, which is too slow for many small partitions.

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

/// Deviation within which a node has given or taken enough.
const NEAR: f64 = 0.01;

/// Up to this number of partitions, a full node is relieved only by trades, which need fewer copies than this pass.
const FEW_PARTITIONS: usize = 2_000;

/// Number of takers that are tried for a replica.
const TRIES: usize = 8;

/// Fills the nodes that were far below their target in bytes. Then relieves the nodes that are still far above their
/// target.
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

/// Nodes give while their deviation is above `gives_above`, and take while it is below `takes_below`.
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
