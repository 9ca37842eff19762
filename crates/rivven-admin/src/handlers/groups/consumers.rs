//! Endpoints for members of a consumer group. Each is one step of the protocol that consumers in Rust use, so both kinds
//! can share a group. A node keeps nothing between two steps.

use std::time::Duration;

use rivven_cluster::{LeaderEpoch, TopicId, transport::random_bytes};
use rivven_group::{Assignment, GroupError, MemberId, Offset, PartitionId, Subscription};
use rivven_types::codes;

use super::{groups_of, keys_of};
use crate::{
    api::{
        CommitOffsetsBody, CommittedOffsetsBody, ConsumerBody, GrantedPartitionBody, GroupOffsetBody,
        GroupOffsetsBody, HeartbeatBody, JoinGroupBody, LeftGroupBody,
    },
    error::ApiError,
    handlers::{Call, operation::operation},
    query::field::Json,
};

operation! {
    /// Join a consumer group, and get a first share of its partitions.
    JoinGroup {
        /// Name of the group.
        group: String,
        /// Topics and timeouts.
        body: Json<JoinGroupBody>,
    }
    POST "/v1/consumers/{group}" -> ConsumerBody;
    tag: Groups, needs: ChangeKeys, cost: CONSUMER_STEP, audit: "key.consumer-join";
    answer: join, rules: |request, rules| rules.keys = keys_of(&request.group)
}

