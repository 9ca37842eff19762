//! Consumer groups of `rivven-group`, with their lag in the partitions of `rivven-log`.

pub(crate) mod bulk;
pub(crate) mod consumers;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{TopicId, identity::Rights, topics::PartitionMap};
use rivven_group::{GroupError, GroupInfo, MemberInfo, PartitionId};
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_types::{ErrorClass, codes, internal::ShellCommand};
use tokio::time::{Instant, timeout_at};

use super::{
    Api, Call,
    operation::operation,
    records::{self, Moment},
};
use crate::{
    access::check::check_keys,
    api::{
        DeletedGroupBody, EvictedBody, GroupBody, GroupMemberBody, GroupPartitionBody, GroupSummaryBody,
        GroupsBody, ResetBody, ResetPartitionBody,
    },
    error::ApiError,
    query::{bad_parameter, field::choices},
};

/// Maximum number of partitions that are queried concurrently.
pub(super) const AT_ONCE: usize = 64;

/// Timeout for asking the partition leaders for their offsets. If no leader answers for a partition, its lag is
/// reported as unknown.
const OFFSETS_TIME: Duration = Duration::from_secs(2);

operation! {
    /// List the consumer groups, with their members and lag.
    Groups
    GET "/v1/groups" -> GroupsBody;
    tag: Groups, needs: View, cost: GROUP_READ;
    answer: summaries
}

