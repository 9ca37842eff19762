//! Fault tolerance of a set of voters.

use std::{collections::BTreeSet, fmt};

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Number of voters, live voters, and votes needed for a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuorumState {
    /// All voters, live or not.
    pub voters: usize,
    /// Voters that answer the leader, including the leader.
    pub live: usize,
    /// Votes needed for a quorum: a majority.
    pub needed: usize,
}

impl QuorumState {
    pub(crate) fn of(voters: &BTreeSet<NodeId>, lives: impl Fn(NodeId) -> bool) -> Self {
        Self {
            voters: voters.len(),
            live: voters.iter().filter(|node| lives(**node)).count(),
            needed: voters.len() / 2 + 1,
        }
    }

    /// Whether the live voters form a quorum.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        self.live >= self.needed
    }

    /// Number of live voters that may fail before the quorum is lost; `None` if it is already lost.
    #[must_use]
    pub const fn tolerated_failures(&self) -> Option<usize> {
        self.live.checked_sub(self.needed)
    }

    /// Refuses a change from `self` to `after` that loses the quorum, or the tolerance of one more failure.
    pub(crate) fn check(&self, after: &Self) -> Result<(), Loss> {
        match (self.tolerated_failures(), after.tolerated_failures()) {
            (_, None) => Err(Loss::Quorum),
            (Some(before), Some(0)) if before > 0 => Err(Loss::Spare),
            (_, Some(_)) => Ok(()),
        }
    }
}

impl fmt::Display for QuorumState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, live, needed } = self;
        write!(f, "{live} of {voters} voters live, {needed} must agree")
    }
}

/// Fault tolerance that a change of voters would lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// The remaining live voters would have no quorum.
    Quorum,
    /// The remaining voters would tolerate no further failure, and the current ones do.
    Spare,
}