async fn join(JoinGroup { group, body }: JoinGroup, call: Call) -> Result<ConsumerBody, ApiError> {
    let JoinGroupBody {
        topics,
        name,
        session_ms,
        revoke_timeout_ms,
    } = body.parse(r#"{"topics":["orders"]}"#)?;
    if topics.is_empty() || topics.iter().any(|name| name.is_empty() || name.contains(',')) {
        return Err(invalid(
            "`topics` is empty, or has a name that is empty or contains a comma",
            "name each topic in a string of its own",
        ));
    }
    let mut subscription = Subscription::topics(topics);
    if let Some(session_ms) = session_ms {
        subscription = subscription.session(Duration::from_millis(session_ms));
    }
    if let Some(timeout_ms) = revoke_timeout_ms {
        subscription = subscription.revoke_timeout(Duration::from_millis(timeout_ms));
    }
    let id = format!("{:032x}", u128::from_le_bytes(random_bytes()?));
    let member = match name {
        Some(name) => format!("{name}/{id}"),
        None => id,
    };
    let group = groups_of(&call).group(group)?;
    let joined = Box::pin(group.heartbeat(&member_id(&member), 0, Some(&subscription), None)).await;
    Ok(consumer(member, &joined.map_err(explained)?))
}

operation! {
    /// Stay in a consumer group, give up revoked partitions, and get the current share.
    SendHeartbeat {
        /// Name of the group.
        group: String,
        /// Member, and the partitions that it works on.
        body: Json<HeartbeatBody>,
    }
    POST "/v1/consumers/{group}/heartbeat" -> ConsumerBody;
    tag: Groups, needs: ChangeKeys, cost: CONSUMER_STEP, audit: "key.consumer-heartbeat";
    answer: heartbeat, rules: |request, rules| rules.keys = keys_of(&request.group)
}

async fn heartbeat(
    SendHeartbeat { group, body }: SendHeartbeat,
    call: Call,
) -> Result<ConsumerBody, ApiError> {
    let HeartbeatBody {
        member,
        epoch,
        partitions,
    } = body.parse(r#"{"member":"m","epoch":7,"partitions":[{"topic_id":1,"partition":0}]}"#)?;
    if epoch == 0 {
        return Err(invalid("`epoch` is 0", "send that of the last answer"));
    }
    let held = partitions.iter();
    let held = Vec::from_iter(held.map(|held| PartitionId::of(TopicId(held.topic_id), held.partition)));
    let group = groups_of(&call).group(group)?;
    let renewed = Box::pin(group.heartbeat(&member_id(&member), epoch, None, Some(&held))).await;
    match renewed {
        Ok(assignment) => Ok(consumer(member, &assignment)),
        Err(error @ GroupError::Fenced) => {
            Err(ApiError::from(error).with_remedy("give up all partitions, leave, and join again"))
        }
        Err(error) => Err(explained(error)),
    }
}

operation! {
    /// Read the offsets that a consumer group has committed.
    ReadOffsets {
        /// Name of the group.
        group: String,
    }
    GET "/v1/consumers/{group}/offsets" -> GroupOffsetsBody;
    tag: Groups, needs: ReadKeys, cost: GROUP_READ, audit: "key.read";
    answer: offsets, rules: |request, rules| rules.keys = keys_of(&request.group)
}

async fn offsets(ReadOffsets { group }: ReadOffsets, call: Call) -> Result<GroupOffsetsBody, ApiError> {
    let offsets = groups_of(&call).group(group)?.offsets().await?;
    let offsets = offsets.into_iter().filter_map(|(id, offset)| {
        Some(GroupOffsetBody {
            topic_id: id.topic?.0,
            partition: id.number,
            offset: offset.position,
            leader_epoch: offset.epoch.map(|epoch| epoch.0),
        })
    });
    Ok(GroupOffsetsBody {
        offsets: offsets.collect(),
    })
}

operation! {
    /// Store offsets of a consumer group, if the member still owns their partitions.
    CommitOffsets {
        /// Name of the group.
        group: String,
        /// Member and offsets.
        body: Json<CommitOffsetsBody>,
    }
    POST "/v1/consumers/{group}/offsets" -> CommittedOffsetsBody;
    tag: Groups, needs: ChangeKeys, cost: CONSUMER_STEP, audit: "key.consumer-commit";
    answer: commit, rules: |request, rules| rules.keys = keys_of(&request.group)
}

async fn commit(
    CommitOffsets { group, body }: CommitOffsets,
    call: Call,
) -> Result<CommittedOffsetsBody, ApiError> {
    let CommitOffsetsBody {
        member,
        epoch,
        offsets,
    } = body.parse(r#"{"member":"m","epoch":7,"offsets":[{"topic_id":1,"partition":0,"offset":42}]}"#)?;
    if offsets.is_empty() {
        return Err(invalid("`offsets` is empty", "send at least one offset"));
    }
    let offsets = Vec::from_iter(offsets.into_iter().map(|body| {
        let mut offset = Offset::from(body.offset);
        offset.epoch = body.leader_epoch.map(LeaderEpoch);
        (PartitionId::of(TopicId(body.topic_id), body.partition), offset)
    }));
    let group = groups_of(&call).group(group)?;
    Box::pin(group.commit(&member_id(&member), epoch, &offsets)).await?;
    Ok(CommittedOffsetsBody {
        committed: offsets.len() as u64,
    })
}

operation! {
    /// Leave a consumer group, so that the partitions move on at once.
    LeaveGroup {
        /// Name of the group.
        group: String,
        /// Field `member` of the join's answer.
        member: String,
        /// Keep the partitions of a named member for one session, for a successor of that name.
        keep_share: bool,
    }
    DELETE "/v1/consumers/{group}" -> LeftGroupBody;
    tag: Groups, needs: ChangeKeys, cost: CONSUMER_STEP, audit: "key.consumer-leave";
    answer: leave, rules: |request, rules| rules.keys = keys_of(&request.group)
}

async fn leave(request: LeaveGroup, call: Call) -> Result<LeftGroupBody, ApiError> {
    let member = request.member;
    let group = groups_of(&call).group(request.group)?;
    let keeps_share = request.keep_share && member.contains('/');
    let left = Box::pin(group.leave(&member_id(&member), keeps_share)).await;
    left.map_err(explained)?;
    Ok(LeftGroupBody { member })
}

/// Reads the field `member`, which is `ID` or `NAME/ID`.
fn member_id(member: &str) -> MemberId {
    match member.rsplit_once('/') {
        Some((name, id)) => MemberId::named(name, id),
        None => MemberId::new(member),
    }
}

fn consumer(member: String, assignment: &Assignment) -> ConsumerBody {
    let partitions = assignment.partitions.iter().filter_map(|(id, token)| {
        let topic = id.topic?;
        Some(GrantedPartitionBody {
            topic: assignment.topics.get(&topic)?.clone(),
            topic_id: topic.0,
            partition: id.number,
            token: *token,
        })
    });
    ConsumerBody {
        member,
        epoch: assignment.epoch,
        session_ms: u64::try_from(assignment.session.as_millis()).unwrap_or(u64::MAX),
        partitions: partitions.collect(),
    }
}

fn invalid(cause: &str, remedy: &str) -> ApiError {
    ApiError::new(codes::INVALID_GROUP_REQUEST, cause, remedy)
}

/// Error of a call to the coordinator, with a remedy for a client of the API.
fn explained(error: GroupError) -> ApiError {
    match error {
        GroupError::NoCoordinator { .. } => ApiError::from(error).with_remedy(
            "repeat it at another node. Check that the cluster has a quorum, and that all nodes have `records.enabled`",
        ),
        error => error.into(),
    }
}
