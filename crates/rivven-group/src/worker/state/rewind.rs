//! Simulates the passing of time for the test that explores all reachable states. That test keeps `now` constant, and
//! moves the deadlines earlier instead.

use std::{
    hash::{Hash, Hasher},
    time::Duration,
};

use tokio::time::Instant;

use super::{Phase, WorkerState};

impl WorkerState {
    /// Moves all deadlines earlier, as if `elapsed` had passed. Panics unless the program has accepted all partitions
    /// that were offered to it.
    ///
    /// Two states with the same behaviour must compare as equal. Deadlines that have passed are therefore set to `now`.
    /// Likewise, the age of the request in flight is capped at `session`. The cap changes no behaviour, because the
    /// answer to an older request could not extend the session.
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

/// The hash leaves out the fields that are constant, and the fields that only provide information to the program.
impl Hash for WorkerState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            group: _,
            member: _,
            subscription: _,
            failure: _,
            version: _,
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
