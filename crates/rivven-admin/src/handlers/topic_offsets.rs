//! `GET /v1/offsets/{topic}`: offsets, sizes and lag of the partitions of a topic.
//!
//! Leaders, replicas and groups are queried separately, each with its own timeout. So if one source is unavailable,
//! only its figures are missing.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, stream};
use rivven_cluster::{TopicId, partition::InSyncRule};
use rivven_group::{GroupError, GroupInfo, Groups, PartitionId};
use tokio::time::{sleep, timeout};

use super::{
    Api, Call,
    groups::{AT_ONCE, ask_leaders, lag_of, topics_of},
    operation::operation,
    records,
};
use crate::{
    api::{PartitionOffsetsBody, TopicGroupBody, TopicOffsetsBody},
    error::ApiError,
};

/// Maximum number of groups that a response lists.
const MAX_GROUPS: usize = 100;

/// Timeout for querying the consumer groups and the replicas of a topic. These queries are the second step of a
/// request, after the partition leaders have been queried. The timeout is longer than the 2 s for which a query waits
/// for an unresponsive replica.
const SECOND_STEP_TIME: Duration = Duration::from_secs(3);

operation! {
    /// Read the offsets, the size, the leader and the lag of each partition of a topic.
    TopicOffsets {
        /// Name of the topic.
        topic: String,
    }
    GET "/v1/offsets/{*topic}" -> TopicOffsetsBody;
    tag: Records, needs: View, cost: GROUP_READ;
    answer: gather
}

/// Reads with the rights of the node, because a caller who may view the cluster need not be allowed its keys.
async fn gather(request: TopicOffsets, call: Call) -> Result<TopicOffsetsBody, ApiError> {
    let topic = request.topic;
    let manager = call.cluster.partitions();
    let id = records::client(&call).partition(&topic, 0).await?.topic_id();
    let mut partitions = assignments(&call, id);
    let is_stored = manager.assignments().effective().in_sync() != InSyncRule::LiveReplica;
    let led = partitions.iter().filter(|of| is_stored && of.leader.is_some());
    let led = led.map(|of| (topic.clone(), of.partition)).collect();
    let (mut ranges, sizes) = tokio::join!(ask_leaders(&call, led), manager.sizes(id));
    for of in &mut partitions {
        of.bytes = sizes.get(&of.partition).copied();
        if let Some(range) = ranges.remove(&(topic.clone(), of.partition)).flatten() {
            of.start = Some(range.start);
            of.end = Some(range.end);
        }
    }
    let body = TopicOffsetsBody {
        topic,
        is_stored,
        records: partitions.iter().map(|of| of.end?.checked_sub(of.start?)).sum(),
        bytes: partitions.iter().map(|of| of.bytes).sum(),
        partitions,
        groups: None,
        more_groups: 0,
    };
    let complete = timeout(SECOND_STEP_TIME, with_groups(&call, id, body.clone()));
    let (complete, mut ends) = tokio::join!(complete, replica_ends(&call, &body));
    let mut body = complete.ok().and_then(Result::ok).unwrap_or(body);
    for of in &mut body.partitions {
        of.replica_end = ends.remove(&of.partition).flatten();
    }
    Ok(body)
}

fn assignments(api: &Api, id: TopicId) -> Vec<PartitionOffsetsBody> {
    let map = api.cluster.partitions().assignments();
    let partitions = map.topic_of(id).into_iter().flat_map(|topic| topic.partitions());
    let bodies = (0..).zip(partitions).map(|(partition, of)| PartitionOffsetsBody {
        partition,
        leader: of.leader(),
        replicas: of.replicas().collect(),
        isr: of.in_sync().collect(),
        ..PartitionOffsetsBody::default()
    });
    bodies.collect()
}

/// Finds a fallback end offset for each partition whose leader has not answered. Asks the partition's replicas, and
/// takes the end offset of the most up-to-date replica.
async fn replica_ends(api: &Api, body: &TopicOffsetsBody) -> BTreeMap<u32, Option<u64>> {
    let unknown = body
        .partitions
        .iter()
        .filter(|of| body.is_stored && of.end.is_none());
    let numbers: Vec<u32> = unknown.map(|of| of.partition).collect();
    let asks = stream::iter(numbers).map(|number| async move {
        let positions = api.cluster.partitions().positions(&body.topic, number).await;
        let best = positions.unwrap_or_default().into_values().max();
        (number, best.map(|best| best.offset))
    });
    asks.buffer_unordered(AT_ONCE)
        .take_until(sleep(SECOND_STEP_TIME))
        .collect()
        .await
}

async fn with_groups(
    api: &Api,
    id: TopicId,
    mut body: TopicOffsetsBody,
) -> Result<TopicOffsetsBody, GroupError> {
    let map = api.cluster.partitions().assignments();
    let rank = |group: &TopicGroupBody| Reverse((group.members > 0, group.lag));
    let mut named = Vec::new();
    let mut scan = Groups::from(&api.cluster).scan("");
    while let Some(group) = scan.next().await? {
        if group.has_left(&body.topic) || !topics_of(&group, &map).contains(&body.topic) {
            continue;
        }
        let row = add_lag(group, id, &mut body.partitions);
        named.insert(named.partition_point(|other| rank(other) <= rank(&row)), row);
        body.more_groups += u64::from(named.len() > MAX_GROUPS);
        named.truncate(MAX_GROUPS);
    }
    body.groups = Some(named);
    Ok(body)
}

/// Computes the lag of `group` in each partition, and returns the group's row with the total lag. If the group has the
/// largest lag so far in a partition, it becomes the `slowest_group` of that partition.
fn add_lag(group: GroupInfo, id: TopicId, partitions: &mut [PartitionOffsetsBody]) -> TopicGroupBody {
    let mut sum = Some(0);
    for of in partitions {
        let offset = group.offsets.get(&PartitionId::of(id, of.partition)).copied();
        let range = of.start.zip(of.end).filter(|_| group.unreadable.is_none());
        let lag = range.and_then(|(start, end)| lag_of(&(start..end), offset));
        sum = sum.zip(lag).map(|(sum, lag)| sum + lag);
        if lag > of.lag {
            of.lag = lag;
            of.slowest_group = Some(group.name.clone());
        }
    }
    TopicGroupBody {
        name: group.name,
        members: group.members,
        lag: sum,
    }
}
