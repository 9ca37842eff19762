//! [`Ranking`]: finds the nodes that can serve, but perform clearly worse than the others. Does no I/O: the caller
//! passes in the time and the nodes' reports.

mod history;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::NodeId;
use tokio::time::Instant;

pub use self::history::Slowness;
use self::history::{DECAY, Gap, History, MIN_CALM, Presence, Returned, SLOW};
use super::limits::{FASTER, Limits};
use crate::condition::{Condition, STARVED};

/// Time for which the baseline delay stays at its last peak. The baseline is the median delay of the voters, and a node
/// counts as slow if its own delay is far above the baseline.
///
/// When a fault that affects all nodes ends, one node is the last to report its recovery. If the baseline dropped at
/// once, that node would look slower than the others.
const USUAL_MEMORY: Duration = Duration::from_secs(5);

/// When the controller is cut off once, it sees one outage for each follower. Outages that end within this time of each
/// other therefore count as a single outage of the controller.
const SAME_OUTAGE: Duration = Duration::from_secs(1);

/// Number of short gaps that count as one outage of the controller, while most voters have such gaps.
const GAPS_PER_OUTAGE: u32 = 5;

/// The controller's assessment of the speed and reliability of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rank {
    /// Kind of fault that currently makes the node perform worse than the others, if any.
    pub(crate) slowness: Option<Slowness>,
    /// Whether the node should lead only if no other node can.
    ///
    /// The flag stays set for up to 33 s after the node's fault has ended. If the fault was a slow disk, process or
    /// link, the flag stays set for at least 17 s.
    pub(crate) is_avoided: bool,
    /// Whether bulk writers should slow down so that this node can keep up.
    pub(crate) sets_pace: bool,
}

/// Observations of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) answers: bool,
    pub(crate) round_trip: Duration,
    /// The node's report about its own speed, or `None` if it has sent no recent report.
    pub(crate) condition: Option<Condition>,
}

impl Seen {
    /// Minimum time for which this node must fail to answer before that period counts as an outage. The minimum grows
    /// with the round-trip time, because a distant node answers every check late.
    fn shortest_outage(&self, limits: Limits) -> Duration {
        limits.interval() + self.round_trip * 2
    }
}

/// The controller's ranking of the nodes by speed and reliability. It starts empty in each Raft term.
///
/// # Terms
///
/// - A *gap* is a period in which a node does not answer the controller.
/// - An *outage* is a gap that is longer than the interval between two checks, and at most
///   [`MAX_OUTAGE`](history::MAX_OUTAGE).
/// - The *usual* disk sync time is the median of the voters. The highest median of the last [`USUAL_MEMORY`] counts.
///   The usual timer delay is defined in the same way.
/// - A disk or process *stands out* if its delay reaches a fixed threshold, and is [`FASTER`] times the usual delay.
/// - A node is *slow* once it has stood out for [`SLOW_AFTER`](history::SLOW_AFTER), or once it reports a link that
///   is much slower than the links of the others.
/// - A node is *avoided* while its penalty score is high. It then leads only if no other node can.
/// - A node *flaps* if it is avoided, and its outages have not stopped yet.
///
/// # Rule
///
/// Each node has a penalty score, which decays with the time constant [`DECAY`].
///
/// | Event | Effect on the score |
/// |---|---|
/// | an outage ends | adds 1, or [`LONG_WEIGHT`](history::LONG_WEIGHT) after a long outage |
/// | the node becomes slow | adds [`SLOW`] |
/// | the node stays slow | keeps the score at [`SLOW`] or more |
/// | a node that is not avoided reports that it has flapped as the controller | sets the score to [`SLOW`] |
///
/// A node becomes avoided when its score reaches [`HIGH`](history::HIGH). It stays avoided until the score falls below
/// [`LOW`](history::LOW). At most half of the voters are avoided.
///
/// # Blame for an outage
///
/// The controller sees only that answers are missing. The cause may be at either end of the link.
///
/// | Observation | Counts against |
/// |---|---|
/// | a node is silent while some follower answers | that node |
/// | no follower answers | the controller |
/// | most voters have had a gap within [`MIN_CALM`] | the controller, except for nodes that are avoided already |
/// | the controller's link is full, and several followers have had a gap within [`MIN_CALM`] | nobody |
/// | the controller's link is much slower than the others | nobody |
///
/// A link that loses most packets seldom causes an outage, because some answer soon gets through. It causes many short
/// gaps instead, of one follower after the other. So while most voters have such gaps, [`GAPS_PER_OUTAGE`] of them count
/// as one outage of the controller. They do not count while a voter's disk or process is slow enough to explain them.
///
/// # Reasons
///
/// Moving leaders away helps only if another node is better, so every threshold is also relative to the other voters.
/// Moving a leader also interrupts clients, so a single outage is not enough to trigger a move. For the same reason,
/// the hysteresis between [`HIGH`](history::HIGH) and [`LOW`](history::LOW) keeps leaders from moving back and forth.
#[derive(Debug)]
pub(crate) struct Ranking {
    local: NodeId,
    now: Instant,
    nodes: BTreeMap<NodeId, History>,
    usual_sync: RecentWorst,
    usual_late: RecentWorst,
    /// Short gaps of followers that have not been counted as an outage of the controller yet.
    short_gaps: u32,
}

