//! [`DialBackoff`]: spreads the handshakes of a crowd of clients that have lost their leader at the same time.
//!
//! If each dialled all members at once, most handshakes would time out after their work was done, and begin again.

use std::time::Duration;

use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

/// Number of times that the bound of the pause doubles, from the queue of the last leader.
const MAX_DOUBLINGS: u32 = 3;

/// Longest pause between two attempts.
const MAX_PAUSE: Duration = Duration::from_secs(16);

/// Number of attempts of which one goes to the seeds.
const SEEDS_EVERY: u32 = 4;

/// Times at which a client may dial, each after a random pause whose bound doubles.
#[derive(Debug)]
pub(super) struct DialBackoff {
    random: SplitMix64,
    /// Number of the next attempt, and its time.
    next: Option<(u32, Instant)>,
}

/// Connections that a client may open now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dial {
    Nothing,
    OneMember,
    Seeds,
    /// The leader had few clients.
    All,
}

impl Dial {
    /// Whether a member may be dialled, which uses up the attempt.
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
        }
    }

    /// Takes the attempt that is due, for a client of a leader with this `queue`.
    pub(super) fn take(&mut self, queue: Duration, now: Instant) -> Dial {
        if queue.is_zero() {
            return Dial::All;
        }
        let (number, dial) = match self.next {
            None => (0, Dial::Nothing),
            Some((_, at)) if now < at => return Dial::Nothing,
            Some((number, _)) if (number + 1) % SEEDS_EVERY == 0 => (number + 1, Dial::Seeds),
            Some((number, _)) => (number + 1, Dial::OneMember),
        };
        let bound = MAX_PAUSE.min(queue * (1 << number.min(MAX_DOUBLINGS)));
        self.next = Some((number, now + self.random.up_to(bound)));
        dial
    }

    /// Whether an attempt was made since a leader last answered.
    pub(super) fn has_dialled(&self) -> bool {
        self.next.is_some_and(|(number, _)| number > 0)
    }

    /// Records that a leader answers.
    pub(super) const fn end(&mut self) {
        self.next = None;
    }
}
