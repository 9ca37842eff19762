//! Errors of the operations that only a node offers. Each variant says whether anything was changed.

use std::{error::Error, fmt, io, time::Duration};

use rivven_types::{Explain, Explanation, NodeId, codes, explain};

use super::ProposeError;

/// Error when starting a node. Nothing on disk was harmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The timing is invalid. The message says which value to change.
    InvalidTiming {
        /// Cause and remedy.
        reason: String,
    },
    /// The peer list is invalid. The message says why.
    InvalidPeers {
        /// Cause and remedy.
        reason: String,
    },
    /// A running node of this process has the same id. Drop it or shut it down first, or choose another id.
    DuplicateNode {
        /// The duplicate id.
        node: NodeId,
        /// Name of the fabric's cluster.
        cluster: String,
    },
    /// Another node of the fabric was started with other founding voters. Two sets of founders would create two
    /// clusters; give every node the same set.
    DifferentVoters {
        /// The node that was refused.
        node: NodeId,
        /// Voters that it was configured with.
        here: Vec<NodeId>,
        /// Voters of the node that started first.
        there: Vec<NodeId>,
    },
    /// `RaftBuilder::state_machine` was not called.
    NoStateMachine,
    /// The transport or the data directory belongs to another node than `node_id`.
    IdentityMismatch {
        /// `node_id` of the configuration.
        configured: NodeId,
        /// Id found in the transport or the data directory.
        found: NodeId,
        /// `transport` or `data directory`.
        what: &'static str,
    },
    /// The transport names another instance or cluster than the new data directory.
    TransportOfOtherInstance {
        /// Instance and cluster of the transport.
        transport: String,
        /// Instance and cluster of the data directory.
        directory: String,
    },
    /// Another Raft node runs on the transport or the router, and would lose its calls to this one.
    TransportInUse,
    /// The node is to join over a transport with sockets, but has no address at which the other members reach it.
    NoAddress,
    /// The node has a transport with sockets, but no data directory, so a restart would lose acknowledged commands.
    NoDataDir,
    /// The log or the snapshots of the data directory could not be opened or read.
    Storage(#[source] Box<StorageError>),
    /// No snapshot of this node reaches up to the start of its log, and no peer sent one within a minute. Vote and
    /// log are intact. Start the node again once other nodes of the cluster run, or restore a backup.
    NoSnapshot {
        /// Missing part of the log, and the files that were set aside.
        gap: String,
    },
    /// The consensus core did not start from the data on disk.
    Core {
        /// Message of the core.
        cause: String,
    },
}

explain! {
    impl StartError -> &'static str {
        Self::InvalidTiming { reason } => INVALID_TIMING("invalid timing: {reason}"),
        Self::InvalidPeers { reason } => INVALID_PEERS("invalid peers: {reason}"),
        Self::DuplicateNode { node, cluster } =>
            DUPLICATE_NODE("node {node} of cluster `{cluster}` already runs in this process")
            remedy("drop it first or use another id"),
        Self::DifferentVoters { node, here, there } => DIFFERENT_VOTERS(
                "node {node} names the voters {here:?}, but this cluster was founded by {there:?}",
            )
            remedy("use one set"),
        Self::NoStateMachine => NO_STATE_MACHINE("no state machine was given")
            remedy("call `state_machine` on the builder"),
        Self::IdentityMismatch { configured, found, what } => IDENTITY_MISMATCH(
                "the configuration says node {configured}, but the {what} belongs to node {found}",
            )
            remedy("correct one of them"),
        Self::TransportOfOtherInstance { transport, directory } =>
            IDENTITY_MISMATCH("the transport is {transport}, but the data directory is {directory}")
            remedy("take `cluster`, `instance` and `boot_epoch` of the `LocalIdentity` from the `NodeDir`"),
        Self::TransportInUse => TRANSPORT_IN_USE("another Raft node runs on this transport or router")
            remedy("shut it down first, or give each group its own transport and router"),
        Self::NoAddress => JOIN_WITHOUT_ADDRESS("a node that joins over a transport needs an address")
            remedy("set it with `JoinAs::addr`"),
        Self::NoDataDir => NO_DATA_DIR("a node on a network needs a data directory")
            remedy(
                "set it with `RaftBuilder::data_dir`, or accept the loss of all data at a restart with \
                 `RaftBuilder::in_memory`",
            ),
        Self::Storage(error) => from(error, "cannot open the data directory: "),
        Self::NoSnapshot { gap } => SNAPSHOT_MISSING("{gap}")
            remedy("no peer sent a snapshot, start this node again once other nodes of its cluster run"),
        Self::Core { cause } => CORE_NOT_STARTED("the consensus core did not start: {cause}"),
    }
}

