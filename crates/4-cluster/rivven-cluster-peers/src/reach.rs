//! [`FailureDetector`]: finds nodes that no longer answer. Pure: the time and the answers are arguments.

pub(crate) mod probe;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use rivven_cluster_runtime::members::MAX_CALLING_MEMBERS;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Maximum number of concurrent checks; further nodes wait until one ends.
const MAX_CHECKS: usize = 64;

/// Number of silent nodes from which they are a *crowd*. A cluster in which all members call each other never has one.
const CROWD: usize = MAX_CALLING_MEMBERS;

/// Number of calls that a probe makes before it gives up on a silent host. Even a bad link rarely loses so many packets
/// in a row.
pub(crate) const PINGS: u32 = 6;

/// Interval of further checks of a lost node, which may return.
const RECHECK: Duration = Duration::from_secs(1);

/// Shortest time between a refused packet and the conclusion that the process has ended. A live process answers the call
/// within this time, even if a refusal for its port has arrived.
const MIN_REFUSED_TIMEOUT: Duration = Duration::from_millis(50);

/// Shortest time for a node to answer if its host is silent too: enough for lost packets to be repeated, however short
/// the election timeout is.
const MIN_SILENT_TIMEOUT: Duration = Duration::from_millis(150);

/// Times of a check, derived from the Raft timing: a node that is silent for so long that it would lose the lead of
/// Raft also loses its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// Time without an answered heartbeat after which a node is checked.
    pub(crate) silence: Duration,
    /// Time for a node to answer before other voters are asked to check it.
    pub(crate) head_start: Duration,
    /// Time for a node to answer after its host has refused a packet.
    pub(crate) refused_timeout: Duration,
    /// Time for a node to answer if its host is silent too.
    pub(crate) silent_timeout: Duration,
    /// Shorter `silent_timeout` for the previous Raft leader, whose silence has already caused an election.
    pub(crate) predecessor_timeout: Duration,
}

impl Timing {
    /// Derives the times from the heartbeat interval and the election timeout.
    pub(crate) fn new(heartbeat: Duration, election_timeout_ms: &Range<u64>) -> Self {
        let timeout_of = |ms| Duration::from_millis(ms).max(MIN_SILENT_TIMEOUT);
        Self {
            silence: heartbeat * 2,
            head_start: heartbeat / 2,
            refused_timeout: heartbeat.max(MIN_REFUSED_TIMEOUT),
            silent_timeout: timeout_of(election_timeout_ms.end),
            predecessor_timeout: timeout_of(election_timeout_ms.start),
        }
    }
}

/// Result of contacting a node from one other node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProbeResult {
    /// The node answers.
    Answered,
    /// The node does not answer, and its host refuses packets: the process has ended.
    Refused,
    /// Neither the node nor its host answers.
    Silent,
}

/// Result of a check by this node and the other voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Finding {
    /// The node answers this node.
    Answers,
    /// The node does not answer this node, but another voter reaches it, or too few voters have checked it.
    Unreachable,
    /// Most voters cannot reach the node, and none can.
    Lost,
}

/// Results of one check, until it is decided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tally {
    /// Number of voters, including this node, that must fail to reach the node.
    needed: usize,
    /// Number of other voters that failed to reach it.
    failed: usize,
    /// Result of this node's own call.
    own: Option<ProbeResult>,
    /// Whether the node has answered another voter.
    is_reached: bool,
    /// Whether the node's host has refused the packets of any voter.
    is_refused: bool,
}

impl Tally {
    /// Starts a check by this node, one of `voters`.
    ///
    /// At least two nodes must agree, since a single one may have a bad connection.
    pub(crate) fn new(voters: usize) -> Self {
        Self {
            needed: (voters / 2 + 1).max(2),
            failed: 0,
            own: None,
            is_reached: false,
            is_refused: false,
        }
    }

    /// Adds the result of this node's own call.
    pub(crate) fn add_own(&mut self, result: ProbeResult) -> Option<Finding> {
        debug_assert!(self.own.is_none(), "a check has only one call of this node");
        self.own = Some(result);
        self.is_refused |= result == ProbeResult::Refused;
        self.decide()
    }

