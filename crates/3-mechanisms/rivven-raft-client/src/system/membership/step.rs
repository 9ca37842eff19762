//! Steps of membership changes, and the conditions that block them.

use std::{collections::BTreeSet, fmt};

use rivven_types::{InstanceId, NodeId};
use serde::{Deserialize, Serialize};

use super::{MemberRole, QuorumState};

/// One step of a membership change. Each step is completed before the next one is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MemberStep {
    /// Completes a joint configuration that an earlier leader began (Raft section 6).
    FinishChange,
    /// Updates the membership with the member's verified data directory and its announced address.
    Bind {
        /// The member.
        node: NodeId,
    },
    /// Adds a node as a learner: it receives the log without a vote.
    AddLearner {
        /// The node.
        node: NodeId,
    },
    /// Makes a learner a voter.
    Promote {
        /// The learner.
        node: NodeId,
    },
    /// Makes a voter a learner.
    Demote {
        /// The voter.
        node: NodeId,
    },
    /// Promotes a learner and demotes a voter in one change.
    Exchange {
        /// The learner to promote.
        promote: NodeId,
        /// The voter to demote.
        demote: NodeId,
    },
    /// Transfers leadership.
    HandOver {
        /// The next leader.
        to: NodeId,
    },
    /// Removes a learner from the membership.
    RemoveLearner {
        /// The learner.
        node: NodeId,
    },
    /// Blocks the id of a removed node permanently.
    Forget {
        /// The node.
        node: NodeId,
    },
}

/// Unmet condition that blocks a wanted step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StepBlocker {
    /// Too few voters are live to commit a change.
    NoQuorum {
        /// State of the voters.
        quorum: QuorumState,
    },
    /// A node is allowed to join and has not joined yet.
    Awaited {
        /// The node.
        node: NodeId,
    },
    /// A learner lags too far behind to vote.
    CatchingUp {
        /// The learner.
        node: NodeId,
        /// Log entries that the learner lacks; `None` before its first answer.
        lag: Option<u64>,
    },
    /// A member presents another data directory than it is bound to: either its disk is lost or two processes
    /// use its id. If the disk is lost, run `member replace`.
    Differs {
        /// The member.
        node: NodeId,
        /// The bound data directory.
        bound: InstanceId,
        /// The presented data directory.
        found: InstanceId,
    },
    /// A voter has been dead for longer than the replacement time, and no learner is ready to replace it.
    NoReplacement {
        /// The voter.
        node: NodeId,
    },
    /// A voter cannot be demoted: the remaining live voters would have no quorum.
    LosesQuorum {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// A voter cannot be demoted: the remaining voters would tolerate no further failure.
    LosesSpare {
        /// The voter.
        node: NodeId,
        /// State of the voters at present.
        before: QuorumState,
        /// State of the voters without this node.
        after: QuorumState,
    },
    /// The only voter cannot be demoted.
    LastVoter {
        /// The voter.
        node: NodeId,
    },
    /// The leader cannot be demoted: no other node can take over.
    NoSuccessor {
        /// The leader.
        node: NodeId,
    },
}

impl StepBlocker {
    /// Returns the condition without its lag, so that progress alone does not make it look new.
    #[doc(hidden)]
    pub const fn without_numbers(self) -> Self {
        match self {
            Self::CatchingUp { node, .. } => Self::CatchingUp { node, lag: None },
            other => other,
        }
    }

    /// The member concerned, if it is a single one.
    #[must_use]
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::NoQuorum { .. } => None,
            Self::Awaited { node }
            | Self::CatchingUp { node, .. }
            | Self::Differs { node, .. }
            | Self::NoReplacement { node }
            | Self::LosesQuorum { node, .. }
            | Self::LosesSpare { node, .. }
            | Self::LastVoter { node }
            | Self::NoSuccessor { node } => Some(*node),
        }
    }
}

/// Membership change that an operator can request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberChange {
    /// Allows a removed or unknown node id to join.
    Add {
        /// The node.
        node: NodeId,
        /// Role that overrides the one in the node's own configuration.
        role: Option<MemberRole>,
    },
    /// Makes a member a voter.
    Promote {
        /// The member.
        node: NodeId,
    },
    /// Makes a member an observer, which never votes.
    Demote {
        /// The member.
        node: NodeId,
    },
    /// Removes a member permanently.
    Remove {
        /// The member.
        node: NodeId,
    },
    /// Fences the lost data directory of a member, so that the node can join again with an empty one.
    Replace {
        /// The member.
        node: NodeId,
    },
}

