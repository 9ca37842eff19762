//! [`Spread`]: decides whether a follower may answer a stale read. Sends nothing itself.
//!
//! An answer of the leader sets a floor, the index that a follower must have applied. So a read sees what the leader had
//! [`MAX_LAG`] earlier, and all that this client has written, read or got from a watch.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

/// Time for which an answer of the leader serves as the floor.
const MAX_LAG: Duration = Duration::from_millis(100);

/// Number of reads within [`MAX_LAG`] from which a further connection pays.
const BUSY_READS: u32 = 4;

/// Time for which only the leader is used after the follower has failed, or was behind.
const PAUSE: Duration = Duration::from_secs(5);

/// Stale reads of one client.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// Number of the changes that this client has made or learnt of without their index.
    changes: u64,
    floor: Option<Floor>,
    /// Start of the current count of reads, the count, and the one before.
    reads: Option<(Instant, u32, u32)>,
    paused_until: Option<Instant>,
}

/// Start of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Began {
    changes: u64,
    at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Floor {
    node: NodeId,
    began: Began,
    index: u64,
}

impl Spread {
    /// Counts a read. If a follower may take it, returns the node that has set the floor, and its index.
    pub(super) fn plan(&mut self, now: Instant) -> Option<(NodeId, u64)> {
        let (since, count, before) = match self.reads {
            Some((since, count, before)) if now < since + MAX_LAG => (since, count.saturating_add(1), before),
            Some((since, count, _)) if now < since + 2 * MAX_LAG => (now, 1, count),
            _ => (now, 1, 0),
        };
        self.reads = Some((since, count, before));
        let Floor { node, began, index } = self.floor?;
        let is_current = began.changes == self.changes && now < began.at + MAX_LAG;
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        (count.max(before) >= BUSY_READS && is_current && !is_paused).then_some((node, index))
    }

    /// Records a write, or a change from a watch. The leader answers reads until the floor includes it.
    pub(super) const fn note_change(&mut self) {
        self.changes += 1;
    }

    /// Start of a read that no follower takes.
    pub(super) const fn begin(&self, at: Instant) -> Began {
        Began {
            changes: self.changes,
            at,
        }
    }

    /// Records the answer to such a read.
    pub(super) fn answered(&mut self, node: NodeId, began: Began, index: Option<u64>) {
        let earlier = self.floor.filter(|floor| floor.node == node);
        self.floor = index.map(|index| Floor {
            node,
            began: earlier.map_or(began, |earlier| earlier.began.max(began)),
            index: earlier.map_or(index, |earlier| earlier.index.max(index)),
        });
    }

    /// Records the answer of a follower to a read that was planned with the floor of `node`.
    pub(super) fn follower_answered(&mut self, node: NodeId, index: u64) {
        if let Some(floor) = self.floor.as_mut().filter(|floor| floor.node == node) {
            floor.index = floor.index.max(index);
        }
    }

    pub(super) fn follower_failed(&mut self, now: Instant) {
        self.paused_until = Some(now + PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_is_used_only_with_a_floor_that_is_recent_and_includes_every_known_change() {
        let mut spread = Spread::default();
        let now = Instant::now();
        spread.answered(1, spread.begin(now), Some(7));
        let plans: Vec<_> = (0..BUSY_READS).map(|_| spread.plan(now)).collect();
        assert_eq!(plans, [None, None, None, Some((1, 7))]);

        let before_the_write = spread.begin(now);
        spread.note_change();
        spread.answered(1, before_the_write, Some(8));
        assert_eq!(spread.plan(now), None);
        spread.answered(1, spread.begin(now), Some(9));
        spread.answered(1, before_the_write, Some(8));
        assert_eq!(spread.plan(now), Some((1, 9)));
        assert_eq!(spread.plan(now + MAX_LAG), None);
    }
}
