//! [`LeadLoad`]: tells a leader that is slowed by the work of leading from one with a fault of its own. Does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::condition::{Condition, STARVED};

/// Time after which a leader's timer delay shows the load of its term.
const SETTLED: Duration = Duration::from_secs(2);

/// Time that a new leader gets for the work with which a term begins: the handshakes with members and clients.
const START: Duration = Duration::from_secs(10);

/// Time for which a leader stays under a load that has starved its predecessor too.
const MAX_STAY: Duration = Duration::from_mins(8);

/// Observations of one term by its leader.
///
/// # Terms
///
/// A node is *strained* while its timers fire late by at least half of [`STARVED`].
///
/// # Rule
///
/// The first row that applies decides whether a strained leader stays.
///
/// | Observation in the first [`START`] of the term | The leader stays |
/// |---|---|
/// | the predecessor was starved, and has recovered while this node is strained | for [`MAX_STAY`] |
/// | this node was starved as a follower, and much slower than the others | no |
/// | the predecessor was starved | for [`START`] |
/// | this node has led for [`SETTLED`], and was not strained then | no |
/// | anything else | for [`START`] |
///
/// # Reason
///
/// A leader has more work than a follower, so on busy machines it is the first to starve. A strained node also finds
/// its links slow and its followers silent. A hand-over would move that load to the successor, and add the work of a new
/// term to it. One hand-over shows whether the load is the cause: the starvation then moves with the leadership.
#[derive(Debug)]
pub(crate) struct LeadLoad {
    begun: Instant,
    was_starved_as_follower: bool,
    has_own_fault: bool,
    has_coped: bool,
    was_predecessor_starved: bool,
    has_moved_with_leadership: bool,
}

/// Present state of the leader and its predecessor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) own: Condition,
    /// Whether the leader performs clearly worse than most voters.
    pub(crate) is_slow: bool,
    /// `None` if the predecessor does not report.
    pub(crate) predecessor: Option<Condition>,
}

impl LeadLoad {
    /// Starts a term at `now`, when the leader has the condition `own`.
    pub(crate) fn new(now: Instant, own: Condition) -> Self {
        Self {
            begun: now,
            was_starved_as_follower: own.is_starved(),
            has_own_fault: false,
            has_coped: false,
            was_predecessor_starved: false,
            has_moved_with_leadership: false,
        }
    }

    /// Advances to `now`. Returns whether the leader stays, because the load of leading explains its symptoms.
    pub(crate) fn observe(&mut self, now: Instant, seen: Observation) -> bool {
        let age = now.saturating_duration_since(self.begun);
        let is_strained = seen.own.late >= STARVED / 2;
        if age < START {
            let is_predecessor_starved = seen.predecessor.map(|condition| condition.is_starved());
            let has_predecessor_recovered =
                self.was_predecessor_starved && is_predecessor_starved == Some(false);
            self.was_predecessor_starved |= is_predecessor_starved == Some(true);
            self.has_own_fault |= self.was_starved_as_follower && seen.is_slow && age < SETTLED;
            self.has_coped |= age >= SETTLED && !is_strained;
            self.has_moved_with_leadership |= is_strained && has_predecessor_recovered && !self.has_own_fault;
        }
        let stay = if self.has_moved_with_leadership {
            MAX_STAY
        } else if self.has_own_fault || (self.has_coped && !self.was_predecessor_starved) {
            Duration::ZERO
        } else {
            START
        };
        is_strained && age < stay
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Second of its term at which a leader may give way. It is starved from the second `from` on, and counts as slow a
    /// second later. Its predecessor is starved during `predecessor`. Second 0 is the last before the term.
    fn gives_way_at(from: u64, predecessor: Range<u64>) -> Option<u64> {
        let condition = |is_starved| Condition {
            late: if is_starved { STARVED * 2 } else { Duration::ZERO },
            ..Condition::default()
        };
        let begun = Instant::now();
        let mut load = LeadLoad::new(begun, condition(from == 0));
        (1..1_000).find(|second| {
            let seen = Observation {
                own: condition(*second >= from),
                is_slow: *second > from,
                predecessor: Some(condition(predecessor.contains(second))),
            };
            let stays = load.observe(begun + Duration::from_secs(*second), seen);
            seen.is_slow && !stays
        })
    }

    #[test]
    fn a_leader_with_a_fault_of_its_own_gives_way_at_once() {
        assert_eq!(gives_way_at(0, 0..0), Some(1));
        assert_eq!(gives_way_at(0, 0..3), Some(1));
        assert_eq!(gives_way_at(3, 0..0), Some(4));
        assert_eq!(gives_way_at(20, 0..3), Some(21));
    }

    #[test]
    fn a_leader_that_starves_as_its_term_begins_gets_time_for_that_work() {
        assert_eq!(gives_way_at(1, 0..0), Some(10));
        assert_eq!(gives_way_at(3, 0..1_000), Some(10));
    }

    #[test]
    fn a_leader_stays_if_the_starvation_has_moved_with_the_leadership() {
        assert_eq!(gives_way_at(1, 0..3), Some(480));
        assert_eq!(gives_way_at(6, 0..3), Some(480));
    }
}
