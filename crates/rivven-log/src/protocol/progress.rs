//! [`Progress`]: the state of one follower at its leader.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

/// Number of periods into which the lag limit is divided. Each begins when the end of the last one is noticed, so the
/// time for which a leader is suspended counts as one period, and does not evict its followers (KIP-501).
const LAG_PERIODS: u32 = 4;

/// Pause after a first piece that has failed. It doubles with each further one.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Most lag limits for which a follower is kept out. The time doubles with each eviction that follows another soon.
const MAX_HOLD: u32 = 32;

/// Most pieces that are streamed to a follower before the first is answered.
const MAX_STREAMED: usize = 4;

#[derive(Debug)]
#[cfg_attr(test, derive(Clone, PartialEq, Hash))]
pub(super) struct Progress {
    /// Offset up to which the follower has synced the leader's log, if that is known.
    pub(super) matched: Option<u64>,
    pub(super) next: Next,
    pub(super) link: Link,
    /// Unanswered pieces that the next one does not wait for.
    pub(super) streamed: VecDeque<Sent>,
    pub(super) standing: Standing,
    /// Watermark that the follower knows.
    pub(super) told: u64,
    /// Whether `matched` dates from before the last eviction or failed piece, and so admits nobody.
    pub(super) is_stale: bool,
    /// Whether it had no space for the last batches that it got.
    pub(super) is_full: bool,
    lag: Option<Lag>,
    pause: Duration,
    /// Time of the last eviction, and the number of lag limits for which it has kept the follower out.
    evicted: Option<(Instant, u32)>,
}

/// Content of the next piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(super) enum Next {
    /// Probe at this offset, or at the end of the log if that is lower.
    Probe(u64),
    /// Batches from this offset on, once there are any.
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
    /// The next piece depends on the answer to this one.
    Sent(Sent),
    Paused {
        until: Instant,
    },
}

/// Piece that was sent when the log had this end and this watermark.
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
    /// Nearly caught up. The watermark waits for it, or it would never reach one that moves.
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

impl Progress {
    pub(super) const fn new() -> Self {
        Self {
            matched: None,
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
    }

    /// Keeps the follower out for a while, so that a slow one rarely holds up appends.
    pub(super) fn evict(&mut self, now: Instant, lag_limit: Duration) {
        let recent = self
            .evicted
            .filter(|(at, _)| now < *at + 2 * MAX_HOLD * lag_limit);
        let hold = recent.map_or(1, |(_, hold)| MAX_HOLD.min(2 * hold));
        self.evicted = Some((now, hold));
        self.standing = Standing::Held {
            until: now + hold * lag_limit,
        };
        (self.lag, self.is_stale, self.next) = (None, true, Next::PROBE_END);
    }

    /// Whether a piece can be sent now, for a log that ends at `end`. Only batches follow unanswered ones.
    pub(super) fn is_due(&self, end: u64) -> bool {
        let has_room = match self.next {
            Next::Batches(offset) => offset != end && self.streamed.len() < MAX_STREAMED,
            Next::Probe(_) | Next::Restart => self.streamed.is_empty(),
        };
        self.link == Link::Idle && has_room
    }

    /// Takes the piece `serial` out of the unanswered ones, and tells whether it was streamed.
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

    /// Handles a piece that was refused or lost. A probe follows, because the follower may have stored it.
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
    /// Forgets all timers. With `missed`, the time to reach that offset is over.
    pub(super) fn set_timers(&mut self, now: Instant, missed: Option<u64>) {
        self.pause = MIN_PAUSE;
        self.evicted = None;
        self.lag = missed.map(|target| Lag {
            target,
            periods: LAG_PERIODS,
            period_ends: now,
        });
    }
}