    /// Adds the result of another voter.
    pub(crate) fn add(&mut self, result: ProbeResult) -> Option<Finding> {
        self.failed += usize::from(result != ProbeResult::Answered);
        self.is_reached |= result == ProbeResult::Answered;
        self.is_refused |= result == ProbeResult::Refused;
        self.decide()
    }

    /// Finding, once further results cannot change it.
    ///
    /// If the host refuses packets of any voter, the process has ended, and this node does not wait longer for an
    /// answer to its own call. It may never get a refusal itself: hosts limit the rate of refusals, and its heartbeats
    /// have used up its share.
    fn decide(&self) -> Option<Finding> {
        let has_own_call_failed = self.own.is_some() || self.is_refused;
        match self.own {
            Some(ProbeResult::Answered) => Some(Finding::Answers),
            Some(_) if self.is_reached => Some(Finding::Unreachable),
            // The node lives. This node's own call decides between `Answers` and `Unreachable`.
            None if self.is_reached => None,
            _ => (has_own_call_failed && self.failed + 1 >= self.needed).then_some(Finding::Lost),
        }
    }
}

/// Check to carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Check {
    pub(crate) node: NodeId,
    /// Time for the node to answer if its host is silent too.
    pub(crate) silent_timeout: Duration,
    /// Whether the other voters probe the node too.
    pub(crate) asks_voters: bool,
}

/// Conclusion about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The node answers heartbeats or calls.
    Answers,
    /// The node answers no heartbeats, and the check has not ended yet.
    Unsure,
    /// This node cannot reach it. Gossip must tell whether others can.
    Unreachable,
    /// Most voters cannot reach the node, and none can.
    Lost,
}

/// Observations of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Observed {
    /// Time of the last answered heartbeat or call.
    heard: Option<Instant>,
    /// Result of the last check since then.
    finding: Option<Finding>,
    /// Start of the next check.
    next_check: Option<Instant>,
    is_checking: bool,
}

/// Failure detector of the controller. Starts empty with each term.
///
/// # Terms
///
/// - A node is *heard* if it has answered a Raft heartbeat or a call within [`Timing::silence`].
/// - A *probe* is a series of calls from one voter to the node. Its outcome is a [`ProbeResult`].
/// - A *check* is a probe by the controller and, after [`Timing::head_start`], by each other voter.
///
/// # Rule
///
/// The controller checks every node that is not heard.
///
/// | Result of the check | Conclusion | Next check |
/// |---|---|---|
/// | none yet | [`Reach::Unsure`] | |
/// | the node answers the controller | [`Reach::Answers`] | once it is not heard again |
/// | it answers only another voter, or too few voters report | [`Reach::Unreachable`] | after [`Timing::silent_timeout`] |
/// | most voters, and at least two, fail to reach it, and none succeeds | [`Reach::Lost`] | after [`RECHECK`] |
///
/// In a large cluster, the controller probes a learner that gossip holds to be alive without the other voters:
///
/// - at its first check, if it has not been heard in this term;
/// - while a [`CROWD`] of nodes is silent and not lost. Fewer than `CROWD` such checks run at a time.
///
/// # Reason
///
/// Many learners are silent at once when the controller is new or busy. Each other voter would have to dial each of
/// them, and these handshakes would delay the controller further. If many learners have really failed, gossip soon
/// suspects them.
///
/// Heartbeats show a failure long before gossip does, but the controller alone cannot tell a dead node from a broken
/// link. The other voters can. Gossip reaches the same result later, and decides where a check cannot.
#[derive(Debug)]
pub(crate) struct FailureDetector {
    timing: Timing,
    /// Previous Raft leader.
    predecessor: Option<NodeId>,
    nodes: BTreeMap<NodeId, Observed>,
}

impl FailureDetector {
    pub(crate) const fn new(timing: Timing, predecessor: Option<NodeId>) -> Self {
        Self {
            timing,
            predecessor,
            nodes: BTreeMap::new(),
        }
    }

    /// Takes over the last answered heartbeat of every other node; `None` for a node that has answered none in this
    /// term, which is checked at once. Forgets all other nodes.
    pub(crate) fn observe(&mut self, now: Instant, heard: &BTreeMap<NodeId, Option<Instant>>) {
        self.nodes.retain(|node, _| heard.contains_key(node));
        for (node, heard) in heard {
            let observed = self.nodes.entry(*node).or_default();
            observed.heard = observed.heard.max(*heard);
            if observed.is_heard(now, self.timing) {
                observed.finding = None;
                observed.next_check = None;
            }
        }
    }

