//! [`Upkeep`]: times at which a client checks its connections and dials further ones, while no request waits for them.

use std::time::Duration;

use rivven_types::internal::SplitMix64;
use tokio::time::Instant;

/// Interval at which a client checks its connections and its relay.
pub(super) const REVIEW_INTERVAL: Duration = Duration::from_secs(2);

/// The dials of a crowd are spread over this many times its queue: 3 ms for each client, which is about twice the
/// processor time that a node needs for a new connection.
pub(super) const SPREAD_QUEUES: u32 = 3;

/// Pause after the first failed dial. It doubles with each further one.
const MIN_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Longest pause between two dials of a spare. A firewall may keep the client from all other members for ever.
pub(super) const MAX_RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Time that a client allows for its dial when it asks its node to stay.
pub(super) const DIAL_TIME: Duration = Duration::from_millis(1_500);

/// Number of dials for which a client asks its node to stay. Waiting for further ones would rarely help.
const AWAITED_DIALS: u32 = 3;

/// Schedule of the work that a client does while no request waits for it.
#[derive(Debug)]
pub(super) struct Upkeep {
    random: SplitMix64,
    pub(super) review_at: Option<Instant>,
    pub(super) dial_at: Option<Instant>,
    /// Number of dials since the client last had all connections that it wants.
    pub(super) dials: u32,
    /// Time until which the client has asked its node to stay.
    stays_until: Option<Instant>,
    /// Whether the client has needed a handshake to find its route. Others may still wait for theirs, and go first.
    yields: bool,
}

impl Default for Upkeep {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Upkeep {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: SplitMix64::new(seed, 1),
            review_at: None,
            dial_at: None,
            dials: 0,
            stays_until: None,
            yields: false,
        }
    }

    /// Forgets failed dials, because the client has a new route. `was_dialled` says whether that took a handshake.
    pub(super) const fn restart(&mut self, was_dialled: bool) {
        if self.dials > 0 || was_dialled {
            self.dial_at = None;
            self.dials = 0;
            self.stays_until = None;
        }
        self.yields |= was_dialled;
    }

    /// Records that the client has all connections that it wants.
    pub(super) const fn complete(&mut self) {
        self.dials = 0;
        self.yields = false;
    }

    /// Returns the time for which the client's only node should stay, unless it has been told already.
    pub(super) fn begin_stay(&mut self, now: Instant) -> Option<Duration> {
        let until = self.dial_at.filter(|_| self.dials < AWAITED_DIALS)? + DIAL_TIME;
        (self.stays_until.replace(until) != Some(until)).then(|| until - now)
    }

    /// Returns whether a review is due, and schedules the next. The first has a random time, so that in a crowd some
    /// client notices a lost spare at once, and asks its node to stay.
    pub(super) fn begin_review(&mut self, now: Instant) -> bool {
        let first = || now + self.random.up_to(REVIEW_INTERVAL);
        let is_due = now >= *self.review_at.get_or_insert_with(first);
        if is_due {
            self.review_at = Some(now + REVIEW_INTERVAL);
        }
        is_due
    }

    /// Returns whether a dial is due. Otherwise schedules one, after a failure at most `max_retry_pause` later.
    pub(super) fn begin_dial(&mut self, queue: Duration, max_retry_pause: Duration, now: Instant) -> bool {
        let retry_pause = match self.dials.checked_sub(1) {
            Some(doublings) => MIN_RETRY_PAUSE.saturating_mul(2_u32.saturating_pow(doublings)),
            None => Duration::ZERO,
        };
        let spread = SPREAD_QUEUES * queue;
        let random_time = || {
            let pause = match std::mem::take(&mut self.yields) {
                true => spread,
                false => retry_pause.min(max_retry_pause),
            };
            now + pause + self.random.up_to(spread)
        };
        let is_due = now >= *self.dial_at.get_or_insert_with(random_time);
        if is_due {
            self.dial_at = None;
            self.dials = self.dials.saturating_add(1);
        }
        is_due
    }
}
