//! [`History`]: the score of one node, and the outages and slowness that add to it. [`Ranking`](super::Ranking) has the
//! terms and the rule.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Time in which a score decays to 37 %.
pub(super) const DECAY: Duration = Duration::from_secs(20);

/// Score from which a node is avoided. An outage adds 1, so four within 12 s reach it.
pub(super) const HIGH: f64 = 3.0;

/// Score below which an avoided node may lead again.
pub(super) const LOW: f64 = 1.5;

/// Score that a slow node gains, and keeps while it is slow.
pub(super) const SLOW: f64 = 3.5;

/// Highest score, which decays to [`LOW`] in 33 s.
const MAX: f64 = 8.0;

/// Time for which a disk or process must stand out before it counts as slow. When a fault hits all nodes, one of them
/// reports it first, and must not be blamed for that.
pub(super) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Longest outage that counts. A node that is away for longer is down, and the controller delays its return anyway.
pub(super) const MAX_OUTAGE: Duration = Duration::from_secs(8);

/// Length from which an outage adds [`LONG_WEIGHT`], because it costs the node its partitions.
const LONG_OUTAGE: Duration = Duration::from_secs(1);
pub(super) const LONG_WEIGHT: f64 = 1.5;

/// Shortest time without an outage after which a link counts as no longer flapping. See [`Returned::calm`].
pub(super) const MIN_CALM: Duration = Duration::from_secs(3);

/// Way in which a node is clearly worse than most voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Slowness {
    /// Its process gets too little CPU time.
    Process,
    /// Its disk is slow.
    Disk,
    /// Its link carries little.
    Bandwidth,
    /// It is away again and again.
    Flapping,
    /// A way that a later release knows.
    #[serde(other)]
    Other,
}

/// Result of one observation of whether a node answers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Presence {
    Present,
    Away {
        /// Whether the other end of the link is known to work.
        is_own_fault: bool,
    },
}

impl Presence {
    /// The controller counts as away once no follower answers, and as back once most followers do. A single voter has no
    /// follower, and is never away.
    pub(super) const fn of_controller(was_away: bool, answering_followers: usize, voters: usize) -> Self {
        let followers = voters.saturating_sub(1);
        let too_few = if was_away { followers / 2 } else { 0 };
        if followers > 0 && answering_followers <= too_few {
            Self::Away { is_own_fault: true }
        } else {
            Self::Present
        }
    }

    /// Another node is at fault if some follower answers meanwhile. A single voter has no follower to compare with.
    pub(super) const fn of_other(answers: bool, answering_followers: usize, voters: usize) -> Self {
        if answers {
            return Self::Present;
        }
        Self::Away {
            is_own_fault: answering_followers > 0 || voters == 1,
        }
    }
}

/// Time in which a node does not answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gap {
    since: Instant,
    /// Time from `since` to the last observation at which the node was away.
    pub(super) length: Duration,
    /// Whether the node was at fault at every observation.
    pub(super) is_own_fault: bool,
}

/// End of a node's last outage.
#[derive(Clone, Copy, Debug)]
pub(super) struct Returned {
    pub(super) at: Instant,
    /// Time for which the link still counts as flapping: twice the pause between its last two outages, within
    /// [`MIN_CALM`] and [`DECAY`].
    pub(super) calm: Duration,
}

/// Score of one node, and the events that it depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    pub(super) score: f64,
    /// Whether the score has reached [`HIGH`], and has not fallen below [`LOW`] since.
    pub(super) is_high: bool,
    /// Whether the node was slow at the last observation.
    was_slow: bool,
    /// Time since which the node stands out.
    stands_out_since: Option<Instant>,
    /// Gap that has not ended yet.
    pub(super) away: Option<Gap>,
    pub(super) returned: Option<Returned>,
    /// End of the last gap, even of one that is too short to count as an outage.
    pub(super) last_gap: Option<Instant>,
}

impl History {
    /// Follows the gaps in the answers of the node. Returns one that has just ended, unless the node was down.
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
                // The distance of the node explains a shorter gap.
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

    /// Excuses the present gap and the recent outages, because the controller's link may have caused them.
    pub(super) fn forget_outages(&mut self, now: Instant) {
        if let Some(gap) = &mut self.away {
            gap.is_own_fault = false;
        }
        let had_recent_outage = self
            .returned
            .take()
            .is_some_and(|returned| now < returned.at + DECAY);
        // A slow node has its score from its own reports, which no link explains.
        if had_recent_outage && !self.was_slow {
            self.score = 0.0;
        }
    }

    /// Adds the `present` slowness to the score once it has lasted, and then returns it.
    pub(super) fn observe_speed(&mut self, now: Instant, present: Option<Slowness>) -> Option<Slowness> {
        self.stands_out_since = present.map(|_| self.stands_out_since.unwrap_or(now));
        // A slow link counts at once, because the node has measured it twice before it reports it.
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

    /// Whether the score is high, and the link has not been calm since its last outage.
    pub(super) fn flaps(&self, now: Instant) -> bool {
        let calm_until = match self.away {
            None => now,
            // The present gap has ended the calm, however long it takes to be counted.
            Some(gap) if gap.length <= MIN_CALM => gap.since,
            // The node is simply down.
            Some(_) => return false,
        };
        self.is_high
            && self
                .returned
                .is_some_and(|returned| calm_until < returned.at + returned.calm)
    }
}
