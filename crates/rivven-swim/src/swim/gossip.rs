//! Queue of member updates to gossip: the least often sent first, each sent a limited number of times.

use alloc::collections::{BTreeMap, BTreeSet};
use core::cmp::Reverse;

use rivven_types::NodeId;

/// Members with pending updates. The content of an update is read when it is sent, so a newer update replaces an older
/// one, and the queue is never longer than the member list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gossip {
    priorities: BTreeMap<NodeId, Priority>,
    order: BTreeSet<(Priority, NodeId)>,
    serial: u32,
}

/// Priority of an update: number of transmissions, then age. The newest of the least often sent updates comes first.
type Priority = (u32, Reverse<u32>);

impl Gossip {
    /// Queues a new update about `node`.
    pub(crate) fn announce(&mut self, node: NodeId) {
        self.serial = self.serial.wrapping_add(1);
        self.set(node, Some((0, Reverse(self.serial))));
    }

    pub(crate) fn forget(&mut self, node: NodeId) {
        self.set(node, None);
    }

    /// Counts a transmission of the update about `node`, and removes the update after `limit` transmissions.
    pub(crate) fn mark_sent(&mut self, node: NodeId, limit: u32) {
        if let Some((times, age)) = self.priorities.get(&node).copied() {
            let times = times + 1;
            self.set(node, (times < limit).then_some((times, age)));
        }
    }

    /// Members with pending updates, by priority.
    pub(crate) fn iter(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.order.iter().map(|(_, node)| *node)
    }

    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.priorities.contains_key(&node)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    fn set(&mut self, node: NodeId, priority: Option<Priority>) {
        if let Some(old) = self.priorities.remove(&node) {
            self.order.remove(&(old, node));
        }
        if let Some(priority) = priority {
            self.priorities.insert(node, priority);
            self.order.insert((priority, node));
        }
    }
}

/// Number of transmissions per update in a cluster of `members`: `4 * ceil(log10(members + 1))`, at least 4.
pub(crate) fn retransmit_limit(members: usize) -> u32 {
    const MULTIPLIER: u32 = 4;
    // `ceil(log10(n + 1))` equals the number of decimal digits of n.
    MULTIPLIER * (members.max(1).ilog10() + 1)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    #[test]
    fn newest_news_first_and_no_more_often_than_the_limit() {
        let mut gossip = Gossip::default();
        gossip.announce(1);
        gossip.mark_sent(1, 2);
        gossip.announce(2);
        assert_eq!(gossip.iter().collect::<Vec<_>>(), [2, 1]);
        gossip.announce(3);
        assert_eq!(gossip.iter().collect::<Vec<_>>(), [3, 2, 1]);
        gossip.forget(3);
        gossip.mark_sent(1, 2);
        assert_eq!(gossip.iter().collect::<Vec<_>>(), [2]);
        gossip.announce(1);
        gossip.forget(2);
        assert_eq!(gossip.iter().collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn retransmits_grow_with_the_logarithm() {
        assert_eq!([3, 9, 20, 100, 1_000].map(retransmit_limit), [4, 4, 8, 12, 16]);
    }
}
