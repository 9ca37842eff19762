//! [`LogError`].

use std::{fmt, io, ops::Range};

use rivven_cluster::{NodeId, Outcome, Position, topics::LeaderError, transport::CallError};
use rivven_types::{Explanation, codes, explain};
use serde::{Deserialize, Serialize};

use crate::MAX_RECORD_BYTES;

/// Failure of an append or a read. [`Self::outcome`] says whether records may have been stored.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The records of one append exceed [`MAX_RECORD_BYTES`], with 4 bytes between two of them.
    TooLarge {
        /// Size of the records.
        bytes: usize,
    },
    /// The append has no record, or the producer id 0.
    InvalidAppend,
    /// Retention has removed the offset, or it is beyond the end.
    OffsetOutOfRange {
        /// Requested offset.
        offset: u64,
        /// Offsets that can be read.
        available: Range<u64>,
    },
    /// The batch does not continue those of its producer: an earlier one is missing, or the producer was forgotten.
    OutOfSequence {
        /// Number of the next batch; 0 for an unknown producer.
        expected: u64,
    },
    /// The store of a replica has reached its limit or the reserve of its disk, and too few others can go on without
    /// it. Reads, retention and deletions continue.
    DiskFull {
        /// Node of that replica.
        node: NodeId,
    },
    /// The only in-sync replica cannot read this offset. Other offsets may be readable.
    Unreadable {
        /// Leader of the partition.
        node: NodeId,
        /// Error of the store.
        cause: String,
    },
    /// The certificate of the client does not allow this use of the topic.
    NotGranted {
        /// Topic name.
        topic: String,
        /// Whether the client tried to append.
        is_write: bool,
    },
    /// The topic of this handle was deleted. One that is created again under its name is another topic.
    TopicDeleted {
        /// Topic name.
        topic: String,
    },
    /// The topic or the partition does not exist, or no node answered.
    #[error(transparent)]
    Leader(#[from] LeaderError),
    /// No leader served the request within the timeout. Contains the error of the last attempt, which had no effect.
    #[error(transparent)]
    Unavailable(#[from] CallError),
    /// The records may have been stored, or may still be stored later.
    Unknown {
        /// Error of the last attempt.
        cause: String,
    },
    /// An unclean election, a recovery or a restore has removed records that this reader has read. Other records may
    /// have their offsets. The reader has not moved.
    Truncated {
        /// Offset that the reader has reached.
        offset: u64,
        /// Position from which the reader misses no record of a later leader.
        resume_at: Position,
    },
    /// The leader runs 0.1.5, and refuses keys, headers, times of producers and deletions below feature level 7.
    LevelNotFinalized,
    /// The certificate of the client does not allow deleting records of the topic.
    DeletionNotGranted {
        /// Topic name.
        topic: String,
    },
    /// The leader of the partition runs without a [`Log`](crate::Log), or still starts.
    NotStored,
    /// The partition can no longer tell whether it has the batch of
    /// [`repeat_numbered`](crate::PartitionLog::repeat_numbered), and has not stored it again.
    ProducerForgotten,
}

impl LogError {
    /// Whether an append or a deletion may have taken effect.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Unknown { .. } | Self::ProducerForgotten => Outcome::Unknown,
            _ => Outcome::NotDone,
        }
    }
}