    /// Next node to check. Report the result with [`Self::handle_finding`]. `is_live_learner` tells whether a node is
    /// a learner that gossip holds to be alive.
    pub(crate) fn poll_check(
        &mut self,
        now: Instant,
        is_live_learner: impl Fn(NodeId) -> bool,
    ) -> Option<Check> {
        let running = self
            .nodes
            .values()
            .filter(|observed| observed.is_checking)
            .count();
        debug_assert!(
            running <= MAX_CHECKS,
            "the number of concurrent checks is limited"
        );
        if running >= MAX_CHECKS {
            return None;
        }
        let timing = self.timing;
        let is_silent =
            |observed: &&Observed| !matches!(observed.judge(now, timing), Reach::Answers | Reach::Lost);
        let is_crowd = self.nodes.values().filter(is_silent).count() >= CROWD;
        let is_large = self.nodes.len() >= CROWD;
        let learners_wait = is_crowd && running + 1 >= CROWD;
        let due = self.nodes.iter_mut().filter(|(node, observed)| {
            let is_due = !observed.is_checking
                && !observed.is_heard(now, timing)
                && observed.next_check.is_none_or(|next| next <= now);
            is_due && !(learners_wait && is_live_learner(**node))
        });
        // First checks come first, so that many lost nodes cannot hide the loss of another one.
        let (node, observed) = due.min_by_key(|(_, observed)| observed.next_check)?;
        observed.is_checking = true;
        let has_lost_the_lead = observed.heard.is_none() && self.predecessor == Some(*node);
        let is_first_check = observed.heard.is_none() && observed.finding.is_none();
        let is_alone = (is_crowd || (is_large && is_first_check)) && is_live_learner(*node);
        Some(Check {
            node: *node,
            asks_voters: !is_alone,
            silent_timeout: match has_lost_the_lead {
                true => timing.predecessor_timeout,
                false => timing.silent_timeout,
            },
        })
    }

    /// Handles the result of a check.
    pub(crate) fn handle_finding(&mut self, now: Instant, node: NodeId, finding: Finding) {
        let Some(observed) = self.nodes.get_mut(&node) else {
            return;
        };
        observed.is_checking = false;
        match finding {
            // A node can answer calls without answering heartbeats, for example while its disk is full.
            Finding::Answers => observed.heard = Some(now),
            // The node may have failed since another voter reached it.
            Finding::Unreachable => observed.next_check = Some(now + self.timing.silent_timeout),
            Finding::Lost => observed.next_check = Some(now + RECHECK),
        }
        observed.finding = Some(finding);
    }

    /// Conclusions about all other nodes.
    pub(crate) fn reaches(&self, now: Instant) -> BTreeMap<NodeId, Reach> {
        let judged = self.nodes.iter();
        judged
            .map(|(node, observed)| (*node, observed.judge(now, self.timing)))
            .collect()
    }

    /// Time of the next call of [`Self::observe`] and [`Self::poll_check`].
    pub(crate) fn poll_timeout(&self, now: Instant) -> Instant {
        let idle = self.nodes.values().filter(|observed| !observed.is_checking);
        let due = idle.filter_map(|observed| {
            let silent = observed.heard.map(|heard| heard + self.timing.silence);
            observed.next_check.or(silent)
        });
        // Heartbeats are answered between two calls, so that most of these times are never reached.
        let soonest = now + self.timing.head_start;
        let latest = now + self.timing.silence;
        due.min().map_or(latest, |due| due.clamp(soonest, latest))
    }
}

impl Observed {
    fn is_heard(&self, now: Instant, timing: Timing) -> bool {
        self.heard
            .is_some_and(|heard| now.saturating_duration_since(heard) < timing.silence)
    }

    fn judge(&self, now: Instant, timing: Timing) -> Reach {
        match self.finding {
            _ if self.is_heard(now, timing) => Reach::Answers,
            None => Reach::Unsure,
            Some(Finding::Answers) => Reach::Answers,
            Some(Finding::Unreachable) => Reach::Unreachable,
            Some(Finding::Lost) => Reach::Lost,
        }
    }
}
