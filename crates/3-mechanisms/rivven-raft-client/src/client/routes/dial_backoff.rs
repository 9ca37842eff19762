//! [`DialBackoff`]: spreads handshakes over time when many clients have lost their leader at once.
//!
//! If every client dialled all members at once, the members would be overloaded. Most handshakes would time out,
//! although the member had already spent the work on them. The clients would then start those handshakes again.

use std::time::Duration;

use rivven_transport_rpc::internal::PauseLimit;
use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

/// Maximum number of times that the backoff between dial attempts doubles.
///
/// Before each attempt, the client pauses for a random time between zero and the backoff. The initial backoff is the
/// time that the previous leader would need to answer one request from each of its clients.
const MAX_DOUBLINGS: u32 = 3;

/// Longest pause between two dial attempts.
const MAX_PAUSE: Duration = Duration::from_secs(16);

/// One in this many dial attempts goes to the seed addresses instead of a member.
const SEEDS_EVERY: u32 = 4;

/// Schedule of a client's dial attempts. Each attempt follows a random pause, whose upper bound doubles from one
/// attempt to the next.
#[derive(Debug)]
pub(super) struct DialBackoff {
    random: SplitMix64,
    /// Number of the next dial attempt, and the time at which it is due.
    next: Option<(u32, Instant)>,
    /// Time at which the present backoff began.
    began: Option<Instant>,
}

/// Connections that a client may open now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dial {
    Nothing,
    OneMember,
    Seeds,
    /// The client may open any number of connections at once. The last leader had so few clients that their handshakes
    /// cannot overload the members.
    All,
}

impl Dial {
    /// Returns whether the client may dial a member now. `OneMember` permits a single dial, so this call changes it to
    /// `Nothing`.
    pub(super) fn take_member(&mut self) -> bool {
        let may = matches!(self, Self::OneMember | Self::All);
        if *self == Self::OneMember {
            *self = Self::Nothing;
        }
        may
    }
}

impl Default for DialBackoff {
    fn default() -> Self {
        Self::new(0)
    }
}

impl DialBackoff {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SplitMix64::new(seed, 0),
            next: None,
            began: None,
        }
    }

    /// Returns which connections the client may open now. If a dial attempt is due, permits that one attempt and
    /// schedules the next.
    ///
    /// `queue` sets the initial backoff. It is the time that the previous leader may need to answer if all its clients
    /// call at once.
    pub(super) fn take(&mut self, queue: Duration, limit: &PauseLimit, now: Instant) -> Dial {
        if queue.is_zero() {
            return Dial::All;
        }
        self.began.get_or_insert(now);
        let (number, dial) = match self.next {
            None => (0, Dial::Nothing),
            Some((_, at)) if now < at => return Dial::Nothing,
            Some((number, _)) if (number + 1) % SEEDS_EVERY == 0 => (number + 1, Dial::Seeds),
            Some((number, _)) => (number + 1, Dial::OneMember),
        };
        let bound = MAX_PAUSE.min(queue * (1 << number.min(MAX_DOUBLINGS)));
        self.next = Some((number, now + self.random.up_to(limit.pause(bound))));
        dial
    }

    /// Whether the client has made a dial attempt since a leader last answered.
    pub(super) fn has_dialled(&self) -> bool {
        self.next.is_some_and(|(number, _)| number > 0)
    }

    /// Whether `time` lies within the present backoff.
    pub(super) fn includes(&self, time: Instant) -> bool {
        self.began.is_some_and(|began| began <= time)
    }

    /// Resets the backoff, because a leader has answered.
    pub(super) const fn end(&mut self) {
        self.next = None;
        self.began = None;
    }
}
