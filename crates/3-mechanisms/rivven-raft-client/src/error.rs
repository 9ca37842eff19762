//! Errors of proposals and reads. Each variant says whether anything was changed.

pub(crate) mod node;

use std::{fmt, time::Duration};

use rivven_kv::{KvReadError, Refusal};
use rivven_transport_rpc::Outcome;
use rivven_types::{NodeId, codes, explain};

use crate::{SessionId, limits::ProposalLimits, system::SystemResponse};

/// Reason why `node` did not answer as the leader, with the leader that it follows.
pub fn not_leader(node: NodeId, leader: Option<NodeId>) -> String {
    match leader {
        Some(leader) => format!("node {node} is not the leader; it follows node {leader}"),
        None => format!("node {node} is not the leader, and knows of none"),
    }
}

/// Reason why there is no answer of `leader`.
pub fn leader_replaced(leader: NodeId) -> String {
    format!("node {leader} was replaced as leader before it answered")
}

/// Error of a proposal. [`ProposeError::outcome`] says whether the command may have been applied.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// The encoded command exceeds the limit. Not applied; split it.
    TooLarge {
        /// Encoded size.
        size: usize,
        /// [`MAX_COMMAND_BYTES`](crate::MAX_COMMAND_BYTES).
        limit: usize,
    },
    /// The state machine's [`check`](crate::StateMachine::check) refused the command. Not applied; correct it.
    Refused(Refusal),
    /// Too many proposals are in flight on this node or on the leader. Not applied; back off and repeat.
    Overloaded,
    /// No leader could be reached before the deadline. Not applied; repeat once there is a leader.
    NoLeader {
        /// Time waited.
        waited: Duration,
        /// Error of the last attempt.
        cause: String,
    },
    /// The disk of this node is full. Not applied; propose through another node, or repeat once the disk has space.
    /// The node then resumes by itself.
    DiskFull {
        /// The write that failed.
        cause: String,
    },
    /// The node has stopped. Not applied.
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
    /// The session has expired, or the number of this proposal is too old. This attempt was not applied, but an
    /// earlier one with the same id may have been. Open a new session; read before repeating a command that is not
    /// idempotent.
    SessionLost {
        /// Id of the session.
        session: SessionId,
        /// Reason why the session cannot be used.
        cause: String,
    },
    /// The command may have been applied, or may still be applied later. Read before repeating a command that is
    /// not idempotent.
    Unknown {
        /// Event that interrupted the wait.
        cause: String,
    },
}

impl ProposeError {
    /// Outcome of the proposal: not done, or unknown.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::TooLarge { .. }
            | Self::Refused(_)
            | Self::Overloaded
            | Self::NoLeader { .. }
            | Self::DiskFull { .. }
            | Self::Stopped { .. } => Outcome::NotDone,
            Self::Unknown { .. } | Self::SessionLost { .. } => Outcome::Unknown,
        }
    }
}

explain! {
    impl ProposeError -> &'static str, Outcome {
        Self::TooLarge { size, limit } =>
            COMMAND_TOO_LARGE("the command has {size} bytes, the fixed limit is {limit}")
            remedy("split it"),
        Self::Refused(refusal) => COMMAND_REFUSED("the command was refused: ") because(refusal),
        Self::Overloaded => OVERLOADED(
                "too many proposals in flight (the fixed limit is {} or {} MiB), or more large ones than \
                 the links and disks carry in time",
                ProposalLimits::MAX_COUNT,
                ProposalLimits::MAX_BYTES >> 20,
            )
            remedy("back off and repeat"),
        Self::NoLeader { waited, cause } =>
            NO_LEADER("no leader accepted the proposal within {waited:?}: {cause}"),
        Self::DiskFull { cause } => DISK_FULL("this node accepts no proposals: {cause}"),
        Self::Stopped { cause } => STOPPED("the node has stopped: {cause}"),
        Self::SessionLost { session, cause } => SESSION_LOST("session {session} cannot be used: {cause}")
            remedy("open a new one, and read before repeating"),
        Self::Unknown { cause } => UNKNOWN_OUTCOME("the outcome is unknown: {cause}"),
    }
}