/// Reads with the rights of the node, because a caller who may view the cluster need not be allowed its keys.
async fn summaries(_: Groups, call: Call) -> Result<GroupsBody, ApiError> {
    let groups = rivven_group::Groups::from(&call.cluster);
    let map = call.cluster.partitions().assignments();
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
    let ranges = ask_leaders(&call, partitions).await;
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

operation! {
    /// Read the members of a consumer group, and its offset and lag in each partition.
    Group {
        /// Name of the group.
        name: String,
    }
    GET "/v1/groups/{*name}" -> GroupBody;
    tag: Groups, needs: View, cost: GROUP_READ;
    answer: describe
}

/// Reads with the rights of the node, like [`summaries`].
async fn describe(Group { name }: Group, call: Call) -> Result<GroupBody, ApiError> {
    let group = rivven_group::Groups::from(&call.cluster).group(name)?;
    require_existing(&group).await?;
    let mut body = progress(&call, group).await?;
    add_lag(&call, &mut body).await;
    Ok(body)
}

fn unknown_group(name: &str) -> ApiError {
    let message = format!("there is no group {name}");
    ApiError::new(
        codes::UNKNOWN_GROUP,
        message,
        "`rivven-node group list` shows which there are",
    )
}

async fn require_existing(group: &rivven_group::Group) -> Result<(), ApiError> {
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
async fn progress(api: &Api, group: rivven_group::Group) -> Result<GroupBody, GroupError> {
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
    let names = topics.iter().filter_map(|topic| name_of(api, *topic));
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
            Some(topic) => Some(name_of(api, topic)?),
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

/// End of the records of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edge {
    /// The oldest record.
    Earliest,
    /// After the newest record.
    Latest,
}

choices!(Edge { "earliest" => Earliest, "latest" => Latest });

/// Position to which a reset moves the offsets of a group.
#[derive(Clone, Copy)]
enum Target {
    Edge(Edge),
    Offset(u64),
    TimeMs(u64),
}

/// Prefix of the keys for which a caller needs permission to change the group `name`.
fn keys_of(name: &str) -> String {
    format!("rivven/groups/{name}/")
}

/// Groups whose changes count against the quota of the caller.
fn groups_of(call: &Call) -> rivven_group::Groups {
    rivven_group::Groups::from(&call.cluster).on_behalf_of(call.rights.clone())
}

operation! {
    /// Set the offsets of a consumer group without members.
    ResetGroup {
        /// Name of the group.
        name: String,
        /// End of each partition to move to. Give exactly one of `to`, `offset`, `time` and `time_ms`.
        to: Option<Edge>,
        /// Offset to move to.
        offset: Option<u64>,
        /// Time to move to.
        moment: Moment,
        /// Only topic to reset. Default: all in which the group has offsets.
        topic: Option<String>,
        /// Only partition to reset.
        partition: Option<u32>,
        /// Only show what would change.
        plan: bool,
    }
    POST "/v1/groups/{*name}" -> ResetBody;
    tag: Groups, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "group.reset";
    answer: reset, rules: |request, rules| rules.keys = keys_of(&request.name)
}

async fn reset(request: ResetGroup, call: Call) -> Result<ResetBody, ApiError> {
    let targets = [
        request.to.map(Target::Edge),
        request.offset.map(Target::Offset),
        request.moment.time_ms()?.map(Target::TimeMs),
    ];
    let [target] = Vec::from_iter(targets.into_iter().flatten())[..] else {
        return Err(bad_parameter(
            "exactly one of `to`, `offset`, `time` and `time_ms` is needed",
        ));
    };
    let group = groups_of(&call).group(request.name)?;
    let moves = plan(
        &call,
        &call.rights,
        &group,
        (request.topic, request.partition),
        target,
    )
    .await?;
    if !request.plan {
        if request.partition.is_some() {
            begin_topics(&call, &group, &moves).await?;
        }
        let offsets: Vec<_> = moves.iter().map(|(id, change)| (*id, change.to.into())).collect();
        group.reset(&offsets).await?;
    }
    Ok(ResetBody {
        partitions: moves.into_iter().map(|(_, change)| change).collect(),
        is_plan: request.plan,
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
    group: &rivven_group::Group,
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
    group: &rivven_group::Group,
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
        Target::Edge(Edge::Earliest) => available.start,
        Target::Edge(Edge::Latest) => available.end,
        Target::Offset(offset) if (available.start..=available.end).contains(&offset) => offset,
        Target::Offset(offset) => return Err(LogError::OffsetOutOfRange { offset, available }),
        Target::TimeMs(time_ms) => Box::pin(log.offset_at_time(time_ms)).await?,
    };
    Ok((PartitionId::of(log.topic_id(), log.partition()), offset))
}

operation! {
    /// Delete a consumer group without members, and its offsets.
    DeleteGroup {
        /// Name of the group.
        name: String,
    }
    DELETE "/v1/groups/{*name}" -> DeletedGroupBody;
    tag: Groups, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "group.delete";
    answer: delete, rules: |request, rules| rules.keys = keys_of(&request.name)
}

async fn delete(DeleteGroup { name }: DeleteGroup, call: Call) -> Result<DeletedGroupBody, ApiError> {
    let group = groups_of(&call).group(&name)?;
    require_existing(&group).await?;
    group.delete().await?;
    Ok(DeletedGroupBody { name })
}

operation! {
    /// Stop a member of a consumer group, so that its partitions move to the others.
    EvictMember {
        /// Name of the group.
        name: String,
        /// Name of the member.
        member: String,
    }
    DELETE "/v1/group-members/{*name}" -> EvictedBody;
    tag: Groups, needs: ChangeKeys, cost: SERVICE_WRITE, audit: "group.evict";
    answer: evict, rules: |request, rules| rules.keys = keys_of(&request.name)
}

async fn evict(EvictMember { name, member }: EvictMember, call: Call) -> Result<EvictedBody, ApiError> {
    let group = groups_of(&call).group(&name)?;
    require_existing(&group).await?;
    match group.evict(&member).await {
        Ok(has_left) => Ok(EvictedBody { member, has_left }),
        Err(GroupError::UnknownMember) => Err(ApiError::new(
            codes::UNKNOWN_GROUP_MEMBER,
            format!("group {name} has no member {member}"),
            format!(
                "`{}` shows which there are",
                ShellCommand::new("rivven-node group describe").operand(&name)
            ),
        )
        .of_class(ErrorClass::NotFound)),
        Err(GroupError::NoCoordinator { cause }) => Err(ApiError::new(
            codes::NO_COORDINATOR,
            format!("no coordinator of groups has confirmed the eviction: {cause}"),
            "check that the cluster has a quorum, and repeat it",
        )),
        Err(error) => Err(error.into()),
    }
}