impl StartError {
    /// Creates a [`Self::Storage`] with the code and the texts of `explanation`.
    #[must_use]
    #[doc(hidden)]
    pub fn storage(explanation: Explanation, source: io::Error) -> Self {
        Self::Storage(Box::new(StorageError { explanation, source }))
    }
}

/// Error of the log or the snapshots that keeps a node from starting.
#[derive(Debug)]
pub struct StorageError {
    explanation: Explanation,
    source: io::Error,
}

impl StorageError {
    /// Stable code in kebab case, such as `disk-full`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        codes::find(&self.explanation.code)
            .unwrap_or(codes::LOG_IO)
            .as_str()
    }

    /// Error of the operating system, or one that wraps the error of the store.
    #[must_use]
    pub const fn io_error(&self) -> &io::Error {
        &self.source
    }
}

impl fmt::Display for StorageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.explanation.fmt(f)
    }
}

impl Error for StorageError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.source.source()
    }
}

impl Explain for StorageError {
    fn explain(&self) -> Explanation {
        self.explanation.clone()
    }
}

/// Error when founding a group. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InitializeError {
    /// The node already has a log or a vote. Expected when a founder is restarted.
    AlreadyInitialized,
    /// The founders do not include this node. Initialise from one of them.
    NotAFounder {
        /// This node.
        node: NodeId,
        /// Founders that were given.
        founders: Vec<NodeId>,
    },
    /// The node has stopped.
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
}

explain! {
    impl InitializeError -> &'static str {
        Self::AlreadyInitialized =>
            ALREADY_INITIALIZED("this node is already a member of an initialised group"),
        Self::NotAFounder { node, founders } =>
            NOT_A_FOUNDER("node {node} is not among the founders {founders:?}")
            remedy("initialise from a founder"),
        Self::Stopped { cause } => STOPPED("the node has stopped: {cause}"),
    }
}

/// Error of a leadership transfer. In any case the group has a leader or elects one.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// The target is not a voter; only voters can lead.
    NotAVoter {
        /// Target of the transfer.
        to: NodeId,
        /// Voters of the group.
        voters: Vec<NodeId>,
    },
    /// No leader could be reached.
    NoLeader {
        /// Error of the last attempt.
        cause: String,
    },
    /// The target did not take over in time, but may still do so; check the status.
    Timeout {
        /// Target of the transfer.
        to: NodeId,
        /// Time waited.
        waited: Duration,
    },
    /// The node has stopped.
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
}

explain! {
    impl TransferError -> &'static str {
        Self::NotAVoter { to, voters } => NOT_A_VOTER("node {to} is not a voter")
            remedy("transfer to one of {voters:?}"),
        Self::NoLeader { cause } => NO_LEADER("no leader could be asked: {cause}"),
        Self::Timeout { to, waited } => TRANSFER_TIMEOUT("node {to} did not take over within {waited:?}")
            remedy("it may lag or be unreachable"),
        Self::Stopped { cause } => STOPPED("the node has stopped: {cause}"),
    }
}

/// Error when finalising a feature level.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FinalizeError {
    /// A member runs a release that does not support the level. Nothing was changed; upgrade it.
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

explain! {
    impl FinalizeError -> &'static str {
        Self::Unsupported { node, feature, level, supported } => FEATURE_NOT_SUPPORTED(
                "node {node} supports level {supported} of feature `{feature}`, not {level}",
            )
            remedy("upgrade it"),
        Self::Unreachable { node, cause } =>
            MEMBER_UNREACHABLE("node {node} could not be asked which levels it supports: {cause}")
            remedy("start it or remove it"),
        Self::Propose(error) => from(error),
    }
}
