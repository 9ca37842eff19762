//! [`Ranking`]: finds the nodes that serve, but clearly worse than the others. Pure: the time and the reports are
//! arguments.
//!
//! Each node has a score that decays. A short outage adds to it, and so does a slow disk, process or link. A node with a
//! high score leads nothing that another node can lead.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::limits::{FASTER, Limits};
use crate::condition::{Condition, STARVED};

/// Time in which a score decays to 37 %.
const DECAY: Duration = Duration::from_secs(20);

/// Score from which a node is avoided. An outage adds 1, so four within 12 s reach it.
const HIGH: f64 = 3.0;

/// Score below which it is no longer avoided.
const LOW: f64 = 1.5;

/// Score that a slow node gains, and keeps while it is slow.
const SLOW: f64 = 3.5;

/// Highest score, which decays to [`LOW`] in 33 s.
const MAX: f64 = 8.0;

/// Time for which a disk or process must stand out. A fault of all nodes is not noticed by all at the same moment.
const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Time for which the worst usual delay counts. Nor do all nodes notice the end of such a fault at the same moment.
const USUAL_MEMORY: Duration = Duration::from_secs(5);

/// Longest outage that counts. A node that is away for longer is down, which has a hold of its own.
const MAX_OUTAGE: Duration = Duration::from_secs(8);

/// Length from which an outage adds [`LONG_WEIGHT`], because it costs the node its partitions.
const LONG_OUTAGE: Duration = Duration::from_secs(1);
const LONG_WEIGHT: f64 = 1.5;

/// Time within which the outages of several followers count as one of the controller.
const SAME_OUTAGE: Duration = Duration::from_secs(1);

/// Shortest time without an outage after which a link has stopped flapping; otherwise twice the last such time.
const MIN_CALM: Duration = Duration::from_secs(3);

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

/// Conclusion about one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rank {
    /// Present fault.
    pub(crate) slowness: Option<Slowness>,
    /// Whether it should lead nothing. That outlasts the fault by 17 to 33 s.
    pub(crate) is_avoided: bool,
    /// Whether bulk writers should wait for it.
    pub(crate) sets_pace: bool,
}

/// Observations of one node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Seen {
    pub(crate) answers: bool,
    pub(crate) round_trip: Duration,
    /// Its recent report.
    pub(crate) condition: Option<Condition>,
}

impl Seen {
    /// Shortest gap in its answers that counts as an outage. A distant node answers every check late.
    fn shortest_outage(&self, limits: Limits) -> Duration {
        limits.interval() + self.round_trip * 2
    }
}

/// Time in which a node does not answer.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Instant,
    /// Time up to its last observation.
    length: Duration,
    /// Whether other voters have answered throughout.
    is_own: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct History {
    score: f64,
    is_high: bool,
    was_slow: bool,
    /// Time since which its disk or process stands out.
    stands_out: Option<Instant>,
    away: Option<Outage>,
    /// End of the last outage, and the time after it for which the link counts as flapping.
    returned: Option<(Instant, Duration)>,
    /// End of the last gap in its answers, even of one that is too short to count as an outage.
    last_gap: Option<Instant>,
}

/// Ranking of the controller. Starts empty with each term.
#[derive(Debug)]
pub(crate) struct Ranking {
    local: NodeId,
    now: Instant,
    nodes: BTreeMap<NodeId, History>,
    /// Worst recent sync and delay that most voters kept, with their times.
    usual: [(Duration, Instant); 2],
}

impl Ranking {
    pub(crate) const fn new(local: NodeId, now: Instant) -> Self {
        let nodes = BTreeMap::new();
        let usual = [(Duration::ZERO, now); 2];
        Self {
            local,
            now,
            nodes,
            usual,
        }
    }

