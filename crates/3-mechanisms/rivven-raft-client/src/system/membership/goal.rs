//! Voter selection: the next change of the voters, if one is needed.
//!
//! Priorities: take the vote from members that must not vote, replace dead voters, fill free voter slots,
//! balance voters across zones. If a learner is ready to take over, one step promotes it and demotes the old
//! voter.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use rivven_types::NodeId;

use super::{
    MemberRole, MemberStep, Policy, StepBlocker, View,
    quorum::{Loss, QuorumState},
};

type Voters = BTreeSet<NodeId>;

/// Returns the next change of voters. Changes that are blocked are added to `holds`.
pub(super) fn next(view: &View, policy: &Policy, holds: &mut Vec<StepBlocker>) -> Option<MemberStep> {
    let selection = VoterSelection {
        view,
        policy,
        voters: view.voters(),
        ready_learners: view
            .learners()
            .filter(|node| view.is_ready(*node, policy))
            .collect(),
    };
    selection
        .lead_as_voter(holds)
        .or_else(|| selection.demote_ineligible(holds))
        .or_else(|| selection.replace_dead(holds))
        .or_else(|| selection.fill_free_slots())
        .or_else(|| selection.balance_zones())
}

struct VoterSelection<'a> {
    view: &'a View,
    policy: &'a Policy,
    voters: Voters,
    /// Learners that are ready to vote.
    ready_learners: BTreeSet<NodeId>,
}

