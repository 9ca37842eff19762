//! [`Ranking`]: finds the nodes that serve, but clearly worse than the others. Pure: the time and the reports are
//! arguments.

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

/// Time for which the worst usual delay is remembered. When a fault of all nodes ends, one of them reports that last, and
/// must not be blamed for it.
const USUAL_MEMORY: Duration = Duration::from_secs(5);

/// Time within which the outages of several followers count as one of the controller.
const SAME_OUTAGE: Duration = Duration::from_secs(1);

/// Conclusion about one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rank {
    /// Present fault.
    pub(crate) slowness: Option<Slowness>,
    /// Whether the node should lead nothing. That outlasts the fault by 17 to 33 s.
    pub(crate) is_avoided: bool,
    /// Whether bulk writers should wait for the node.
    pub(crate) sets_pace: bool,
}

/// Observations of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) answers: bool,
    pub(crate) round_trip: Duration,
    /// Report of the node about its own speed, unless that is old.
    pub(crate) condition: Option<Condition>,
}

impl Seen {
    /// Shortest gap in its answers that counts as an outage. A distant node answers every check late.
    fn shortest_outage(&self, limits: Limits) -> Duration {
        limits.interval() + self.round_trip * 2
    }
}

/// Ranking of the controller. Starts empty with each term.
///
/// # Terms
///
/// - A *gap* is a time in which a node does not answer the controller.
/// - An *outage* is a gap that is longer than one check, and at most [`MAX_OUTAGE`](history::MAX_OUTAGE).
/// - The *usual* sync time and wake-up delay are the medians of the voters, at their worst within [`USUAL_MEMORY`].
/// - A disk or process *stands out* if its delay reaches a fixed threshold, and is [`FASTER`] times the usual one.
/// - A node is *slow* once it has stood out for [`SLOW_AFTER`](history::SLOW_AFTER), or once it reports a link that is much slower than the
///   others.
/// - A node *flaps* if it is avoided, and its outages have not stopped yet.
///
/// # Rule
///
/// Each node has a score, which decays with the time constant [`DECAY`].
///
/// | Event | Effect on the score |
/// |---|---|
/// | an outage ends | adds 1, or [`LONG_WEIGHT`](history::LONG_WEIGHT) after a long one |
/// | the node becomes slow | adds [`SLOW`] |
/// | the node stays slow | keeps it at [`SLOW`] or more |
/// | the node reports that it has flapped as the controller | sets it to [`SLOW`], unless the node is avoided already |
///
/// A node is avoided from a score of [`HIGH`](history::HIGH) until the score falls below [`LOW`](history::LOW). An avoided node leads nothing that
/// another node can lead. At most a minority of the voters is avoided.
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
/// The move itself interrupts clients, so a single outage moves nothing, and the distance between [`HIGH`](history::HIGH) and [`LOW`](history::LOW)
/// keeps leaders from moving back and forth.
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

    /// Advances to `now`, and returns the ranks of the nodes in `seen`, which includes the controller.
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

        // Approximates `exp(-passed / DECAY)`, since observations follow each other far more quickly than `DECAY`.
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
            // Bulk writers that wait for a node run at its speed, so they stop waiting well before it counts as slow.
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

            // A queue on the controller's link delays its heartbeats, which says nothing about their receivers.
            let is_excused = match own_link {
                OwnLink::Free => false,
                // Keep counting a flapping follower's outages while the others answer in time, since a queue would
                // delay them too.
                OwnLink::Full => !(at_most_one_follower_has_gap && !is_controller && history.flaps(now)),
                OwnLink::Slow => true,
            };
            if is_excused {
                history.forget_outages(now);
            }

            // A ranking starts empty, so only the previous controller knows of the outages that made it hand over.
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

    /// Adds each outage to the score of its node, or to that of the controller.
    fn blame(&mut self, voters: &BTreeSet<NodeId>, ended_outages: Vec<(NodeId, Gap)>) {
        let now = self.now;
        // If most voters have just had a gap, each at its own time, it is the controller that loses their answers.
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

    /// Number of the other voters that have had a gap within [`MIN_CALM`].
    fn followers_with_gap(&self, voters: &BTreeSet<NodeId>) -> usize {
        let followers = voters.iter().filter(|voter| **voter != self.local);
        let gap_ends = followers.filter_map(|follower| self.nodes.get(follower)?.last_gap);
        gap_ends.filter(|ended| self.now < *ended + MIN_CALM).count()
    }
}

/// Avoids at most a minority of the voters, since the rest could not take over the work of more.
fn keep_a_majority(ranks: &mut BTreeMap<NodeId, Rank>, voters: &BTreeSet<NodeId>) {
    let avoids_most_voters = |ranks: &BTreeMap<NodeId, Rank>| {
        let avoided = ranks
            .iter()
            .filter(|(node, rank)| rank.is_avoided && voters.contains(node));
        avoided.count() > voters.len() / 2
    };
    // First release the nodes whose fault has ended.
    if avoids_most_voters(ranks) {
        for rank in ranks.values_mut() {
            rank.is_avoided &= rank.slowness.is_some();
        }
    }
    // Most voters have a fault at present, so none of them is worse than the others.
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
    /// The link is much slower than those of most voters.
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

/// Delay that most voters keep, by their reports. `None` if too few of them have reported.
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

/// Highest value of a delay, which is kept for [`USUAL_MEMORY`].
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

    /// Adds the present `delay`, and returns the worst recent one.
    fn observe(&mut self, now: Instant, delay: Duration) -> Duration {
        if delay >= self.delay || now > self.at + USUAL_MEMORY {
            *self = Self { delay, at: now };
        }
        self.delay
    }
}

/// Sync time and wake-up delay of most voters. `None` if too few have reported, and then no node stands out.
#[derive(Clone, Copy, Debug)]
struct Usual {
    sync: Option<Duration>,
    late: Option<Duration>,
}

/// Sync time and wake-up delay below which a node never stands out, however fast the others are.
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

/// Way in which a node with this `condition` stands out at the moment.
fn slowness(condition: Condition, usual: Usual, thresholds: Thresholds) -> Option<Slowness> {
    let stands_out = |delay: Duration, usual: Option<Duration>, threshold| {
        delay >= threshold && usual.is_some_and(|usual| delay / FASTER >= usual)
    };
    // The process comes first, because a starved process finds its disk and its link slow too.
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
