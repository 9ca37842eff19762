//! Relative time for the exhaustive check, in which `now` is constant and the deadlines move.

use std::{
    hash::{Hash, Hasher},
    time::Duration,
};

use tokio::time::Instant;

use super::{Phase, WorkerState};

impl WorkerState {
    /// Moves all deadlines back, as if `elapsed` had passed. The program must have taken all offered claims.
    ///
    /// Deadlines that are over become `now`, so that states which behave alike are equal. For the same reason, a
    /// request grows no older than one `session`: by then its answer extends nothing.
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

/// Leaves out the fields that are constant, and those that only inform the program.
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
