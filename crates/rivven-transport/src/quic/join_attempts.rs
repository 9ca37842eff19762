//! Limit of the attempts to join.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use rivven_transport_rpc::Source;
use tokio::time::Instant;

use crate::limits::{JOIN_ATTEMPT_INTERVAL, MAX_JOIN_ATTEMPTS, MAX_JOIN_SOURCES};

/// Join attempts by source address. A source may make a few attempts at once, and regains one at fixed
/// intervals.
///
/// An attempt is charged when it begins, so silent and concurrent attempts count too. Successful attempts,
/// and those that this node cannot decide, are refunded.
///
/// The limit does not protect the token, whose 256-bit secret cannot be guessed. It limits the work and the
/// log lines that unauthenticated callers can cause.
#[derive(Default)]
pub(super) struct JoinAttempts {
    /// Time at which a source has regained all attempts.
    free_at: BTreeMap<Source, Instant>,
}

impl JoinAttempts {
    /// Whether `from` may make another attempt.
    fn may_try(&self, from: IpAddr, now: Instant) -> bool {
        let used = self
            .free_at
            .get(&Source::from(from))
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        used + JOIN_ATTEMPT_INTERVAL <= JOIN_ATTEMPT_INTERVAL * MAX_JOIN_ATTEMPTS
    }

    /// Charges `from` for an attempt, if it may make one.
    pub(super) fn try_begin(&mut self, from: IpAddr, now: Instant) -> bool {
        let may = self.may_try(from, now);
        if may {
            self.charge(from, now);
        }
        may
    }

    /// Refunds an attempt.
    pub(super) fn refund(&mut self, from: IpAddr, now: Instant) {
        let from = Source::from(from);
        if let Some(at) = self.free_at.get_mut(&from) {
            *at = at.checked_sub(JOIN_ATTEMPT_INTERVAL).unwrap_or(now);
        }
    }

    /// Charges `from` for an attempt. At the limit of sources, the one closest to regaining all attempts is
    /// removed.
    fn charge(&mut self, from: IpAddr, now: Instant) {
        let from = Source::from(from);
        self.free_at.retain(|_, at| *at > now);
        if self.free_at.len() >= MAX_JOIN_SOURCES
            && !self.free_at.contains_key(&from)
            && let Some(nearest) = self
                .free_at
                .iter()
                .min_by_key(|(_, at)| **at)
                .map(|(from, _)| *from)
        {
            self.free_at.remove(&nearest);
        }
        let at = self.free_at.entry(from).or_insert(now);
        *at = (*at).max(now) + JOIN_ATTEMPT_INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_source_has_a_few_attempts_and_regains_them_over_time() {
        let mut attempts = JoinAttempts::default();
        let now = Instant::now();
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let bad = ip("2001:db8::1");
        for _ in 0..MAX_JOIN_ATTEMPTS {
            assert!(attempts.may_try(bad, now));
            attempts.charge(bad, now);
        }
        // All addresses of a /64 network are one source; other addresses are not affected.
        assert!(!attempts.may_try(ip("2001:db8::2"), now));
        assert!(attempts.may_try(ip("2001:db8:0:1::1"), now));
        assert!(attempts.may_try(ip("10.0.0.1"), now));
        assert!(attempts.may_try(bad, now + JOIN_ATTEMPT_INTERVAL));
        assert!(attempts.try_begin(bad, now + JOIN_ATTEMPT_INTERVAL));
        assert!(!attempts.try_begin(bad, now + JOIN_ATTEMPT_INTERVAL));
        // A successful attempt is refunded.
        attempts.refund(bad, now + JOIN_ATTEMPT_INTERVAL);
        assert!(attempts.try_begin(bad, now + JOIN_ATTEMPT_INTERVAL));
        assert!(attempts.may_try(ip("::ffff:10.0.0.1"), now));
    }

    #[tokio::test(start_paused = true)]
    async fn the_number_of_sources_is_limited_and_those_with_all_attempts_are_removed() {
        let mut attempts = JoinAttempts::default();
        let now = Instant::now();
        let ip = |n: usize| IpAddr::from(u32::try_from(n).unwrap().to_be_bytes());
        for n in 0..MAX_JOIN_SOURCES {
            attempts.charge(ip(n), now);
        }
        attempts.charge(ip(0), now);
        attempts.charge(ip(MAX_JOIN_SOURCES), now);
        assert_eq!(attempts.free_at.len(), MAX_JOIN_SOURCES);
        let has = |n| attempts.free_at.contains_key(&Source::from(ip(n)));
        assert!(has(0) && has(MAX_JOIN_SOURCES));
        attempts.charge(ip(7), now + JOIN_ATTEMPT_INTERVAL * 3);
        assert_eq!(attempts.free_at.len(), 1);
    }
}
