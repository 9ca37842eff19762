//! The membership as the leader reports it.

use std::collections::BTreeSet;

use rivven_types::{InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use super::{MemberRole, MemberStep, QuorumState, StepBlocker};

/// Current state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MemberStanding {
    /// The leader.
    Leader,
    /// A voter.
    Voter,
    /// Receives the log and does not vote.
    Learner,
    /// Allowed to join, not yet a member.
    Awaited,
}

impl MemberStanding {
    /// Name in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Awaited => "awaited",
        }
    }
}

/// State of a member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberInfo {
    /// The node.
    pub node: NodeId,
    /// Current state.
    pub standing: MemberStanding,
    /// Configured role.
    pub role: MemberRole,
    /// Zone name; empty for no zone.
    pub zone: String,
    /// Announced address.
    pub addr: Option<PeerAddr>,
    /// Data directory that the member is bound to, if any.
    pub instance: Option<InstanceId>,
    /// Whether the member answers and presents this data directory.
    pub lives: bool,
    /// Milliseconds since the last answer, or since the leader was elected if there was none.
    pub silent_ms: u64,
    /// Log entries that the member lacks; `None` if unknown.
    pub lag: Option<u64>,
    /// Whether the member is being removed.
    pub leaving: bool,
    /// Leadership priority.
    pub priority: u16,
}

/// The membership as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MembershipView {
    /// The leader.
    pub leader: NodeId,
    /// Its term.
    pub term: u64,
    /// Log index of the newest membership.
    pub index: u64,
    /// Members and nodes that are allowed to join, sorted by id.
    pub members: Vec<MemberInfo>,
    /// Removed node ids, which cannot join again until an operator allows it.
    pub removed: BTreeSet<NodeId>,
    /// Further ids that may join, as the asked node knows them: those of `cert init` and of used join tokens, and the
    /// members from before a restore or a recovery.
    // Not sent, because earlier releases could not read the view.
    #[serde(skip)]
    pub named: BTreeSet<NodeId>,
    /// State of the voters.
    pub quorum: QuorumState,
    /// Next step, if one is pending.
    pub next: Option<MemberStep>,
    /// Unmet conditions of further steps.
    pub holds: Vec<StepBlocker>,
    /// Recent changes, oldest first, at most [`MAX_MEMBERSHIP_EVENTS`](crate::MAX_MEMBERSHIP_EVENTS).
    pub events: Vec<super::MembershipEvent>,
}

impl MembershipView {
    /// Returns one member.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&MemberInfo> {
        self.members.iter().find(|member| member.node == node)
    }
}
