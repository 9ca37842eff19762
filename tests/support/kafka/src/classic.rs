//! The classic group protocol, on the same heartbeats as that of KIP-848.
//!
//! The broker assigns, so no consumer is ever the leader, and no member waits for the others to join.
//!
//! | Request | Step |
//! |---|---|
//! | `JoinGroup` | confirms the partitions that the consumer has given up. The generation is the epoch of the member |
//! | `SyncGroup` | returns the assignment of that epoch |
//! | `Heartbeat` | extends the session, and asks the consumer to join again if its epoch has changed |

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        ConsumerProtocolAssignment, ConsumerProtocolSubscription, HeartbeatRequest, HeartbeatResponse,
        JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
        SyncGroupResponse, consumer_protocol_assignment::TopicPartition,
    },
    protocol::{Decodable as _, Encodable as _, Message as _},
};
use rivven_group::{Assignment, GroupError, MemberId};

use crate::{
    broker::{Answer, Broker, code, group_error, millis, text},
    consumer::{by_topic, random_id, subscription},
};

/// End of the ids of classic members. `OffsetCommit` tells them from others by it.
pub(crate) const SUFFIX: &str = "-classic";

/// Maximum number of characters of the client id that the id of a member begins with.
const MAX_CLIENT_CHARS: usize = 64;

pub(crate) async fn join(broker: &Broker, request: JoinGroupRequest, client: &str) -> JoinGroupResponse {
    let joined = enter(broker, &request, client).await;
    joined.unwrap_or_else(|error| JoinGroupResponse::default().with_error_code(error.code()))
}

async fn enter(broker: &Broker, request: &JoinGroupRequest, client: &str) -> Answer<JoinGroupResponse> {
    let group = broker.group(&request.group_id)?;
    if request.group_instance_id.is_some() {
        return Err(ResponseError::InvalidRequest);
    }
    let protocol = request.protocols.first();
    let protocol = protocol.filter(|_| request.protocol_type.as_str() == "consumer");
    let decoded = protocol.and_then(|protocol| decode(protocol.metadata.clone()));
    let (protocol, decoded) = protocol
        .zip(decoded)
        .ok_or(ResponseError::InconsistentGroupProtocol)?;
    let (id, epoch) = match request.member_id.as_str() {
        "" => {
            let client = client.chars().filter(char::is_ascii_graphic);
            let client: String = client.take(MAX_CLIENT_CHARS).collect();
            (format!("{client}-{}{SUFFIX}", random_id()?), 0)
        }
        // The request has no epoch, and 0 would take all partitions away from the member.
        id => {
            let members = group.describe().await.map_err(error)?;
            let member = members.iter().find(|member| member.name == id);
            (
                id.to_owned(),
                member.ok_or(ResponseError::UnknownMemberId)?.assignment.epoch,
            )
        }
    };
    // An eager consumer has given up all partitions before it joins. A cooperative one lists those that it keeps.
    let mut owned = Vec::new();
    for topic in &decoded.owned_partitions {
        let ids = topic
            .partitions
            .iter()
            .map(|number| broker.partition_id(&topic.topic, *number));
        owned.extend(ids.flatten());
    }
    let topics = decoded.topics.iter().map(ToString::to_string);
    let wanted = subscription(
        topics,
        millis(request.session_timeout_ms),
        request.rebalance_timeout_ms,
    );
    let member = MemberId::new(&id);
    let assignment = group.heartbeat(&member, epoch, Some(&wanted), Some(&owned));
    Ok(JoinGroupResponse::default()
        .with_generation_id(assignment.await.map_err(error)?.epoch.cast_signed())
        .with_protocol_name(Some(protocol.name.clone()))
        .with_leader(text("broker"))
        .with_member_id(text(&id)))
}

pub(crate) async fn sync(broker: &Broker, request: SyncGroupRequest) -> SyncGroupResponse {
    let assignment = renew(
        broker,
        &request.group_id,
        &request.member_id,
        request.generation_id,
    )
    .await;
    let encoded = assignment.and_then(|assignment| encode(&assignment));
    let response = SyncGroupResponse::default().with_error_code(code(&encoded));
    response.with_assignment(encoded.unwrap_or_default())
}

pub(crate) async fn heartbeat(broker: &Broker, request: HeartbeatRequest) -> HeartbeatResponse {
    let renewed = renew(
        broker,
        &request.group_id,
        &request.member_id,
        request.generation_id,
    )
    .await;
    HeartbeatResponse::default().with_error_code(code(&renewed))
}

pub(crate) async fn leave(broker: &Broker, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let member = MemberId::new(request.member_id.as_str());
    let left = async {
        broker
            .group(&request.group_id)?
            .leave(&member, false)
            .await
            .map_err(error)
    };
    LeaveGroupResponse::default().with_error_code(code(&left.await))
}

/// Extends the session of a member, and returns its assignment if `generation` is still its epoch.
async fn renew(broker: &Broker, group: &str, id: &str, generation: i32) -> Answer<Assignment> {
    let epoch = u32::try_from(generation).ok().filter(|epoch| *epoch > 0);
    let epoch = epoch.ok_or(ResponseError::IllegalGeneration)?;
    let group = broker.group(group)?;
    let member = MemberId::new(id);
    let assignment = group.heartbeat(&member, epoch, None, None).await.map_err(error)?;
    match assignment.epoch == epoch {
        true => Ok(assignment),
        false => Err(ResponseError::RebalanceInProgress),
    }
}

fn error(error: GroupError) -> ResponseError {
    match error {
        GroupError::Fenced => ResponseError::IllegalGeneration,
        error => group_error(error),
    }
}

/// Later versions of a subscription only append fields.
fn decode(mut metadata: Bytes) -> Option<ConsumerProtocolSubscription> {
    let version = metadata.try_get_i16().ok()?;
    let version = version.min(ConsumerProtocolSubscription::VERSIONS.max);
    ConsumerProtocolSubscription::decode(&mut metadata, version).ok()
}

fn encode(assignment: &Assignment) -> Answer<Bytes> {
    let topics = by_topic(assignment).into_iter().filter_map(|(id, numbers)| {
        let topic = TopicPartition::default().with_topic(text(assignment.topics.get(&id)?).into());
        Some(topic.with_partitions(numbers))
    });
    let message = ConsumerProtocolAssignment::default().with_assigned_partitions(topics.collect());
    let mut encoded = BytesMut::new();
    encoded.put_i16(0);
    message
        .encode(&mut encoded, 0)
        .map_err(|_| ResponseError::UnknownServerError)?;
    Ok(encoded.freeze())
}
