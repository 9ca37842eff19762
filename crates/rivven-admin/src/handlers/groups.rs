//! Consumer groups of `rivven-group`, with their lag in the partitions of `rivven-log`.

pub(crate) mod bulk;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::StatusCode;
use rivven_cluster::{TopicId, identity::Rights, topics::PartitionMap};
use rivven_group::{Group, GroupError, GroupInfo, Groups, MemberInfo, PartitionId};
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_types::internal::ShellCommand;
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use self::bulk::unknown_group;
use super::{Api, Params, Prepared, answer, records};
use crate::{
    access::check::check_keys,
    api::{
        DeletedGroupBody, EvictedBody, GroupBody, GroupMemberBody, GroupPartitionBody, GroupSummaryBody,
        GroupsBody, ResetBody, ResetPartitionBody,
    },
    error::ApiError,
    query::bad_parameter,
};

/// Maximum number of partitions that are queried concurrently.
pub(super) const AT_ONCE: usize = 64;

/// Timeout for asking the partition leaders for their offsets. If no leader answers for a partition, its lag is
/// reported as unknown.
const OFFSETS_TIME: Duration = Duration::from_secs(2);

/// Runs a read with this node's own permissions instead of the caller's. This serves callers who may view the cluster,
/// but may not read its keys and topics. The read is cancelled if the caller goes away.
///
/// Never run a write this way, because it would bypass the caller's quotas.
pub(super) async fn view_as_node<T: Send + 'static>(
    api: &Api,
    work: impl Future<Output = Result<T, ApiError>> + Send + 'static,
) -> Result<T, ApiError> {
    let stopped = || {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "stopped",
            "this node has stopped",
            "ask another node",
        )
    };
    let (mut result, received) = oneshot::channel();
    api.cluster.tasks().spawn(async move {
        tokio::select! {
            biased;
            () = result.closed() => {}
            // The caller may have gone away just now.
            done = work => drop(result.send(done)),
        }
    });
    received.await.map_err(|_| stopped())?
}

pub(crate) fn list(_: &mut Params<'_>) -> Prepared<GroupsBody> {
    answer(async |api| view_as_node(&api, summaries(Arc::clone(&api))).await)
}

async fn summaries(api: Arc<Api>) -> Result<GroupsBody, ApiError> {
    let groups = Groups::from(&api.cluster);
    let map = api.cluster.partitions().assignments();
    // Scan the groups twice: first for their topics, then for their lag. That way, only one group's offsets are in
    // memory at a time.
    let mut topics = BTreeSet::new();
    let mut scan = groups.scan("");
    while let Some(group) = scan.next().await? {
        topics.extend(topics_of(&group, &map));
    }
    let partitions = topics.iter().flat_map(|name| {
        let count = map.topic(name).map_or(0, |topic| topic.partition_count());
        (0..count).map(|number| (name.clone(), number))
    });
    let partitions = partitions.collect();
    let ranges = ask_leaders(&api, partitions).await;
    let mut scan = groups.scan("");
    let mut groups = Vec::new();
    while let Some(group) = scan.next().await? {
        groups.push(summary(group, &map, &ranges));
    }
    groups.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(GroupsBody { groups })
}

/// Existing topics that `group` subscribes to, or has offsets in.
pub(super) fn topics_of(group: &GroupInfo, map: &PartitionMap) -> BTreeSet<String> {
    let ids: BTreeSet<_> = group.offsets.keys().filter_map(|id| id.topic).collect();
    let with_offsets = ids.into_iter().filter_map(|id| map.topic_of(id));
    let subscribed = group.topics.iter().filter_map(|name| map.topic(name));
    with_offsets
        .chain(subscribed)
        .map(|topic| topic.name.to_string())
        .collect()
}

