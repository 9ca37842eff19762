//! Bodies of `/v1/records` and `/v1/groups`.

use bytes::Bytes;
use data_encoding::BASE64;
use rivven_cluster::NodeId;
use rivven_log::{NewRecord, Record};
use serde::{Deserialize, Serialize};

/// Record in JSON. The key, the value and each header value are given as text if they are valid UTF-8, and in base64
/// otherwise.
///
/// An append ignores `topic`, `offset`, `epoch` and `time_ms`, so a record that was read can be appended as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecordBody {
    /// Name of the topic. Set only in the output of `rivven-node consume`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// Number of the partition. If an append omits this field, the partition is chosen by the key.
    pub partition: Option<u32>,
    /// Position in the partition.
    pub offset: Option<u64>,
    /// Epoch of the leader that accepted the record.
    pub epoch: Option<u64>,
    /// Time of the append, in milliseconds since 1970.
    pub time_ms: Option<u64>,
    /// Time of the event, as the producer has given it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_time_ms: Option<u64>,
    /// Key, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Key, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Value, as text. A tombstone has no value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// Headers, in order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<HeaderBody>,
    /// Whether the record says that its key has no value any more.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_tombstone: bool,
}

/// Header of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeaderBody {
    /// Name.
    pub name: String,
    /// Value, as text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Value, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

impl HeaderBody {
    fn new((name, value): &(String, Bytes)) -> Self {
        let name = name.clone();
        let (value, value_base64) = encode(value);
        Self {
            name,
            value,
            value_base64,
        }
    }
}

impl RecordBody {
    /// Body of a record of `partition`.
    #[must_use]
    pub fn new(partition: u32, record: &Record) -> Self {
        let (key, key_base64) = record.key.as_deref().map(encode).unwrap_or_default();
        let has_value = !(record.is_tombstone && record.value.is_empty());
        let (value, value_base64) = if has_value {
            encode(&record.value)
        } else {
            (None, None)
        };
        Self {
            topic: None,
            partition: Some(partition),
            offset: Some(record.offset),
            epoch: Some(record.epoch.0),
            time_ms: Some(record.time_ms),
            producer_time_ms: record.producer_time_ms,
            key,
            key_base64,
            value,
            value_base64,
            headers: record.headers.iter().map(HeaderBody::new).collect(),
            is_tombstone: record.is_tombstone,
        }
    }

    /// Converts the body into a record to append.
    ///
    /// # Errors
    /// A field is missing, is given both as text and in base64, or is not valid base64. The message names the field.
    pub fn into_record(self) -> Result<NewRecord, String> {
        let value = decode("value", self.value, self.value_base64)?;
        let value = value.or(self.is_tombstone.then(Bytes::new));
        let mut record = NewRecord::new(
            value.ok_or("it has neither `value` nor `value_base64`, and `is_tombstone` is not true")?,
        );
        record.key = decode("key", self.key, self.key_base64)?;
        (record.producer_time_ms, record.is_tombstone) = (self.producer_time_ms, self.is_tombstone);
        for HeaderBody {
            name,
            value,
            value_base64,
        } in self.headers
        {
            record
                .headers
                .push((name, decode("value", value, value_base64)?.unwrap_or_default()));
        }
        Ok(record)
    }
}

fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}

fn decode(field: &str, text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("it has both `{field}` and `{field}_base64`")),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match BASE64.decode(base64.as_bytes()) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(error) => Err(format!("`{field}_base64` is not base64: {error}")),
        },
    }
}

/// Request of `POST /v1/records/{topic}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppendBody {
    /// Records to append. Records for the same partition are stored together and in order.
    pub records: Vec<RecordBody>,
    /// Field `producer` of the last answer. With it, a repeat of this request stores no record twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer: Option<String>,
}

/// Answer of `POST /v1/producers/{topic}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProducerBody {
    /// Field `producer` of the first append.
    pub producer: String,
}

/// Answer of `POST /v1/records/{topic}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppendedBody {
    /// Partition and offset of each record, in the order of the request.
    pub records: Vec<PlaceBody>,
    /// Field `producer` of the next append, if this one had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer: Option<String>,
}

/// Partition and offset of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceBody {
    /// Number of the partition.
    pub partition: u32,
    /// Offset.
    pub offset: u64,
}

/// Answer of `GET /v1/records/{topic}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordsBody {
    /// Records, in order. Empty at the end of the partition.
    pub records: Vec<RecordBody>,
    /// Offset of the oldest record.
    pub start: u64,
    /// Offset after the newest record; `None` while a new leader does not know that offset yet.
    pub end: Option<u64>,
    /// Value to pass as the parameter `offset` in the next request.
    pub next_offset: u64,
    /// Value to pass as the parameter `epoch` in the next request. The server uses it to detect that the log has been
    /// truncated between the two requests.
    pub next_epoch: u64,
}

/// Answer of `DELETE /v1/records/{topic}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRecordsBody {
    /// Offset of the oldest record that is left.
    pub start: u64,
}

/// Answer of `GET /v1/offsets/{topic}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOffsetsBody {
    /// Name of the topic.
    pub topic: String,
    /// Whether the nodes store data in their partitions. `false` if the cluster only assigns partitions to nodes.
    pub is_stored: bool,
    /// Number of records; `None` if a partition has no `end`.
    pub records: Option<u64>,
    /// Sum of the sizes of the partitions; `None` if the size of any partition is unknown.
    pub bytes: Option<u64>,
    /// All partitions, in order.
    pub partitions: Vec<PartitionOffsetsBody>,
    /// Up to 100 groups that read the topic. Groups with members come before groups without members. Each of the two
    /// parts is sorted by descending lag.
    ///
    /// `None` if the groups cannot be read in time, for example without a quorum.
    pub groups: Option<Vec<TopicGroupBody>>,
    /// Number of groups that read the topic but are not listed in `groups`.
    pub more_groups: u64,
}

