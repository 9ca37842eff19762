//! [`Broker`]: the handles that all requests use, and the translation of ids and errors.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use kafka_protocol::{ResponseError, messages::BrokerId, protocol::StrBytes};
use rivven_cluster::{Cluster, NodeId, TopicId, topics::PartitionMap};
use rivven_group::{Group, GroupError, Groups, PartitionId};
use rivven_log::{LogClient, LogError, PartitionLog};
use uuid::Uuid;

/// Name of the endpoint under which a node registers its Kafka address.
pub(crate) const ENDPOINT: &str = "kafka";

/// Time for which an append or a read looks for a leader. The client then asks for metadata, and repeats it.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of cached handles of partitions. At this size the cache is emptied.
const MAX_HANDLES: usize = 10_000;

/// Upper half of the UUID of every topic. Kafka reserves the lowest UUIDs.
const UUID_PREFIX: u64 = u64::from_be_bytes(*b"rivven\0\0");

/// Result of a request, or of its part for one partition.
pub(crate) type Answer<T> = Result<T, ResponseError>;

/// One node, as Kafka clients see it. It keeps no state of a client, so any node can take over from another.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) cluster: Cluster,
    groups: Groups,
    logs: LogClient,
    handles: Mutex<BTreeMap<PartitionId, PartitionLog>>,
}

impl Broker {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            groups: Groups::from(cluster),
            logs: LogClient::from(cluster).with_timeout(LOG_TIMEOUT),
            handles: Mutex::default(),
        }
    }

    /// Topics, leaders and nodes, as this node knows them.
    pub(crate) fn map(&self) -> PartitionMap {
        self.cluster.partitions().assignments()
    }

    pub(crate) fn group(&self, name: &str) -> Answer<Group> {
        self.groups.group(name).map_err(|_| ResponseError::InvalidGroupId)
    }

    /// Id of a partition that exists.
    pub(crate) fn partition_id(&self, topic: &str, number: i32) -> Answer<PartitionId> {
        let map = self.map();
        let found = map.topic(topic).zip(u32::try_from(number).ok());
        let found = found.filter(|(topic, number)| topic.partition(*number).is_some());
        let (topic, number) = found.ok_or(ResponseError::UnknownTopicOrPartition)?;
        Ok(PartitionId::of(topic.id, number))
    }

    /// Log of a partition that this node leads. A handle reaches any leader, but the client should go there itself.
    pub(crate) async fn led(&self, topic: &str, number: i32) -> Answer<PartitionLog> {
        let id = self.partition_id(topic, number)?;
        let leader = self.map().leader(topic, id.number);
        if leader.is_none_or(|(node, _)| node != self.cluster.node_id()) {
            return Err(ResponseError::NotLeaderOrFollower);
        }
        let handles = || self.handles.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(log) = handles().get(&id) {
            return Ok(log.clone());
        }
        let log = self.logs.partition(topic, id.number).await.map_err(log_error)?;
        let mut handles = handles();
        if handles.len() >= MAX_HANDLES {
            handles.clear();
        }
        Ok(handles.entry(id).or_insert(log).clone())
    }
}

pub(crate) fn log_error(error: LogError) -> ResponseError {
    tracing::debug!(%error, "the log has refused a request");
    match error {
        LogError::TooLarge { .. } => ResponseError::MessageTooLarge,
        LogError::InvalidAppend => ResponseError::InvalidRecord,
        LogError::OffsetOutOfRange { .. } => ResponseError::OffsetOutOfRange,
        LogError::OutOfSequence { .. } => ResponseError::OutOfOrderSequenceNumber,
        LogError::DiskFull { .. } | LogError::Unreadable { .. } => ResponseError::KafkaStorageError,
        LogError::Leader(_) | LogError::Unavailable(_) => ResponseError::NotLeaderOrFollower,
        // Producers know that the records may be stored after this error.
        LogError::Unknown { .. } => ResponseError::RequestTimedOut,
        _ => ResponseError::UnknownServerError,
    }
}

pub(crate) fn group_error(error: GroupError) -> ResponseError {
    tracing::debug!(%error, "a group has refused a request");
    match error {
        GroupError::Invalid { .. } => ResponseError::InvalidRequest,
        GroupError::Limit { .. } => ResponseError::GroupMaxSizeReached,
        GroupError::Fenced => ResponseError::FencedMemberEpoch,
        GroupError::UnknownMember | GroupError::NotEmpty => ResponseError::UnknownMemberId,
        GroupError::NoCoordinator { .. } | GroupError::Read(_) | GroupError::Write(_) => {
            ResponseError::CoordinatorNotAvailable
        }
        _ => ResponseError::UnknownServerError,
    }
}

/// Error code of an answer; 0 for a success.
pub(crate) fn code<T>(answer: &Answer<T>) -> i16 {
    answer.as_ref().err().map_or(0, ResponseError::code)
}

pub(crate) fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub(crate) fn broker_id(node: NodeId) -> BrokerId {
    BrokerId(i32::try_from(node).unwrap_or(-1))
}

pub(crate) const fn uuid_of(topic: TopicId) -> Uuid {
    Uuid::from_u64_pair(UUID_PREFIX, topic.0)
}

pub(crate) fn topic_of(uuid: Uuid) -> Option<TopicId> {
    let (prefix, id) = uuid.as_u64_pair();
    (prefix == UUID_PREFIX).then_some(TopicId(id))
}

/// Time of a request; a negative one is zero.
pub(crate) fn millis(ms: i32) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0))
}
