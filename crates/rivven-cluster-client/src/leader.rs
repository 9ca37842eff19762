//! Leader of a partition, and the reasons why there is none or why it must not act.

use rivven_partition::LeaderEpoch;
use rivven_transport::Rejection;
use rivven_types::NodeId;

/// Leader of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLeader {
    /// Node id.
    pub node: NodeId,
    /// Fencing token of this leadership: higher than that of every earlier leader.
    pub epoch: LeaderEpoch,
}

/// Reason why a partition has no known leader.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaderError {
    /// The topic does not exist, or this node does not know it yet. Create it, or wait.
    #[error("there is no topic `{topic}` here; create it, or wait until this node has heard of it")]
    UnknownTopic {
        /// Topic name.
        topic: String,
    },
    /// The topic has fewer partitions.
    #[error("topic `{topic}` has {partitions} partitions, so there is no partition {partition}")]
    UnknownPartition {
        /// Topic name.
        topic: String,
        /// Requested partition.
        partition: u32,
        /// Number of partitions.
        partitions: u32,
    },
    /// No node answered the client.
    #[error("no node answered: {cause}")]
    NoAnswer {
        /// Error of the last attempt.
        cause: String,
    },
    /// No in-sync replica is alive. Wait until one returns.
    #[error("partition {partition} of `{topic}` has no leader until one of its in-sync replicas is back")]
    Leaderless {
        /// Topic name.
        topic: String,
        /// Partition number.
        partition: u32,
    },
    /// The client holds watches of as many topics as it can follow. Drop some, or use another client.
    #[error(
        "this client already watches {limit} topics, a fixed limit; drop some watches, or use another client"
    )]
    TooManyWatchedTopics {
        /// Maximum number of topics.
        limit: usize,
    },
}

impl LeaderError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::UnknownTopic { .. } => "unknown-topic",
            Self::UnknownPartition { .. } => "unknown-partition",
            Self::NoAnswer { .. } => "no-node-answered",
            Self::Leaderless { .. } => "leaderless",
            Self::TooManyWatchedTopics { .. } => "too-many-watched-topics",
        }
    }
}

/// Reason why a leader must not act, or not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Lapsed {
    /// `Lead::ready` was not called. Open the partition, then call it.
    #[error("the partition is not open yet; open it, then call `ready`")]
    NotOpen,
    /// No quorum has confirmed the leadership recently: this node is cut off, was suspended, or was elected just now.
    /// Acknowledge nothing. Continue if the leadership is confirmed again.
    #[error("no quorum has confirmed the leadership recently; acknowledge nothing until one does")]
    Unconfirmed,
    /// An in-sync replica lacks the write. Wait until it has it, or report the replicas that do.
    #[error("an in-sync replica lacks the write; wait for it, or report the replicas in sync without it")]
    NotReplicated,
    /// Fewer replicas are in sync than `min-in-sync-replicas` requires. Acknowledge nothing until more have caught up.
    #[error(
        "fewer replicas are in sync than `min-in-sync-replicas` requires; wait until more have caught up"
    )]
    TooFewInSync,
    /// Another node leads, or the topic was deleted. Stop permanently; the next duty tells what to do.
    #[error("the leadership has ended; stop, and carry out the next duty")]
    Superseded,
    /// This process released the partition. Stop permanently.
    #[error("this process released the partition")]
    Released,
    /// This node has stopped.
    #[error("this node has stopped")]
    Stopped,
    /// The replica on this node has failed. Stop permanently; after a repair it gets a new duty.
    #[error("the replica on this node has failed; ask the next leader")]
    Failed,
}

impl Lapsed {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::NotOpen => "not-open",
            Self::Unconfirmed => "leadership-unconfirmed",
            Self::NotReplicated => "not-replicated",
            Self::TooFewInSync => "too-few-in-sync",
            Self::Superseded => "leadership-superseded",
            Self::Released => "leadership-released",
            Self::Stopped => "node-stopped",
            Self::Failed => "replica-failed",
        }
    }
}

/// For handlers that may only act as a leader. Like any error of a program's handler, it has an unknown outcome.
impl From<Lapsed> for Rejection {
    fn from(lapsed: Lapsed) -> Self {
        Self::new(lapsed.code(), lapsed.to_string())
    }
}
