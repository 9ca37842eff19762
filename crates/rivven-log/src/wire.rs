//! Methods that clients and other nodes call. `docs/formats/log.md` describes them.

use bytes::Bytes;
use rivven_cluster::{
    LeaderEpoch, Position, TopicId,
    duties::Start,
    membership::InstanceId,
    topics::PartitionEpoch,
    transport::{
        admission::{Cost, Declaration},
        identity::{DELETED_RECORDS, Rights, Role, Roles},
        methods,
    },
};
use serde::{Deserialize, Serialize};

use crate::{
    Batch, Sequence,
    error::Refusal,
    protocol::{Answer, Piece, SavedBatches},
};

/// Size of the largest message that carries one batch, or a read of [`MAX_READ_BYTES`].
const ONE_BATCH: usize = Batch::MAX_BYTES + (60 << 10);

/// Maximum size of the batches in the answer to a read, unless it has only one.
pub(crate) const MAX_READ_BYTES: usize = 960 << 10;

/// Maximum number of partitions in one call of [`Replicate`], [`AppendMany`] or [`ReadMany`].
pub(crate) const MAX_PIECES: usize = 1_024;

/// Number of partitions that one call of [`ReadMany`] reads at a time.
pub(crate) const READS_AT_ONCE: usize = 8;

/// Setting of a topic that is being restored. While it has any value, the topic takes only
/// [`PartitionLog::restore`](crate::PartitionLog::restore): appends and reads wait, and then fail with `topic-restoring`.
pub const RESTORING_SETTING: &str = "x-rivven-restoring";

/// Prefix of the keys that have the time of the last backup of each topic. The id of the topic follows.
pub(crate) const SAVED_RECORDS: &str = "rivven/saved-records/";

methods! {
    /// Appends one batch. Returns its offset once it is committed.
    pub(crate) Append = 0x0500, "log.append", Client, ONE_BATCH => 4 << 10,
        SingleAppend => Result<u64, Refusal>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::writes(
            |request| request.append.target.keys(),
            |request, _| Ok(Err(request.append.target.not_granted(true))),
            Cost::APPEND,
        );
    };
    /// Reads committed batches.
    pub(crate) Read = 0x0501, "log.read", Client, 1 << 10 => ONE_BATCH,
        ReadRequest => Result<ReadResponse, Refusal>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::reads(
            |request| request.target.keys(),
            |request, _| Ok(Err(request.target.not_granted(false))),
            Cost::READ.building(ONE_BATCH),
        );

        // Reads that do not wait count too, so that no number of readers takes the slots of `Replicate`.
        fn without_wait(request: &ReadRequest) -> Option<ReadRequest> {
            Some(ReadRequest { wait_ms: 0, ..request.clone() })
        }
    };
    /// Recent batches and probes of many partitions, from their leader.
    pub(crate) Replicate = 0x0502, "log.replicate", Client, 7 << 20 => 64 << 10, Vec<Addressed> => Vec<Answer>;
    /// Older batches of one partition, which never delay [`Replicate`].
    pub(crate) CatchUp = 0x0503, "log.catch-up", Bulk, ONE_BATCH => 64, Addressed => Answer;
    /// Batches from an offset on, for another replica whose own are damaged. None if they cannot be read.
    pub(crate) Fetch = 0x0510, "log.fetch", Bulk, 64 => ONE_BATCH, ((TopicId, u32), u64) => Vec<Batch>;
    /// Has a leader read its log from an offset on, before a follower deletes a damaged replica.
    pub(crate) Verify = 0x0511, "log.verify", Bulk, 64 => 64, ((TopicId, u32), u64) => Verified;
    /// Start of a leader's log, and the last position that it may share with a replica that is about to be closed.
    pub(crate) Locate = 0x0512, "log.locate", Bulk, 64 => 64,
        ((TopicId, u32), Position) => Option<(u64, Option<Position>)>;
    /// Batches of earlier leaders that follow a position. Returns the end of the log if the leader has them now.
    pub(crate) Offer = 0x0513, "log.offer", Bulk, ONE_BATCH => 64,
        ((TopicId, u32), LeaderEpoch, Position, Vec<Batch>) => Option<Position>;
    /// Whether the cluster has ever had one of these data directories.
    pub(crate) KnowsDirectory = 0x0514, "log.knows-directory", Client, 1 << 10 => 1 << 10,
        (Target, Vec<InstanceId>) => Result<bool, Refusal>, Roles::ANY, {
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::writes(
            |(target, _)| target.keys(),
            |(target, _), _| Ok(Err(target.not_granted(true))),
            Cost::READ,
        );
    };
    /// Appends batches to several partitions of one leader.
    pub(crate) AppendMany = 0x0515, "log.append-many", Client, ONE_BATCH => 1 << 20,
        Vec<AppendRequest> => Vec<Gathered>, Roles::ANY, {
        const HAS_FALLBACK: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(Cost::APPEND);
    };
    /// Reads from several partitions of one leader.
    pub(crate) ReadMany = 0x0516, "log.read-many", Client, 512 << 10 => 2 * ONE_BATCH,
        ReadManyRequest => ReadManyResponse, Roles::ANY, {
        const HAS_FALLBACK: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::checks_each_item(
            // Each partition has at least one batch.
            Cost::READ.building(READS_AT_ONCE * ONE_BATCH),
        );

        fn without_wait(request: &ReadManyRequest) -> Option<ReadManyRequest> {
            Some(ReadManyRequest { wait_ms: 0, ..request.clone() })
        }
    };
    /// Deletes the records below an offset. Returns the start of the log.
    pub(crate) DeleteBefore = 0x0517, "log.delete-before", Client, 1 << 10 => 1 << 10,
        (Target, u64) => Result<u64, Refusal>, Roles::ANY, {
        const HAS_FALLBACK: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::writes(
            |(target, _)| format!("{DELETED_RECORDS}{}/", target.topic),
            |(target, _), _| Ok(Err(Refusal::DeletionNotGranted { topic: target.topic.clone() })),
            Cost::WRITE,
        );
    };
    /// Stores batches of a backup at their offsets. Returns the end of the log once that is committed.
    ///
    /// Clients may not call it: a producer could write into a topic that is closed to its appends.
    pub(crate) Restore = 0x0520, "log.restore", Client, ONE_BATCH => 4 << 10,
        (Target, SavedBatches) => Result<u64, Refusal>, Roles::of(&[Role::Node, Role::Operator]), {
        const HAS_FALLBACK: bool = true;
        const DECLARATION: Option<Declaration<Self::Request, Self::Response>> = Declaration::writes(
            |(target, _)| target.keys(),
            |(target, _), _| Ok(Err(target.not_granted(true))),
            Cost::APPEND,
        );
    };
}

