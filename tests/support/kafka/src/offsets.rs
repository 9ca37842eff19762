//! Requests that commit and read the offsets of a group.

use std::collections::BTreeMap;

use kafka_protocol::{
    ResponseError,
    messages::{
        OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
        offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
        offset_fetch_response::{OffsetFetchResponsePartition, OffsetFetchResponseTopic},
    },
    protocol::StrBytes,
};
use rivven_group::{GroupError, MemberId, Offset, PartitionId};

use crate::{
    broker::{Answer, Broker, code, group_error, text},
    classic,
};

/// Stores the offsets of a request. All its partitions get the same answer.
pub(crate) async fn commit(broker: &Broker, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let code = code(&store(broker, &request).await);
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        let response = OffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        response.with_name(topic.name)
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

async fn store(broker: &Broker, request: &OffsetCommitRequest) -> Answer<()> {
    let group = broker.group(&request.group_id)?;
    let mut offsets = Vec::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let id = broker.partition_id(&topic.name, partition.partition_index)?;
            let position =
                u64::try_from(partition.committed_offset).map_err(|_| ResponseError::InvalidRequest)?;
            let metadata = partition.committed_metadata.clone().unwrap_or_default();
            offsets.push((id, Offset::new(position, metadata)));
        }
    }
    let id = request.member_id.as_str();
    let stored = match u32::try_from(request.generation_id_or_member_epoch) {
        Ok(epoch) => group.commit(&MemberId::new(id), epoch, &offsets).await,
        // A consumer that chooses its partitions itself is no member.
        Err(_) => group.reset(&offsets).await,
    };
    stored.map_err(|error| match error {
        GroupError::Fenced if id.ends_with(classic::SUFFIX) => ResponseError::IllegalGeneration,
        GroupError::Fenced => ResponseError::StaleMemberEpoch,
        error => group_error(error),
    })
}

pub(crate) async fn fetch(broker: &Broker, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let offsets = async {
        broker
            .group(&request.group_id)?
            .offsets()
            .await
            .map_err(group_error)
    };
    let offsets = offsets.await;
    let code = code(&offsets);
    let offsets = offsets.unwrap_or_default();
    let wanted = request.topics.unwrap_or_else(|| committed(broker, &offsets));
    let topics = wanted.into_iter().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|number| {
            let id = broker.partition_id(&topic.name, *number);
            let offset = id.ok().and_then(|id| offsets.get(&id));
            let metadata = offset.and_then(|offset| StrBytes::from_utf8(offset.metadata.clone()).ok());
            OffsetFetchResponsePartition::default()
                .with_partition_index(*number)
                .with_error_code(code)
                .with_committed_offset(offset.map_or(-1, |offset| offset.position.cast_signed()))
                .with_metadata(metadata)
        });
        let response = OffsetFetchResponseTopic::default().with_partitions(partitions.collect());
        response.with_name(topic.name)
    });
    let response = OffsetFetchResponse::default().with_error_code(code);
    response.with_topics(topics.collect())
}

/// Partitions with an offset, without those of deleted topics.
fn committed(broker: &Broker, offsets: &BTreeMap<PartitionId, Offset>) -> Vec<OffsetFetchRequestTopic> {
    let map = broker.map();
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for id in offsets.keys() {
        if let Some(topic) = id.topic.and_then(|topic| map.topic_of(topic)) {
            topics
                .entry(text(topic.name.as_str()))
                .or_default()
                .push(id.number.cast_signed());
        }
    }
    let topic = |(name, numbers): (StrBytes, _)| {
        let topic = OffsetFetchRequestTopic::default().with_name(name.into());
        topic.with_partition_indexes(numbers)
    };
    topics.into_iter().map(topic).collect()
}
