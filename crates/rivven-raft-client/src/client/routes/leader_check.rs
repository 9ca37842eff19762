//! Checks of a leader whose answers are late. All requests of a client share them.
//!
//! The leader is asked first, and the other members only while it is silent. The pause between questions follows the
//! time that the leader needs for its answers, so a slow leader is asked less often, not more.

use std::time::Duration;

use tokio::time::Instant;

use super::question::Asked;

/// Shortest time without an answer after which the leader is asked, in addition to two round trips.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(25);

/// Longest such time.
const MAX_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Latest signs of life of the leader in use.
#[derive(Debug, Default)]
pub(super) struct LeaderCheck {
    /// Twice the time of recent answers.
    expected: Duration,
    answered: Option<Instant>,
    /// Start of the first question since its last answer.
    silent_since: Option<Instant>,
    asked: Asked,
}

/// Step that is due for a request that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing { until: Instant },
    AskLeader,
    AskOthers { pause: Duration },
}

impl LeaderCheck {
    /// Records an answer that only a leader gives.
    pub(super) fn served(&mut self, took: Duration, now: Instant) {
        self.expected = (2 * took).max(self.expected / 2).min(MAX_CHECK_DELAY);
        (self.answered, self.silent_since) = (Some(now), None);
    }

    /// Starts the time that the leader has for its answer. Returns `false` if an earlier question is in flight.
    pub(super) fn ask(&mut self, now: Instant) -> bool {
        self.silent_since = Some(now);
        self.asked.begin(now, Duration::ZERO)
    }

    /// Records the end of a question. If the node still leads, the next one comes twice as late.
    pub(super) fn asked(&mut self, still_leads: bool, now: Instant) {
        self.asked = Asked::Ended(now);
        if still_leads {
            self.served(self.pause(), now);
        }
    }

    /// Time that the leader has for an answer, of which `slack` is for the path and for other clients.
    pub(super) fn answer_timeout(&self, slack: Duration) -> Duration {
        self.pause() + slack
    }

    pub(super) fn due(&self, slack: Duration, now: Instant) -> Due {
        let since = self.silent_since.or(self.answered);
        let until = since.map_or(now, |since| since + self.answer_timeout(slack));
        match self.silent_since {
            _ if now < until => Due::Nothing { until },
            None => Due::AskLeader,
            Some(since) => Due::AskOthers {
                pause: ((now - since) / 16).clamp(self.pause(), MAX_CHECK_DELAY),
            },
        }
    }

    fn pause(&self) -> Duration {
        self.expected.clamp(MIN_CHECK_DELAY, MAX_CHECK_DELAY)
    }
}
