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

/// Time for which the highest median delay of the voters is remembered. When a fault that affects all nodes ends, one
/// node is the last to report its recovery. Without this memory, that node would look slower than the others.
const USUAL_MEMORY: Duration = Duration::from_secs(5);

/// If outages of several followers end within this time and are blamed on the controller, they count as a single outage
/// of the controller.
const SAME_OUTAGE: Duration = Duration::from_secs(1);

/// The controller's assessment of the speed and reliability of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rank {
    /// Respect in which the node currently performs worse than the others, if any.
    pub(crate) slowness: Option<Slowness>,
    /// Whether leaderships should be kept away from the node. The flag stays set for up to 33 s after the fault has
    /// ended. If the node was slow, it stays set for at least 17 s.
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
    /// Minimum time without answers that counts as an outage of this node. The time grows with the round trip, because
    /// a distant node answers every check late.
    fn shortest_outage(&self, limits: Limits) -> Duration {
        limits.interval() + self.round_trip * 2
    }
}

/// The controller's ranking of the nodes by speed and reliability. It starts empty in each Raft term.
///
/// # Terms
///
/// - A *gap* is a time in which a node does not answer the controller.
/// - An *outage* is a gap that is longer than one check, and at most [`MAX_OUTAGE`](history::MAX_OUTAGE).
/// - The *usual* sync time and wake-up delay are the medians of the voters, at their worst within [`USUAL_MEMORY`].
/// - A disk or process *stands out* if its delay reaches a fixed threshold, and is [`FASTER`] times the usual one.
/// - A node is *slow* once it has stood out for [`SLOW_AFTER`](history::SLOW_AFTER), or once it reports a link that
///   is much slower than the links of the others.
/// - A node is *avoided* while its score is high. It then leads nothing that another node can lead.
/// - A node *flaps* if it is avoided, and its outages have not stopped yet.
///
/// # Rule
///
/// Each node has a score, which decays with the time constant [`DECAY`].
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
/// | the controller's link is full | nobody, except for a single follower that is known to flap |
/// | the controller's link is much slower than the others | nobody |
///
/// # Reasons
///
/// Moving leaders away helps only if another node is better, so every threshold is also relative to the other voters.
/// A move also interrupts clients, so a single outage moves no leader. For the same reason, the gap between
/// [`HIGH`](history::HIGH) and [`LOW`](history::LOW) keeps leaders from moving back and forth.
#[derive(Debug)]
pub(crate) struct Ranking {
    local: NodeId,
    now: Instant,
    nodes: BTreeMap<NodeId, History>,
    usual_sync: RecentWorst,
    usual_late: RecentWorst,
}

