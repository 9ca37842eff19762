//! Bodies of `/v1/consumers`.

use serde::{Deserialize, Serialize};

/// Request of `POST /v1/consumers/{group}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinGroupBody {
    /// Topics to read. They need not exist yet.
    pub topics: Vec<String>,
    /// Stable name. A later consumer of this name replaces this one, and inherits its partitions.
    #[serde(default)]
    pub name: Option<String>,
    /// Time without a heartbeat after which the member loses its partitions: 500 ms to one hour.
    #[serde(default)]
    pub session_ms: Option<u64>,
    /// Time that the member has to give up a revoked partition: 500 ms to one hour. Default: 30 s.
    #[serde(default)]
    pub revoke_timeout_ms: Option<u64>,
}

/// Answer of a join and of a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerBody {
    /// Identity of the member, for its further requests.
    pub member: String,
    /// Version of the assignment, for the next heartbeat and for commits.
    pub epoch: u32,
    /// Time after the sending of this request at which the member loses its partitions, unless it sends a heartbeat.
    pub session_ms: u64,
    /// Partitions that the member may work on. It must give up all others.
    pub partitions: Vec<GrantedPartitionBody>,
}

/// Partition of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantedPartitionBody {
    /// Name of the topic.
    pub topic: String,
    /// Id of the topic. A topic that is created again has another.
    pub topic_id: u64,
    /// Number of the partition.
    pub partition: u32,
    /// Fencing token, which is higher for each new owner.
    pub token: u64,
}

/// Request of `POST /v1/consumers/{group}/heartbeat`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeartbeatBody {
    /// Field `member` of the join's answer.
    pub member: String,
    /// Field `epoch` of the last answer.
    pub epoch: u32,
    /// Partitions that the member still works on. A revoked partition moves on once it is missing here.
    pub partitions: Vec<HeldPartitionBody>,
}

/// Partition that a member works on. Other fields are ignored, so an entry of an answer can be sent back as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldPartitionBody {
    /// Id of the topic.
    pub topic_id: u64,
    /// Number of the partition.
    pub partition: u32,
}

/// Request of `POST /v1/consumers/{group}/offsets`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommitOffsetsBody {
    /// Field `member` of the join's answer.
    pub member: String,
    /// Field `epoch` of the last answer.
    pub epoch: u32,
    /// Offsets to store.
    pub offsets: Vec<GroupOffsetBody>,
}

/// Answer of `POST /v1/consumers/{group}/offsets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffsetsBody {
    /// Number of offsets that were stored.
    pub committed: u64,
}

/// Answer of `GET /v1/consumers/{group}/offsets`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupOffsetsBody {
    /// Committed offsets. A partition without one is missing.
    pub offsets: Vec<GroupOffsetBody>,
}

/// Place at which a group continues in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GroupOffsetBody {
    /// Id of the topic.
    pub topic_id: u64,
    /// Number of the partition.
    pub partition: u32,
    /// Offset of the next record: the field `next_offset` of a read.
    pub offset: u64,
    /// Field `next_epoch` of that read, with which the next owner detects a truncated partition.
    #[serde(default)]
    pub leader_epoch: Option<u64>,
}

/// Answer of `DELETE /v1/consumers/{group}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftGroupBody {
    /// Member that has left.
    pub member: String,
}
