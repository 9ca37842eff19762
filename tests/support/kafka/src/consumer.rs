//! The group protocol of KIP-848, which [`rivven_group::Group::heartbeat`] follows step by step.

use std::{collections::BTreeMap, time::Duration};

use kafka_protocol::{
    ResponseError,
    messages::{
        ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
        consumer_group_heartbeat_request::TopicPartitions as Owned,
        consumer_group_heartbeat_response::{self as response, TopicPartitions},
    },
};
use rivven_cluster::{TopicId, transport::random_bytes};
use rivven_group::{Assignment, MemberId, PartitionId, Subscription};

use crate::broker::{Answer, Broker, group_error, millis, text, topic_of, uuid_of};

/// Time after which a silent consumer loses its partitions. A client needs some seconds to find another node.
const SESSION: Duration = Duration::from_secs(10);

/// Interval of heartbeats. A partition moves in about three of them. librdkafka also closes the connection if one takes
/// longer than this, and a heartbeat may wait behind a commit.
const HEARTBEAT_INTERVAL_MS: i32 = 2_000;

pub(crate) async fn heartbeat(
    broker: &Broker,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let response = ConsumerGroupHeartbeatResponse::default();
    let pattern = request.subscribed_topic_regex.as_ref();
    if request.instance_id.is_some() || pattern.is_some_and(|pattern| !pattern.is_empty()) {
        let message = text("this broker has neither static members nor subscriptions by pattern");
        let response = response.with_error_code(ResponseError::InvalidRequest.code());
        return response.with_error_message(Some(message));
    }
    match step(broker, &request).await {
        Ok(response) => response.with_heartbeat_interval_ms(HEARTBEAT_INTERVAL_MS),
        Err(error) => response.with_error_code(error.code()),
    }
}

async fn step(
    broker: &Broker,
    request: &ConsumerGroupHeartbeatRequest,
) -> Answer<ConsumerGroupHeartbeatResponse> {
    let group = broker.group(&request.group_id)?;
    let id = match request.member_id.as_str() {
        "" => random_id()?,
        id => id.to_owned(),
    };
    let response = ConsumerGroupHeartbeatResponse::default().with_member_id(Some(text(&id)));
    let member = MemberId::new(id);
    let Ok(epoch) = u32::try_from(request.member_epoch) else {
        group.leave(&member, false).await.map_err(group_error)?;
        return Ok(response.with_member_epoch(request.member_epoch));
    };
    let wanted = request.subscribed_topic_names.as_ref().map(|topics| {
        let names = topics.iter().map(|name| name.to_string());
        subscription(names, SESSION, request.rebalance_timeout_ms)
    });
    let owned = request.topic_partitions.as_deref().map(owned);
    let assignment = group.heartbeat(&member, epoch, wanted.as_ref(), owned.as_deref());
    let assignment = assignment.await.map_err(group_error)?;
    let topics = by_topic(&assignment).into_iter().map(|(topic, numbers)| {
        let partitions = TopicPartitions::default().with_topic_id(uuid_of(topic));
        partitions.with_partitions(numbers)
    });
    let partitions = response::Assignment::default().with_topic_partitions(topics.collect());
    Ok(response
        .with_member_epoch(assignment.epoch.cast_signed())
        .with_assignment(Some(partitions)))
}

fn owned(topics: &[Owned]) -> Vec<PartitionId> {
    let known = topics
        .iter()
        .filter_map(|topic| Some((topic_of(topic.topic_id)?, &topic.partitions)));
    known
        .flat_map(|(id, numbers)| {
            numbers
                .iter()
                .map(move |number| PartitionId::of(id, number.cast_unsigned()))
        })
        .collect()
}

/// Subscription whose member has `rebalance_ms` to give up a partition, within the range that groups accept.
pub(crate) fn subscription(
    topics: impl Iterator<Item = String>,
    session: Duration,
    rebalance_ms: i32,
) -> Subscription {
    let revoke_timeout = millis(rebalance_ms.clamp(500, 3_600_000));
    Subscription::topics(topics)
        .session(session)
        .revoke_timeout(revoke_timeout)
}

/// Numbers of the assigned partitions of each topic.
pub(crate) fn by_topic(assignment: &Assignment) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for partition in assignment.partitions.keys() {
        if let Some(topic) = partition.topic {
            topics
                .entry(topic)
                .or_default()
                .push(partition.number.cast_signed());
        }
    }
    topics
}

pub(crate) fn random_id() -> Answer<String> {
    let random = random_bytes().map_err(|_| ResponseError::UnknownServerError)?;
    Ok(format!("{:032x}", u128::from_le_bytes(random)))
}