explain! {
    impl LogError -> &str, Outcome {
        Self::TooLarge { bytes } => RECORDS_TOO_LARGE(
                "the records have {bytes} bytes, and one append takes at most {MAX_RECORD_BYTES}, a fixed \
                 limit",
            )
            remedy("split them"),
        Self::InvalidAppend =>
            INVALID_APPEND("an append needs at least one record, and a producer id other than 0"),
        Self::OffsetOutOfRange { offset, available } => OFFSET_OUT_OF_RANGE(
                "offset {offset} is outside the log, which begins at {} and ends at {}",
                available.start,
                available.end,
            )
            remedy("use an offset between them"),
        Self::OutOfSequence { expected: 0 } =>
            OUT_OF_SEQUENCE("the next batch of this producer must have the number 0")
            remedy(
                "send that one, or take a new id if the partition has forgotten the producer: after its \
                 `producer_expiry`, or 4,096 later ones",
            ),
        Self::OutOfSequence { expected } =>
            OUT_OF_SEQUENCE("the next batch of this producer must have the number {expected}")
            remedy("send that one, or take a new id"),
        Self::DiskFull { node } => REPLICA_DISK_FULL(
                "the store of node {node} is full: it has reached its limit `records.max_size_mib`, or \
                 the reserve of its disk or quota",
            )
            remedy("`rivven-node status` tells which, and the command that makes room"),
        Self::Unreadable { node, cause } =>
            REPLICA_UNREADABLE("the last copy, on node {node}, cannot be read here: {cause}")
            remedy("restore its files, or read a later offset"),
        Self::NotGranted { topic, is_write } => TOPIC_NOT_GRANTED(
                "this client may not {} topic `{topic}`",
                if *is_write { "append to" } else { "read" },
            )
            remedy(
                "issue its certificate with `--{} rivven/topics/{topic}/`",
                if *is_write { "write" } else { "read" },
            ),
        Self::TopicDeleted { topic } => UNKNOWN_TOPIC("topic `{topic}` was deleted")
            remedy("if it has been created again, open it again, or repeat the command"),
        Self::Leader(error) => from(error),
        Self::Unavailable(error) => from(error),
        Self::Unknown { cause } =>
            UNKNOWN_OUTCOME("it is not known whether the records were stored: {cause}")
            remedy("read the log, or accept duplicates"),
        Self::Truncated { offset, resume_at } => LOG_TRUNCATED(
                "the log has lost records that were read before offset {offset}, and later leaders have \
                 written from offset {} on",
                resume_at.offset,
            )
            remedy("resume there"),
        Self::LevelNotFinalized =>
            FEATURE_NOT_FINALIZED("keys, headers, times of producers and deletions need feature level 7")
            remedy("upgrade all nodes"),
        Self::DeletionNotGranted { topic } =>
            TOPIC_NOT_GRANTED("this client may not delete records of topic `{topic}`")
            remedy("issue its certificate with `--write rivven/deleted-records/{topic}/`"),
        Self::NotStored => RECORDS_NOT_STORED("the leader of the partition stores no records")
            remedy("set `records.enabled` on all nodes, or start them with a `Log`"),
        Self::ProducerForgotten => UNKNOWN_OUTCOME("the partition has forgotten whether it has this batch")
            remedy("look for the records in the log, and go on under a new producer id"),
    }
}

/// Error of a store, which carries its cause and its remedy as an [`Explanation`].
pub(crate) fn unusable(kind: io::ErrorKind, cause: impl fmt::Display, remedy: &str) -> io::Error {
    io::Error::new(
        kind,
        Explanation::new(codes::STORE_UNUSABLE, cause).with_remedy(remedy),
    )
}

/// Final answer of a leader that has changed nothing.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Refusal {
    InvalidAppend,
    OffsetOutOfRange { offset: u64, available: Range<u64> },
    OutOfSequence { expected: u64 },
    DiskFull { node: NodeId },
    Unreadable { node: NodeId, cause: String },
    NotGranted { topic: String, is_write: bool },
    TopicDeleted { topic: String },
    // Only a leader of 0.1.5 answers with this.
    LevelNotFinalized,
    DeletionNotGranted { topic: String },
    ProducerForgotten,
}

impl From<Refusal> for LogError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::InvalidAppend => Self::InvalidAppend,
            Refusal::OffsetOutOfRange { offset, available } => Self::OffsetOutOfRange { offset, available },
            Refusal::OutOfSequence { expected } => Self::OutOfSequence { expected },
            Refusal::DiskFull { node } => Self::DiskFull { node },
            Refusal::Unreadable { node, cause } => Self::Unreadable { node, cause },
            Refusal::NotGranted { topic, is_write } => Self::NotGranted { topic, is_write },
            Refusal::TopicDeleted { topic } => Self::TopicDeleted { topic },
            Refusal::ProducerForgotten => Self::ProducerForgotten,
            Refusal::LevelNotFinalized => Self::LevelNotFinalized,
            Refusal::DeletionNotGranted { topic } => Self::DeletionNotGranted { topic },
        }
    }
}