impl Ranking {
    pub(crate) const fn new(local: NodeId, now: Instant) -> Self {
        Self {
            local,
            now,
            nodes: BTreeMap::new(),
            usual_sync: RecentWorst::new(now),
            usual_late: RecentWorst::new(now),
            short_gaps: 0,
        }
    }

    /// Advances the ranking to `now`, and returns the rank of each node in `seen`. `seen` includes the controller
    /// itself.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        limits: Limits,
        voters: &BTreeSet<NodeId>,
        seen: &BTreeMap<NodeId, Seen>,
    ) -> BTreeMap<NodeId, Rank> {
        let passed = now.saturating_duration_since(self.now);
        self.now = now;
        self.nodes.retain(|node, _| seen.contains_key(node));

        // Approximates `exp(-passed / DECAY)`. This is accurate enough, because the time between observations is far
        // shorter than `DECAY`.
        let decay = DECAY.div_duration_f64(DECAY + passed);
        for history in self.nodes.values_mut() {
            history.score *= decay;
        }
        self.observe_outages(limits, voters, seen);
        self.observe_short_gaps(limits, voters, seen);

        let median_sync = median_of_voters(voters, seen, |condition| condition.sync);
        let median_late = median_of_voters(voters, seen, |condition| condition.late);
        let usual = Usual {
            sync: median_sync.map(|median| self.usual_sync.observe(now, median)),
            late: median_late.map(|median| self.usual_late.observe(now, median)),
        };
        let thresholds = Thresholds {
            sync: limits.slow_sync(),
            late: STARVED,
        };

        let mut ranks = BTreeMap::new();
        for (node, seen) in seen {
            let history = self.nodes.entry(*node).or_default();
            let is_in_outage = history
                .away
                .is_some_and(|gap| gap.length >= seen.shortest_outage(limits));
            let slowness_by = |thresholds| slowness(seen.condition?, usual, thresholds);
            let lasting_slowness = history.observe_speed(now, slowness_by(thresholds));
            // The leader throttles large Raft proposals so that every node with `sets_pace` can keep up. A node that is
            // becoming slow would slow down these proposals. So clear `sets_pace` early, once the node reaches half the
            // thresholds for counting as slow.
            let is_nearly_slow = slowness_by(thresholds.halved()).is_some();
            let rank = Rank {
                slowness: lasting_slowness.or(history.flaps(now).then_some(Slowness::Flapping)),
                is_avoided: history.is_high,
                sets_pace: !is_in_outage && !history.is_high && !is_nearly_slow,
            };
            ranks.insert(*node, rank);
        }
        keep_a_majority(&mut ranks, voters);
        ranks
    }

    /// Finds the outages that have just ended. Adds each outage to the penalty score of the node that caused it.
    fn observe_outages(&mut self, limits: Limits, voters: &BTreeSet<NodeId>, seen: &BTreeMap<NodeId, Seen>) {
        let local = self.local;
        let now = self.now;
        let answering_followers = voters
            .iter()
            .filter(|voter| **voter != local && seen.get(voter).is_some_and(|seen| seen.answers))
            .count();
        let own_link = OwnLink::of(seen.get(&local));
        let several_followers_have_gaps = self.followers_with_gap(voters) > 1;
        let is_first_observation = self.nodes.is_empty();

        let mut ended_outages = Vec::new();
        for (node, seen) in seen {
            let is_controller = *node == local;
            let history = self.nodes.entry(*node).or_default();

            // If packets queue on the controller's own link, the controller's heartbeats are delayed. Missing answers
            // then say nothing about the other nodes, so do not count outages against those nodes.
            let is_excused = match own_link {
                OwnLink::Free => false,
                // A saturated link delays the answers of all followers. If only one follower misses answers, that link
                // is not the cause.
                OwnLink::Full => is_controller || several_followers_have_gaps,
                OwnLink::Slow => true,
            };
            if is_excused {
                history.forget_outages(now);
            }

            // A former controller reports `has_flapped` if it has found its own link flapping. Penalise that node based
            // on its report. This controller has not seen those outages itself, because its ranking started empty in
            // this term. The former controller is this node itself if it has won the election that its hand-over began.
            let reports_flapping = seen.condition.is_some_and(|condition| condition.has_flapped);
            let is_from_earlier_term = !is_controller || is_first_observation;
            if reports_flapping && is_from_earlier_term && !history.is_high {
                history.score = SLOW;
                history.returned = Some(Returned {
                    at: now,
                    calm: MIN_CALM,
                });
            }

            let presence = if is_controller {
                Presence::of_controller(history.away.is_some(), answering_followers, voters.len())
            } else {
                Presence::of_other(seen.answers, answering_followers, voters.len())
            };
            if let Some(gap) = history.observe_gap(now, presence, seen.round_trip)
                && gap.is_own_fault
                && gap.length >= seen.shortest_outage(limits)
            {
                ended_outages.push((*node, gap));
            }
        }
        self.blame(voters, ended_outages);
    }

    /// Adds each ended outage to the penalty score of the node that was silent. If the controller is the likely cause,
    /// adds the outage to the controller's score instead.
    fn blame(&mut self, voters: &BTreeSet<NodeId>, ended_outages: Vec<(NodeId, Gap)>) {
        let now = self.now;
        // If most voters have recently failed to answer, assume that the controller's own link is losing their answers.
        // The voters need not have been silent at the same time.
        let most_voters_have_gaps = self.followers_with_gap(voters) > voters.len() / 2;
        for (node, outage) in ended_outages {
            let is_avoided = self.nodes.get(&node).is_some_and(|history| history.is_high);
            let culprit = if most_voters_have_gaps && !is_avoided {
                self.local
            } else {
                node
            };
            if culprit == node {
                self.nodes.entry(node).or_default().add_outage(now, outage);
            } else {
                self.blame_controller(outage);
            }
        }
    }

    /// Adds the outage of a follower to the controller's score.
    fn blame_controller(&mut self, outage: Gap) {
        let history = self.nodes.entry(self.local).or_default();
        // When the controller is cut off once, it sees one outage for each follower. Count these outages as a single
        // outage of the controller.
        let is_counted_already = history
            .returned
            .is_some_and(|returned| self.now < returned.at + SAME_OUTAGE);
        if !is_counted_already {
            history.add_outage(self.now, outage);
        }
    }

    /// Counts the short gaps of followers against the controller, while most voters have such gaps.
    fn observe_short_gaps(
        &mut self,
        limits: Limits,
        voters: &BTreeSet<NodeId>,
        seen: &BTreeMap<NodeId, Seen>,
    ) {
        let now = self.now;
        let followers = voters.iter().filter(|voter| **voter != self.local);
        let recent_ends: Vec<Instant> = followers
            .filter_map(|follower| self.nodes.get(follower)?.last_short_gap)
            .filter(|ended| now < *ended + MIN_CALM)
            .collect();
        let mut conditions = voters.iter().filter_map(|voter| seen.get(voter)?.condition);
        let is_explained = conditions.any(|condition| {
            condition.late >= STARVED / FASTER || condition.sync >= limits.slow_sync() / FASTER
        });
        if is_explained || recent_ends.len() <= voters.len() / 2 {
            self.short_gaps = 0;
            return;
        }
        for _ in recent_ends.iter().filter(|ended| **ended == now) {
            self.short_gaps += 1;
        }
        if self.short_gaps >= GAPS_PER_OUTAGE {
            self.short_gaps = 0;
            self.blame_controller(Gap::beginning(now, true));
        }
    }

    /// Number of other voters that have resumed answering within the last [`MIN_CALM`], after a period of silence.
    fn followers_with_gap(&self, voters: &BTreeSet<NodeId>) -> usize {
        let followers = voters.iter().filter(|voter| **voter != self.local);
        let gap_ends = followers.filter_map(|follower| self.nodes.get(follower)?.last_gap);
        gap_ends.filter(|ended| self.now < *ended + MIN_CALM).count()
    }
}

