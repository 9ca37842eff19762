//! State of a node's snapshots: the number kept, and the delay after a failure.

use std::time::Duration;

use rivven_types::internal::Backoff;
use tokio::time::Instant;

/// First delay before a snapshot is retried for lack of disk space. Doubles with each failure.
const FIRST_RETRY: Duration = Duration::from_secs(1);

/// Longest delay before a retry.
const MAX_RETRY: Duration = Duration::from_secs(60);

/// Time after the request of a backup in which a snapshot that begins counts as requested.
const REQUEST_TIME: Duration = Duration::from_secs(10);

/// State of a node's snapshots.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotState {
    /// Number of snapshots stored since the start of the node.
    pub(crate) kept: u64,
    /// Failures since the last one that was stored.
    pub(crate) failure: Option<Failure>,
    /// Time at which a backup last requested one.
    pub(crate) requested_at: Option<Instant>,
    /// Number of requested ones that failed for another reason than a full disk.
    pub(crate) failed_requests: u64,
}

/// Consecutive snapshots that failed without stopping the node.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    cause: String,
    /// Whether the state machine has failed to encode the last one.
    is_of_program: bool,
    /// Time of the next attempt.
    pub(crate) retry_at: Instant,
    backoff: Backoff,
}

impl SnapshotState {
    /// Reason why the newest snapshot failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.as_ref().map(|failure| failure.cause.clone())
    }

    /// Reason why no snapshot is written at present; `None` if one may be written.
    pub(crate) fn refusal(&self, now: Instant) -> Option<String> {
        self.failure().filter(|_| !self.may_write(now))
    }

    /// Whether a snapshot that begins `now` serves a backup, so that its failure must not stop the node.
    pub(crate) fn is_requested(&self, now: Instant) -> bool {
        self.requested_at.is_some_and(|at| now < at + REQUEST_TIME)
    }

    /// Records a snapshot that was stored.
    pub(crate) fn was_kept(&mut self) {
        self.kept = self.kept.saturating_add(1);
        self.failure = None;
    }

    /// Records a snapshot that failed, and delays the next one.
    pub(crate) fn failed(&mut self, cause: String, now: Instant) {
        let before = self.failure.as_ref().map(|failure| failure.backoff);
        let mut backoff = before.unwrap_or(Backoff::new(FIRST_RETRY, MAX_RETRY));
        self.failure = Some(Failure {
            cause,
            is_of_program: false,
            retry_at: now + backoff.advance(),
            backoff,
        });
    }

    /// Like [`Self::failed`], for an error of the state machine.
    pub(crate) fn program_failed(&mut self, cause: String, now: Instant) {
        self.failed(cause, now);
        if let Some(failure) = &mut self.failure {
            failure.is_of_program = true;
        }
    }

    /// Whether the newest snapshot has failed through an error of the state machine.
    pub(crate) fn has_program_failed(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.is_of_program)
    }

    /// Records a snapshot that must wait for its consumer, and delays the next one briefly.
    pub(crate) fn postponed(&mut self, now: Instant) {
        self.failure = None;
        self.failed("the entries are not durable outside the log yet".into(), now);
    }

    /// Returns whether the delay after a failure is over.
    pub(crate) fn may_write(&self, now: Instant) -> bool {
        self.failure
            .as_ref()
            .is_none_or(|failure| failure.retry_at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pauses_between_failures_double_up_to_a_minute_and_a_success_forgets_them() {
        let mut state = SnapshotState::default();
        let now = Instant::now();
        let mut pauses = Vec::new();
        for _ in 0..8 {
            assert!(state.may_write(now + MAX_RETRY));
            state.failed("full".into(), now);
            assert!(!state.may_write(now));
            pauses.push(
                state
                    .failure
                    .as_ref()
                    .map(|failure| (failure.retry_at - now).as_secs())
                    .unwrap(),
            );
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(state.refusal(now).as_deref(), Some("full"));
        // During the retry its result is unknown.
        assert_eq!(state.refusal(now + MAX_RETRY), None);
        assert_eq!(state.failure().as_deref(), Some("full"));
        state.was_kept();
        assert!(state.may_write(now) && state.failure().is_none());
        state.failed("full".into(), now);
        assert!(state.may_write(now + FIRST_RETRY));
    }
}
