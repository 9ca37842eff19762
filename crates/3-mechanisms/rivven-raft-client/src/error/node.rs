//! Errors of the operations that only a node offers. Each variant says whether anything was changed.

use std::{io, time::Duration};

use rivven_types::NodeId;

use super::ProposeError;

/// Error when starting a node. Nothing on disk was harmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The timing is invalid. The message says which value to change.
    #[error("invalid timing: {reason}")]
    InvalidTiming {
        /// Cause and remedy.
        reason: String,
    },
    /// The peer list is invalid. The message says why.
    #[error("invalid peers: {reason}")]
    InvalidPeers {
        /// Cause and remedy.
        reason: String,
    },
    /// A running node of this process has the same id. Drop it or shut it down first, or choose another id.
    #[error(
        "node {node} of cluster `{cluster}` already runs in this process; drop it first or use another id"
    )]
    DuplicateNode {
        /// The duplicate id.
        node: NodeId,
        /// Name of the fabric's cluster.
        cluster: String,
    },
    /// Another node of the fabric was started with other founding voters. Two sets of founders would create two
    /// clusters; give every node the same set.
    #[error("node {node} names the voters {here:?}, but this cluster was founded by {there:?}; use one set")]
    DifferentVoters {
        /// The node that was refused.
        node: NodeId,
        /// Voters that it was configured with.
        here: Vec<NodeId>,
        /// Voters of the node that started first.
        there: Vec<NodeId>,
    },
    /// `RaftBuilder::state_machine` was not called.
    #[error("no state machine was given; call `state_machine` on the builder")]
    NoStateMachine,
    /// The transport or the data directory belongs to another node than `node_id`.
    #[error(
        "the configuration says node {configured}, but the {what} belongs to node {found}; correct one of them"
    )]
    IdentityMismatch {
        /// `node_id` of the configuration.
        configured: NodeId,
        /// Id found in the transport or the data directory.
        found: NodeId,
        /// `transport` or `data directory`.
        what: &'static str,
    },
    /// The transport names another instance or cluster than the new data directory.
    #[error(
        "the transport is {transport}, but the data directory is {directory}; take `cluster`, `instance` and \
         `boot_epoch` of the `LocalIdentity` from the `NodeDir`"
    )]
    TransportOfOtherInstance {
        /// Instance and cluster of the transport.
        transport: String,
        /// Instance and cluster of the data directory.
        directory: String,
    },
    /// Another Raft node runs on the transport or the router, and would lose its calls to this one.
    #[error(
        "another Raft node runs on this transport or router; shut it down first, or give each group its own \
         transport and router"
    )]
    TransportInUse,
    /// The node is to join over a transport with sockets, but has no address at which the other members reach it.
    #[error("a node that joins over a transport needs an address; set it with `JoinAs::addr`")]
    NoAddress,
    /// The node has a transport with sockets, but no data directory, so a restart would lose acknowledged commands.
    #[error(
        "a node on a network needs a data directory; set it with `RaftBuilder::data_dir`, or accept the loss of all \
         data at a restart with `RaftBuilder::in_memory`"
    )]
    NoDataDir,
    /// The log or the snapshots of the data directory could not be opened or read.
    #[error("cannot open the data directory: {cause}")]
    Storage {
        /// Stable code of the cause.
        code: &'static str,
        /// Error of the store.
        #[source]
        cause: io::Error,
    },
    /// No snapshot of this node reaches up to the start of its log, and no peer sent one within a minute. Vote and
    /// log are intact. Start the node again once other nodes of the cluster run, or restore a backup.
    #[error("{gap}; no peer sent a snapshot, start this node again once other nodes of its cluster run")]
    NoSnapshot {
        /// Missing part of the log, and the files that were set aside.
        gap: String,
    },
    /// The consensus core did not start from the data on disk.
    #[error("the consensus core did not start: {cause}")]
    Core {
        /// Message of the core.
        cause: String,
    },
}

impl StartError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::InvalidTiming { .. } => "invalid-timing",
            Self::InvalidPeers { .. } => "invalid-peers",
            Self::DuplicateNode { .. } => "duplicate-node",
            Self::DifferentVoters { .. } => "different-voters",
            Self::NoStateMachine => "no-state-machine",
            Self::IdentityMismatch { .. } | Self::TransportOfOtherInstance { .. } => "identity-mismatch",
            Self::TransportInUse => "transport-in-use",
            Self::NoAddress => "join-without-address",
            Self::NoDataDir => "no-data-dir",
            Self::Storage { code, .. } => code,
            Self::NoSnapshot { .. } => "snapshot-missing",
            Self::Core { .. } => "core-not-started",
        }
    }
}

/// Error when founding a group. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitializeError {
    /// The node already has a log or a vote. Expected when a founder is restarted.
    #[error("this node is already a member of an initialised group")]
    AlreadyInitialized,
    /// The founders do not include this node. Initialise from one of them.
    #[error("node {node} is not among the founders {founders:?}; initialise from a founder")]
    NotAFounder {
        /// This node.
        node: NodeId,
        /// Founders that were given.
        founders: Vec<NodeId>,
    },
    /// The node has stopped.
    #[error("the node has stopped: {cause}")]
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
}

impl InitializeError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::AlreadyInitialized => "already-initialized",
            Self::NotAFounder { .. } => "not-a-founder",
            Self::Stopped { .. } => "stopped",
        }
    }
}

/// Error of a leadership transfer. In any case the group has a leader or elects one.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The target is not a voter; only voters can lead.
    #[error("node {to} is not a voter; transfer to one of {voters:?}")]
    NotAVoter {
        /// Target of the transfer.
        to: NodeId,
        /// Voters of the group.
        voters: Vec<NodeId>,
    },
    /// No leader could be reached.
    #[error("no leader could be asked: {cause}")]
    NoLeader {
        /// Error of the last attempt.
        cause: String,
    },
    /// The target did not take over in time, but may still do so; check the status.
    #[error("node {to} did not take over within {waited:?}; it may lag or be unreachable")]
    Timeout {
        /// Target of the transfer.
        to: NodeId,
        /// Time waited.
        waited: Duration,
    },
    /// The node has stopped.
    #[error("the node has stopped: {cause}")]
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
}

impl TransferError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotAVoter { .. } => "not-a-voter",
            Self::NoLeader { .. } => "no-leader",
            Self::Timeout { .. } => "transfer-timeout",
            Self::Stopped { .. } => "stopped",
        }
    }
}

/// Error when finalising a feature level.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FinalizeError {
    /// A member runs a release that does not support the level. Nothing was changed; upgrade it.
    #[error("node {node} supports level {supported} of feature `{feature}`, not {level}; upgrade it")]
    Unsupported {
        /// Id of the member.
        node: NodeId,
        /// Name of the feature.
        feature: String,
        /// Requested level.
        level: u32,
        /// Highest level that the member supports; 0 if it does not know the feature.
        supported: u32,
    },
    /// A member did not answer which levels it supports. Nothing was changed; start the member or remove it.
    #[error("node {node} could not be asked which levels it supports: {cause}; start it or remove it")]
    Unreachable {
        /// Id of the member.
        node: NodeId,
        /// Error of the call.
        cause: String,
    },
    /// The proposal failed. Its outcome says whether the level may have been finalised; repeating is harmless.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

impl FinalizeError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unsupported { .. } => "feature-not-supported",
            Self::Unreachable { .. } => "member-unreachable",
            Self::Propose(error) => error.code(),
        }
    }
}
