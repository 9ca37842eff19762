//! Refusals of membership changes.

use rivven_kv::Refusal;
use rivven_types::{NodeId, explain};
use serde::{Deserialize, Serialize};

use super::QuorumState;

/// Reason for refusing a membership change. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberRefusal {
    /// No member has this id.
    UnknownMember {
        /// The requested id.
        node: NodeId,
    },
    /// The node is already a member.
    AlreadyMember {
        /// The node.
        node: NodeId,
    },
    /// The member is being removed. Add it again after it has left.
    Leaving {
        /// The member.
        node: NodeId,
    },
    /// The member to replace is live with the data directory it is bound to. Stop it first, or force the
    /// change.
    Lives {
        /// The member.
        node: NodeId,
    },
    /// The group keeps its state in memory only, so no data directory can be replaced.
    NotBound {
        /// The member.
        node: NodeId,
    },
    /// The leader cannot be replaced. Transfer leadership first.
    Leads {
        /// The leader.
        node: NodeId,
    },
    /// Too few voters are live to commit a change. Start more of them.
    NoQuorum {
        /// State of the voters.
        quorum: QuorumState,
    },
    /// Without the node, the live voters would have no quorum. Cannot be forced, because the change itself
    /// needs the quorum.
    LosesQuorum {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// Without the node, the group would tolerate no further failure. Add a node first, or force the change.
    LosesSpare {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// The node is the only voter. Add another one first.
    LastVoter {
        /// The voter.
        node: NodeId,
    },
    /// The node is the leader and no other node can take over.
    NoSuccessor {
        /// The leader.
        node: NodeId,
    },
    /// The member records refuse the change.
    Refused(Refusal),
}

impl MemberRefusal {
    /// Whether the change can be forced.
    #[must_use]
    pub const fn can_force(&self) -> bool {
        matches!(self, Self::LosesSpare { .. } | Self::Lives { .. })
    }
}

explain! {
    impl MemberRefusal -> &str {
        Self::UnknownMember { node } => UNKNOWN_MEMBER("node {node} is not a member")
            remedy("`rivven-node member list` shows who is"),
        Self::AlreadyMember { node } => ALREADY_MEMBER("node {node} is a member already"),
        Self::Leaving { node } => MEMBER_LEAVING("node {node} is leaving")
            remedy("add it again once it has left"),
        Self::Lives { node } => MEMBER_LIVES("node {node} is live with its data directory")
            remedy("stop it first, or force the change to fence the directory"),
        Self::NotBound { node } =>
            MEMBER_NOT_BOUND("node {node} has no data directory, so there is none to replace")
            remedy("start it again"),
        Self::Leads { node } => MEMBER_LEADS("node {node} leads, so its data directory is not lost")
            remedy("transfer leadership first"),
        Self::NoQuorum { quorum } =>
            NO_QUORUM("{} of {} voters live and {} must agree", quorum.live, quorum.voters, quorum.needed)
            remedy("start more of them"),
        Self::LosesQuorum { node, after, .. } => LOSES_QUORUM(
                "without node {node} only {} of {} voters live and {} must agree",
                after.live,
                after.voters,
                after.needed,
            )
            remedy("start the others first, or add a node"),
        Self::LosesSpare { node, after, .. } => LOSES_TOLERANCE(
                "without node {node} no further failure is tolerated ({} of {} voters live, {} must \
                 agree)",
                after.live,
                after.voters,
                after.needed,
            )
            remedy("add a node first, or force it with a reason"),
        Self::LastVoter { node } => LAST_VOTER("node {node} is the only voter")
            remedy("add another one first"),
        Self::NoSuccessor { node } => NO_SUCCESSOR("node {node} leads, and no other node can take over")
            remedy("start or add one first"),
        Self::Refused(refusal) => from(refusal),
    }
}
