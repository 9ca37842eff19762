//! Detection of a lost quorum by the time since its last sign.

use std::time::Duration;

use tokio::time::Instant;

/// Time without a sign of a quorum after which it counts as lost. Elections on networks with short distances take
/// less, and status and readiness report the loss within three seconds.
pub(crate) const TOLERANCE: Duration = Duration::from_millis(2_500);

/// Number of heartbeats that may be lost in a row before the quorum counts as lost. Applies if the heartbeat
/// interval is long.
const TOLERATED_HEARTBEATS: u32 = 3;

/// Time without a sign of a quorum after which it counts as lost, for this heartbeat interval.
pub(crate) fn tolerance(heartbeat: Duration) -> Duration {
    TOLERANCE.max(heartbeat.saturating_mul(TOLERATED_HEARTBEATS))
}

/// Last sign of a quorum that follows a leader known to this node.
#[derive(Debug)]
pub(super) struct LastQuorum {
    /// `None` until the first sign since the start of the node.
    at: Option<Instant>,
    /// Error of the last request, if it failed.
    failure: Option<String>,
    pub(super) tolerance: Duration,
}

impl LastQuorum {
    pub(super) fn unknown(tolerance: Duration) -> Self {
        Self {
            at: None,
            failure: Some("no leader has been heard of since this node started".into()),
            tolerance,
        }
    }

    /// Records the result of a request. Results may arrive in any order; the latest confirmation counts.
    pub(super) fn learn(&mut self, found: Result<Instant, String>) {
        match found {
            Ok(at) => {
                self.at = self.at.max(Some(at));
                self.failure = None;
            }
            Err(cause) => self.failure = Some(cause),
        }
    }

    /// Remaining time until the quorum counts as lost without a further sign; `None` if it already does.
    pub(super) fn lasts(&self, now: Instant) -> Option<Duration> {
        let left = (self.at? + self.tolerance).saturating_duration_since(now);
        (!left.is_zero()).then_some(left)
    }

    /// Reason why the quorum counts as lost; `None` if it does not.
    pub(super) fn lost(&self, now: Instant) -> Option<String> {
        if self.lasts(now).is_some() {
            return None;
        }
        let silent = || "no quorum follows the last known leader".to_owned();
        Some(self.failure.clone().unwrap_or_else(silent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_is_there_from_its_first_sign_until_it_was_silent_for_too_long() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut quorum = LastQuorum::unknown(TOLERANCE);
        assert!(
            quorum.lost(at(0)).is_some(),
            "nothing is tolerated before the first sign"
        );
        quorum.learn(Ok(at(100)));
        assert_eq!(quorum.lost(at(2_599)), None);
        quorum.learn(Err("no leader is elected".into()));
        assert_eq!(quorum.lost(at(2_599)), None, "an election is no loss");
        assert_eq!(quorum.lost(at(2_600)).as_deref(), Some("no leader is elected"));
        // A late answer does not move the last sign back.
        quorum.learn(Ok(at(50)));
        let unconfirmed = quorum.lost(at(2_600)).unwrap();
        assert!(
            unconfirmed.contains("no quorum follows the last"),
            "{unconfirmed}"
        );
        quorum.learn(Ok(at(3_000)));
        assert_eq!(quorum.lost(at(3_000)), None);
        assert_eq!(quorum.lasts(at(3_000)), Some(TOLERANCE));
    }

    #[test]
    fn rare_heartbeats_are_waited_for() {
        for (heartbeat, expected) in [(50, 2_500), (650, 2_500), (10_000, 30_000)] {
            let found = tolerance(Duration::from_millis(heartbeat));
            assert_eq!(found, Duration::from_millis(expected), "{heartbeat} ms");
        }
    }
}
