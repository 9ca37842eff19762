//! Tracks *rivals*: running nodes of another cluster that uses the same certificate authority. Decides which of the two
//! clusters *gives way*. A cluster that gives way serves only stale reads and backups.
//!
//! A cluster gives way only to a cluster that has a leader. A leftover node of an earlier cluster therefore cannot stop
//! the current cluster.
//!
//! If both clusters have a leader, the cluster with more members keeps serving. If both have the same number of
//! members, the older cluster keeps serving.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use rivven_types::{NodeId, internal::span};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Founding, FoundingId, other_side::STOPPED_AFTER};
use crate::{Problem, ProblemKind};

/// A member can tell the leader that a competing cluster takes precedence. The leader then refuses requests from
/// applications for this long.
pub(crate) const TOLD_FOR: Duration = Duration::from_secs(5);

/// Size of a cluster and whether it has a leader, as known to one of its nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) members: u64,
    pub(crate) has_leader: bool,
    /// Index of the last log entry.
    pub(crate) entries: u64,
    pub(crate) keys: u64,
}

/// A node's report of the size of its cluster, or the reason why the node has reported none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reported {
    Summary(Summary),
    /// Raft has not started on the node, so the node knows neither the members nor a leader yet.
    Starting,
}

impl Reported {
    const fn lacks_leader(self) -> bool {
        match self {
            Self::Summary(summary) => !summary.has_leader,
            Self::Starting => true,
        }
    }
}

/// Identity and size of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) id: FoundingId,
    pub(crate) reported: Reported,
}

impl History {
    /// Whether the cluster `other` takes precedence, so that this cluster must refuse requests from applications. Of
    /// two clusters, at most one takes precedence.
    fn gives_way_to(&self, other: &Self) -> bool {
        // A cluster's id includes the time at which the cluster was created. If an earlier release created the cluster,
        // the id lacks that time, and the cluster counts as older than any cluster whose id has a time.
        let age = |history: &Self| Reverse((history.id.unix_ms(), history.id.0));
        let Reported::Summary(mine) = self.reported else {
            return false;
        };
        match other.reported {
            Reported::Summary(theirs) => {
                theirs.has_leader && (mine.members, age(self)) < (theirs.members, age(other))
            }
            Reported::Starting => false,
        }
    }

    fn describe(&self, now_ms: u64) -> String {
        let age = match self.id.unix_ms() {
            Some(at_ms) => format!("founded {} ago", span(now_ms.saturating_sub(at_ms) / 1000)),
            None => "founded by an earlier release".to_owned(),
        };
        let size = match self.reported {
            Reported::Summary(summary) => format!(
                "members: {}, keys: {}, log entries: {}",
                summary.members, summary.keys, summary.entries
            ),
            Reported::Starting => "size unknown".to_owned(),
        };
        format!("founding {} ({age}, {size})", self.id)
    }
}

#[derive(Debug)]
struct Rival {
    id: FoundingId,
    heard: Instant,
    /// Last time at which this node found that the other cluster takes precedence. While this field is set, this node's
    /// cluster must not serve.
    ///
    /// A cluster takes precedence only while it has a leader. The field nevertheless stays set for a while after the
    /// other cluster has lost its leader. Otherwise this cluster would serve during each election in the other cluster.
    outranked: Option<Instant>,
    /// Message that compares the two clusters, once they have been compared.
    comparison: Option<String>,
}

/// Nodes of other clusters that this node has met. Each of them has a certificate that is valid in this cluster.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    running: BTreeMap<NodeId, Rival>,
    /// Time of the last contact with a node of another cluster.
    last_met: Option<Instant>,
    /// Last notice from another member that a competing cluster takes precedence, and the time at which the notice
    /// arrived.
    told: Option<(String, Instant)>,
}

impl Rivals {
    /// Records that `peer` has answered. `founding` identifies the peer's cluster, and must be `None` unless that is a
    /// different cluster from this node's. Returns `true` if this node did not know yet that `peer` belongs to that
    /// cluster.
    pub(super) fn note(&mut self, peer: NodeId, founding: Option<&Founding>, now: Instant) -> bool {
        let known = self.running.remove(&peer);
        let Some(&Founding { id, .. }) = founding else {
            return false;
        };
        let known = known.filter(|known| known.id == id);
        let is_new = known.is_none();
        let (outranked, comparison) = known
            .map(|known| (known.outranked, known.comparison))
            .unwrap_or_default();
        self.running.insert(
            peer,
            Rival {
                id,
                heard: now,
                outranked,
                comparison,
            },
        );
        self.last_met = Some(now);
        is_new
    }

    /// Compares this node's cluster with the cluster of `peer`. Records whether the peer's cluster takes precedence, in
    /// which case this cluster must refuse requests from applications.
    pub(super) fn compare(
        &mut self,
        (me, mine): (NodeId, History),
        (peer, theirs): (NodeId, History),
        (now, now_ms): (Instant, u64),
    ) {
        let Some(rival) = self.running.get_mut(&peer).filter(|rival| rival.id == theirs.id) else {
            return;
        };
        let is_electing = theirs.reported.lacks_leader();
        rival.outranked = match mine.gives_way_to(&theirs) {
            true => Some(now),
            false => rival
                .outranked
                .filter(|at| is_electing && now - *at < STOPPED_AFTER),
        };
        let effect = match (rival.outranked.is_some(), theirs.gives_way_to(&mine)) {
            (true, _) => format!(", and that of node {me} serves only stale reads and backups"),
            (false, true) => format!(", and that of node {peer} serves only stale reads and backups"),
            (false, false) => String::new(),
        };
        rival.comparison = Some(format!(
            "node {me} has {}, node {peer} has {}: these are two clusters under one certificate authority{effect}; \
             stop the nodes of the unwanted one, move their data directories away and keep them, and give the nodes their \
             earlier ones back, or empty ones",
            mine.describe(now_ms),
            theirs.describe(now_ms)
        ));
    }

