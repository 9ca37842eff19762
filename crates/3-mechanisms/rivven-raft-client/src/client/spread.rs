//! [`Spread`]: decides whether a follower may answer a stale read. Sends nothing itself.
//!
//! Each answer of the leader sets a *floor*: the log index that a follower must have applied before it may answer. A
//! read at a follower therefore sees everything that the leader had [`MAX_LAG`] earlier. It also sees everything that
//! this client has written, read or received from a watch.

use std::time::Duration;

use rivven_types::NodeId;
use tokio::time::Instant;

/// Longest time by which a follower's answer may lag behind the leader. To ensure this, the client reads from a
/// follower only if the leader has answered a read that began less than this time ago.
const MAX_LAG: Duration = Duration::from_millis(100);

/// A client uses a follower only if it makes at least this many stale reads within [`MAX_LAG`]. Fewer reads are not
/// worth another connection.
const BUSY_READS: u32 = 4;

/// After the follower has failed or was lagging, the client sends its stale reads only to the leader for this long.
const PAUSE: Duration = Duration::from_secs(5);

/// State from which one client decides whether a stale read goes to a follower or to the leader.
#[derive(Debug, Default)]
pub(super) struct Spread {
    /// Number of changes that the client has made by writing, or has received from a watch.
    ///
    /// After such a change, stale reads go to the leader until the leader has answered a read that began after the
    /// change. The client does not know the log index of a change, so it compares this counter instead.
    changes: u64,
    floor: Option<Floor>,
    /// Start of the current counting interval, the number of reads in that interval, and the number of reads in the
    /// previous interval.
    reads: Option<(Instant, u32, u32)>,
    paused_until: Option<Instant>,
}

/// Time at which a read began, and the number of changes that the client had made or seen by then.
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
    /// Decides whether a follower may answer a stale read, and counts the read towards the client's read rate.
    ///
    /// If a follower may answer, returns the id of the leader, and the log index that the follower must have applied
    /// first. That index comes from earlier answers under this leader.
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

    /// Records that the client has written something, or has received a change from a watch. Stale reads then go to the
    /// leader, until the leader has answered a read that began after this change.
    pub(super) const fn note_change(&mut self) {
        self.changes += 1;
    }

    /// Returns a token that records when a read began. Call this for a read that is not sent to the follower that
    /// serves the client's stale reads. When the answer arrives, pass the token to `answered`.
    pub(super) const fn begin(&self, at: Instant) -> Began {
        Began {
            changes: self.changes,
            at,
        }
    }

    /// Records that `node` has answered a read at the log index `index`. From now on, a follower must have applied
    /// `index` before it answers a stale read. `began` is the result of `begin` for this read.
    pub(super) fn answered(&mut self, node: NodeId, began: Began, index: Option<u64>) {
        let earlier = self.floor.filter(|floor| floor.node == node);
        self.floor = index.map(|index| Floor {
            node,
            began: earlier.map_or(began, |earlier| earlier.began.max(began)),
            index: earlier.map_or(index, |earlier| earlier.index.max(index)),
        });
    }

    /// Records that a follower has answered a read at the log index `index`, so that later reads see at least this
    /// index.
    ///
    /// `node` is not the follower, but the leader that `plan` returned for this read. If another leader has answered
    /// the client since then, the call has no effect.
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