/// Offsets, size and lag of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOffsetsBody {
    /// Number of the partition.
    pub partition: u32,
    /// Node that leads the partition.
    pub leader: Option<NodeId>,
    /// Nodes with a replica.
    pub replicas: Vec<NodeId>,
    /// Nodes whose replicas are in sync.
    pub isr: Vec<NodeId>,
    /// Offset of the oldest record; `None` if no leader answers within two seconds.
    pub start: Option<u64>,
    /// Offset after the newest record; `None` if no leader answers within two seconds.
    pub end: Option<u64>,
    /// End offset of the most up-to-date running replica; set only if `end` is `None`. That replica may lack records,
    /// or have records that are not committed.
    pub replica_end: Option<u64>,
    /// Size of the largest running replica.
    pub bytes: Option<u64>,
    /// Number of records that `slowest_group` has not committed.
    pub lag: Option<u64>,
    /// Group with the most lag in this partition.
    pub slowest_group: Option<String>,
}

/// Progress of a consumer group in one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicGroupBody {
    /// Name of the group.
    pub name: String,
    /// Number of its members.
    pub members: u64,
    /// Number of records that the group has not committed. `None` if a partition has no `end`, or if an offset of the
    /// group is beyond the end of its partition.
    pub lag: Option<u64>,
}

/// Answer of `GET /v1/groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupsBody {
    /// Groups that have members or offsets, sorted by name.
    pub groups: Vec<GroupSummaryBody>,
}

/// Consumer group in a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupSummaryBody {
    /// Name of the group.
    pub name: String,
    /// Number of its members.
    pub members: u64,
    /// Topics that the group reads, or in which it has committed offsets.
    pub topics: Vec<String>,
    /// Number of records that the group has not committed. `None` if the group works on shards, if a partition's leader
    /// does not answer, or if an offset is beyond the end of its partition.
    pub lag: Option<u64>,
    /// Error message and remedy, if the stored data of this group cannot be read. The other fields are then incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Answer of `GET /v1/groups/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupBody {
    /// Name of the group.
    pub name: String,
    /// Names of its members.
    pub members: Vec<String>,
    /// Number of records that the group has not committed. `None` if the group works on shards, if a partition's leader
    /// does not answer, or if an offset is beyond the end of its partition.
    pub lag: Option<u64>,
    /// Progress of the group in each partition or shard. A partition or shard is listed if it has an owner or a
    /// committed offset. If one partition of a topic is listed, all partitions of that topic are listed.
    pub partitions: Vec<GroupPartitionBody>,
    /// Topics that appear in `partitions`, but to which no member of the group subscribes. These topics do not count in
    /// `lag`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_topics: Vec<String>,
    /// Host, certificate and state of each of the `members`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_details: Vec<GroupMemberBody>,
}

/// Member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupMemberBody {
    /// Name of the member.
    pub name: String,
    /// Address and port from which the member joined, or `node N` for a worker that runs inside a node.
    pub host: Option<String>,
    /// Holder of the member's certificate, such as `client/billing`; `None` for a worker that runs inside a node.
    pub certificate: Option<String>,
    /// Number of partitions or shards that the member owns.
    pub partitions: u64,
    /// Whether the member is running. If `false`, the group keeps the member's partitions for a new process that joins
    /// under the same name.
    pub is_running: bool,
}

/// Answer of `DELETE /v1/group-members/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictedBody {
    /// Name of the member.
    pub member: String,
    /// Whether the member has left the group. If `false`, the member still owns its partitions. It loses them at the
    /// latest when its session ends.
    pub has_left: bool,
}

/// Progress of a group in one partition or shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupPartitionBody {
    /// Name of the topic; `None` for a shard.
    pub topic: Option<String>,
    /// Number of the partition or shard.
    pub partition: u32,
    /// Committed offset.
    pub offset: Option<u64>,
    /// Offset of the oldest record; `None` if the leader does not answer within two seconds.
    pub start: Option<u64>,
    /// Offset after the newest record; `None` if the leader does not answer within two seconds.
    pub end: Option<u64>,
    /// Number of records after the committed offset, including deleted records. If there is no committed offset, the
    /// lag is the number of records in the partition.
    pub lag: Option<u64>,
    /// Member that owns the partition or shard.
    pub owner: Option<String>,
}

/// Answer of `POST /v1/groups/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetBody {
    /// Former and new offset of each partition.
    pub partitions: Vec<ResetPartitionBody>,
    /// Whether this was a dry run (`plan=true`), which changed nothing.
    pub is_plan: bool,
}

/// Change of one offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResetPartitionBody {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
    /// Offset before the change.
    pub from: Option<u64>,
    /// Offset after the change.
    pub to: u64,
}

/// Answer of `DELETE /v1/groups/{name}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedGroupBody {
    /// Name of the group.
    pub name: String,
}

/// Answer of `DELETE /v1/groups`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedGroupsBody {
    /// Groups that were deleted. If the request names a `topic`, this field lists the groups whose offsets in that
    /// topic were deleted.
    pub deleted: Vec<String>,
    /// Total number of offsets that were deleted.
    pub offsets: u64,
    /// Groups that were not deleted, because they have members. If the request names a `topic`, this field lists the
    /// groups whose offsets were kept, because a member subscribes to that topic.
    pub in_use: Vec<String>,
    /// Value of `start_after` for the next request, if further groups may match.
    pub next: Option<String>,
    /// Whether this was a dry run (`plan=true`), which changed nothing.
    pub is_plan: bool,
}
