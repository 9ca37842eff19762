//! Topics, partition assignments, unclean elections and rebalances.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    iter,
    str::FromStr,
};

use rivven_cluster::{
    Cluster, NodeId, TopicSpec, WriteError,
    partition::PartitionError,
    topics::{PartitionMap, Plan, PlanOptions, RebalanceAction, TopicChange, TopicRef, ZoneRule},
};
use serde::Serialize;
use tokio::task::yield_now;

use super::{Params, Prepared, answer, answer_to, listing::listing, paging::PageQuery};
use crate::{
    api::{
        AssignmentsBody, AwaitedNodeBody, ChangeTopicBody, ChangedBody, CreatedTopicBody, NewTopicBody,
        PartitionBody, PositionBody, PositionsBody, ProgressBody, RebalanceStateBody, SizedPlanBody,
        TopicBody, TopicsBody, UncleanElectionBody, UncleanElectionsBody,
    },
    error::ApiError,
    query::Query,
};

/// Number of topics that are sorted in one turn of a task.
const TOPICS_PER_TURN: usize = 4_096;

/// Answer of a change of the partition map.
pub(super) const fn changed(revision: u64) -> ChangedBody {
    ChangedBody {
        revision,
        lease: None,
        notice: None,
    }
}

/// Entry of the list of topics.
#[derive(Serialize)]
struct ListedTopic {
    #[serde(flatten)]
    topic: TopicBody,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, String>,
}

/// Settings that are set for the topic itself.
fn settings_of(topic: TopicRef<'_>) -> BTreeMap<String, String> {
    let settings = topic.settings.iter();
    settings
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

pub(crate) fn topics(params: &mut Params<'_>) -> Prepared<TopicsBody> {
    let page = PageQuery::<String>::take(&mut params.query, "a name")?;
    params.rules.shows_partition_map = true;
    listing(async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        let topics = topics_after(&map, page.start_after.as_deref().unwrap_or_default()).await;
        let topics = topics.map(|topic| ListedTopic {
            topic: TopicBody {
                name: topic.name.to_string(),
                partitions: topic.partition_count(),
                replication_factor: topic.replication_factor,
            },
            settings: settings_of(topic),
        });
        out.list("topics", topics).await;
        Ok(out.finish())
    })
}

/// Topics whose names come after `name`, sorted by name. A heap sorts only as many as are taken.
async fn topics_after<'a>(map: &'a PartitionMap, name: &str) -> Topics<'a> {
    let mut names = BinaryHeap::with_capacity(map.topic_count());
    let topics: Topics<'a> = Box::new(map.topics());
    for (count, topic) in (1..).zip(topics) {
        if topic.name.as_str() > name {
            names.push(Reverse(&topic.get().name));
        }
        if count % TOPICS_PER_TURN == 0 {
            yield_now().await;
        }
    }
    Box::new(iter::from_fn(move || map.topic(names.pop()?.0)))
}

type Topics<'a> = Box<dyn Iterator<Item = TopicRef<'a>> + Send + 'a>;

pub(crate) fn topic(params: &mut Params<'_>) -> Prepared<AssignmentsBody> {
    let name = params.name()?;
    let page = PageQuery::<u32>::take(&mut params.query, "the number of a partition")?;
    params.rules.shows_partition_map = true;
    listing(async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        let topic = map.topic(&name).ok_or_else(|| unknown_topic(&name))?;
        out.field("generation", &map.generation());
        let settings = settings_of(topic);
        if !settings.is_empty() {
            out.field("settings", &settings);
        }
        out.list("partitions", partitions_after(topic, page.start_after))
            .await;
        Ok(out.finish())
    })
}

pub(crate) fn create_topic(_: &mut Params<'_>) -> Prepared<CreatedTopicBody, NewTopicBody> {
    answer_to(async |api, topic: NewTopicBody| {
        let settings = topic.settings.into_iter();
        let mut spec = settings.fold(TopicSpec::new(topic.partitions), |spec, (key, value)| {
            spec.setting(key, value)
        });
        if let Some(factor) = topic.replication_factor {
            spec = spec.replication_factor(factor);
        }
        let id = api.cluster.partitions().create_topic(&topic.name, spec).await?;
        let map = api.cluster.partitions().assignments();
        let notice = map.topic_of(id).and_then(TopicRef::pause_notice);
        Ok(CreatedTopicBody { id: id.0, notice })
    })
}

