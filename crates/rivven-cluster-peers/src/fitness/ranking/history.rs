//! [`History`]: the penalty score of one node, and the outages and slowness that add to the score.
//! [`Ranking`](super::Ranking) defines the terms and the scoring rules.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Time in which a score decays to 37 %.
pub(super) const DECAY: Duration = Duration::from_secs(20);

/// A node is avoided as a leader once its score reaches this value. Each outage adds 1, so four outages within 12 s
/// reach it despite the decay.
pub(super) const HIGH: f64 = 3.0;

/// Score below which an avoided node may lead again.
pub(super) const LOW: f64 = 1.5;

/// Amount that is added to the score of a node when it becomes slow. While the node stays slow, its score does not fall
/// below this value.
pub(super) const SLOW: f64 = 3.5;

/// Upper limit of a score. A score at this limit decays to [`LOW`] in 33 s.
const MAX: f64 = 8.0;

/// A disk or process counts as slow only after it has been much slower than the others for this long. When a fault hits
/// all nodes, one node is the first to report it. Without this delay, that node would look slower than the others.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Longest outage that adds to the score of a node. A node that is silent for longer counts as down, and the controller
/// delays the return of such a node anyway.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(8);

/// An outage of at least this length adds [`LONG_WEIGHT`] to the score instead of 1, because the node loses its
/// partitions in such an outage.
const LONG_OUTAGE: Duration = Duration::from_secs(1);
pub(super) const LONG_WEIGHT: f64 = 1.5;

/// Minimum time that a link must go without an outage before it stops counting as flapping. See [`Returned::calm`].
pub(super) const MIN_CALM: Duration = Duration::from_secs(3);

/// Respect in which a node performs clearly worse than most voters.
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
        /// Whether the silence is blamed on this node, because the other end of the link is known to work.
        is_own_fault: bool,
    },
}

impl Presence {
    /// Presence of the controller itself. The controller counts as away once no follower answers it, and as present
    /// again once most followers answer. If the controller is the only voter, it has no followers and is never away.
    pub(super) const fn of_controller(was_away: bool, answering_followers: usize, voters: usize) -> Self {
        let followers = voters.saturating_sub(1);
        let too_few = if was_away { followers / 2 } else { 0 };
        if followers > 0 && answering_followers <= too_few {
            Self::Away { is_own_fault: true }
        } else {
            Self::Present
        }
    }

    /// Presence of a node other than the controller. A silent node is blamed for its silence if some follower still
    /// answers the controller. If the controller is the only voter, there is no follower to compare with, and the node
    /// is always blamed.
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
    /// Time from `since` to the last observation at which the node was away.
    pub(super) length: Duration,
    /// Whether the silence was blamed on this node at every observation during the gap.
    pub(super) is_own_fault: bool,
}

/// End of a node's last outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Returned {
    pub(super) at: Instant,
    /// Time after the outage for which the link still counts as flapping. It is twice the time between the last two
    /// outages, but at least [`MIN_CALM`] and at most [`DECAY`].
    pub(super) calm: Duration,
}

/// Penalty score of one node, and the outages and slowness that the score depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    pub(super) score: f64,
    /// Whether the score has reached [`HIGH`], and has not fallen below [`LOW`] since.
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
}

impl History {
    /// Tracks the periods in which the node does not answer. Returns such a period if it has just ended. A period is
    /// ignored if it is so short that the round trip explains it, or so long that the node was down.
    pub(super) fn observe_gap(
        &mut self,
        now: Instant,
        presence: Presence,
        round_trip: Duration,
    ) -> Option<Gap> {
        match presence {
            Presence::Away { is_own_fault } => {
                let gap = self.away.get_or_insert(Gap {
                    since: now,
                    length: Duration::ZERO,
                    is_own_fault,
                });
                gap.length = now - gap.since;
                gap.is_own_fault &= is_own_fault;
                None
            }
            Presence::Present => {
                // Ignore a gap shorter than two round trips, because the distance to the node explains it.
                let counted_lengths = round_trip * 2..=MAX_OUTAGE;
                let gap = self
                    .away
                    .take()
                    .filter(|gap| counted_lengths.contains(&gap.length))?;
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

    /// Stops blaming this node for its current silence and its recent outages, because the controller's link may have
    /// caused them.
    pub(super) fn forget_outages(&mut self, now: Instant) {
        if let Some(gap) = &mut self.away {
            gap.is_own_fault = false;
        }
        let had_recent_outage = self
            .returned
            .take()
            .is_some_and(|returned| now < returned.at + DECAY);
        // Keep the score of a slow node. That score comes from the node's own reports, so the controller's link does
        // not explain it.
        if had_recent_outage && !self.was_slow {
            self.score = 0.0;
        }
    }

    /// Updates the score with the node's `present` slowness. The slowness counts only once it has lasted long enough,
    /// and is returned only then.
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
        present.filter(|_| is_slow)
    }

    /// Whether the node's link counts as flapping: the score is high, and the last outage is still recent.
    pub(super) fn flaps(&self, now: Instant) -> bool {
        let calm_until = match self.away {
            None => now,
            // The time without outages ended when the current gap began, although that gap is not counted as an outage
            // yet.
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