impl MemberChange {
    /// The node concerned.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        match self {
            Self::Add { node, .. }
            | Self::Promote { node }
            | Self::Demote { node }
            | Self::Remove { node }
            | Self::Replace { node } => *node,
        }
    }
}

/// All steps of a change, assuming that nothing fails meanwhile.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MembershipPlan {
    /// Steps in order. Empty if nothing has to be done.
    pub steps: Vec<MemberStep>,
    /// Conditions that block further wanted steps.
    pub holds: Vec<StepBlocker>,
    /// Voters before the change.
    pub voters_before: BTreeSet<NodeId>,
    /// Voters after the change.
    pub voters_after: BTreeSet<NodeId>,
    /// Quorum before the change.
    pub before: QuorumState,
    /// Quorum after the change.
    pub after: QuorumState,
}

impl MemberStep {
    /// Stable name in kebab case, as in JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::FinishChange => "finish-change",
            Self::Bind { .. } => "bind",
            Self::AddLearner { .. } => "add-learner",
            Self::Promote { .. } => "promote",
            Self::Demote { .. } => "demote",
            Self::Exchange { .. } => "exchange",
            Self::HandOver { .. } => "hand-over",
            Self::RemoveLearner { .. } => "remove-learner",
            Self::Forget { .. } => "forget",
        }
    }

    /// Nodes concerned. For an exchange, the promoted node comes first.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        match *self {
            Self::FinishChange => Vec::new(),
            Self::Bind { node }
            | Self::AddLearner { node }
            | Self::Promote { node }
            | Self::Demote { node }
            | Self::RemoveLearner { node }
            | Self::Forget { node }
            | Self::HandOver { to: node } => vec![node],
            Self::Exchange { promote, demote } => vec![promote, demote],
        }
    }
}

impl fmt::Display for MemberStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FinishChange => write!(f, "complete the change of voters that an earlier leader began"),
            Self::Bind { node } => write!(f, "record the data directory and the address of node {node}"),
            Self::AddLearner { node } => write!(f, "add node {node} as a learner"),
            Self::Promote { node } => write!(f, "make node {node} a voter"),
            Self::Demote { node } => write!(f, "make node {node} a learner"),
            Self::Exchange { promote, demote } => {
                write!(f, "make node {promote} a voter and node {demote} a learner")
            }
            Self::HandOver { to } => write!(f, "transfer leadership to node {to}"),
            Self::RemoveLearner { node } => write!(f, "remove node {node} from the members"),
            Self::Forget { node } => write!(f, "block the id of node {node}"),
        }
    }
}

impl StepBlocker {
    /// Stable name in kebab case, as in JSON.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::NoQuorum { .. } => "no-quorum",
            Self::Awaited { .. } => "awaited",
            Self::CatchingUp { .. } => "catching-up",
            Self::Differs { .. } => "instance-differs",
            Self::NoReplacement { .. } => "no-replacement",
            Self::LosesQuorum { .. } => "loses-quorum",
            Self::LosesSpare { .. } => "loses-tolerance",
            Self::LastVoter { .. } => "last-voter",
            Self::NoSuccessor { .. } => "no-successor",
        }
    }
}

impl fmt::Display for StepBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoQuorum { quorum } => write!(f, "the voters have no quorum: {quorum}"),
            Self::Awaited { node } => write!(
                f,
                "node {node} may join; start it with an empty data directory and its certificate, and keep the former \
                 directory"
            ),
            Self::CatchingUp { node, lag: Some(lag) } => {
                write!(f, "node {node} is {lag} log entries behind")
            }
            Self::CatchingUp { node, lag: None } => write!(f, "node {node} has not begun to receive the log"),
            Self::Differs { node, bound, found } => write!(
                f,
                "node {node} presents the data directory {found} and is bound to {bound}; if that is lost: \
                 `rivven-node member replace {node}`"
            ),
            Self::NoReplacement { node } => {
                write!(
                    f,
                    "voter {node} has failed, and no learner is ready to replace it"
                )
            }
            Self::LosesQuorum { node, after, .. } => {
                write!(f, "without node {node} the voters would have no quorum: {after}")
            }
            Self::LosesSpare { node, after, .. } => {
                write!(f, "without node {node} no further failure is tolerated: {after}")
            }
            Self::LastVoter { node } => write!(f, "node {node} is the only voter; add another one first"),
            Self::NoSuccessor { node } => write!(f, "node {node} leads, and no other node can take over"),
        }
    }
}
