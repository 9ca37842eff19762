//! [`Progress`]: the leader's view of one follower.
//!
//! The leader evicts a follower from the in-sync set if the follower *lags*. A follower that is behind gets a *target*:
//! the current end of the leader's log. It lags if it does not reach the target within the lag limit.
//!
//! An evicted follower is *held* out of the set for one lag limit. The hold doubles with each repeated eviction,
//! because a slow follower delays every append while the leader waits for it.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Number of periods into which the lag limit is divided.
///
/// A period begins only when the leader notices the end of the previous period. So a suspension of the leader counts as
/// one period, however long it is, and does not evict the followers (KIP-501).
const LAG_PERIODS: u32 = 4;

/// Pause after the first failed piece. The pause doubles with each further failure.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Longest time for which an evicted follower is held out, in lag limits. The hold time doubles with each eviction that
/// soon follows another.
const MAX_HOLD: u32 = 32;

/// Most pieces that are streamed to a follower before the first is answered.
const MAX_STREAMED: usize = 4;

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, PartialEq, Hash))]
pub(super) struct Progress {
    /// Offset up to which the follower has synced the leader's log, if that is known.
    pub(super) matched: Option<u64>,
    /// Offset up to which the follower has the leader's log, if it has answered with a mismatch and confirmed nothing
    /// since. These records may not be synced, so they count only for the reported lag.
    pub(super) probed: Option<u64>,
    pub(super) next: Next,
    pub(super) link: Link,
    /// Pieces that were sent and are not answered yet. The leader sends the next piece without waiting for them.
    pub(super) streamed: VecDeque<Sent>,
    pub(super) standing: Standing,
    /// Watermark that the follower knows.
    pub(super) told: u64,
    /// Whether `matched` dates from before the last eviction or failed piece. A stale value cannot admit the follower
    /// to the in-sync set.
    pub(super) is_stale: bool,
    /// Whether the follower had no disk space for the last batches that it received.
    pub(super) is_full: bool,
    lag: Option<Lag>,
    pause: Duration,
    /// Last eviction, if there has been one.
    evicted: Option<Eviction>,
}

/// Content of the next piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(super) enum Next {
    /// Probe at this offset, or at the end of the log if that is lower.
    Probe(u64),
    /// Batches from this offset on, as soon as the log has any.
    Batches(u64),
    Restart,
}

impl Next {
    pub(super) const PROBE_END: Self = Self::Probe(u64::MAX);
}

/// State of the next piece for a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(super) enum Link {
    Idle,
    Queued,
    /// A piece is in flight, and the leader needs its answer to choose the next piece.
    Sent(Sent),
    Paused {
        until: Instant,
    },
}

/// Unanswered piece, with the end of the log and the watermark at the time when it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(super) struct Sent {
    pub(super) serial: u64,
    pub(super) end: u64,
    pub(super) watermark: u64,
}

/// Relation of a follower to the in-sync set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(super) enum Standing {
    /// Evicted, and not admitted again for a while.
    Held {
        until: Instant,
    },
    Late,
    /// Nearly caught up. The watermark waits for this follower, which could otherwise never reach a rising watermark.
    Joining,
    InSync,
}

/// Offset that a follower has to reach within the lag limit.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(test, derive(PartialEq, Hash))]
struct Lag {
    target: u64,
    periods: u32,
    period_ends: Instant,
}

/// Eviction of a follower from the in-sync set.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(test, derive(PartialEq, Hash))]
struct Eviction {
    at: Instant,
    /// Hold time, in lag limits.
    hold: u32,
}

impl Progress {
    pub(super) const fn new() -> Self {
        Self {
            matched: None,
            probed: None,
            next: Next::PROBE_END,
            link: Link::Idle,
            streamed: VecDeque::new(),
            standing: Standing::Late,
            told: 0,
            is_stale: false,
            is_full: false,
            lag: None,
            pause: MIN_PAUSE,
            evicted: None,
        }
    }

    /// Applies the passing of time, for a log that ends at `end`.
    pub(super) fn advance(&mut self, now: Instant, end: u64, lag_limit: Duration) {
        if matches!(self.link, Link::Paused { until } if until <= now) {
            self.link = Link::Idle;
        }
        if matches!(self.standing, Standing::Held { until } if until <= now) {
            self.standing = Standing::Late;
        }
        let period_ends = now + lag_limit / LAG_PERIODS;
        self.lag = match self.lag {
            _ if !self.is_awaited() || self.has(end) => None,
            Some(lag) if !self.has(lag.target) && now < lag.period_ends => Some(lag),
            Some(lag) if !self.has(lag.target) => Some(Lag {
                periods: LAG_PERIODS.min(lag.periods + 1),
                period_ends,
                ..lag
            }),
            _ => Some(Lag {
                target: end,
                periods: 0,
                period_ends,
            }),
        };
        if self.standing == Standing::Joining && self.is_lagging() {
            self.evict(now, lag_limit);
        }
        debug_assert!(
            self.lag.is_none() || self.is_awaited(),
            "only a follower that the watermark waits for can lag"
        );
    }

