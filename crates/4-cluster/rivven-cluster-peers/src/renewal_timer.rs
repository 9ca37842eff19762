//! [`RenewalTimer`]: paces the renewals of the lease, and their rehearsals.

use std::time::Duration;

use rivven_raft::monitoring::{Leadership, RaftWatch};
use tokio::time::{Instant, sleep_until};

/// Pause before the quick retry of a failed renewal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Tells a loop when to start its next renewal.
///
/// Renewals start at a fixed pace, whether they succeed or fail. Every member renews, so retries would load the
/// machines most while they elect a leader. There are two exceptions: a renewal starts as soon as the leader changes,
/// and the first of a series of failures is retried quickly.
#[derive(Debug)]
pub struct RenewalTimer {
    status: RaftWatch,
    seen: Leadership,
    next: Instant,
    may_retry: bool,
}

/// Reason why a renewal is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Due {
    /// Its time has come.
    Scheduled,
    /// The leader, the term or the role of this node has changed.
    LeaderChanged,
}

impl RenewalTimer {
    /// Creates a timer whose first renewal is due at once.
    pub(crate) fn new(status: RaftWatch) -> Self {
        Self {
            seen: status.leadership(),
            status,
            next: Instant::now(),
            may_retry: true,
        }
    }

    /// Waits until a renewal is due. Cancel safe.
    pub async fn due(&mut self) -> Due {
        tokio::select! {
            biased;
            now = self.status.leadership_changed(self.seen) => {
                self.seen = now;
                self.may_retry = true;
                Due::LeaderChanged
            }
            () = sleep_until(self.next) => Due::Scheduled,
        }
    }

    /// Sets the time of the next regular renewal.
    pub const fn schedule(&mut self, next: Instant) {
        self.next = next;
    }

    /// Records the result of a renewal, for a loop that wants the quick retry.
    pub fn handle_result(&mut self, has_succeeded: bool) {
        if !has_succeeded && self.may_retry {
            self.next = self.next.min(Instant::now() + RETRY_PAUSE);
        }
        self.may_retry = has_succeeded;
    }
}
