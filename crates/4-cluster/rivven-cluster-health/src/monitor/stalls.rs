//! [`Stalls`]: finds the steps of replication that have work waiting and do none of it, or do it late.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use rivven_raft::{RaftStatus, Role};
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Interval of the observations.
pub(crate) const OBSERVE_INTERVAL: Duration = Duration::from_millis(250);

/// Number of observations without progress from which on a step counts as stalled. Counting observations instead of
/// time keeps a process that was suspended from blaming others for its pause.
const STALLED_AFTER: u32 = 12;

/// Step of replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// This node leads, and commits its entries.
    Commit,
    /// This node stores and applies committed entries.
    Apply,
    /// This node leads, and a member stores its entries.
    Store(NodeId),
}

/// Step with work waiting.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    /// Value that changes when the step makes progress.
    position: u64,
    entries: u64,
    observations: u32,
}

/// Step that has made no progress for some seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Stall {
    /// Number of entries that wait.
    pub(crate) entries: u64,
    pub(crate) seconds: u64,
}

/// Stalled steps, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StallReport {
    pub(crate) commit: Option<Stall>,
    pub(crate) apply: Option<Stall>,
    /// Members that do not store the entries of this leader.
    pub(crate) members: BTreeMap<NodeId, Stall>,
    /// Entries that this leader appended some seconds ago and has not applied, whether or not it applies others.
    pub(crate) overdue: Option<Stall>,
}

/// Observations of this node's replication.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// Steps that had work waiting at the last observation.
    waiting: BTreeMap<Step, Waiting>,
    /// End of the log at the latest observations as the leader, the oldest first. At most [`STALLED_AFTER`].
    log_ends: VecDeque<u64>,
    /// Number of entries from before these observations that are not applied.
    overdue: u64,
}

impl Stalls {
    /// Records one observation. `stored` has the last index of each other member if this node leads.
    pub(crate) fn observe(&mut self, raft: &RaftStatus, stored: &BTreeMap<NodeId, u64>) {
        let [last, committed, applied] =
            [raft.last_log_index, raft.commit_index, raft.applied_index].map(Option::unwrap_or_default);
        // A follower that still receives the entries before the committed one makes progress too.
        let received = applied.saturating_add(if last < committed { last } else { 0 });
        let mut steps = vec![(Step::Apply, received, committed.saturating_sub(applied))];
        if raft.role == Role::Leader {
            steps.push((Step::Commit, committed, last.saturating_sub(committed)));
        }
        // Also on a leader that has lost its quorum, since these members may be the cause.
        let members = stored.iter();
        steps.extend(members.map(|(node, at)| (Step::Store(*node), *at, last.saturating_sub(*at))));
        self.record(steps);
        self.record_log_end((raft.role == Role::Leader).then_some(last), applied);
    }

    /// Records the `last` index of the log, which is `None` unless this node leads.
    fn record_log_end(&mut self, last: Option<u64>, applied: u64) {
        match last {
            Some(last) => self.log_ends.push_back(last),
            None => self.log_ends.clear(),
        }
        let is_full = self.log_ends.len() > STALLED_AFTER as usize;
        let due = is_full.then(|| self.log_ends.pop_front()).flatten();
        self.overdue = due.unwrap_or(0).saturating_sub(applied);
    }

    /// Records the position of each step, and the number of entries that wait for it.
    fn record(&mut self, steps: Vec<(Step, u64, u64)>) {
        let waiting = steps.into_iter().filter(|(_, _, entries)| *entries > 0);
        let waiting = waiting.map(|(step, position, entries)| {
            let before = self
                .waiting
                .get(&step)
                .filter(|before| before.position == position);
            let observations = before.map_or(0, |before| before.observations.saturating_add(1));
            (
                step,
                Waiting {
                    position,
                    entries,
                    observations,
                },
            )
        });
        self.waiting = waiting.collect();
    }

    pub(crate) fn report(&self) -> StallReport {
        let mut report = StallReport {
            overdue: (self.overdue > 0).then(|| Stall {
                entries: self.overdue,
                seconds: OBSERVE_INTERVAL.saturating_mul(STALLED_AFTER).as_secs(),
            }),
            ..StallReport::default()
        };
        for (step, waiting) in &self.waiting {
            if waiting.observations < STALLED_AFTER {
                continue;
            }
            let stall = Stall {
                entries: waiting.entries,
                seconds: OBSERVE_INTERVAL.saturating_mul(waiting.observations).as_secs(),
            };
            match step {
                Step::Commit => report.commit = Some(stall),
                Step::Apply => report.apply = Some(stall),
                Step::Store(node) => drop(report.members.insert(*node, stall)),
            }
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Result after 4 s of observations, each a position and the number of waiting entries.
    fn after(observation: impl Fn(u64) -> (u64, u64)) -> Option<Stall> {
        let mut stalls = Stalls::default();
        for (position, entries) in (0..=16).map(observation) {
            stalls.record(vec![(Step::Commit, position, entries)]);
        }
        stalls.report().commit
    }

    #[test]
    fn a_step_is_stalled_only_if_work_waits_and_none_is_done() {
        let stall = |entries, seconds| Some(Stall { entries, seconds });
        assert_eq!(after(|_| (7, 0)), None, "idle");
        assert_eq!(after(|at| (at / 8, 500)), None, "slow");
        assert_eq!(
            after(|at| (7, at / 14)),
            None,
            "work has just come after a long rest"
        );
        assert_eq!(after(|at| (7, at + 1)), stall(17, 4));
        assert_eq!(after(|at| (at / 16, 1)), None, "it has resumed");
    }

    #[test]
    fn entries_are_overdue_after_three_seconds_although_others_are_applied() {
        // Ten entries are appended between two observations, and applied `delay` observations later.
        let overdue = |delay: u64, leads_from: u64| {
            let mut stalls = Stalls::default();
            for at in 0..=20 {
                stalls.record_log_end(
                    (at >= leads_from).then_some(at * 10),
                    at.saturating_sub(delay) * 10,
                );
            }
            stalls
                .report()
                .overdue
                .map(|stall| (stall.entries, stall.seconds))
        };
        assert_eq!(overdue(12, 0), None);
        assert_eq!(overdue(14, 0), Some((20, 3)));
        assert_eq!(overdue(14, 10), None, "it has only just been elected");
    }
}