    /// Holds the follower out of the in-sync set for a while, so that a slow follower rarely delays appends.
    pub(super) fn evict(&mut self, now: Instant, lag_limit: Duration) {
        debug_assert!(
            self.is_awaited(),
            "only an in-sync or joining follower can be evicted"
        );
        let recent = self
            .evicted
            .filter(|last| now < last.at + 2 * MAX_HOLD * lag_limit);
        let hold = recent.map_or(1, |last| MAX_HOLD.min(2 * last.hold));
        self.evicted = Some(Eviction { at: now, hold });
        self.standing = Standing::Held {
            until: now + hold * lag_limit,
        };
        (self.lag, self.is_stale, self.next) = (None, true, Next::PROBE_END);
    }

    /// Whether a piece can be sent now, for a log that ends at `end`. Batches may follow unanswered pieces, but a probe
    /// or a restart waits for all answers.
    pub(super) fn is_due(&self, end: u64) -> bool {
        debug_assert!(
            self.streamed.len() <= MAX_STREAMED,
            "the number of unanswered pieces is limited"
        );
        let has_room = match self.next {
            Next::Batches(offset) => offset != end && self.streamed.len() < MAX_STREAMED,
            Next::Probe(_) | Next::Restart => self.streamed.is_empty(),
        };
        self.link == Link::Idle && has_room
    }

    /// Removes the piece `serial` from the unanswered pieces. Returns it, and whether it was streamed.
    pub(super) fn take(&mut self, serial: u64) -> Option<(Sent, bool)> {
        match self.link {
            Link::Sent(sent) if sent.serial == serial => Some((sent, false)),
            Link::Sent(_) | Link::Idle | Link::Queued | Link::Paused { .. } => {
                let at = self.streamed.iter().position(|sent| sent.serial == serial)?;
                Some((self.streamed.remove(at)?, true))
            }
        }
    }

    pub(super) const fn answered(&mut self, next: Next) {
        (self.next, self.link, self.pause) = (next, Link::Idle, MIN_PAUSE);
    }

    /// Handles a piece that was refused or lost. The next piece is a probe, because the follower may have stored the
    /// lost piece.
    pub(super) fn failed(&mut self, now: Instant, lag_limit: Duration) {
        let longest = if self.is_awaited() {
            lag_limit / LAG_PERIODS
        } else {
            lag_limit
        };
        let pause = self.pause.min(longest);
        self.link = Link::Paused { until: now + pause };
        (self.next, self.pause, self.is_stale) = (Next::PROBE_END, 2 * pause, true);
    }

    pub(super) fn has(&self, offset: u64) -> bool {
        self.matched.is_some_and(|matched| matched >= offset)
    }

    /// Whether the watermark waits for this follower.
    pub(super) const fn is_awaited(&self) -> bool {
        matches!(self.standing, Standing::Joining | Standing::InSync)
    }

    pub(super) fn is_lagging(&self) -> bool {
        self.lag.is_some_and(|lag| lag.periods == LAG_PERIODS)
    }

    /// Next time at which [`Self::advance`] changes something.
    pub(super) fn timeout(&self) -> Option<Instant> {
        let pause = match self.link {
            Link::Paused { until } => Some(until),
            Link::Idle | Link::Queued | Link::Sent(_) => None,
        };
        let standing = match self.standing {
            Standing::Held { until } => Some(until),
            Standing::Late | Standing::Joining | Standing::InSync => self.lag.map(|lag| lag.period_ends),
        };
        pause.into_iter().chain(standing).min()
    }
}

#[cfg(test)]
impl Progress {
    /// Resets all timers, and `probed`, on which no decision depends. If `missed` is given, the follower has failed to
    /// reach that offset within the lag limit.
    pub(super) fn set_timers(&mut self, now: Instant, missed: Option<u64>) {
        self.pause = MIN_PAUSE;
        self.evicted = None;
        self.probed = None;
        self.lag = missed.map(|target| Lag {
            target,
            periods: LAG_PERIODS,
            period_ends: now,
        });
    }
}
