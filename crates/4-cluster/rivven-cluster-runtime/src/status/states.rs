//! [`StateStatus`]: status of one node's replica of a replicated state (`rivven-state`).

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
    /// The replicated state accepts no commands yet, because too few voters have a replica of it.
    Founding,
    /// The replica receives its data from another node.
    Refilling,
    /// The replica has stopped for one of three reasons. A method of the replicated state has failed, this node's
    /// program is too old for the state, or the replica's files are outdated copies.
    Stopped,
    /// The program on this node does not implement this replicated state.
    Missing,
    /// The replica is starting, is joining its Raft group, has no leader, or lags in applying commands. An unknown
    /// condition that a later release reports is also decoded as this variant.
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

/// Status of one node's replica of a replicated state (`rivven-state`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct StateStatus {
    /// Name of the state.
    pub name: String,
    /// Condition of the replica.
    pub condition: StateCondition,
    /// Why the replica does not serve, and the remedy. `None` while the replica serves.
    pub cause: Option<String>,
    /// Whether the replica passes the readiness check of its node.
    pub is_ready: bool,
    /// Index of the last command that the replica has applied.
    pub index: u64,
    /// Number of commands that wait to be applied here.
    pub waiting: u64,
    /// Index of the command that the replica has failed to apply, if any.
    pub failed_index: Option<u64>,
    /// Highest index of a command that this node may have acknowledged. It exceeds `index` while the replica replays
    /// its log.
    ///
    /// `None` if no upper bound is known, which happens in two cases:
    /// - The node has crashed, and has not reached a leader since.
    /// - The node does not run the replicated state.
    pub may_have_acknowledged: Option<u64>,
    /// Leader of the state's Raft group, if this node knows one.
    pub leader: Option<NodeId>,
    /// Voters of the state's Raft group; empty while this node takes no part in that group.
    pub voters: BTreeSet<NodeId>,
    /// Version of the state in the program of this node.
    pub version: u32,
    /// Version of the state that every replica can read. Commands may use this version.
    pub cluster_version: u32,
    /// Difference that the last comparison with the other replicas has found; `None` if all replicas were equal.
    pub difference: Option<String>,
    /// Reason why the replica's last attempt to serialise its state has failed. A replica serialises its state to save
    /// it on disk, to send it to another node, to back it up, or to compare it with other replicas.
    pub image_failure: Option<String>,
    /// Directory that holds the replica's former data, after that data was replaced with a copy from another node.
    pub set_aside: Option<String>,
}
