//! Input of the membership rules: Raft membership, member records, and health of the members.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_types::{InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use super::{MemberRole, QuorumState, Records};

/// Health of a member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// Time since the last answer.
    pub silent: Duration,
    /// Log entries that the member lacks; `None` before it has any.
    pub lag: Option<u64>,
    /// Data directory that the member has verified at its last connection, if any.
    pub proven: Option<InstanceId>,
}

/// A member of the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberView {
    /// Data directory that the membership binds the member to.
    pub instance: Option<InstanceId>,
    /// Address in the Raft membership.
    pub addr: PeerAddr,
    /// The leader's observations of the member.
    pub health: Health,
}

/// Reaction of the leader to a member with another data directory than it is bound to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Replace {
    /// Refuse the member until an operator replaces it.
    #[default]
    Refuse,
    /// Fence the old data directory and add the member again as a learner, without an operator. Only if every
    /// other voter is live.
    Auto,
}

impl Replace {
    /// All values.
    pub const ALL: [Self; 2] = [Self::Refuse, Self::Auto];

    /// Name in configurations.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Auto => "auto",
        }
    }
}

/// Thresholds and options of the membership rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Number of voters to aim for.
    pub voter_target: usize,
    /// Time of silence after which a voter is dead and gets replaced.
    pub replace_after: Duration,
    /// Time for which a voter of higher priority must be healthy before it takes over leadership.
    pub priority_hold: Duration,
    /// Longest time of silence of a live member.
    pub silence: Duration,
    /// Maximum number of log entries that a caught-up learner may lack.
    pub caught_up_lag: u64,
    /// Whether members are bound to their data directories. False for nodes that keep everything in memory
    /// and restart empty.
    pub bound: bool,
    /// Reaction to a member that presents another data directory.
    pub replace: Replace,
}

impl Policy {
    /// Maximum number of voters, regardless of the configured target. Each voter adds a disk that a majority may have
    /// to wait for.
    pub const MAX_VOTERS: usize = 9;

    /// Maximum number of entries that the next leader may lack. No proposals are accepted from the transfer until it has
    /// them, so they must be few; under load the number is never zero.
    pub const MAX_HAND_OVER_LAG: u64 = 256;
}

/// State on which all membership decisions are based.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The node that decides.
    pub leader: NodeId,
    /// Sets of voters: two during a change (joint consensus, Raft section 6).
    pub configs: Vec<BTreeSet<NodeId>>,
    /// All voters and learners.
    pub members: BTreeMap<NodeId, MemberView>,
    /// Replicated records of the members.
    pub records: Records,
}

impl View {
    /// Current voters; during a change, the new ones.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.configs.last().cloned().unwrap_or_default()
    }

    pub(crate) const fn is_joint(&self) -> bool {
        self.configs.len() > 1
    }

    /// Members without a vote.
    pub(crate) fn learners(&self) -> impl Iterator<Item = NodeId> {
        let votes = |node: &NodeId| self.configs.iter().any(|voters| voters.contains(node));
        self.members.keys().copied().filter(move |node| !votes(node))
    }

    /// Whether the membership still names a fenced data directory for the node.
    pub fn is_stale(&self, node: NodeId) -> bool {
        self.members
            .get(&node)
            .and_then(|member| member.instance)
            .is_some_and(|instance| self.records.is_fenced(instance))
    }

    /// Data directory and address that the membership should have for a member; `None` if they are up to
    /// date.
    pub fn bound(&self, node: NodeId, policy: &Policy) -> Option<(Option<InstanceId>, PeerAddr)> {
        let member = self.members.get(&node)?;
        let proven = member.health.proven.filter(|_| policy.bound);
        let instance = member.instance.or(proven);
        let record = self.records.get(node);
        // A record of another data directory under the same id is ignored.
        let said = record.filter(|record| instance.is_none() || record.instance == instance);
        // An address without a port belongs to a fabric, where nodes are found by id.
        let addr = said
            .and_then(|record| record.addr.as_ref())
            .filter(|addr| addr.port() != 0);
        let addr = addr.unwrap_or(&member.addr);
        let differs = instance != member.instance || *addr != member.addr;
        differs.then(|| (instance, addr.clone()))
    }

    /// Whether the member answers and presents the data directory that it is bound to.
    pub fn lives(&self, node: NodeId, policy: &Policy) -> bool {
        self.has_bound_instance(node) && self.silence(node) <= policy.silence
    }

    /// Whether the member has been silent long enough to be replaced.
    pub(crate) fn is_dead(&self, node: NodeId, policy: &Policy) -> bool {
        node != self.leader && self.silence(node) > policy.replace_after
    }

    /// Time since the member last answered.
    pub(crate) fn silence(&self, node: NodeId) -> Duration {
        if node == self.leader {
            return Duration::ZERO;
        }
        self.members
            .get(&node)
            .map_or(Duration::MAX, |member| member.health.silent)
    }

    /// Whether the member presents the data directory that it is bound to.
    fn has_bound_instance(&self, node: NodeId) -> bool {
        let Some(member) = self.members.get(&node) else {
            return false;
        };
        let proven = member.health.proven;
        !self.is_stale(node)
            && member
                .instance
                .is_none_or(|bound| proven.is_none_or(|proven| proven == bound))
    }

    /// Whether a learner is ready to vote.
    pub(crate) fn is_ready(&self, node: NodeId, policy: &Policy) -> bool {
        let member = self.members.get(&node);
        let caught_up = member
            .and_then(|member| member.health.lag)
            .is_some_and(|lag| lag <= policy.caught_up_lag);
        let bound = !policy.bound || member.is_some_and(|member| member.instance.is_some());
        caught_up && bound && self.lives(node, policy) && self.may_vote(node)
    }

    /// Whether role, data directory and removal state allow the member to vote.
    pub(crate) fn may_vote(&self, node: NodeId) -> bool {
        self.records.role(node) != MemberRole::Observer
            && !self.records.is_leaving(node)
            && !self.is_stale(node)
    }

    /// State of a set of voters.
    pub fn quorum(&self, voters: &BTreeSet<NodeId>, policy: &Policy) -> QuorumState {
        QuorumState::of(voters, |node| self.lives(node, policy))
    }
}