impl Ranking {
    pub(crate) const fn new(local: NodeId, now: Instant) -> Self {
        Self {
            local,
            now,
            nodes: BTreeMap::new(),
            usual_sync: RecentWorst::new(now),
            usual_late: RecentWorst::new(now),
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
            // Bulk writers that wait for a node are slowed to its speed. So they stop waiting for the node early, at
            // half the thresholds at which it counts as slow.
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

    /// Adds each outage that has ended to the score of the node that has caused it.
    fn observe_outages(&mut self, limits: Limits, voters: &BTreeSet<NodeId>, seen: &BTreeMap<NodeId, Seen>) {
        let local = self.local;
        let now = self.now;
        let answering_followers = voters
            .iter()
            .filter(|voter| **voter != local && seen.get(voter).is_some_and(|seen| seen.answers))
            .count();
        let own_link = OwnLink::of(seen.get(&local));
        let at_most_one_follower_has_gap = self.followers_with_gap(voters) <= 1;

        let mut ended_outages = Vec::new();
        for (node, seen) in seen {
            let is_controller = *node == local;
            let history = self.nodes.entry(*node).or_default();

            // A queue on the controller's own link delays its heartbeats. Missing answers then say nothing about the
            // other nodes, so their outages are excused.
            let is_excused = match own_link {
                OwnLink::Free => false,
                // Keep counting the outages of a follower that is known to flap, as long as the other followers answer
                // in time. A queue on the controller's link would delay their answers too.
                OwnLink::Full => !(at_most_one_follower_has_gap && !is_controller && history.flaps(now)),
                OwnLink::Slow => true,
            };
            if is_excused {
                history.forget_outages(now);
            }

            // A new controller starts with an empty ranking. If the previous controller handed over because its own
            // link was flapping, only that node knows of those outages, so take them from its report.
            let reports_flapping = seen.condition.is_some_and(|condition| condition.has_flapped);
            if !is_controller && !history.is_high && reports_flapping {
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

    /// Adds each outage to a score: that of the node which was silent, or that of the controller if it is the likely
    /// cause.
    fn blame(&mut self, voters: &BTreeSet<NodeId>, ended_outages: Vec<(NodeId, Gap)>) {
        let now = self.now;
        // If most voters have recently been silent, even at different times, the controller's own link is losing their
        // answers.
        let most_voters_have_gaps = self.followers_with_gap(voters) > voters.len() / 2;
        for (node, outage) in ended_outages {
            let is_avoided = self.nodes.get(&node).is_some_and(|history| history.is_high);
            let culprit = if most_voters_have_gaps && !is_avoided {
                self.local
            } else {
                node
            };
            let history = self.nodes.entry(culprit).or_default();
            // One outage of the controller shows as an outage of each follower, and must count only once.
            let is_counted_already = culprit != node
                && history
                    .returned
                    .is_some_and(|returned| now < returned.at + SAME_OUTAGE);
            if !is_counted_already {
                history.add_outage(now, outage);
            }
        }
    }

    /// Number of the other voters for which a period without answers has ended within the last [`MIN_CALM`].
    fn followers_with_gap(&self, voters: &BTreeSet<NodeId>) -> usize {
        let followers = voters.iter().filter(|voter| **voter != self.local);
        let gap_ends = followers.filter_map(|follower| self.nodes.get(follower)?.last_gap);
        gap_ends.filter(|ended| self.now < *ended + MIN_CALM).count()
    }
}

/// Ensures that at most half of the voters are avoided as leaders. If more were avoided, the remaining voters could not
/// take over their work.
fn keep_a_majority(ranks: &mut BTreeMap<NodeId, Rank>, voters: &BTreeSet<NodeId>) {
    let avoids_most_voters = |ranks: &BTreeMap<NodeId, Rank>| {
        let avoided = ranks
            .iter()
            .filter(|(node, rank)| rank.is_avoided && voters.contains(node));
        avoided.count() > voters.len() / 2
    };
    // First stop avoiding the nodes whose fault has already ended.
    if avoids_most_voters(ranks) {
        for rank in ranks.values_mut() {
            rank.is_avoided &= rank.slowness.is_some();
        }
    }
    // If most voters still have a fault, no voter is worse than the others, so avoid no node.
    if avoids_most_voters(ranks) {
        for rank in ranks.values_mut() {
            rank.is_avoided = false;
        }
    }
}

/// State of the controller's own link.
#[derive(Clone, Copy, Debug)]
enum OwnLink {
    Free,
    /// The link is full, and the links of the other voters are not known to be faster.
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

/// Median of a delay that the voters report: a majority of the voters stays at or below it. Returns `None` if too few
/// voters have reported.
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

    /// Records the current `delay`, and returns the highest recent delay.
    fn observe(&mut self, now: Instant, delay: Duration) -> Duration {
        if delay >= self.delay || now > self.at + USUAL_MEMORY {
            *self = Self { delay, at: now };
        }
        self.delay
    }
}

/// Median sync time and wake-up delay of the voters, against which each node is compared. A field is `None` if too few
/// voters have reported. No node counts as slow by that delay then.
#[derive(Clone, Copy, Debug)]
struct Usual {
    sync: Option<Duration>,
    late: Option<Duration>,
}

/// Sync time and wake-up delay below which a node never counts as slow, however fast the other nodes are.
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

/// Returns the respect in which a node with this `condition` is currently much slower than most voters, if any.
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
