//! [`Impairs`]: the work that a finding keeps a node from.

use serde::{Deserialize, Serialize};

/// Work that a node with a finding cannot be relied on for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Impairs {
    /// The node can do all its work.
    #[default]
    Nothing,
    /// The node cannot stand in for one that fails, as a voter or as a replica.
    Voting,
    /// The partitions that the node leads accept no writes.
    Leading,
    /// Both of the above. An unknown value of a later release is read as this one.
    #[serde(other)]
    Both,
}

impl Impairs {
    /// Whether the node cannot stand in for one that fails.
    #[must_use]
    pub const fn voting(self) -> bool {
        matches!(self, Self::Voting | Self::Both)
    }

    /// Whether the partitions that the node leads accept no writes.
    #[must_use]
    pub const fn leading(self) -> bool {
        matches!(self, Self::Leading | Self::Both)
    }
}