pub(crate) fn change_topic(params: &mut Params<'_>) -> Prepared<ChangedBody, ChangeTopicBody> {
    let name = params.name()?;
    answer_to(async move |api, body: ChangeTopicBody| {
        let change = TopicChange {
            partitions: body.partitions,
            replication_factor: body.replication_factor,
            settings: body.settings,
        };
        let mut answer = changed(api.cluster.partitions().change_topic(&name, change).await?);
        let map = api.cluster.partitions().assignments();
        let resized = map.topic(&name).filter(|_| body.replication_factor.is_some());
        answer.notice = resized.and_then(TopicRef::pause_notice);
        Ok(answer)
    })
}

pub(crate) fn delete_topic(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    let name = params.name()?;
    answer(async move |api| Ok(changed(api.cluster.partitions().delete_topic(&name).await?)))
}

/// Position in the assignments, such as `orders/3`.
#[derive(Clone)]
struct PartitionName {
    topic: String,
    number: u32,
}

impl FromStr for PartitionName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (topic, number) = pin(text.to_owned()).ok_or(())?;
        let number = number.ok_or(())?;
        Ok(Self { topic, number })
    }
}

/// Lists topics in order of creation. Pages are in order of names, which continues after a deleted topic too.
pub(crate) fn assignments(params: &mut Params<'_>) -> Prepared<AssignmentsBody> {
    let page = PageQuery::<PartitionName>::take(&mut params.query, "a partition such as orders/3")?;
    params.rules.shows_partition_map = true;
    listing(async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        let after = page.start_after.as_ref();
        let later: Topics<'_> = match page.is_paged() {
            true => topics_after(&map, after.map_or("", |after| &after.topic)).await,
            false => Box::new(map.topics()),
        };
        let begun =
            after.and_then(|after| Some(partitions_after(map.topic(&after.topic)?, Some(after.number))));
        let later = later.flat_map(|topic| partitions_after(topic, None));
        out.field("generation", &map.generation());
        out.list("partitions", begun.into_iter().flatten().chain(later))
            .await;
        Ok(out.finish())
    })
}

pub(super) fn partitions_after(
    topic: TopicRef<'_>,
    after: Option<u32>,
) -> impl Iterator<Item = PartitionBody> + Send {
    let first = after.map_or(0, |after| after.saturating_add(1));
    (first..topic.partition_count()).filter_map(move |number| {
        let partition = topic.partition(number)?;
        Some(PartitionBody {
            topic: topic.name.to_string(),
            partition: number,
            replicas: partition.replicas().collect(),
            isr: partition.in_sync().collect(),
            eligible: partition.eligible().collect(),
            leader: partition.leader(),
            leader_epoch: partition.leader_epoch().0,
            partition_epoch: partition.partition_epoch().0,
        })
    })
}

pub(crate) fn unclean_elections(cluster: &Cluster) -> UncleanElectionsBody {
    let map = cluster.partitions().assignments();
    let elections = map.unclean_elections().iter();
    let elections = elections.map(|election| UncleanElectionBody {
        topic_id: election.topic.0,
        topic: map.topic_of(election.topic).map(|topic| topic.name.to_string()),
        partition: election.partition,
        node: election.leader.node,
        at_ms: election.at_ms,
        reason: election.reason.clone(),
    });
    UncleanElectionsBody {
        elections: elections.collect(),
    }
}

pub(crate) fn elect_unclean(params: &mut Params<'_>) -> Prepared<ChangedBody> {
    let query = &mut params.query;
    let reason = query.take("reason").filter(|reason| !reason.is_empty());
    let partition = query.take_number("partition")?;
    let node = query.take_number("node")?;
    let (Some(topic), Some(partition), Some(node), Some(reason)) =
        (query.take("topic"), partition, node, reason)
    else {
        return Err(ApiError::bad_request(
            "bad-parameter",
            "an unclean election names `topic`, `partition`, `node` and a `reason`, all of them",
            "write ?topic=orders&partition=3&node=2&reason=why; what node 2 lacks is lost",
        ));
    };
    answer(async move |api| {
        let partitions = api.cluster.partitions();
        let elected = partitions.elect_unclean(&topic, partition, node, &reason).await;
        elected.map(changed).map_err(|error| of_topic(&topic, error))
    })
}

