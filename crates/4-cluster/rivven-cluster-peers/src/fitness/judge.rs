//! [`Judge`]: finds the nodes that cannot serve, by comparing them with the others. Pure: the time and the reports are
//! arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_partition::Start;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::fitness::limits::{FASTER, Limits};

/// Observations of a node about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SelfReport {
    /// Age of the oldest write to the disk in progress.
    pub(crate) writing: Duration,
    /// Highest value of `writing` in the last seconds.
    pub(crate) slowest: Duration,
    /// Time since the start of the latest successful renewal of the lease; `None` if the process has had none.
    pub(crate) renewed: Option<Duration>,
}

/// Conclusion about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// The node has recently renewed its lease, and its disk answers.
    Fit,
    /// Nothing speaks for or against the node, for example just after an election.
    Unknown,
    /// The node may be about to become unfit, or has only just recovered.
    Suspect,
    /// The node has not renewed its lease, while the controller has.
    LeaseLapsed,
    /// A write to its disk does not return, while those of most voters do.
    DiskHung,
}

impl Fitness {
    /// Name in the JSON of health reports, which programs of operators may compare.
    pub(crate) const fn reported_name(self) -> &'static str {
        match self {
            Self::Fit => "Fit",
            Self::Unknown => "Unknown",
            Self::Suspect => "Doubtful",
            Self::LeaseLapsed => "LeaseLapsed",
            Self::DiskHung => "DiskHung",
        }
    }
}

/// Conclusions about the registered processes, including the controller. Empty on other nodes.
pub(crate) type Fitnesses = BTreeMap<Start, Fitness>;

/// Observations of one process.
#[derive(Clone, Copy, Debug)]
struct Observed {
    start: Start,
    /// Time at which the judge learned of the process.
    since: Instant,
    /// Start of its latest renewal.
    renewed: Option<Instant>,
    report: Option<DatedReport>,
}

/// Latest report of a process.
#[derive(Clone, Copy, Debug)]
struct DatedReport {
    /// Time of the request. The report is at least as new.
    asked: Instant,
    report: SelfReport,
}

/// Times of a request for a report, and of its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exchange {
    pub(crate) asked: Instant,
    pub(crate) received: Instant,
}

impl Exchange {
    /// Exchange that has taken no time, as that of the controller with itself.
    const fn instant(now: Instant) -> Self {
        Self {
            asked: now,
            received: now,
        }
    }
}

/// Judge of the controller. Starts empty with each term.
///
/// # Terms
///
/// - The *lapse* of a node is the time since its last renewal of the lease. Only time counts in which the controller has
///   run and has held its own lease.
/// - A lapse is *widespread* if most voters answer, but have a lapse beyond [`Limits::recent`].
/// - A write *stands out* if it has taken [`FASTER`] times as long as the slowest writes of most voters.
///
/// # Rule
///
/// The first row that applies gives the verdict.
///
/// | Observation | Verdict |
/// |---|---|
/// | the write in progress has taken [`Limits::disk`], and stands out | [`Fitness::DiskHung`] |
/// | the lapse has reached [`Limits::renewal`], and is not widespread | [`Fitness::LeaseLapsed`] |
/// | the lapse is beyond [`Limits::recent`] | [`Fitness::Suspect`] |
/// | a recent write has taken half of [`Limits::disk`], and stands out | [`Fitness::Suspect`] |
/// | the report and the renewal are recent | [`Fitness::Fit`] |
/// | anything else | [`Fitness::Unknown`] |
///
/// # Reason
///
/// An unfit node loses its partitions. That helps only if other nodes are better, so a fault that the controller or most
/// voters share makes no node unfit.
#[derive(Debug)]
pub(crate) struct Judge {
    local: NodeId,
    limits: Limits,
    now: Instant,
    voters: BTreeSet<NodeId>,
    /// Time since which the controller has held its own lease. Only this time counts against other nodes.
    steady_since: Instant,
    nodes: BTreeMap<NodeId, Observed>,
}

impl Judge {
    pub(crate) const fn new(local: NodeId, limits: Limits, now: Instant) -> Self {
        Self {
            local,
            limits,
            now,
            voters: BTreeSet::new(),
            steady_since: now,
            nodes: BTreeMap::new(),
        }
    }