impl VoterSelection<'_> {
    /// A leader that lost its vote in a change begun by its predecessor transfers leadership: the Raft core
    /// gives no guarantee when a leader without a vote stops leading.
    fn lead_as_voter(&self, holds: &mut Vec<StepBlocker>) -> Option<MemberStep> {
        let leader = self.view.leader;
        if self.voters.contains(&leader) {
            return None;
        }
        let successor = self.successor();
        if successor.is_none() {
            holds.push(StepBlocker::NoSuccessor { node: leader });
        }
        successor.map(|to| MemberStep::HandOver { to })
    }

    /// Demotes voters that must not vote: leaving members, observers and members with a fenced data
    /// directory.
    fn demote_ineligible(&self, holds: &mut Vec<StepBlocker>) -> Option<MemberStep> {
        let mut ineligible: Vec<NodeId> = self.voters.iter().copied().collect();
        ineligible.retain(|node| !self.view.may_vote(*node));
        // Every transfer of leadership interrupts writes, so the leader goes last.
        ineligible.sort_by_key(|node| (*node == self.view.leader, *node));
        for node in ineligible {
            let step = if node == self.view.leader {
                self.demote_leader(node)
            } else {
                self.demote_follower(node)
            };
            match step {
                Ok(step) => return Some(step),
                Err(hold) => holds.push(hold),
            }
        }
        None
    }

    /// Transfers leadership before the leader is demoted. Without a successor, a learner is promoted first.
    fn demote_leader(&self, node: NodeId) -> Result<MemberStep, StepBlocker> {
        if let Some(to) = self.successor() {
            return Ok(MemberStep::HandOver { to });
        }
        match self.best_learner(&self.voters) {
            Some(node) => Ok(MemberStep::Promote { node }),
            None => Err(StepBlocker::NoSuccessor { node }),
        }
    }

    /// Next leader: the voter with the smallest lag, because it takes over soonest.
    fn successor(&self) -> Option<NodeId> {
        let lag = |node: &NodeId| self.view.members.get(node).and_then(|member| member.health.lag);
        let able = self.voters.iter().copied().filter(|node| {
            *node != self.view.leader && self.view.may_vote(*node) && self.view.lives(*node, self.policy)
        });
        able.min_by_key(|node| (lag(node).unwrap_or(u64::MAX), *node))
    }

    fn demote_follower(&self, node: NodeId) -> Result<MemberStep, StepBlocker> {
        let remaining = without(&self.voters, node);
        if let Some(promote) = self.best_learner(&remaining) {
            return Ok(MemberStep::Exchange {
                promote,
                demote: node,
            });
        }
        if remaining.is_empty() {
            return Err(StepBlocker::LastVoter { node });
        }
        let before = self.quorum(&self.voters);
        let after = self.quorum(&remaining);
        match before.check(&after) {
            Ok(()) => Ok(MemberStep::Demote { node }),
            Err(Loss::Spare) if self.view.records.is_forced(node) => Ok(MemberStep::Demote { node }),
            Err(Loss::Spare) => Err(StepBlocker::LosesSpare { node, before, after }),
            // Without a live quorum the change could not be committed.
            Err(Loss::Quorum) => Err(StepBlocker::LosesQuorum { node, before, after }),
        }
    }

    /// Replaces dead voters with ready learners. Without a learner, a dead voter is demoted only if the
    /// remaining voters then tolerate more failures.
    fn replace_dead(&self, holds: &mut Vec<StepBlocker>) -> Option<MemberStep> {
        let (dead, living): (Voters, Voters) = self
            .voters
            .iter()
            .partition(|node| self.view.is_dead(**node, self.policy));
        let gains =
            self.quorum(&living).tolerated_failures() > self.quorum(&self.voters).tolerated_failures();
        for node in dead {
            let remaining = without(&self.voters, node);
            if let Some(promote) = self.best_learner(&remaining) {
                return Some(MemberStep::Exchange {
                    promote,
                    demote: node,
                });
            }
            if gains
                && self.quorum(&remaining).tolerated_failures()
                    >= self.quorum(&self.voters).tolerated_failures()
            {
                return Some(MemberStep::Demote { node });
            }
            holds.push(StepBlocker::NoReplacement { node });
        }
        None
    }

    /// Promotes a learner if there are fewer voters than [`Self::target_count`].
    fn fill_free_slots(&self) -> Option<MemberStep> {
        if self.voters.len() >= self.target_count() {
            return None;
        }
        let node = self.best_learner(&self.voters)?;
        Some(MemberStep::Promote { node })
    }

    /// Number of voters to aim for: the largest odd number within the target, or two if there is no third
    /// node. Learners with the role `voter` count beyond the target, up to [`Policy::MAX_VOTERS`].
    ///
    /// A fourth voter tolerates no more failures than three voters do and makes every write wait for one more
    /// disk, so it stays a learner. A second voter adds no fault tolerance, but a second copy of every write.
    fn target_count(&self) -> usize {
        let now = self.voters.len();
        let ordered = self
            .ready_learners
            .iter()
            .filter(|node| self.view.records.role(**node) == MemberRole::Voter);
        let at_least = (now + ordered.count()).min(Policy::MAX_VOTERS.max(now));
        let most = self.policy.voter_target.min(now + self.ready_learners.len());
        let even = |count: usize| count.is_multiple_of(2) && count != 2;
        let counts = (now + 1..=most).rev().filter(|count| !even(*count));
        let found = counts.into_iter().find(|count| self.survives_zone_loss(*count));
        found.unwrap_or(now).max(at_least)
    }

    /// Whether `count` voters survive the loss of a zone, or no smaller number does either.
    fn survives_zone_loss(&self, count: usize) -> bool {
        let mut grown = self.voters.clone();
        let mut smaller_survives = self.survives_zones(&grown);
        while grown.len() < count {
            let Some(node) = self.best_learner(&grown) else {
                break;
            };
            grown.insert(node);
            if grown.len() < count {
                smaller_survives |= self.survives_zones(&grown);
            }
        }
        self.survives_zones(&grown) || !smaller_survives
    }

    /// Whether a majority remains after the loss of any single zone.
    fn survives_zones(&self, voters: &Voters) -> bool {
        let spare = voters.len().saturating_sub(1) / 2;
        let most = self.by_zone(voters).into_values().max().unwrap_or(1);
        most <= spare
    }

    /// Moves a vote to a zone with at least two fewer voters, so that the loss of one zone costs fewer votes.
    fn balance_zones(&self) -> Option<MemberStep> {
        if !self.voters.iter().all(|node| self.view.lives(*node, self.policy)) {
            return None;
        }
        let counts = self.by_zone(&self.voters);
        let count = |node: &NodeId| {
            let zone = self.view.records.zone(*node)?;
            Some(counts.get(zone).copied().unwrap_or(0))
        };
        let named = |node: &&NodeId| self.view.records.zone(**node).is_some();
        let promote = *self
            .ready_learners
            .iter()
            .filter(named)
            .min_by_key(|node| (count(node), **node))?;
        // The leader and members that an operator made voters keep their votes.
        let movable =
            |node: &&NodeId| **node != self.view.leader && self.view.records.role(**node) == MemberRole::Auto;
        let demote = *self
            .voters
            .iter()
            .filter(named)
            .filter(movable)
            .max_by_key(|node| (count(node), Reverse(**node)))?;
        let gains = count(&demote)? >= count(&promote)? + 2;
        gains.then_some(MemberStep::Exchange { promote, demote })
    }

    /// Best learner to promote next to `voters`: first those with the role `voter`, then those in the zone
    /// with the fewest voters, then the lowest id.
    fn best_learner(&self, voters: &Voters) -> Option<NodeId> {
        let counts = self.by_zone(voters);
        let rank = |node: &NodeId| {
            let ordered = self.view.records.role(*node) == MemberRole::Voter;
            let zone = self.view.records.zone(*node);
            let neighbours = zone.and_then(|zone| counts.get(zone)).copied().unwrap_or(0);
            (!ordered, neighbours, *node)
        };
        let free = self
            .ready_learners
            .iter()
            .copied()
            .filter(|node| !voters.contains(node));
        free.min_by_key(rank)
    }

    /// Number of voters in each named zone.
    fn by_zone(&self, voters: &Voters) -> BTreeMap<&str, usize> {
        let mut counts = BTreeMap::new();
        for zone in voters.iter().filter_map(|node| self.view.records.zone(*node)) {
            *counts.entry(zone).or_insert(0) += 1;
        }
        counts
    }

    fn quorum(&self, voters: &Voters) -> QuorumState {
        self.view.quorum(voters, self.policy)
    }
}

fn without(voters: &Voters, node: NodeId) -> Voters {
    let mut voters = voters.clone();
    voters.remove(&node);
    voters
}