    /// Advances to `now`, and returns the ranks of the nodes in `seen`, which includes the controller.
    pub(crate) fn observe(
        &mut self,
        (now, limits): (Instant, Limits),
        voters: &BTreeSet<NodeId>,
        seen: &BTreeMap<NodeId, Seen>,
    ) -> BTreeMap<NodeId, Rank> {
        let passed = now.saturating_duration_since(std::mem::replace(&mut self.now, now));
        let decay = DECAY.div_duration_f64(DECAY + passed);
        self.nodes.retain(|node, _| seen.contains_key(node));
        let of_voters = || voters.iter().filter_map(|voter| Some((*voter, seen.get(voter)?)));
        let usual = |field: fn(Condition) -> Duration, worst: &mut (Duration, Instant)| {
            let mut values: Vec<_> = of_voters()
                .filter_map(|(_, seen)| seen.condition.map(field))
                .collect();
            values.sort_unstable();
            let value = *values.get(voters.len() / 2)?;
            if value >= worst.0 || now > worst.1 + USUAL_MEMORY {
                *worst = (value, now);
            }
            Some(worst.0)
        };
        let [sync, late] = &mut self.usual;
        let usual = (usual(|known| known.sync, sync), usual(|known| known.late, late));
        self.nodes.values_mut().for_each(|history| history.score *= decay);
        self.observe_outages(limits, voters, seen);
        let mut ranks = BTreeMap::new();
        for (node, seen) in seen {
            let history = self.nodes.entry(*node).or_default();
            let is_out = history
                .away
                .is_some_and(|outage| outage.length >= seen.shortest_outage(limits));
            let slow = |share| {
                slowness(
                    seen.condition?,
                    usual,
                    (limits.slow_sync() / share, STARVED / share),
                )
            };
            let slowness = history.observe_speed(now, slow(1));
            let rank = Rank {
                slowness: slowness.or(history.flaps(now).then_some(Slowness::Flapping)),
                is_avoided: history.is_high,
                sets_pace: !is_out && !history.is_high && slow(2).is_none(),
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
        let minority = voters.len() / 2;
        let followers = || voters.iter().filter(|voter| **voter != local);
        let answering = followers().filter(|voter| seen.get(voter).is_some_and(|seen| seen.answers));
        let answering = answering.count();
        // A full link of the controller delays its heartbeats, which says nothing about their receivers.
        let link = seen.get(&local).and_then(|own| own.condition?.bandwidth);
        let is_single = self.count_with_gap(followers()) <= 1;
        let mut ended = Vec::new();
        for (node, seen) in seen {
            let history = self.nodes.entry(*node).or_default();
            // Only a thin one explains a follower that is known to flap, while the others answer in time.
            let is_known = is_single && *node != local && history.flaps(now);
            if link.is_some_and(|link| link.of_others.is_some() || !is_known) {
                history.forget_outages(now);
            }
            // If no voter answers, the controller is the one that is away. It is back once most of them do.
            let (is_away, is_own) = match *node == local {
                true => (answering <= history.away.map_or(0, |_| minority), true),
                false => (!seen.answers, answering > 0 || voters.len() == 1),
            };
            if *node != local && !history.is_high && seen.condition.is_some_and(|own| own.has_flapped) {
                (history.score, history.returned) = (SLOW, Some((now, MIN_CALM)));
            }
            let gap = history.observe_gap(now, (is_away, is_own), seen.round_trip);
            let outage = gap.filter(|gap| gap.is_own && gap.length >= seen.shortest_outage(limits));
            ended.extend(outage.map(|outage| (*node, outage)));
        }
        // If most voters have just had a gap, each at its own time, the controller loses their answers.
        let is_shared = self.count_with_gap(followers()) > minority;
        for (node, outage) in ended {
            let is_known = self.nodes.get(&node).is_some_and(|history| history.is_high);
            let cause = if is_shared && !is_known { local } else { node };
            let history = self.nodes.entry(cause).or_default();
            if cause == node || history.returned.is_none_or(|(at, _)| now >= at + SAME_OUTAGE) {
                history.add_outage(now, outage);
            }
        }
    }

    /// Number of `nodes` whose answers have recently had a gap.
    fn count_with_gap<'a>(&self, nodes: impl Iterator<Item = &'a NodeId>) -> usize {
        let gaps = nodes.filter_map(|node| self.nodes.get(node)?.last_gap);
        gaps.filter(|at| self.now < *at + MIN_CALM).count()
    }
}

/// Avoids at most a minority of the voters, since there is no better place for the work of more. Present faults count
/// before past ones.
fn keep_a_majority(ranks: &mut BTreeMap<NodeId, Rank>, voters: &BTreeSet<NodeId>) {
    for spares_present in [false, true] {
        let avoided = ranks
            .iter()
            .filter(|(node, rank)| rank.is_avoided && voters.contains(node));
        if avoided.count() > voters.len() / 2 {
            for rank in ranks.values_mut() {
                rank.is_avoided &= rank.slowness.is_some() && !spares_present;
            }
        }
    }
}

impl History {
    /// Follows the gaps in the answers of the node. Returns one that has just ended, unless the node was down.
    fn observe_gap(
        &mut self,
        now: Instant,
        (is_away, is_own): (bool, bool),
        round_trip: Duration,
    ) -> Option<Outage> {
        if is_away {
            let length = Duration::ZERO;
            let outage = self.away.get_or_insert(Outage {
                since: now,
                length,
                is_own,
            });
            (outage.length, outage.is_own) = (now - outage.since, outage.is_own && is_own);
            return None;
        }
        let gap = self
            .away
            .take()
            .filter(|gap| (round_trip * 2..=MAX_OUTAGE).contains(&gap.length))?;
        self.last_gap = Some(now);
        Some(gap)
    }

