//! [`History`]: the penalty score of one node, and the outages and slowness that add to the score.
//! [`Ranking`](super::Ranking) defines the terms and the scoring rules.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Time constant of the exponential decay of a node's penalty score. In this time, the score falls to 37 %.
pub(super) const DECAY: Duration = Duration::from_secs(20);

/// A node is avoided as a leader once its penalty score reaches this value. Each short outage adds 1 to the score.
/// Three short outages are not enough, because the score decays between them; it takes four within 12 s.
pub(super) const HIGH: f64 = 3.0;

/// A node that is avoided as a leader may lead again once its penalty score falls below this value.
pub(super) const LOW: f64 = 1.5;

/// Penalty that is added to the score of a node when the node becomes slow. While the node stays slow, its score does
/// not fall below this value.
pub(super) const SLOW: f64 = 3.5;

/// Upper limit of a node's penalty score. A score at this limit decays to [`LOW`] in 33 s.
const MAX: f64 = 8.0;

/// A node's disk or process counts as slow only after it has been much slower than those of the other nodes for this
/// long. When a fault hits all nodes, one node is the first to report it. Without this delay, that node would look
/// slower than the others.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Longest outage that adds to the penalty score of a node. A node that is silent for longer counts as down. It needs
/// no penalty, because the controller waits anyway before it uses such a node again.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(8);

/// An outage of at least this length adds [`LONG_WEIGHT`] to the node's penalty score, instead of 1. A long outage
/// weighs more because the node loses its partitions during it.
const LONG_OUTAGE: Duration = Duration::from_secs(1);
pub(super) const LONG_WEIGHT: f64 = 1.5;

/// Minimum time that a link must go without an outage before it stops counting as flapping. See [`Returned::calm`].
pub(super) const MIN_CALM: Duration = Duration::from_secs(3);

/// Kind of fault that makes a node perform clearly worse than most voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Slowness {
    /// The node's process gets too little CPU time.
    Process,
    /// The node's disk is slow.
    Disk,
    /// The node's network link has too little bandwidth.
    Bandwidth,
    /// The node repeatedly stops answering for a short time.
    Flapping,
    /// A kind of slowness that a later release has added.
    #[serde(other)]
    Other,
}

/// Result of one observation of whether a node answers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Presence {
    Present,
    Away {
        /// Whether the silent node is blamed for the missing answers. It is blamed unless the fault may lie at the
        /// other end of its link.
        is_own_fault: bool,
    },
}

impl Presence {
    /// Decides whether the controller itself counts as cut off (`Away`). It is cut off once no follower answers it. It
    /// stays cut off until most followers answer again. A controller that is the only voter is never cut off.
    pub(super) const fn of_controller(was_away: bool, answering_followers: usize, voters: usize) -> Self {
        let followers = voters.saturating_sub(1);
        let too_few = if was_away { followers / 2 } else { 0 };
        if followers > 0 && answering_followers <= too_few {
            Self::Away { is_own_fault: true }
        } else {
            Self::Present
        }
    }

    /// Classifies a node other than the controller as present or away. For a node that is away, also decides whether
    /// the node is to blame.
    ///
    /// The node is to blame if some follower still answers, because that shows that the controller's own link works. If
    /// the controller is the only voter, it has no follower to compare with, and always blames the node.
    pub(super) const fn of_other(answers: bool, answering_followers: usize, voters: usize) -> Self {
        if answers {
            return Self::Present;
        }
        Self::Away {
            is_own_fault: answering_followers > 0 || voters == 1,
        }
    }
}

/// Period in which a node does not answer the controller.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    since: Instant,
    /// Length of the period so far, measured from `since` to the last check that the node did not answer.
    pub(super) length: Duration,
    /// Whether every check in this period blamed the missing answers on the node itself, rather than on the other end
    /// of the link.
    pub(super) is_own_fault: bool,
}

impl Gap {
    pub(super) const fn beginning(now: Instant, is_own_fault: bool) -> Self {
        Self {
            since: now,
            length: Duration::ZERO,
            is_own_fault,
        }
    }
}

/// Time at which a node answered again after its last outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Returned {
    pub(super) at: Instant,
    /// Time for which the link must work after `at` before it stops counting as flapping.
    ///
    /// The value is twice the time between the last two outages, but at least [`MIN_CALM`] and at most [`DECAY`]. For
    /// example, if the link worked for 4 s between those outages, it must now work for 8 s.
    pub(super) calm: Duration,
}

