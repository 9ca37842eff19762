//! Speeds of the machines' clocks.

use rivven_raft::NodeId;

/// Speeds of the machines' clocks, in percent of simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clocks {
    /// All clocks have the same speed.
    True,
    /// Each clock has a slightly different speed, which changes with each boot. The difference stays within the limit
    /// that lease reads assume.
    Drifting,
    /// The clock of node 1 is so slow that its leases outlast the promises of the other nodes.
    Broken,
}

/// Speed of node 1's clock under [`Clocks::Broken`], in percent. It is fast enough for heartbeats that keep the node
/// leader.
const BROKEN: u32 = 30;

impl Clocks {
    /// Clock speed of a node during one boot, in percent.
    pub(super) const fn percent(self, node: NodeId, drifted: u32) -> u32 {
        match self {
            Self::True => 100,
            Self::Drifting => drifted,
            Self::Broken if node == 1 => BROKEN,
            Self::Broken => 100,
        }
    }
}
