//! Moves replicas off the nodes that are still nearly full, even if that spreads their topics unevenly.
//!
//! This stage is needed because one large partition can fill a node, even if the node has only its fair share of each
//! topic.
//!
//! A later plan may move replicas back to such a node, but cannot make it nearly full again. Plans fill a node only up
//! to `FILL_PERCENT` of its capacity, which is below the threshold `NEARLY_FULL_PERCENT`.

use std::collections::BTreeMap;

use rivven_types::NodeId;

use super::draft::{Draft, Effort, Place, Topic};
use crate::{
    Usage,
    cell::Slot,
    map::usage::{FILL_PERCENT, NEARLY_FULL_PERCENT},
};

/// Node that is nearly full.
struct Giver<'a> {
    /// Size at which the node stops giving away replicas.
    target_bytes: f64,
    replicas: Vec<Replica<'a>>,
}

struct Replica<'a> {
    topic: &'a Topic<'a>,
    place: Place,
    bytes: u64,
}

/// Moves replicas off all nearly full nodes. `ids` maps each slot to its node id.
pub(super) fn run<'a>(
    draft: &mut Draft,
    topics: impl Iterator<Item = &'a Topic<'a>>,
    usage: &Usage,
    ids: &[NodeId],
) {
    let mut givers = BTreeMap::new();
    for (slot, node) in (0..).zip(ids) {
        let is_nearly_full = draft.bytes.planned.of(slot) > usage.limit(*node, NEARLY_FULL_PERCENT) as f64;
        if is_nearly_full && draft.layout.is_recipient(slot) {
            let target_bytes = usage.limit(*node, FILL_PERCENT) as f64;
            givers.insert(
                slot,
                Giver {
                    target_bytes,
                    replicas: Vec::new(),
                },
            );
        }
    }
    let mut takers = draft.layout.recipients.clone();
    takers.retain(|slot| draft.has_room(*slot));
    if givers.is_empty() || takers.is_empty() {
        return;
    }
    for topic in topics {
        for (at, set) in draft.layout.planned(topic.span) {
            let bytes = draft.load(topic, at).bytes;
            for (position, slot) in set.iter().enumerate() {
                if let Some(giver) = givers.get_mut(slot).filter(|_| bytes > 0) {
                    giver.replicas.push(Replica {
                        topic,
                        place: Place { at, position },
                        bytes,
                    });
                }
            }
        }
    }
    let mut effort = Effort::new(&draft.layout, 1);
    for (slot, giver) in givers {
        giver.give(draft, slot, &takers, &mut effort);
    }
}

impl Giver<'_> {
    /// Moves replicas away until the node has shrunk to its target size.
    ///
    /// Each step picks the smallest replica whose removal brings the node down to that size. If no replica is that
    /// large, the step picks the largest replica. Among the nodes that can take the replica, it goes to the one that is
    /// furthest below its fair share of the bytes.
    fn give(mut self, draft: &mut Draft, slot: Slot, takers: &[Slot], effort: &mut Effort) {
        self.replicas.sort_by_key(|replica| replica.bytes);
        while let Some(largest) = self.replicas.len().checked_sub(1) {
            let excess = draft.bytes.planned.of(slot) - self.target_bytes;
            if excess <= 0.0 || !effort.is_left() {
                return;
            }
            let index = self
                .replicas
                .partition_point(|replica| (replica.bytes as f64) < excess)
                .min(largest);
            let Replica { topic, place, .. } = self.replicas.remove(index);
            effort.spend(takers.len() + largest - index);
            let able = takers.iter().copied().filter(|to| draft.fits(topic, place, *to));
            if let Some(to) = able.min_by(|a, b| draft.bytes.gap(*a).total_cmp(&draft.bytes.gap(*b))) {
                draft.put(topic, place, to);
            }
        }
    }
}