pub(crate) fn positions(params: &mut Params<'_>) -> Prepared<PositionsBody> {
    let partition = params.query.take_number("partition")?;
    let (Some(topic), Some(partition)) = (params.query.take("topic"), partition) else {
        return Err(ApiError::bad_request(
            "bad-parameter",
            "positions are those of one partition",
            "write ?topic=orders&partition=3",
        ));
    };
    answer(async move |api| {
        let positions = api.cluster.partitions().positions(&topic, partition).await;
        let positions = positions.map_err(|error| of_topic(&topic, error))?;
        let replicas = positions.into_iter().map(|(node, position)| PositionBody {
            node,
            epoch: position.epoch.0,
            offset: position.offset,
        });
        let mut replicas: Vec<_> = replicas.collect();
        replicas.sort_by_key(|replica| Reverse((replica.epoch, replica.offset)));
        Ok(PositionsBody { replicas })
    })
}

pub(crate) fn rebalance(_: &mut Params<'_>) -> Prepared<ProgressBody> {
    answer(async |api| Ok(progress(&api.cluster).await))
}

async fn progress(cluster: &Cluster) -> ProgressBody {
    let nodes = cluster.partitions().progress().await;
    let running = cluster.partitions().rebalance();
    let rebalance = running.map(|running| RebalanceStateBody {
        id: running.id,
        status: running.status.as_str().to_owned(),
        moves: running.moves,
        queued: running.queued,
        active: running.active,
        done: running.done,
        dropped: running.dropped(),
    });
    let awaited = cluster.partitions().awaited_nodes().await;
    let map = cluster.partitions().assignments();
    let waits_for = awaited.into_iter().filter_map(|(node, moves)| {
        let status = map.node(node)?.status.as_str().to_owned();
        Some(AwaitedNodeBody { node, status, moves })
    });
    ProgressBody {
        rebalance,
        nodes,
        waits_for: waits_for.collect(),
    }
}

pub(crate) fn plan_rebalance(params: &mut Params<'_>) -> Prepared<SizedPlanBody> {
    let options = PlanQuery::take(&mut params.query)?;
    answer(async move |api| Ok(plan_body(&api.cluster, &options.plan(&api.cluster).await?, None)))
}

pub(crate) fn start_rebalance(params: &mut Params<'_>) -> Prepared<SizedPlanBody> {
    let options = PlanQuery::take(&mut params.query)?;
    answer(async move |api| {
        let plan = options.plan(&api.cluster).await?;
        let id = api.cluster.partitions().start_rebalance(&plan).await?;
        Ok(plan_body(&api.cluster, &plan, id))
    })
}

pub(crate) fn control_rebalance(params: &Params<'_>, action: RebalanceAction) -> Prepared<ChangedBody> {
    let id = params.id()?;
    answer(async move |api| {
        Ok(changed(
            api.cluster.partitions().control_rebalance(id, action).await?,
        ))
    })
}

/// Options of a rebalance plan, in which pinned topics are names.
struct PlanQuery {
    options: PlanOptions,
    /// Topics, or single partitions, that are not moved.
    pins: Vec<(String, Option<u32>)>,
    single: Option<SingleMove>,
}

/// Move of one replica, in place of a whole rebalance.
struct SingleMove {
    partition: PartitionName,
    from: NodeId,
    to: NodeId,
}