/// Answer to [`Verify`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verified {
    /// The log is intact up to this offset, at which the caller asks again.
    Until(u64),
    Intact,
    /// The node does not lead, or cannot read a record whose loss was not accepted.
    Unconfirmed,
}

/// Partition that a client calls.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) topic: String,
    pub(crate) topic_id: TopicId,
    pub(crate) partition: u32,
}

impl Target {
    /// Prefix of the keys whose grant a client needs for the records of this topic.
    fn keys(&self) -> String {
        format!("rivven/topics/{}/", self.topic)
    }

    fn not_granted(&self, is_write: bool) -> Refusal {
        let topic = self.topic.clone();
        Refusal::NotGranted { topic, is_write }
    }

    /// Checks the grant of the sender for one item of a call with many.
    pub(crate) fn check_grant(&self, rights: &Rights, is_write: bool) -> Result<(), Refusal> {
        match rights.allows_keys(&self.keys(), is_write) {
            true => Ok(()),
            false => Err(self.not_granted(is_write)),
        }
    }
}

/// Result of one append of [`AppendMany`]. Unless it is final, the client repeats that append alone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Gathered {
    Final(Result<u64, Refusal>),
    NotDone,
    Unknown,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    pub(crate) target: Target,
    pub(crate) sequence: Sequence,
    /// Records, each after its length.
    pub(crate) body: Bytes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SingleAppend {
    pub(crate) append: AppendRequest,
    /// For the first batch of a producer, the longest time since an earlier attempt that may have stored it.
    pub(crate) repeat_age_ms: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadRequest {
    pub(crate) target: Target,
    /// Offset of the first record; `None` asks only for the start and the end.
    pub(crate) offset: Option<u64>,
    pub(crate) max_bytes: u32,
    /// Time to wait if `offset` is the end.
    pub(crate) wait_ms: u32,
    /// Always `true`. A leader of 0.1.5 otherwise strips the keys and headers from the records.
    pub(crate) takes_attributes: bool,
    /// Whether the reader wants placeholders for records whose loss was accepted.
    pub(crate) takes_placeholders: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadManyRequest {
    /// Partitions, each with the offset of its first record. Earlier ones are served first.
    pub(crate) parts: Vec<(Target, u64)>,
    /// Time to wait if all offsets are the ends.
    pub(crate) wait_ms: u32,
}

/// Partitions with news, by their index in the request. Without a response, the caller asks for that one alone.
pub(crate) type ReadManyResponse = Vec<(u32, Option<ReadResponse>)>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadResponse {
    pub(crate) start: u64,
    /// High watermark; `None` if the leader knows only a lower bound yet.
    pub(crate) end: Option<u64>,
    pub(crate) batches: Vec<Batch>,
}

/// Piece with its partition and its follower.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Addressed {
    pub(crate) replica: (TopicId, u32),
    pub(crate) to: Start,
    /// Version of the partition that the follower must know.
    pub(crate) version: Option<PartitionEpoch>,
    pub(crate) piece: Piece,
}

#[cfg(test)]
mod tests {
    use rivven_cluster::transport::decode;

    use super::*;

    #[test]
    fn the_age_of_a_repeat_follows_the_append() {
        let bytes = [1, b't', 2, 3, 4, 0, 1, 9, 1, 5];
        let single: SingleAppend = decode::prefix(&bytes).unwrap();
        assert_eq!(single.append.body, [9][..]);
        assert_eq!(single.repeat_age_ms, Some(5));
        assert_eq!(postcard::to_vec(&single).unwrap(), bytes);
    }
}
