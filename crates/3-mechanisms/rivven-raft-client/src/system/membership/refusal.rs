//! Refusals of membership changes.

use rivven_kv::Refusal;
use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

use super::QuorumState;

/// Reason for refusing a membership change. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberRefusal {
    /// No member has this id.
    #[error("node {node} is not a member; `rivven-node member list` shows who is")]
    UnknownMember {
        /// The requested id.
        node: NodeId,
    },
    /// The node is already a member.
    #[error("node {node} is a member already")]
    AlreadyMember {
        /// The node.
        node: NodeId,
    },
    /// The member is being removed. Add it again after it has left.
    #[error("node {node} is leaving; add it again once it has left")]
    Leaving {
        /// The member.
        node: NodeId,
    },
    /// The member to replace is live with the data directory it is bound to. Stop it first, or force the
    /// change.
    #[error(
        "node {node} is live with its data directory; stop it first, or force the change to fence the directory"
    )]
    Lives {
        /// The member.
        node: NodeId,
    },
    /// The group keeps its state in memory only, so no data directory can be replaced.
    #[error("node {node} has no data directory, so there is none to replace; start it again")]
    NotBound {
        /// The member.
        node: NodeId,
    },
    /// The leader cannot be replaced. Transfer leadership first.
    #[error("node {node} leads, so its data directory is not lost; transfer leadership first")]
    Leads {
        /// The leader.
        node: NodeId,
    },
    /// Too few voters are live to commit a change. Start more of them.
    #[error("{} of {} voters live and {} must agree; start more of them", quorum.live, quorum.voters, quorum.needed)]
    NoQuorum {
        /// State of the voters.
        quorum: QuorumState,
    },
    /// Without the node, the live voters would have no quorum. Cannot be forced, because the change itself
    /// needs the quorum.
    #[error(
        "without node {node} only {} of {} voters live and {} must agree; start the others first, or add a node",
        after.live, after.voters, after.needed
    )]
    LosesQuorum {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// Without the node, the group would tolerate no further failure. Add a node first, or force the change.
    #[error(
        "without node {node} no further failure is tolerated ({} of {} voters live, {} must agree); add a node \
         first, or force it with a reason",
        after.live, after.voters, after.needed
    )]
    LosesSpare {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// The node is the only voter. Add another one first.
    #[error("node {node} is the only voter; add another one first")]
    LastVoter {
        /// The voter.
        node: NodeId,
    },
    /// The node is the leader and no other node can take over.
    #[error("node {node} leads, and no other node can take over; start or add one first")]
    NoSuccessor {
        /// The leader.
        node: NodeId,
    },
    /// The member records refuse the change.
    #[error("{0}")]
    Refused(Refusal),
}

impl MemberRefusal {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &str {
        match self {
            Self::UnknownMember { .. } => "unknown-member",
            Self::AlreadyMember { .. } => "already-member",
            Self::Leaving { .. } => "member-leaving",
            Self::Lives { .. } => "member-lives",
            Self::NotBound { .. } => "member-not-bound",
            Self::Leads { .. } => "member-leads",
            Self::NoQuorum { .. } => "no-quorum",
            Self::LosesQuorum { .. } => "loses-quorum",
            Self::LosesSpare { .. } => "loses-tolerance",
            Self::LastVoter { .. } => "last-voter",
            Self::NoSuccessor { .. } => "no-successor",
            Self::Refused(refusal) => refusal.code.as_str(),
        }
    }

    /// Whether the change can be forced.
    #[must_use]
    pub const fn can_force(&self) -> bool {
        matches!(self, Self::LosesSpare { .. } | Self::Lives { .. })
    }
}