impl SystemResponse {
    /// Error for a response that does not belong to its command, which was applied.
    pub fn unexpected(&self) -> ProposeError {
        ProposeError::Unknown {
            cause: format!("the leader answered with {self:?}, which this release does not understand"),
        }
    }
}

/// Error of a read. Reads change nothing, so each can be repeated.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader confirmed its leadership before the deadline. Repeat, or use a stale read.
    NoLeader {
        /// Time waited.
        waited: Duration,
        /// Error of the last attempt.
        cause: String,
    },
    /// This node did not apply the log far enough before the deadline. Repeat, or read on another node.
    Behind {
        /// Index up to which this node has applied the log.
        applied: Option<u64>,
        /// Index that the read needs.
        needed: u64,
    },
    /// The state machine refused the query. Correct the query.
    Refused(Refusal),
    /// The requested revision of the key-value store is no longer kept, or does not exist yet.
    #[error(transparent)]
    Revision(KvReadError),
    /// The disk of this node is full, so it does not follow the leader. Read on another node, or use a stale read.
    DiskFull {
        /// The write that failed.
        cause: String,
    },
    /// A recovery has given up the history of the node. Read on the recovered nodes, or use a stale read.
    Abandoned {
        /// Nodes concerned, and the remedy.
        cause: String,
    },
    /// The nodes belong to another cluster than the one that this client has used, or give way to another cluster with
    /// the same certificate authority. An operator must decide which one is kept.
    OtherFounding {
        /// The two foundings, and the remedy.
        cause: String,
    },
    /// The node has stopped.
    Stopped {
        /// Reason of the stop.
        cause: String,
    },
}

explain! {
    impl ReadError -> &'static str {
        Self::NoLeader { waited, cause } =>
            NO_LEADER("no leader confirmed the read within {waited:?}: {cause}"),
        Self::Behind { applied, needed } =>
            BEHIND("this node has applied the log to {applied:?}, the read needs {needed}")
            remedy("repeat or read elsewhere"),
        Self::Refused(refusal) => QUERY_REFUSED("the query was refused: ") because(refusal),
        Self::Revision(error) => from(error),
        Self::DiskFull { cause } => DISK_FULL("this node answers only stale reads: {cause}"),
        Self::Abandoned { cause } => CLUSTER_RECOVERED("{cause}"),
        Self::OtherFounding { cause } => OTHER_FOUNDING("{cause}"),
        Self::Stopped { cause } => STOPPED("the node has stopped: {cause}"),
    }
}

/// Reason why a node has no core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Down {
    /// The disk is full. The core resumes once there is space.
    DiskFull(String),
    /// Another core is about to replace the last one.
    Restarting(String),
    /// Permanently.
    Stopped(String),
}

impl fmt::Display for Down {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskFull(cause) | Self::Restarting(cause) | Self::Stopped(cause) => f.write_str(cause),
        }
    }
}

impl From<Down> for ReadError {
    fn from(down: Down) -> Self {
        match down {
            Down::DiskFull(cause) => Self::DiskFull { cause },
            Down::Restarting(cause) => Self::NoLeader {
                waited: Duration::ZERO,
                cause,
            },
            Down::Stopped(cause) => Self::Stopped { cause },
        }
    }
}

impl From<Down> for ProposeError {
    fn from(down: Down) -> Self {
        match down {
            Down::DiskFull(cause) => Self::DiskFull { cause },
            Down::Restarting(cause) => Self::NoLeader {
                waited: Duration::ZERO,
                cause,
            },
            Down::Stopped(cause) => Self::Stopped { cause },
        }
    }
}

impl From<KvReadError> for ReadError {
    fn from(error: KvReadError) -> Self {
        Self::Revision(error)
    }
}

/// Error of a read that is refused because of the history of a node.
pub fn read_error(
    Refusal {
        code, message: cause, ..
    }: Refusal,
) -> ReadError {
    match codes::find(&code) {
        Some(codes::CLUSTER_RECOVERED) => ReadError::Abandoned { cause },
        Some(codes::OTHER_FOUNDING) => ReadError::OtherFounding { cause },
        _ => ReadError::Stopped { cause },
    }
}