/// Ensures that at most half of the voters are avoided as leaders. Otherwise too few voters would be left to take over
/// the leaderships.
fn keep_a_majority(ranks: &mut BTreeMap<NodeId, Rank>, voters: &BTreeSet<NodeId>) {
    let avoids_most_voters = |ranks: &BTreeMap<NodeId, Rank>| {
        let avoided = ranks
            .iter()
            .filter(|(node, rank)| rank.is_avoided && voters.contains(node));
        avoided.count() > voters.len() / 2
    };
    // If too many voters are avoided as leaders, first stop avoiding the nodes whose fault has already ended.
    if avoids_most_voters(ranks) {
        for rank in ranks.values_mut() {
            rank.is_avoided &= rank.slowness.is_some();
        }
    }
    // If most voters are still avoided as leaders, most voters have a fault right now. Moving leaders would then not
    // help, so do not avoid any node.
    if avoids_most_voters(ranks) {
        for rank in ranks.values_mut() {
            rank.is_avoided = false;
        }
    }
    debug_assert!(
        !avoids_most_voters(ranks),
        "at most half of the voters are avoided"
    );
}

/// State of the controller's own link.
#[derive(Clone, Copy, Debug)]
enum OwnLink {
    Free,
    /// The link is saturated, but there is no evidence that the other voters have faster links.
    Full,
    /// The link is much slower than the links of most voters.
    Slow,
}