impl PlanQuery {
    fn take(query: &mut Query) -> Result<Self, ApiError> {
        let words = |list: Option<String>| {
            let list = list.unwrap_or_default();
            let words = list.split(',').filter(|word| !word.is_empty());
            words.map(str::to_owned).collect::<Vec<_>>()
        };
        let exclude = words(query.take("exclude")).into_iter();
        let exclude: Result<_, _> = exclude.map(|word| word.parse::<NodeId>()).collect();
        let pins: Option<Vec<_>> = words(query.take("pin")).into_iter().map(pin).collect();
        let (Ok(exclude), Some(pins)) = (exclude, pins) else {
            return Err(ApiError::bad_request(
                "bad-parameter",
                "`exclude` takes numbers of nodes, and `pin` topics or partitions such as orders/3",
                "write ?exclude=3,4&pin=orders,payments/3",
            ));
        };
        let zones = [("preferred", ZoneRule::Preferred), ("hard", ZoneRule::Hard)];
        let options = PlanOptions {
            exclude,
            replace_down: query.take_flag("replace_down")?,
            zones: query.take_choice("zones", &zones)?,
            ..PlanOptions::default()
        };
        let partition = query.take_parsed("move", "a partition such as orders/3")?;
        let has_options = options != PlanOptions::default() || !pins.is_empty();
        let single = match (partition, query.take_number("from")?, query.take_number("to")?) {
            (None, None, None) => None,
            (Some(partition), Some(from), Some(to)) if !has_options => {
                Some(SingleMove { partition, from, to })
            }
            _ => {
                return Err(ApiError::bad_request(
                    "bad-parameter",
                    "the move of one replica takes `move`, `from` and `to`, and no other parameter",
                    "write ?move=orders/3&from=1&to=4",
                ));
            }
        };
        Ok(Self {
            options,
            pins,
            single,
        })
    }

    async fn plan(self, cluster: &Cluster) -> Result<Plan, ApiError> {
        let Self {
            mut options,
            pins,
            single,
        } = self;
        if let Some(SingleMove { partition, from, to }) = single {
            let partitions = cluster.partitions();
            let planned = partitions
                .plan_move(&partition.topic, partition.number, from, to)
                .await;
            return planned.map_err(|error| of_topic(&partition.topic, error));
        }
        let map = cluster.partitions().assignments();
        for (name, partition) in pins {
            let topic = map.topic(&name).ok_or_else(|| unknown_topic(&name))?;
            match partition {
                None => drop(options.pinned_topics.insert(topic.id)),
                Some(partition) if partition < topic.partition_count() => {
                    options.pins.insert((topic.id, partition));
                }
                Some(partition) => return Err(unknown_partition(&name, partition)),
            }
        }
        Ok(cluster.partitions().plan(&options).await?)
    }
}

/// Parses a topic, or a partition such as `orders/3`.
fn pin(word: String) -> Option<(String, Option<u32>)> {
    match word.split_once('/') {
        None => Some((word, None)),
        Some((topic, partition)) => Some((topic.to_owned(), Some(partition.parse().ok()?))),
    }
}

/// Puts the name of a topic into the errors that have only its id, or nothing.
fn of_topic(name: &str, error: WriteError) -> ApiError {
    match error {
        WriteError::Partition(PartitionError::UnknownTopic) => unknown_topic(name),
        WriteError::Partition(PartitionError::UnknownPartition { partition, .. }) => {
            unknown_partition(name, partition)
        }
        error => error.into(),
    }
}

fn unknown_partition(name: &str, partition: u32) -> ApiError {
    ApiError::not_found(
        "unknown-partition",
        format!("topic `{}` has no partition {partition}", name.escape_default()),
        "partition numbers start at 0; `rivven-node topic list` and GET /v1/topics show how many each topic has",
    )
}

fn unknown_topic(name: &str) -> ApiError {
    ApiError::not_found(
        "unknown-topic",
        format!("there is no topic `{}` here", name.escape_default()),
        "check the name, create the topic, or wait until this node has heard of it",
    )
}

fn plan_body(cluster: &Cluster, plan: &Plan, id: Option<u64>) -> SizedPlanBody {
    let summary = plan.summary();
    let earlier = cluster.partitions().rebalance().filter(|_| id.is_none());
    SizedPlanBody {
        id,
        against: plan.against(),
        partitions: summary.partitions,
        replica_moves: summary.replica_moves,
        lower_bound: summary.lower_bound,
        // JSON has no infinity, and a plan for even sizes can have copies that even counts do not need.
        ratio: summary.ratio().min(summary.replica_moves.max(1) as f64),
        leader_moves: summary.leader_moves,
        stuck: summary.stuck,
        replicas_max_over_mean: (summary.replicas.before, summary.replicas.after),
        leaders_max_over_mean: (summary.leaders.before, summary.leaders.after),
        sizes: summary.sizes.clone(),
        under_way: earlier.map(|running| running.id),
    }
}
