//! Leadership priority: moves leadership to the healthy voter with the highest priority.
//!
//! Raft elections ignore priorities. The leader therefore checks whether another voter should lead and
//! transfers leadership to it, as an operator would. Each transfer briefly interrupts writes, so an unstable
//! node must not cause one at every return: it has to be healthy without interruption for
//! [`Policy::priority_hold`], doubled for each interruption within the last hour.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use rivven_types::NodeId;
use tokio::time::Instant;

use super::{Policy, View, record::MAX_MEMBERS};

/// Time for which an interruption counts, and the upper limit of the waiting time.
const MEMORY: Duration = Duration::from_hours(1);

/// Maximum number of interruptions kept per node. So many doublings take even the shortest waiting time beyond
/// [`MEMORY`].
const MAX_INTERRUPTIONS: usize = 16;

/// Health history of the other voters. Kept until the node stops, also while it does not lead.
#[derive(Debug, Default)]
pub struct Preference {
    nodes: BTreeMap<NodeId, HealthHistory>,
    /// Last known leader.
    last: Option<NodeId>,
    /// Whether this node led at the last check.
    leading: bool,
}

#[derive(Debug, Default)]
struct HealthHistory {
    /// Start of the current healthy period, as observed by this node as the leader.
    healthy_since: Option<Instant>,
    /// Times at which the node became unhealthy or lost leadership, oldest first.
    interruptions: VecDeque<Instant>,
}

impl HealthHistory {
    fn interrupt(&mut self, now: Instant) {
        self.healthy_since = None;
        self.interruptions.push_back(now);
        if self.interruptions.len() > MAX_INTERRUPTIONS {
            self.interruptions.pop_front();
        }
    }

    /// Number of interruptions within [`MEMORY`].
    fn count_interruptions(&mut self, now: Instant) -> u32 {
        while self
            .interruptions
            .front()
            .is_some_and(|at| now.saturating_duration_since(*at) > MEMORY)
        {
            self.interruptions.pop_front();
        }
        u32::try_from(self.interruptions.len()).unwrap_or(u32::MAX)
    }
}

impl Preference {
    /// Records that another node leads, or that no leader is known.
    pub fn follows(&mut self, leader: Option<NodeId>) {
        self.leading = false;
        self.last = leader.or(self.last);
    }

    /// Records a failed transfer to `node` as an interruption.
    pub fn failed(&mut self, node: NodeId, now: Instant) {
        self.nodes.entry(node).or_default().interrupt(now);
    }

    /// Returns the voter that should take over from this node, the leader.
    pub fn choose(&mut self, view: &View, policy: &Policy, now: Instant) -> Option<NodeId> {
        self.start_leading(view, now);
        self.update_health(view, policy, now);
        let own = view.records.priority(view.leader);
        let better =
            |node: &NodeId| view.records.priority(*node) > own && is_almost_caught_up(view, policy, *node);
        let mut able = Vec::new();
        for node in view.voters().into_iter().filter(better) {
            let Some(history) = self.nodes.get_mut(&node) else {
                continue;
            };
            let interruptions = history.count_interruptions(now);
            let healthy_for = history
                .healthy_since
                .map(|since| now.saturating_duration_since(since));
            if healthy_for >= Some(wait(own, interruptions, policy)) {
                able.push((Reverse(view.records.priority(node)), interruptions, node));
            }
        }
        able.into_iter().min().map(|(_, _, node)| node)
    }

    /// After a won election, counts an interruption for the previous leader and restarts all healthy periods.
    fn start_leading(&mut self, view: &View, now: Instant) {
        if self.leading {
            return;
        }
        self.leading = true;
        self.nodes
            .values_mut()
            .for_each(|history| history.healthy_since = None);
        if let Some(last) = self.last.replace(view.leader).filter(|last| *last != view.leader) {
            self.nodes.entry(last).or_default().interrupt(now);
        }
    }

    /// Updates the healthy periods of all voters.
    fn update_health(&mut self, view: &View, policy: &Policy, now: Instant) {
        let voters = view.voters();
        for node in voters.iter().filter(|node| **node != view.leader) {
            let history = self.nodes.entry(*node).or_default();
            if view.lives(*node, policy) && view.may_vote(*node) {
                history.healthy_since.get_or_insert(now);
            } else if history.healthy_since.is_some() {
                history.interrupt(now);
            }
        }
        if self.nodes.len() > MAX_MEMBERS {
            self.nodes.retain(|node, _| view.members.contains_key(node));
        }
    }
}

/// Whether the voter lags so little that a transfer blocks writes only briefly.
fn is_almost_caught_up(view: &View, policy: &Policy, node: NodeId) -> bool {
    let lag = view.members.get(&node).and_then(|member| member.health.lag);
    lag.is_some_and(|lag| lag <= Policy::MAX_HAND_OVER_LAG) && view.is_ready(node, policy)
}

/// Time for which a voter must be healthy before a leader of priority `own` transfers leadership to it.
///
/// A leader of priority 0 does not wait for a voter without recent interruptions.
fn wait(own: u16, interruptions: u32, policy: &Policy) -> Duration {
    let doublings = match (own, interruptions) {
        (0, 0) => return Duration::ZERO,
        (0, interruptions) => interruptions - 1,
        (_, interruptions) => interruptions,
    };
    policy
        .priority_hold
        .saturating_mul(2_u32.saturating_pow(doublings))
        .min(MEMORY)
}

#[cfg(test)]
mod tests;
