//! Errors of writes and reads. Each variant says whether anything was changed.

pub(crate) mod program;

use rivven_kv::{KvReadError, Refusal};
use rivven_partition::PartitionError;
use rivven_raft_client::{ProposeError, limits::ProposalLimits};
use rivven_transport::Outcome;
use rivven_types::{Explain as _, explain};

/// Failure of a write. [`WriteError::outcome`] tells whether it may have taken effect.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The cluster is not founded yet, or this node is stopping. Not done; wait or ask another node.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// The key, the value or the command exceeds a limit. Not done; correct it.
    Refused(Refusal),
    /// The topic or partition does not permit the command: it already exists, or does not exist. Not done; correct it.
    #[error(transparent)]
    Partition(PartitionError),
    /// Too many writes are in flight. Not done; back off and repeat.
    Overloaded,
    /// No Raft leader was reached in time, or this node has stopped. Not done; repeat on another node.
    NoLeader {
        /// Cause of the last failed attempt.
        cause: String,
    },
    /// The disk of this node is full. Not done; write through another node, or wait until there is space: this node
    /// then accepts writes again.
    DiskFull {
        /// Cause.
        cause: String,
    },
    /// The session has expired, or has already used a higher sequence number. This attempt did nothing; an earlier one
    /// with the same number may have taken effect. Read, and open a new session.
    SessionLost {
        /// Session and the reason for its end.
        cause: String,
    },
    /// The write may or may not take effect. Read before repeating a write that is not idempotent.
    Unknown {
        /// Cause.
        cause: String,
    },
}

impl WriteError {
    /// Error for a response of the wrong type, which means that the answering peer runs another version. The command
    /// was applied, so the outcome is unknown rather than "not done".
    #[doc(hidden)]
    pub fn unexpected(response: &dyn std::fmt::Debug) -> Self {
        Self::Unknown {
            cause: format!("the leader answered with {response:?}, which this release does not understand"),
        }
    }

    /// Error of a handle that outlived its node.
    #[doc(hidden)]
    pub fn dropped() -> Self {
        Self::NotReady {
            cause: DROPPED.into(),
        }
    }

    /// Whether the write may have taken effect.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::NotReady { .. }
            | Self::Refused(_)
            | Self::Partition(_)
            | Self::Overloaded
            | Self::NoLeader { .. }
            | Self::DiskFull { .. } => Outcome::NotDone,
            Self::SessionLost { .. } | Self::Unknown { .. } => Outcome::Unknown,
        }
    }
}

explain! {
    impl WriteError -> &str, Outcome {
        Self::NotReady { cause } => NOT_READY("this node cannot accept writes: {cause}"),
        Self::Refused(refusal) => from(refusal, "the write was refused: "),
        Self::Partition(error) => from(error),
        Self::Overloaded => OVERLOADED(
                "too many writes are in flight (the fixed limit is {} or {} MiB), or more large ones than \
                 the links and disks carry in time",
                ProposalLimits::MAX_COUNT,
                ProposalLimits::MAX_BYTES >> 20,
            )
            remedy("back off and repeat"),
        Self::NoLeader { cause } => NO_LEADER("no leader accepted the write: {cause}"),
        Self::DiskFull { cause } => DISK_FULL("this node cannot accept writes: {cause}"),
        Self::SessionLost { cause } => SESSION_LOST("{cause}"),
        Self::Unknown { cause } => UNKNOWN_OUTCOME("the outcome of the write is unknown: {cause}")
            remedy("read before repeating it"),
    }
}

impl From<ProposeError> for WriteError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::Refused(refusal) => Self::Refused(refusal),
            ProposeError::Overloaded => Self::Overloaded,
            ProposeError::Unknown { cause } => Self::Unknown { cause },
            ProposeError::DiskFull { cause } => Self::DiskFull { cause },
            ProposeError::NoLeader { waited, cause } => Self::NoLeader {
                cause: format!("after {waited:?}, {cause}"),
            },
            ProposeError::SessionLost { .. } => Self::SessionLost {
                cause: error.to_string(),
            },
            ProposeError::TooLarge { .. } => Self::Refused(error.explain().into()),
            // Errors that rivven-raft adds later count as unknown outcomes, unless they say otherwise.
            error if error.outcome() == Outcome::NotDone => Self::NoLeader {
                cause: error.to_string(),
            },
            error => Self::Unknown {
                cause: error.to_string(),
            },
        }
    }
}

/// Failure of a read. Reads change nothing and can always be repeated.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The cluster is not founded yet, or this node is stopping. Wait or ask another node.
    NotReady {
        /// Condition that the node waits for.
        cause: String,
    },
    /// The read could not be confirmed in time.
    #[error(transparent)]
    Raft(rivven_raft_client::ReadError),
    /// The requested revision is compacted, or lies in the future.
    #[error(transparent)]
    Revision(KvReadError),
}

impl ReadError {
    /// Error of a handle that outlived its node.
    pub(crate) fn dropped() -> Self {
        Self::NotReady {
            cause: DROPPED.into(),
        }
    }
}

explain! {
    impl ReadError -> &'static str {
        Self::NotReady { cause } => NOT_READY("this node cannot serve reads: {cause}"),
        Self::Raft(error) => from(error),
        Self::Revision(error) => from(error),
    }
}

impl From<rivven_raft_client::ReadError> for ReadError {
    fn from(error: rivven_raft_client::ReadError) -> Self {
        match error {
            rivven_raft_client::ReadError::Revision(error) => Self::Revision(error),
            error => Self::Raft(error),
        }
    }
}

impl From<KvReadError> for ReadError {
    fn from(error: KvReadError) -> Self {
        Self::Revision(error)
    }
}

/// Cause of errors after the last [`Cluster`](crate::Cluster) of a node was dropped.
const DROPPED: &str = "the cluster handle was dropped";