/// Builds the row of one group in a listing.
///
/// A group is stored in the key-value map, where a client can overwrite its own group with invalid data. The row of
/// such a group shows an error, so that the other groups can still be listed.
fn summary(group: GroupInfo, map: &PartitionMap, ranges: &Ranges) -> GroupSummaryBody {
    let topics = topics_of(&group, map);
    let lag_in = |name: &String| {
        let topic = map.topic(name)?;
        let lags = (0..topic.partition_count()).map(|number| {
            let range = ranges.get(&(name.clone(), number))?.as_ref()?;
            lag_of(
                range,
                group.offsets.get(&PartitionId::of(topic.id, number)).copied(),
            )
        });
        lags.sum::<Option<u64>>()
    };
    let lag: Option<u64> = topics
        .iter()
        .filter(|name| !group.has_left(name))
        .map(lag_in)
        .sum();
    GroupSummaryBody {
        lag: lag.filter(|_| !group.has_shards && group.unreadable.is_none()),
        name: group.name,
        members: group.members,
        topics: topics.into_iter().collect(),
        error: group.unreadable.map(|error| error.to_string()),
    }
}

/// Computes a group's lag in one partition: the distance from the committed `offset` to the end of the partition's
/// offset `range`. Deleted records after `offset` count too.
///
/// If the group has no committed offset, the lag is the length of `range`. Returns `None` if `offset` is beyond the
/// end.
pub(super) fn lag_of(range: &Range<u64>, offset: Option<u64>) -> Option<u64> {
    range.end.checked_sub(offset.unwrap_or(range.start))
}

pub(crate) fn describe(params: &mut Params<'_>) -> Prepared<GroupBody> {
    let name = params.name()?;
    answer(async move |api| {
        let node = Arc::clone(&api);
        let group = Groups::from(&api.cluster).group(name)?;
        view_as_node(&api, async move {
            require_existing(&group).await?;
            let mut body = progress(Arc::clone(&node), group).await?;
            add_lag(&node, &mut body).await;
            Ok(body)
        })
        .await
    })
}

async fn require_existing(group: &Group) -> Result<(), ApiError> {
    group
        .exists()
        .await?
        .then_some(())
        .ok_or_else(|| unknown_group(group.name()))
}

/// Returns the members and offsets of a group. Omits offsets in deleted topics.
///
/// Lists every partition of the group's topics. A partition that was added while the group was stopped has neither an
/// offset nor an owner, and would otherwise be missing.
async fn progress(api: Arc<Api>, group: Group) -> Result<GroupBody, GroupError> {
    let members = group.describe().await?;
    let offsets = group.offsets().await?;
    let mut partitions = BTreeMap::<PartitionId, GroupPartitionBody>::new();
    for (partition, offset) in offsets {
        partitions.entry(partition).or_default().offset = Some(offset.position);
    }
    for member in &members {
        for partition in member.assignment.partitions.keys().chain(&member.revoking) {
            partitions.entry(*partition).or_default().owner = Some(member.name.clone());
        }
    }
    let map = api.cluster.partitions().assignments();
    let topics: BTreeSet<TopicId> = partitions.keys().filter_map(|id| id.topic).collect();
    let names = topics.iter().filter_map(|topic| name_of(&api, *topic));
    let has_left =
        |name: &String| !members.is_empty() && members.iter().all(|member| !member.topics.contains(name));
    let former_topics = names.filter(has_left).collect();
    for topic in topics {
        for number in 0..map.topic_of(topic).map_or(0, |found| found.partition_count()) {
            partitions.entry(PartitionId::of(topic, number)).or_default();
        }
    }
    let partitions = partitions.into_iter().filter_map(|(id, body)| {
        let topic = match id.topic {
            Some(topic) => Some(name_of(&api, topic)?),
            None => None,
        };
        Some(GroupPartitionBody {
            topic,
            partition: id.number,
            ..body
        })
    });
    Ok(GroupBody {
        name: group.name().to_owned(),
        member_details: members.iter().map(member_body).collect(),
        members: members.into_iter().map(|member| member.name).collect(),
        lag: None,
        partitions: partitions.collect(),
        former_topics,
    })
}

fn member_body(member: &MemberInfo) -> GroupMemberBody {
    GroupMemberBody {
        name: member.name.clone(),
        host: member.host.clone(),
        certificate: member.client.clone(),
        partitions: (member.assignment.partitions.len() + member.revoking.len()) as u64,
        is_running: member.id.is_some(),
    }
}

fn name_of(api: &Api, topic: TopicId) -> Option<String> {
    Some(
        api.cluster
            .partitions()
            .assignments()
            .topic_of(topic)?
            .name
            .to_string(),
    )
}

