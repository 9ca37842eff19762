//! Checks whether a leader whose answers are late still leads. All requests of a client share these checks.
//!
//! The client asks the leader first. It asks the other members only while the leader does not answer. The pause between
//! two questions grows with the leader's response time, so the client asks a slow leader less often.

use std::time::Duration;

use tokio::time::Instant;

use super::question::Asked;

/// Minimum time that a client waits for an answer from the leader before it asks that node whether it still leads. The
/// client adds an allowance for network delay and queueing to this time.
const MIN_CHECK_DELAY: Duration = Duration::from_millis(25);

/// Maximum time that a client waits for an answer from the leader before it asks that node whether it still leads. The
/// client adds an allowance for network delay and queueing to this time.
const MAX_CHECK_DELAY: Duration = Duration::from_secs(2);

/// Response time and latest answers of the leader that the client uses.
#[derive(Debug, Default)]
pub(super) struct LeaderCheck {
    /// Time within which the client expects an answer from the leader: twice the leader's recent response time.
    expected: Duration,
    answered: Option<Instant>,
    /// Time at which the client asked the silent leader whether it still leads. Reset to `None` when the leader
    /// answers.
    silent_since: Option<Instant>,
    asked: Asked,
}

/// Next step for a client whose request waits for the leader: keep waiting, or ask the leader or the other members who
/// leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    Nothing { until: Instant },
    AskLeader,
    AskOthers { pause: Duration },
}

impl LeaderCheck {
    /// Records a response that proves that the node still leads. `took` is the response time.
    pub(super) fn served(&mut self, took: Duration, now: Instant) {
        self.expected = (2 * took).max(self.expected / 2).min(MAX_CHECK_DELAY);
        (self.answered, self.silent_since) = (Some(now), None);
    }

    /// Records that the client asks the leader whether it still leads, and starts the timeout for the answer. Returns
    /// `false` if an earlier question is still in flight.
    pub(super) fn ask(&mut self, now: Instant) -> bool {
        self.silent_since = Some(now);
        self.asked.begin(now, Duration::ZERO)
    }

    /// Records that the client's question "are you still the leader?" has been answered or has failed. If the node has
    /// confirmed that it leads, the client waits twice as long before it asks again.
    pub(super) fn asked(&mut self, still_leads: bool, now: Instant) {
        self.asked = Asked::Ended(now);
        if still_leads {
            self.served(self.pause(), now);
        }
    }

    /// Whether the leader has been asked whether it still leads, and has answered nothing since.
    pub(super) const fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Whether the leader has been [silent](Self::is_silent) for `time`.
    pub(super) fn is_silent_for(&self, time: Duration, now: Instant) -> bool {
        self.silent_since.is_some_and(|since| now - since >= time)
    }

    /// Whether the leader has answered nothing for `time`.
    pub(super) fn is_late(&self, time: Duration, now: Instant) -> bool {
        self.answered.is_none_or(|answered| now >= answered + time)
    }

    /// Returns the next step of a client that gives the leader `answer_timeout` for each answer.
    pub(super) fn due(&self, answer_timeout: Duration, now: Instant) -> Due {
        let since = self.silent_since.or(self.answered);
        let until = since.map_or(now, |since| since + answer_timeout);
        match self.silent_since {
            _ if now < until => Due::Nothing { until },
            None => Due::AskLeader,
            Some(since) => Due::AskOthers {
                pause: ((now - since) / 16).clamp(self.pause(), MAX_CHECK_DELAY),
            },
        }
    }

    /// Time that the leader gets for an answer, without the allowance for network delay and queueing.
    pub(super) fn pause(&self) -> Duration {
        self.expected.clamp(MIN_CHECK_DELAY, MAX_CHECK_DELAY)
    }
}
