//! Requests of producers. Whatever `acks` they ask for, a record is acknowledged once all in-sync replicas have it.

use anyhow::Result;
use kafka_protocol::{
    ResponseError,
    messages::{
        InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse,
        produce_request::PartitionProduceData,
        produce_response::{PartitionProduceResponse, TopicProduceResponse},
    },
};
use rivven_cluster::transport::random_bytes;

use crate::{
    broker::{Answer, Broker, code, log_error},
    records::{self, PRODUCER_BITS},
};

/// Chooses a random id, which needs no agreement among the nodes.
pub(crate) fn new_producer(request: &InitProducerIdRequest) -> Result<InitProducerIdResponse> {
    let response = InitProducerIdResponse::default();
    if request.transactional_id.is_some() {
        return Ok(response.with_error_code(ResponseError::TransactionalIdAuthorizationFailed.code()));
    }
    let id = u64::from_le_bytes(random_bytes()?) >> (u64::BITS - PRODUCER_BITS);
    Ok(response.with_producer_id(id.max(1).cast_signed().into()))
}

pub(crate) async fn produce(broker: &Broker, request: &ProduceRequest) -> ProduceResponse {
    let mut topics = Vec::new();
    for topic in &request.topic_data {
        let mut response = TopicProduceResponse::default().with_name(topic.name.clone());
        for partition in &topic.partition_data {
            let offset = append(broker, &topic.name, partition).await;
            let answer = PartitionProduceResponse::default()
                .with_index(partition.index)
                .with_error_code(code(&offset))
                .with_base_offset(offset.map_or(-1, u64::cast_signed));
            response.partition_responses.push(answer);
        }
        topics.push(response);
    }
    ProduceResponse::default().with_responses(topics)
}

async fn append(broker: &Broker, topic: &str, partition: &PartitionProduceData) -> Answer<u64> {
    let log = broker.led(topic, partition.index).await?;
    let appended = match records::from_batch(partition.records.clone().unwrap_or_default())? {
        (Some(sequence), records) => log.append_numbered(sequence, records).await,
        (None, records) => log.append_all(records).await,
    };
    appended.map_err(log_error)
}