async fn add_lag(api: &Api, group: &mut GroupBody) {
    let key = |of: &GroupPartitionBody| Some((of.topic.clone()?, of.partition));
    let partitions = group.partitions.iter().filter_map(key).collect();
    let ranges = ask_leaders(api, partitions).await;
    for of in &mut group.partitions {
        if let Some(Some(range)) = key(of).and_then(|key| ranges.get(&key)) {
            of.start = Some(range.start);
            of.end = Some(range.end);
            of.lag = lag_of(range, of.offset);
        }
    }
    let counts = |of: &&GroupPartitionBody| {
        of.topic
            .as_ref()
            .is_none_or(|topic| !group.former_topics.contains(topic))
    };
    group.lag = group.partitions.iter().filter(counts).map(|of| of.lag).sum();
}

/// Range of offsets of each partition, by topic name and partition number. `None` if the partition's leader has not
/// answered.
pub(super) type Ranges = BTreeMap<(String, u32), Option<Range<u64>>>;

pub(super) async fn ask_leaders(api: &Api, partitions: Vec<(String, u32)>) -> Ranges {
    let client = records::client(api);
    let deadline = Instant::now() + OFFSETS_TIME;
    let asks = stream::iter(partitions).map(move |key| offsets_of(client.clone(), key, deadline));
    asks.buffer_unordered(AT_ONCE).collect().await
}

async fn offsets_of(
    client: LogClient,
    key: (String, u32),
    deadline: Instant,
) -> ((String, u32), Option<Range<u64>>) {
    let offsets = async { client.partition(&key.0, key.1).await?.offsets().await };
    let offsets = timeout_at(deadline, Box::pin(offsets))
        .await
        .ok()
        .and_then(Result::ok);
    (key, offsets)
}

/// Position to which a reset moves the offsets of a group.
#[derive(Clone, Copy)]
enum Target {
    Earliest,
    Latest,
    Offset(u64),
    TimeMs(u64),
}

/// Takes the name of the group from the path. To change the group, the caller must have permission for the key prefix
/// `rivven/groups/NAME/`.
fn changed_group(params: &mut Params<'_>) -> Result<String, ApiError> {
    let name = params.name()?;
    params.rules.keys = format!("rivven/groups/{name}/");
    Ok(name)
}

pub(crate) fn reset(params: &mut Params<'_>) -> Prepared<ResetBody> {
    let name = changed_group(params)?;
    let query = &mut params.query;
    let targets = [
        query.take_choice(
            "to",
            &[("earliest", Target::Earliest), ("latest", Target::Latest)],
        )?,
        query.take_number("offset")?.map(Target::Offset),
    ];
    let moment = records::Moment::take(query)?;
    let topic = query.take("topic");
    let partition = query.take_number("partition")?;
    let is_plan = query.take_flag("plan")?;
    let rights = params.rights.clone();
    answer(async move |api| {
        let at_time = moment.time_ms()?.map(Target::TimeMs);
        let [target] = Vec::from_iter(targets.into_iter().flatten().chain(at_time))[..] else {
            return Err(bad_parameter(
                "exactly one of `to`, `offset`, `time` and `time_ms` is needed",
            ));
        };
        let group = Groups::from(&api.cluster).group(name)?;
        let moves = plan(&api, &rights, &group, (topic, partition), target).await?;
        if !is_plan {
            if partition.is_some() {
                begin_topics(&api, &group, &moves).await?;
            }
            let offsets: Vec<_> = moves.iter().map(|(id, change)| (*id, change.to.into())).collect();
            group.reset(&offsets).await?;
        }
        Ok(ResetBody {
            partitions: moves.into_iter().map(|(_, change)| change).collect(),
            is_plan,
        })
    })
}

/// For each topic in `moves`, stores the topic's current last partition with `group`. Skips a topic that the group has
/// already begun to read.
///
/// A reader needs this value for a partition without a committed offset. A partition with a higher number was added
/// later, and should be read from its beginning. Any other partition already existed, and may lack an offset merely
/// because a reset covered only a single partition.
async fn begin_topics(
    api: &Api,
    group: &Group,
    moves: &[(PartitionId, ResetPartitionBody)],
) -> Result<(), GroupError> {
    let map = api.cluster.partitions().assignments();
    for (_, change) in moves {
        let topic = map.topic(&change.topic);
        let last = topic.map(|topic| PartitionId::of(topic.id, topic.partition_count().saturating_sub(1)));
        group.begin(&change.topic, last).await?;
    }
    Ok(())
}

