//! [`StateStatus`]: one node's replica of a state of `rivven-state`.

use std::collections::BTreeSet;

use rivven_types::NodeId;
use serde::{Deserialize, Serialize};

/// Condition of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum StateCondition {
    /// The replica is complete and current.
    Serving,
    /// The state takes no commands yet, because too few voters have a replica.
    Founding,
    /// The replica receives its data from another node.
    Refilling,
    /// A method of the state has failed, the program is too old for it, or its files are old copies.
    Stopped,
    /// The program of this node does not run the state.
    Missing,
    /// The replica starts, joins its group, has no leader, or applies commands late. Also a condition of a later
    /// release.
    #[default]
    #[serde(other)]
    Behind,
}

impl StateCondition {
    /// Name as in the status JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Founding => "founding",
            Self::Refilling => "refilling",
            Self::Stopped => "stopped",
            Self::Missing => "missing",
            Self::Behind => "behind",
        }
    }
}

/// Replica of a state of `rivven-state` on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StateStatus {
    /// Name of the state.
    pub name: String,
    /// Condition of the replica.
    pub condition: StateCondition,
    /// Cause and remedy, unless the replica serves.
    pub cause: Option<String>,
    /// Whether the replica lets its node be ready.
    pub is_ready: bool,
    /// Index of the last command that it has applied.
    pub index: u64,
    /// Number of commands that wait to be applied here.
    pub waiting: u64,
    /// Index of the command that it fails to apply.
    pub failed_index: Option<u64>,
    /// Highest command that this node may have acknowledged. It exceeds `index` while the replica replays its log. `None`
    /// if it may be any: the node has reached no leader since a crash, lacks the state, or runs release 0.1.3.
    pub may_have_acknowledged: Option<u64>,
    /// Leader of the state's Raft group, if this node knows one.
    pub leader: Option<NodeId>,
    /// Voters of that group; empty while this node takes no part in it.
    pub voters: BTreeSet<NodeId>,
    /// Version of the state in the program of this node.
    pub version: u32,
    /// Version that every replica can read, and that commands may have.
    pub cluster_version: u32,
    /// Result of the last comparison with the other replicas, unless all were equal.
    pub difference: Option<String>,
    /// Reason why its last image could not be written, for its own disk, another node, a backup or a comparison.
    pub image_failure: Option<String>,
    /// Directory with data that a refill has replaced.
    pub set_aside: Option<String>,
}
