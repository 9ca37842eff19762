//! Rivals: running nodes of another cluster under the same certificate authority, and which cluster gives way.
//!
//! A cluster gives way only to one that has a leader, so a forgotten node of an earlier cluster stops nothing. Of two
//! with leaders, the one with more members continues, and of two equal ones the older.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Founding, FoundingId, other_side::STOPPED_AFTER};
use crate::{Problem, ProblemKind};

/// Time for which the leader refuses programs after a member has told it to.
const TOLD_FOR: Duration = Duration::from_secs(5);

/// Size and condition of a cluster, as one of its nodes knows them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) members: u64,
    pub(crate) has_leader: bool,
    /// Index of the last log entry.
    pub(crate) entries: u64,
    pub(crate) keys: u64,
}

/// Founding of a cluster and its size, which a node of an earlier release does not tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History {
    pub(crate) id: FoundingId,
    pub(crate) summary: Option<Summary>,
}

impl History {
    /// Whether this cluster must refuse programs while `other` runs. Never true in both directions.
    fn gives_way_to(&self, other: &Self) -> bool {
        // An id without a time is from an earlier release, and counts as older.
        let age = |history: &Self| Reverse((history.id.unix_ms(), history.id.0));
        match (self.summary, other.summary) {
            (Some(mine), Some(theirs)) => {
                theirs.has_leader && (mine.members, age(self)) < (theirs.members, age(other))
            }
            // The other may be a single forgotten node, which must not stop more than a single new one.
            (Some(mine), None) => mine.members == 1 && self.id.unix_ms() > other.id.unix_ms(),
            (None, _) => false,
        }
    }

    fn describe(&self, now_ms: u64) -> String {
        let age = match self.id.unix_ms() {
            Some(at_ms) => format!("founded {} ago", age(now_ms.saturating_sub(at_ms) / 1000)),
            None => "founded by an earlier release".to_owned(),
        };
        let size = self.summary.map_or_else(
            || "size unknown".to_owned(),
            |summary| {
                format!(
                    "members: {}, keys: {}, log entries: {}",
                    summary.members, summary.keys, summary.entries
                )
            },
        );
        format!("founding {} ({age}, {size})", self.id)
    }
}

fn age(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        172_800.. => format!("{} days", seconds / 86_400),
    }
}

#[derive(Debug)]
struct Rival {
    id: FoundingId,
    heard: Instant,
    /// Last time at which this cluster had to give way to it. An election there does not end that at once.
    outranked: Option<Instant>,
    /// Comparison of the two clusters, once it has been made.
    comparison: Option<String>,
}

/// Rivals that this node has met; each has a certificate of this cluster.
#[derive(Debug, Default)]
pub(super) struct Rivals {
    running: BTreeMap<NodeId, Rival>,
    /// Last contact with any rival.
    last_met: Option<Instant>,
    /// Comparison that another member has made, with the time of its arrival.
    told: Option<(String, Instant)>,
}

impl Rivals {
    /// Records that `peer` has answered with the founding of a rival, or with none. Returns whether the rival is new.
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

    /// Compares the cluster of this node with that of a rival.
    pub(super) fn compare(
        &mut self,
        (me, mine): (NodeId, History),
        (peer, theirs): (NodeId, History),
        (now, now_ms): (Instant, u64),
    ) {
        let Some(rival) = self.running.get_mut(&peer).filter(|rival| rival.id == theirs.id) else {
            return;
        };
        let is_electing = theirs.summary.is_some_and(|summary| !summary.has_leader);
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
             earlier ones back, or empty ones with `raft.found: never`",
            mine.describe(now_ms),
            theirs.describe(now_ms)
        ));
    }

    /// Records the comparison of a member that gives way.
    pub(super) fn tell(&mut self, comparison: String, now: Instant) {
        self.told = Some((comparison, now));
    }

    /// Removes and returns the rivals that have stopped.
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

    /// Whether a rival ran at `time` or later.
    pub(super) fn ran_since(&self, time: Instant) -> bool {
        self.last_met.is_some_and(|met| met + STOPPED_AFTER >= time)
    }

    /// Problems with the current comparisons, those that make this node give way first.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut rivals: Vec<&Rival> = self.running.values().collect();
        rivals.sort_by_key(|rival| rival.outranked.is_none());
        let compared = rivals.into_iter().filter_map(|rival| rival.comparison.as_ref());
        let problem = |comparison: &String| Problem::new(ProblemKind::OtherFounding, comparison.clone());
        compared.map(problem).collect()
    }

    /// Comparison with a rival that this node has met and gives way to.
    pub(super) fn outranked(&self) -> Option<String> {
        let rival = self.running.values().find(|rival| rival.outranked.is_some())?;
        rival.comparison.clone()
    }

    /// [`Self::outranked`], or the same from another member.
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
        History { id, summary }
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
        check(led(Some(2), 1), history(None, None), (true, false));
        check(led(Some(2), 3), history(None, None), (false, false));
    }
}