impl OwnLink {
    fn of(controller: Option<&Seen>) -> Self {
        match controller.and_then(|seen| seen.condition?.bandwidth) {
            None => Self::Free,
            Some(link) if link.of_others.is_some() => Self::Slow,
            Some(_) => Self::Full,
        }
    }
}

/// Returns the median of the delays that the voters report: the lowest delay that a majority of all voters does not
/// exceed. Returns `None` unless a majority of the voters has reported.
fn median_of_voters(
    voters: &BTreeSet<NodeId>,
    seen: &BTreeMap<NodeId, Seen>,
    delay_of: fn(Condition) -> Duration,
) -> Option<Duration> {
    let conditions = voters.iter().filter_map(|voter| seen.get(voter)?.condition);
    let mut delays: Vec<Duration> = conditions.map(delay_of).collect();
    delays.sort_unstable();
    delays.get(voters.len() / 2).copied()
}

/// Highest recent value of a delay. The value is kept for [`USUAL_MEMORY`], unless a higher value replaces it.
#[derive(Clone, Copy, Debug)]
struct RecentWorst {
    delay: Duration,
    at: Instant,
}

impl RecentWorst {
    const fn new(now: Instant) -> Self {
        Self {
            delay: Duration::ZERO,
            at: now,
        }
    }

    /// Records the current `delay`, and returns the peak delay. A peak is kept for [`USUAL_MEMORY`], unless a higher
    /// delay replaces it.
    fn observe(&mut self, now: Instant, delay: Duration) -> Duration {
        if delay >= self.delay || now > self.at + USUAL_MEMORY {
            *self = Self { delay, at: now };
        }
        self.delay
    }
}

/// Median disk sync time and median timer delay of the voters. Each node is compared with these medians.
///
/// If too few voters have reported a value, its field is `None`, and that value cannot make a node count as slow.
#[derive(Clone, Copy, Debug)]
struct Usual {
    sync: Option<Duration>,
    late: Option<Duration>,
}

/// Minimum disk sync time and minimum timer delay at which a node can count as slow. Below these thresholds, a node is
/// not slow even if the other nodes are much faster.
#[derive(Clone, Copy, Debug)]
struct Thresholds {
    sync: Duration,
    late: Duration,
}

impl Thresholds {
    fn halved(self) -> Self {
        Self {
            sync: self.sync / 2,
            late: self.late / 2,
        }
    }
}

/// Checks whether a node with this `condition` is currently much slower than most voters. If so, returns whether its
/// process, its disk or its link is the cause.
fn slowness(condition: Condition, usual: Usual, thresholds: Thresholds) -> Option<Slowness> {
    let stands_out = |delay: Duration, usual: Option<Duration>, threshold| {
        delay >= threshold && usual.is_some_and(|usual| delay / FASTER >= usual)
    };
    // Check the process first, because a process that is starved of CPU time also measures its disk and its link as
    // slow.
    if stands_out(condition.late, usual.late, thresholds.late) {
        Some(Slowness::Process)
    } else if stands_out(condition.sync, usual.sync, thresholds.sync) {
        Some(Slowness::Disk)
    } else {
        condition.bandwidth?.of_others.map(|_| Slowness::Bandwidth)
    }
}

#[cfg(test)]
mod tests;
