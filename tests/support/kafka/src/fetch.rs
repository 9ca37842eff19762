//! Requests for records, and for the ends of partitions.

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use kafka_protocol::{
    ResponseError,
    messages::{
        FetchRequest, FetchResponse, ListOffsetsRequest, ListOffsetsResponse,
        fetch_request::FetchPartition,
        fetch_response::{FetchableTopicResponse, PartitionData},
        list_offsets_request::ListOffsetsPartition,
        list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    },
};
use rivven_log::Fetched;

use crate::{
    broker::{Answer, Broker, code, log_error, millis},
    records,
};

/// Size from which an answer takes the records of no further partition.
const MAX_ANSWER_BYTES: usize = 4 << 20;

/// Longest wait for records.
const MAX_WAIT: Duration = Duration::from_secs(10);

/// Maximum number of partitions at which one request waits. Records of the others are found when the wait is over.
const MAX_AWAITED: usize = 64;

/// Times in `ListOffsets` that stand for the end and the start of a partition.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// Returns the available records, or waits for the first new one. `min_bytes` is ignored.
pub(crate) async fn fetch(broker: &Broker, request: FetchRequest) -> FetchResponse {
    let response = available(broker, &request).await;
    let has_news = |partition: &PartitionData| {
        partition.error_code != 0 || partition.records.as_ref().is_some_and(|batch| !batch.is_empty())
    };
    if response
        .responses
        .iter()
        .any(|topic| topic.partitions.iter().any(has_news))
    {
        return response;
    }
    let wait = millis(request.max_wait_ms).min(MAX_WAIT);
    let mut reads = FuturesUnordered::new();
    for topic in &request.topics {
        for partition in topic.partitions.iter().take(MAX_AWAITED - reads.len()) {
            reads.push(read(broker, &topic.topic, partition, 1, wait));
        }
    }
    reads.next().await;
    drop(reads);
    available(broker, &request).await
}

async fn available(broker: &Broker, request: &FetchRequest) -> FetchResponse {
    let bytes = |limit: i32| usize::try_from(limit).unwrap_or(0).clamp(1, MAX_ANSWER_BYTES);
    let mut room = bytes(request.max_bytes);
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut response = FetchableTopicResponse::default().with_topic(topic.topic.clone());
        for partition in &topic.partitions {
            // The consumer asks again for partitions that the answer omits.
            if room == 0 {
                break;
            }
            let max_bytes = room.min(bytes(partition.partition_max_bytes));
            let fetched = read(broker, &topic.topic, partition, max_bytes, Duration::ZERO).await;
            let data = fetched.and_then(encode).unwrap_or_else(|error| {
                let failed = PartitionData::default().with_high_watermark(-1);
                failed.with_error_code(error.code())
            });
            room = room.saturating_sub(data.records.as_ref().map_or(0, |batch| batch.len()));
            response
                .partitions
                .push(data.with_partition_index(partition.partition));
        }
        topics.push(response);
    }
    FetchResponse::default().with_responses(topics)
}

async fn read(
    broker: &Broker,
    topic: &str,
    partition: &FetchPartition,
    max_bytes: usize,
    wait: Duration,
) -> Answer<Fetched> {
    let log = broker.led(topic, partition.partition).await?;
    let offset = u64::try_from(partition.fetch_offset).map_err(|_| ResponseError::OffsetOutOfRange)?;
    log.read(offset, max_bytes, wait).await.map_err(log_error)
}

fn encode(fetched: Fetched) -> Answer<PartitionData> {
    let end = fetched.end.map_or(-1, u64::cast_signed);
    Ok(PartitionData::default()
        .with_high_watermark(end)
        .with_last_stable_offset(end)
        .with_log_start_offset(fetched.start.cast_signed())
        .with_records(Some(records::to_batch(&fetched.records)?)))
}

pub(crate) async fn list_offsets(broker: &Broker, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut topics = Vec::new();
    for topic in &request.topics {
        let mut response = ListOffsetsTopicResponse::default().with_name(topic.name.clone());
        for partition in &topic.partitions {
            let offset = offset_at(broker, &topic.name, partition).await;
            let answer = ListOffsetsPartitionResponse::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code(&offset))
                .with_offset(offset.map_or(-1, u64::cast_signed));
            response.partitions.push(answer);
        }
        topics.push(response);
    }
    ListOffsetsResponse::default().with_topics(topics)
}

async fn offset_at(broker: &Broker, topic: &str, partition: &ListOffsetsPartition) -> Answer<u64> {
    let log = broker.led(topic, partition.partition_index).await?;
    let offsets = log.offsets().await.map_err(log_error)?;
    match partition.timestamp {
        EARLIEST => Ok(offsets.start),
        LATEST => Ok(offsets.end),
        time_ms @ 0.. => log
            .offset_at_time(time_ms.cast_unsigned())
            .await
            .map_err(log_error),
        _ => Err(ResponseError::UnsupportedForMessageFormat),
    }
}
