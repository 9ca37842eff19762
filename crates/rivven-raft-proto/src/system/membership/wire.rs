//! Messages between nodes about the membership.

use std::collections::BTreeSet;

use rivven_transport_rpc::methods;
use rivven_types::{InstanceId, NodeId, PeerAddr};
use serde::{Deserialize, Serialize};

use super::{
    JoinRequest, Joiner, MemberChange, MemberRefusal, MemberRole, MemberStep, MembershipPlan, QuorumState,
    StepBlocker,
};

/// Size limit in bytes of an answer. Fits a group of the largest size with the longest host and zone names.
const MAX_ANSWER_BYTES: usize = 256 << 10;

/// Size limit in bytes of a request.
const MAX_ASK_BYTES: usize = 4 << 10;

methods! {
    /// Asks the leader for the membership or for a change of it.
    pub AskMembership = 0x0130, "raft.membership", Client, MAX_ASK_BYTES => MAX_ANSWER_BYTES, (WireAsk, Joiner) => WireAnswer;
    /// Notifies a node that it was removed. Accepted only from the leader that the node follows.
    pub RemovedNotice = 0x0131, "raft.removed", Control, 0 => 0, () => ();
}

/// Request about the membership, which the leader answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WireAsk {
    /// Asks for the members.
    View,
    /// Asks for the steps of a change, without making it.
    Plan {
        /// The change; `None` for the steps that are pending.
        change: Option<MemberChange>,
        /// Reason for overriding the safety checks.
        force: Option<String>,
    },
    /// Makes a change.
    Change {
        /// The change.
        change: MemberChange,
        /// Reason for overriding the safety checks.
        force: Option<String>,
    },
    /// A node asks to join.
    Join(JoinRequest),
    /// `Join`, forwarded by a member that has verified the sender.
    ForwardedJoin(JoinRequest),
}

/// Answer to a [`WireAsk`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WireAnswer {
    /// The members.
    View(Box<MembershipView>),
    /// Steps of the change.
    Plan(Box<MembershipPlan>),
    /// The node is registered with this data directory.
    Joined,
    /// The request was refused, and nothing has changed.
    Refused(MemberRefusal),
    /// The request was not processed.
    NotLeader {
        /// Leader that the asked node follows, if any.
        leader: Option<NodeId>,
    },
    /// The request was not processed: the new leader has not applied all earlier commits yet.
    NotSettled,
    /// The change may or may not be in the log.
    Unknown {
        /// Reason, for people.
        cause: String,
    },
}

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

    /// Whether the plan waits for `node` to catch up.
    #[doc(hidden)]
    pub fn catches_up(&self, node: NodeId) -> bool {
        let catches_up = |hold: &StepBlocker| matches!(hold, StepBlocker::CatchingUp { .. });
        self.holds
            .iter()
            .any(|hold| catches_up(hold) && hold.node() == Some(node))
    }
}
