//! Detection of a lost quorum by the time since its last sign.

use std::time::Duration;

use tokio::time::Instant;

/// Time without a sign of a quorum after which it counts as lost. Elections on networks with short distances take
/// less, and status and readiness report the loss within three seconds.
pub(crate) const TOLERANCE: Duration = Duration::from_millis(2_500);

/// Number of leases of a leader without a sign of a quorum after which it counts as lost, if that is longer.
///
/// An election begins within two leases. And a follower's last sign can be four round trips old before the next one
/// arrives, while a round trip may take three quarters of a lease.
const TOLERATED_LEASES: u32 = 4;

/// Time without a sign of a quorum after which it counts as lost, for this length of the leader's lease.
pub(crate) fn tolerance(lease: Duration) -> Duration {
    TOLERANCE.max(lease.saturating_mul(TOLERATED_LEASES))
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
    fn the_tolerance_grows_with_a_long_lease() {
        for (lease, expected) in [(120, 2_500), (400, 2_500), (1_600, 6_400)] {
            let found = tolerance(Duration::from_millis(lease));
            assert_eq!(found, Duration::from_millis(expected), "{lease} ms");
        }
    }
}