    /// Advances to `now`, and takes over the registered processes, the voters, and the controller's `own` report.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        limits: Limits,
        starts: &[Start],
        voters: BTreeSet<NodeId>,
        own: SelfReport,
    ) {
        // No node can renew its lease with a controller that is suspended, or that cannot renew its own.
        let was_suspended = now.saturating_duration_since(self.now) > limits.renewal / 2;
        if was_suspended || own.renewed.is_none_or(|age| age > limits.recent()) {
            self.steady_since = now;
        }
        self.now = now;
        self.limits = limits;
        self.voters = voters;

        // A restarted node is a new process, and inherits no observations.
        let observed = starts.iter().map(|start| {
            let known = self.nodes.get(&start.node).filter(|known| known.start == *start);
            let new = Observed {
                start: *start,
                since: now,
                renewed: None,
                report: None,
            };
            (start.node, known.copied().unwrap_or(new))
        });
        self.nodes = observed.collect();
        self.handle_report(self.local, Exchange::instant(now), own);
    }

    /// Handles the report of `node`.
    pub(crate) fn handle_report(&mut self, node: NodeId, exchange: Exchange, report: SelfReport) {
        let Exchange { asked, received } = exchange;
        let Some(observed) = self.nodes.get_mut(&node) else {
            return;
        };
        let renewed = report.renewed.and_then(|age| received.checked_sub(age));
        observed.renewed = observed.renewed.max(renewed);
        // Requests overlap, so an answer may arrive after that to a later request.
        if observed.report.is_none_or(|latest| latest.asked <= asked) {
            observed.report = Some(DatedReport { asked, report });
        }
    }

    /// Whether a request to `node` can be left out: it has answered the last one, and had nothing to report.
    pub(crate) fn can_wait(&self, node: NodeId) -> bool {
        let age = |at| self.now.saturating_duration_since(at);
        let interval = self.limits.interval();
        self.nodes.get(&node).is_some_and(|observed| {
            let is_calm =
                |DatedReport { asked, report }| age(asked) < interval * 3 / 2 && report.slowest < interval;
            observed.report.is_some_and(is_calm)
                && observed
                    .renewed
                    .is_some_and(|at| age(at) <= self.limits.recent() / 2)
        })
    }

    /// Conclusions about all processes.
    pub(crate) fn verdicts(&self) -> Fitnesses {
        let usual = self.usual_latency();
        let is_widespread = self.is_lapse_widespread();
        let verdict = |observed: &Observed| {
            let report = self.recent_report(observed);
            let stands_out =
                |latency, limit| latency >= limit && usual.is_some_and(|usual| latency / FASTER >= usual);
            let lapse = self.lapse(observed);
            if report.is_some_and(|report| stands_out(report.writing, self.limits.disk)) {
                Fitness::DiskHung
            } else if lapse >= self.limits.renewal && !is_widespread {
                Fitness::LeaseLapsed
            } else if lapse > self.limits.recent()
                || report.is_some_and(|report| stands_out(report.slowest, self.limits.disk / 2))
            {
                Fitness::Suspect
            } else if report.is_some() && observed.renewed.is_some_and(|at| self.is_recent(at)) {
                Fitness::Fit
            } else {
                Fitness::Unknown
            }
        };
        let nodes = self.nodes.values();
        nodes
            .map(|observed| (observed.start, verdict(observed)))
            .collect()
    }

    /// Nodes that cannot renew their leases, but might with another controller. Unless most voters share the fault, a
    /// node first gets twice the limit to recover.
    ///
    /// A node that answers and `is_behind` on the log is left out: it needs time, and a new leader would send it the
    /// entries in flight again.
    pub(crate) fn cut_off(&self, is_behind: impl Fn(NodeId) -> bool) -> impl Iterator<Item = NodeId> {
        let limit = if self.is_lapse_widespread() {
            self.limits.renewal
        } else {
            self.limits.renewal * 2
        };
        let lapsed = self
            .nodes
            .iter()
            .filter(move |(_, observed)| self.lapse(observed) >= limit);
        lapsed
            .filter(move |(node, observed)| !is_behind(**node) || self.recent_report(observed).is_none())
            .map(|(node, _)| *node)
    }

    /// Other voters that answer and whose disks are fast, those with the latest renewal first.
    pub(crate) fn successors(&self) -> Vec<NodeId> {
        let able = self.voter_reports().filter(|(observed, report)| {
            observed.start.node != self.local && report.slowest < self.limits.disk / 2
        });
        let mut able: Vec<&Observed> = able.map(|(observed, _)| observed).collect();
        able.sort_by_key(|observed| std::cmp::Reverse(observed.renewed));
        able.iter().map(|observed| observed.start.node).collect()
    }

    /// Time for which a node has failed to renew its lease while the controller did not.
    fn lapse(&self, observed: &Observed) -> Duration {
        let since = self.steady_since.max(observed.since);
        self.now
            .saturating_duration_since(observed.renewed.map_or(since, |at| at.max(since)))
    }

    /// Whether most voters answer, but cannot renew their leases. The fault is then probably that of the controller.
    fn is_lapse_widespread(&self) -> bool {
        let lapsed = self
            .voter_reports()
            .filter(|(observed, _)| self.lapse(observed) > self.limits.recent());
        lapsed.count() > self.voters.len() / 2
    }

    /// Latency that the disks of most voters keep; `None` if too few of them answer.
    fn usual_latency(&self) -> Option<Duration> {
        let mut latencies: Vec<Duration> = self.voter_reports().map(|(_, report)| report.slowest).collect();
        latencies.sort_unstable();
        latencies.get(self.voters.len() / 2).copied()
    }

    fn voter_reports(&self) -> impl Iterator<Item = (&Observed, SelfReport)> {
        let voters = self.voters.iter().filter_map(|voter| self.nodes.get(voter));
        voters.filter_map(|observed| Some((observed, self.recent_report(observed)?)))
    }

    /// Latest report, unless it is so old that a fault of all nodes may have begun since.
    fn recent_report(&self, observed: &Observed) -> Option<SelfReport> {
        let DatedReport { asked, report } = observed.report?;
        self.is_recent(asked).then_some(report)
    }

    fn is_recent(&self, at: Instant) -> bool {
        self.now.saturating_duration_since(at) <= self.limits.recent()
    }
}

#[cfg(test)]
mod tests;