/// Computes the new offsets of a reset, without applying them. If no topic is named, covers all topics in which the
/// group has offsets.
async fn plan(
    api: &Api,
    rights: &Rights,
    group: &Group,
    (topic, partition): (Option<String>, Option<u32>),
    target: Target,
) -> Result<Vec<(PartitionId, ResetPartitionBody)>, ApiError> {
    let offsets = group.offsets().await?;
    let client = records::client(api);
    let mut moves = Vec::new();
    let topics: BTreeSet<String> = match topic {
        Some(topic) => [topic].into(),
        None => offsets.keys().filter_map(|id| name_of(api, id.topic?)).collect(),
    };
    if topics.is_empty() {
        require_existing(group).await?;
        return Err(bad_parameter(format!(
            "group {} has no offsets of a topic, so `topic` is needed",
            group.name()
        )));
    }
    for topic in topics {
        // Check the caller's permission here. A partition leader on another node cannot check it, because that leader
        // sees this node as the caller.
        check_keys(rights, &format!("rivven/topics/{topic}/"), false)?;
        let logs = match partition {
            Some(partition) => vec![client.partition(&topic, partition).await?],
            None => client.partitions(&topic).await?,
        };
        let seeks: Vec<_> = logs.into_iter().map(|log| seek(log, target)).collect();
        let found: Vec<_> = stream::iter(seeks).buffered(AT_ONCE).try_collect().await?;
        moves.extend(found.into_iter().map(|(id, to)| {
            let topic = topic.clone();
            let from = offsets.get(&id).map(|offset| offset.position);
            (
                id,
                ResetPartitionBody {
                    topic,
                    partition: id.number,
                    from,
                    to,
                },
            )
        }));
    }
    Ok(moves)
}

async fn seek(log: PartitionLog, target: Target) -> Result<(PartitionId, u64), LogError> {
    let available = log.offsets().await?;
    let offset = match target {
        Target::Earliest => available.start,
        Target::Latest => available.end,
        Target::Offset(offset) if (available.start..=available.end).contains(&offset) => offset,
        Target::Offset(offset) => return Err(LogError::OffsetOutOfRange { offset, available }),
        Target::TimeMs(time_ms) => Box::pin(log.offset_at_time(time_ms)).await?,
    };
    Ok((PartitionId::of(log.topic_id(), log.partition()), offset))
}

pub(crate) fn delete(params: &mut Params<'_>) -> Prepared<DeletedGroupBody> {
    let name = changed_group(params)?;
    answer(async move |api| {
        let group = Groups::from(&api.cluster).group(&name)?;
        require_existing(&group).await?;
        group.delete().await?;
        Ok(DeletedGroupBody { name })
    })
}

pub(crate) fn evict(params: &mut Params<'_>) -> Prepared<EvictedBody> {
    let name = changed_group(params)?;
    let member = params.query.require("member")?;
    answer(async move |api| {
        let group = Groups::from(&api.cluster).group(&name)?;
        require_existing(&group).await?;
        match group.evict(&member).await {
            Ok(has_left) => Ok(EvictedBody { member, has_left }),
            Err(error @ GroupError::UnknownMember) => Err(ApiError::not_found(
                error.code(),
                format!("group {name} has no member {member}"),
                format!(
                    "`{}` shows which there are",
                    ShellCommand::new("rivven-node group describe").operand(&name)
                ),
            )),
            Err(ref error @ GroupError::NoCoordinator { ref cause }) => Err(ApiError::new(
                StatusCode::GATEWAY_TIMEOUT,
                error.code(),
                format!("no coordinator of groups has confirmed the eviction: {cause}"),
                "check that the cluster has a quorum and that no node runs release 0.1.3 or earlier, and repeat it",
            )),
            Err(error) => Err(error.into()),
        }
    })
}

impl From<GroupError> for ApiError {
    fn from(error: GroupError) -> Self {
        let status = match error {
            GroupError::Read(error) => return error.into(),
            GroupError::Write(error) => return error.into(),
            GroupError::Invalid { .. } => StatusCode::BAD_REQUEST,
            _ => StatusCode::CONFLICT,
        };
        Self::explained(
            status,
            error.code(),
            &error.to_string(),
            "correct the request, and repeat it",
        )
    }
}
