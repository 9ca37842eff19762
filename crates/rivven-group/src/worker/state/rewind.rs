//! Simulates the passing of time for the test that explores all reachable states. That test keeps `now` constant, and
//! moves the deadlines earlier instead.

use std::{
    hash::{Hash, Hasher},
    time::Duration,
};

use tokio::time::Instant;

use super::{Phase, WorkerState};

impl WorkerState {
    /// Simulates that `elapsed` has passed, by moving all deadlines earlier.
    ///
    /// Also normalises times, so that two states with the same behaviour compare as equal:
    ///
    /// - A deadline that has passed is set to `now`.
    /// - The age of the request in flight is capped at the session timeout, `session`. Any greater age has the same
    ///   effect: the answer comes too late to extend the session.
    ///
    /// Panics if the program has not yet accepted a partition that was offered to it.
    pub(crate) fn rewind(&mut self, now: Instant, elapsed: Duration, session: Duration) {
        assert!(self.offers.is_empty() && self.progress.is_empty());
        let rewound = |deadline: Instant| (deadline - elapsed).max(now);
        self.due = rewound(self.due);
        if let Phase::Member { until, .. } = &mut self.phase {
            *until = rewound(*until);
        }
        for (_, deadline) in self.revoked.values_mut() {
            *deadline = rewound(*deadline);
        }
        if let Some((sent, _)) = &mut self.in_flight {
            *sent = (*sent - elapsed).max(now - session);
        }
    }
}

/// Hashes only the fields that can distinguish two states in the search. `group`, `member` and `subscription` never
/// change. `failure` and `version` are only reported to the program.
impl Hash for WorkerState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            group: _,
            member: _,
            subscription: _,
            failure: _,
            version: _,
            failing: _,
            phase,
            attempt,
            assigned,
            topics,
            offers,
            revoked,
            in_flight,
            due,
            has_news,
            is_stopping,
            acted,
            progress,
            is_paused,
        } = self;
        (phase, attempt, assigned, topics, offers, revoked).hash(hasher);
        (in_flight, due, has_news, is_stopping, acted, progress, is_paused).hash(hasher);
    }
}
