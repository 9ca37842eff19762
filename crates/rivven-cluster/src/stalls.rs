//! [`Stalls`]: finds the steps of replication that have work waiting and do none of it.

use std::{collections::BTreeMap, time::Duration};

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
}

/// Steps that had work waiting at the last observation.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<Step, Waiting>);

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
    }

    /// Records the position of each step, and the number of entries that wait for it.
    fn record(&mut self, steps: Vec<(Step, u64, u64)>) {
        let waiting = steps.into_iter().filter(|(_, _, entries)| *entries > 0);
        let waiting = waiting.map(|(step, position, entries)| {
            let before = self.0.get(&step).filter(|before| before.position == position);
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
        self.0 = waiting.collect();
    }

    pub(crate) fn report(&self) -> StallReport {
        let mut report = StallReport::default();
        for (step, waiting) in &self.0 {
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
}