    /// Stores a notice from another member. The notice says that a competing cluster takes precedence over this
    /// cluster.
    pub(super) fn tell(&mut self, comparison: String, now: Instant) {
        self.told = Some((comparison, now));
    }

    /// Removes and returns the nodes of other clusters that have not answered for `STOPPED_AFTER`.
    pub(super) fn take_stopped(&mut self, now: Instant) -> Vec<NodeId> {
        self.told.take_if(|(_, at)| now - *at >= TOLD_FOR);
        let silent = self
            .running
            .iter()
            .filter(|(_, rival)| now - rival.heard >= STOPPED_AFTER);
        let stopped: Vec<NodeId> = silent.map(|(peer, _)| *peer).collect();
        self.running.retain(|peer, _| !stopped.contains(peer));
        stopped
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.running.keys().copied().collect()
    }

    /// Whether a node of another cluster may have been running at `time` or later. Such a node is assumed to keep
    /// running for `STOPPED_AFTER` after its last answer.
    pub(super) fn ran_since(&self, time: Instant) -> bool {
        self.last_met.is_some_and(|met| met + STOPPED_AFTER >= time)
    }

    /// Returns one problem for each known node of another cluster. A node is left out until its cluster has been
    /// compared with this cluster. Nodes whose cluster takes precedence over this cluster come first.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut rivals: Vec<&Rival> = self.running.values().collect();
        rivals.sort_by_key(|rival| rival.outranked.is_none());
        let compared = rivals.into_iter().filter_map(|rival| rival.comparison.as_ref());
        let problem = |comparison: &String| Problem::new(ProblemKind::OtherFounding, comparison.clone());
        compared.map(problem).collect()
    }

    /// If this node has met a competing cluster that takes precedence, returns the message that compares the two
    /// clusters. Notices from other members are not considered.
    pub(super) fn outranked(&self) -> Option<String> {
        let rival = self.running.values().find(|rival| rival.outranked.is_some())?;
        rival.comparison.clone()
    }

    /// If a competing cluster takes precedence, returns the message that compares the two clusters. Unlike
    /// [`Self::outranked`], this also considers a notice from another member that has met the competing cluster.
    pub(super) fn gives_way(&self) -> Option<String> {
        self.outranked().or_else(|| Some(self.told.as_ref()?.0.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(founded_ms: Option<u64>, size: Option<(u64, bool)>) -> History {
        let id = founded_ms.map_or(FoundingId::from_random([255; 16]), |at_ms| {
            FoundingId::at(at_ms, [255; 16])
        });
        assert_eq!(id.unix_ms(), founded_ms);
        let summary = size.map(|(members, has_leader)| Summary {
            members,
            has_leader,
            entries: 0,
            keys: 0,
        });
        let reported = summary.map_or(Reported::Starting, Reported::Summary);
        History { id, reported }
    }

    /// Cluster of one node, which has met node 3 of an older cluster.
    struct Meeting {
        rivals: Rivals,
        older: Founding,
        began: Instant,
    }

    impl Meeting {
        fn new() -> Self {
            Self {
                rivals: Rivals::default(),
                older: Founding::new(FoundingId::at(1, [255; 16]), BTreeMap::new()),
                began: Instant::now(),
            }
        }

        /// Whether the single node gives way once node 3 has answered with `reported`, at the time `after`.
        fn gives_way(&mut self, after: Duration, reported: Reported) -> bool {
            let now = self.began + after;
            let mine = history(Some(2), Some((1, true)));
            let theirs = History {
                id: self.older.id,
                reported,
            };
            self.rivals.note(3, Some(&self.older), now);
            self.rivals.compare((1, mine), (3, theirs), (now, 0));
            self.rivals.gives_way().is_some()
        }
    }

    fn three_members(has_leader: bool) -> Reported {
        history(Some(1), Some((3, has_leader))).reported
    }

    #[test]
    fn a_leftover_node_that_is_still_starting_stops_no_cluster() {
        let mut meeting = Meeting::new();
        assert!(!meeting.gives_way(Duration::ZERO, Reported::Starting));
        assert!(!meeting.gives_way(Duration::from_secs(1), three_members(false)));
    }

    #[test]
    fn a_cluster_gives_way_during_a_restart_in_the_other_cluster_but_not_for_ever() {
        let mut meeting = Meeting::new();
        let starting = Reported::Starting;
        assert!(meeting.gives_way(Duration::ZERO, three_members(true)));
        assert!(meeting.gives_way(Duration::from_secs(1), starting));
        assert!(!meeting.gives_way(STOPPED_AFTER, starting));
    }

    #[test]
    fn the_smaller_or_younger_cluster_gives_way_to_one_with_a_leader() {
        let check =
            |a: History, b: History, expected| assert_eq!((a.gives_way_to(&b), b.gives_way_to(&a)), expected);
        let led = |founded_ms, members| history(founded_ms, Some((members, true)));
        check(led(Some(2), 3), led(Some(1), 3), (true, false));
        check(led(Some(2), 3), led(None, 3), (true, false));
        // The clock of a node that has lost its disk may be years behind.
        check(led(Some(1), 1), led(Some(2), 3), (true, false));
        check(
            led(Some(2), 3),
            history(Some(1), Some((5, false))),
            (false, false),
        );
        check(led(Some(2), 3), history(None, None), (false, false));
    }
}