    fn add_outage(&mut self, now: Instant, outage: Outage) {
        let calm = self
            .returned
            .map_or(Duration::ZERO, |(ended, _)| outage.since - ended);
        self.returned = Some((now, (calm * 2).clamp(MIN_CALM, DECAY)));
        self.score += if outage.length >= LONG_OUTAGE {
            LONG_WEIGHT
        } else {
            1.0
        };
    }

    /// Forgets the outages if they are recent, and so may have had the same cause as the present ones.
    fn forget_outages(&mut self, now: Instant) {
        self.away.iter_mut().for_each(|outage| outage.is_own = false);
        if self.returned.take().is_some_and(|(ended, _)| now < ended + DECAY) && !self.was_slow {
            self.score = 0.0;
        }
    }

    /// Adds the `present` slowness to the score once it has lasted, and then returns it.
    fn observe_speed(&mut self, now: Instant, present: Option<Slowness>) -> Option<Slowness> {
        self.stands_out = present.map(|_| self.stands_out.unwrap_or(now));
        // A node has measured its link twice before it reports it.
        let is_slow = present == Some(Slowness::Bandwidth)
            || self.stands_out.is_some_and(|since| now >= since + SLOW_AFTER);
        match (std::mem::replace(&mut self.was_slow, is_slow), is_slow) {
            (false, true) => self.score += SLOW,
            (true, true) => self.score = self.score.max(SLOW),
            (_, false) => {}
        }
        self.score = self.score.min(MAX);
        self.is_high = self.score >= if self.is_high { LOW } else { HIGH };
        present.filter(|_| is_slow)
    }

    fn flaps(&self, now: Instant) -> bool {
        // An outage that goes on counts from its start, until the node is simply down.
        let short = self.away.filter(|outage| outage.length <= MIN_CALM);
        let at = short.map_or(now, |outage| outage.since);
        self.is_high
            && short.is_some() == self.away.is_some()
            && self.returned.is_some_and(|(ended, calm)| at < ended + calm)
    }
}

/// Part of `condition` that is beyond its limit, and much worse than the `usual` sync and delay of the voters.
fn slowness(
    condition: Condition,
    usual: (Option<Duration>, Option<Duration>),
    limits: (Duration, Duration),
) -> Option<Slowness> {
    let stands_out = |value: Duration, usual: Option<Duration>, limit| {
        value >= limit && usual.is_some_and(|usual| value / FASTER >= usual)
    };
    // A starved process finds its disk and its link slow too.
    if stands_out(condition.late, usual.1, limits.1) {
        Some(Slowness::Process)
    } else if stands_out(condition.sync, usual.0, limits.0) {
        Some(Slowness::Disk)
    } else {
        condition.bandwidth?.of_others.map(|_| Slowness::Bandwidth)
    }
}

#[cfg(test)]
mod tests;