/// Penalty score of one node, and the outages and slowness that the score depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    pub(super) score: f64,
    /// Whether the penalty score counts as high. The flag is set when the score reaches [`HIGH`], and is cleared when
    /// the score falls below [`LOW`].
    pub(super) is_high: bool,
    /// Whether the node was slow at the last observation.
    was_slow: bool,
    /// Time since which the node has been much slower than the others, without interruption.
    stands_out_since: Option<Instant>,
    /// Current period without answers, if the node is silent now.
    pub(super) away: Option<Gap>,
    pub(super) returned: Option<Returned>,
    /// End of the last period without answers, even if that period was too short to count as an outage.
    pub(super) last_gap: Option<Instant>,
    /// End of the last period without answers that was shorter than [`LONG_OUTAGE`], and in which another follower has
    /// answered. Unlike `last_gap`, it includes a period that only a single check has seen.
    pub(super) last_short_gap: Option<Instant>,
}

impl History {
    /// Tracks the periods in which the node does not answer. Returns such a period if it has just ended.
    ///
    /// A very short period is ignored, because the round-trip time explains it. A very long period is ignored too,
    /// because it means that the node was down.
    pub(super) fn observe_gap(
        &mut self,
        now: Instant,
        presence: Presence,
        round_trip: Duration,
    ) -> Option<Gap> {
        match presence {
            Presence::Away { is_own_fault } => {
                let gap = self.away.get_or_insert(Gap::beginning(now, is_own_fault));
                gap.length = now - gap.since;
                gap.is_own_fault &= is_own_fault;
                None
            }
            Presence::Present => {
                let gap = self.away.take()?;
                // Ignore a period of silence that is shorter than two round trips, because network latency alone can
                // cause it.
                let shortest = round_trip * 2;
                if gap.is_own_fault && (shortest..LONG_OUTAGE).contains(&(now - gap.since)) {
                    self.last_short_gap = Some(now);
                }
                if !(shortest..=MAX_OUTAGE).contains(&gap.length) {
                    return None;
                }
                self.last_gap = Some(now);
                Some(gap)
            }
        }
    }

    pub(super) fn add_outage(&mut self, now: Instant, outage: Gap) {
        let pause_before = self
            .returned
            .map_or(Duration::ZERO, |returned| outage.since - returned.at);
        self.returned = Some(Returned {
            at: now,
            calm: (pause_before * 2).clamp(MIN_CALM, DECAY),
        });
        self.score += if outage.length >= LONG_OUTAGE {
            LONG_WEIGHT
        } else {
            1.0
        };
    }

    /// Stops blaming this node for its current silence and its recent outages. Called when the controller's own link is
    /// congested, and may therefore have caused those outages.
    pub(super) fn forget_outages(&mut self, now: Instant) {
        if let Some(gap) = &mut self.away {
            gap.is_own_fault = false;
        }
        let had_recent_outage = self
            .returned
            .take()
            .is_some_and(|returned| now < returned.at + DECAY);
        // Clear the penalty score that the outages have caused. Keep the score of a slow node, though: that penalty is
        // based on the node's own measurements, which do not depend on the controller's link.
        if had_recent_outage && !self.was_slow {
            self.score = 0.0;
        }
    }

    /// Updates the penalty score with the node's current speed. `present` says in which way the node is slow now, or is
    /// `None` if the node is not slow. Returns that kind of slowness once it has lasted long enough to count.
    pub(super) fn observe_speed(&mut self, now: Instant, present: Option<Slowness>) -> Option<Slowness> {
        self.stands_out_since = present.map(|_| self.stands_out_since.unwrap_or(now));
        // A slow link counts at once, because the node has already measured the link twice before reporting it.
        let is_slow = present == Some(Slowness::Bandwidth)
            || self
                .stands_out_since
                .is_some_and(|since| now >= since + SLOW_AFTER);
        if is_slow && self.was_slow {
            self.score = self.score.max(SLOW);
        } else if is_slow {
            self.score += SLOW;
        }
        self.was_slow = is_slow;

        self.score = self.score.min(MAX);
        let threshold = if self.is_high { LOW } else { HIGH };
        self.is_high = self.score >= threshold;
        debug_assert!(self.is_high || !is_slow, "a slow node always has a high score");
        present.filter(|_| is_slow)
    }

    /// Whether the node's link counts as flapping. It does if the node's penalty score is high, and its last outage is
    /// still recent.
    pub(super) fn flaps(&self, now: Instant) -> bool {
        let calm_until = match self.away {
            None => now,
            // The node has just become silent, which may be the start of another outage. So the link has worked only
            // until the silence began, not until now.
            Some(gap) if gap.length <= MIN_CALM => gap.since,
            // The node has been silent for so long that it is down rather than flapping.
            Some(_) => return false,
        };
        self.is_high
            && self
                .returned
                .is_some_and(|returned| calm_until < returned.at + returned.calm)
    }
}
