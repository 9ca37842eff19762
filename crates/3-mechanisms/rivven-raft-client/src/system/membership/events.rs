//! Recent membership changes that this node has applied.

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Maximum number of membership events that a node keeps. Older ones are dropped.
pub const MAX_MEMBERSHIP_EVENTS: usize = 64;

/// One membership change from the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MembershipEvent {
    /// Index of the log entry.
    pub index: u64,
    /// The node.
    pub node: NodeId,
    /// Kind of the change.
    pub change: MembershipEventKind,
}

/// Kind of a [`MembershipEvent`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MembershipEventKind {
    /// The node asked to join, or updated its address, zone, role or priority.
    Joins,
    /// An operator allowed the node to join.
    Welcome,
    /// Removal was requested; with the reason if it was forced.
    Leaves(Option<String>),
    /// The data directory was fenced as lost; with the reason if it was forced.
    Replaced(Option<String>),
    /// The node was added as a learner.
    Added,
    /// The node became a voter.
    Promoted,
    /// The voter became a learner.
    Demoted,
    /// The node left the Raft membership.
    Removed,
    /// The node id was blocked permanently.
    Forgotten,
}

impl MembershipEventKind {
    /// Label of the metric that counts changes.
    #[must_use]
    #[doc(hidden)]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Joins => "joins",
            Self::Welcome => "welcome",
            Self::Leaves(_) => "leaves",
            Self::Replaced(_) => "replaced",
            Self::Added => "added",
            Self::Promoted => "promoted",
            Self::Demoted => "demoted",
            Self::Removed => "removed",
            Self::Forgotten => "forgotten",
        }
    }

    /// This change of `node`, by the entry at `index`.
    #[must_use]
    #[doc(hidden)]
    pub const fn at(self, index: u64, node: NodeId) -> MembershipEvent {
        MembershipEvent {
            index,
            node,
            change: self,
        }
    }
}
