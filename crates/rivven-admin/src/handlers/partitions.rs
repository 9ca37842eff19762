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
use rivven_types::codes;
use tokio::task::yield_now;

use super::{Call, listing::listing, operation::operation, paging::Paging};
use crate::{
    api::{
        AwaitedNodeBody, ChangeTopicBody, ChangedBody, CreateTopicBody, CreatedTopicBody, PartitionBody,
        PlanBody, PositionBody, PositionsBody, RebalanceBody, RebalanceStateBody, TopicBody, TopicsBody,
        UncleanElectionBody, UncleanElectionsBody,
    },
    error::{Answer, ApiError},
    query::{
        bad_parameter,
        field::{Json, parameters},
        require_text,
    },
};

/// Number of topics that are sorted in one turn of a task.
const TOPICS_PER_TURN: usize = 4_096;

/// Answer of a change of the partition map.
pub(super) const fn changed(revision: u64) -> ChangedBody {
    ChangedBody {
        revision,
        lease: None,
        deleted: None,
        notice: None,
    }
}

/// Settings that are set for the topic itself.
fn settings_of(topic: TopicRef<'_>) -> BTreeMap<String, String> {
    let settings = topic.settings.iter();
    settings
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

operation! {
    /// List all topics.
    Topics {
        /// Page, in order of names.
        paging: Paging<String>,
    }
    GET "/v1/topics" -> TopicsBody;
    tag: Topics, needs: View, cost: CORE_READ, etag: PartitionMap;
    respond: topics
}

async fn topics(Topics { paging: page }: Topics, call: Call) -> Answer {
    listing(call, async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        let topics = topics_after(&map, page.start_after.as_deref().unwrap_or_default()).await;
        let topics = topics.map(|topic| TopicBody {
            name: topic.name.to_string(),
            partitions: topic.partition_count(),
            replication_factor: topic.replication_factor,
            settings: settings_of(topic),
        });
        out.list("topics", topics).await;
        Ok(out.finish())
    })
    .await
}

/// Topics whose names come after `name`, sorted by name. A heap sorts only as many as are taken.
async fn topics_after<'a>(map: &'a PartitionMap, name: &str) -> TopicIter<'a> {
    let mut names = BinaryHeap::with_capacity(map.topic_count());
    let topics: TopicIter<'a> = Box::new(map.topics());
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

type TopicIter<'a> = Box<dyn Iterator<Item = TopicRef<'a>> + Send + 'a>;

pub(super) async fn topic(name: String, page: Paging<u32>, call: Call) -> Answer {
    listing(call, async move |api, out| {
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
    .await
}

operation! {
    /// Create a topic and place its partitions.
    CreateTopic {
        /// The topic.
        body: Json<CreateTopicBody>,
    }
    POST "/v1/topics" -> CreatedTopicBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "topic.create";
    answer: create_topic
}

async fn create_topic(request: CreateTopic, call: Call) -> Result<CreatedTopicBody, ApiError> {
    let topic = request
        .body
        .parse(r#"{"name":"orders","partitions":12,"replication_factor":3}"#)?;
    let settings = topic.settings.into_iter();
    let mut spec = settings.fold(TopicSpec::new(topic.partitions), |spec, (key, value)| {
        spec.setting(key, value)
    });
    if let Some(factor) = topic.replication_factor {
        spec = spec.replication_factor(factor);
    }
    let id = call.cluster.partitions().create_topic(&topic.name, spec).await?;
    let map = call.cluster.partitions().assignments();
    let notice = map.topic_of(id).and_then(TopicRef::pause_notice);
    Ok(CreatedTopicBody { id: id.0, notice })
}

operation! {
    /// Change the partition count, replication factor or settings of a topic.
    ChangeTopic {
        /// Name of the topic.
        name: String,
        /// Changes of the topic.
        body: Json<ChangeTopicBody>,
    }
    PATCH "/v1/topics/{*name}" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "topic.change";
    answer: change_topic
}

async fn change_topic(request: ChangeTopic, call: Call) -> Result<ChangedBody, ApiError> {
    let body = request
        .body
        .parse(r#"{"partitions":24,"settings":{"min-in-sync-replicas":"2"}}"#)?;
    let change = TopicChange {
        partitions: body.partitions,
        replication_factor: body.replication_factor,
        settings: body.settings,
    };
    let mut answer = changed(
        call.cluster
            .partitions()
            .change_topic(&request.name, change)
            .await?,
    );
    let map = call.cluster.partitions().assignments();
    let resized = map
        .topic(&request.name)
        .filter(|_| body.replication_factor.is_some());
    answer.notice = resized.and_then(TopicRef::pause_notice);
    Ok(answer)
}

operation! {
    /// Delete a topic with its partitions.
    DeleteTopic {
        /// Name of the topic.
        name: String,
    }
    DELETE "/v1/topics/{*name}" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "topic.delete";
    answer: delete_topic
}

async fn delete_topic(request: DeleteTopic, call: Call) -> Result<ChangedBody, ApiError> {
    Ok(changed(
        call.cluster.partitions().delete_topic(&request.name).await?,
    ))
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
        let (topic, number) = pin(text).ok_or(())?;
        let number = number.ok_or(())?;
        Ok(Self { topic, number })
    }
}

/// Lists topics in order of creation. Pages are in order of names, which continues after a deleted topic too.
pub(super) async fn assignments(paging: Paging<String>, call: Call) -> Answer {
    let page = paging.parse::<PartitionName>("a partition such as orders/3")?;
    listing(call, async move |api, out| {
        let map = api.cluster.partitions().assignments();
        let mut out = page.begin(out);
        let after = page.start_after.as_ref();
        let later: TopicIter<'_> = match page.is_paged() {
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
    .await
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

operation! {
    /// List the last elections of replicas that were not in sync.
    UncleanElections
    GET "/v1/unclean-elections" -> UncleanElectionsBody;
    tag: Topics, needs: View, cost: CORE_READ, etag: PartitionMap;
    answer: unclean_elections
}

async fn unclean_elections(_: UncleanElections, call: Call) -> Result<UncleanElectionsBody, ApiError> {
    let map = call.cluster.partitions().assignments();
    let elections = map.unclean_elections().iter();
    let elections = elections.map(|election| UncleanElectionBody {
        topic_id: election.topic.0,
        topic: map.topic_of(election.topic).map(|topic| topic.name.to_string()),
        partition: election.partition,
        node: election.leader.node,
        at_ms: election.at_ms,
        reason: election.reason.clone(),
    });
    Ok(UncleanElectionsBody {
        elections: elections.collect(),
    })
}

operation! {
    /// Elect a replica that is not in sync, and lose the records that it lacks.
    ElectUnclean {
        /// Reason, for later readers of the list of elections.
        reason: String,
        /// Number of the partition.
        partition: u32,
        /// Node to elect. The records that it lacks are lost.
        node: NodeId,
        /// Name of the topic.
        topic: String,
    }
    POST "/v1/unclean-elections" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "partition.elect-unclean";
    answer: elect_unclean, rules: |request, _| require_text("reason", &request.reason)
}

async fn elect_unclean(request: ElectUnclean, call: Call) -> Result<ChangedBody, ApiError> {
    let partitions = call.cluster.partitions();
    let elected = partitions
        .elect_unclean(&request.topic, request.partition, request.node, &request.reason)
        .await;
    elected
        .map(changed)
        .map_err(|error| of_topic(&request.topic, error))
}

operation! {
    /// Ask the replicas of a partition where their data ends.
    Positions {
        /// Number of the partition.
        partition: u32,
        /// Name of the topic.
        topic: String,
    }
    GET "/v1/positions" -> PositionsBody;
    tag: Topics, needs: View, cost: CORE_READ;
    answer: positions
}

async fn positions(request: Positions, call: Call) -> Result<PositionsBody, ApiError> {
    let positions = call
        .cluster
        .partitions()
        .positions(&request.topic, request.partition)
        .await;
    let positions = positions.map_err(|error| of_topic(&request.topic, error))?;
    let replicas = positions.into_iter().map(|(node, position)| PositionBody {
        node,
        epoch: position.epoch.0,
        offset: position.offset,
    });
    let mut replicas: Vec<_> = replicas.collect();
    replicas.sort_by_key(|replica| Reverse((replica.epoch, replica.offset)));
    Ok(PositionsBody { replicas })
}

operation! {
    /// Read the progress of the rebalance, and of all other copies of replicas.
    Rebalance
    GET "/v1/rebalance" -> RebalanceBody;
    tag: Topics, needs: View, cost: CORE_READ;
    answer: progress
}

async fn progress(_: Rebalance, call: Call) -> Result<RebalanceBody, ApiError> {
    let cluster = &call.cluster;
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
    Ok(RebalanceBody {
        rebalance,
        nodes,
        waits_for: waits_for.collect(),
    })
}

operation! {
    /// List the moves that a rebalance would make.
    PlanRebalance {
        /// Options of the plan.
        plan: PlanQuery,
    }
    GET "/v1/rebalance/plan" -> PlanBody;
    tag: Topics, needs: View, cost: CORE_READ;
    answer: plan_rebalance, rules: |request, _| request.plan.check()
}

async fn plan_rebalance(request: PlanRebalance, call: Call) -> Result<PlanBody, ApiError> {
    Ok(plan_body(
        &call.cluster,
        &request.plan.check()?.plan(&call.cluster).await?,
        None,
    ))
}

operation! {
    /// Plan and start a rebalance of partitions across nodes, or the move of one replica.
    StartRebalance {
        /// Options of the plan.
        plan: PlanQuery,
    }
    POST "/v1/rebalance" -> PlanBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "rebalance.start";
    answer: start_rebalance, rules: |request, _| request.plan.check()
}

async fn start_rebalance(request: StartRebalance, call: Call) -> Result<PlanBody, ApiError> {
    let plan = request.plan.check()?.plan(&call.cluster).await?;
    let id = call.cluster.partitions().start_rebalance(&plan).await?;
    Ok(plan_body(&call.cluster, &plan, id))
}

operation! {
    /// Pause a running rebalance.
    PauseRebalance {
        /// Id of the rebalance.
        id: u64,
    }
    POST "/v1/rebalance/{id}/pause" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "rebalance.pause";
    answer: |request, call| control_rebalance(request.id, RebalanceAction::Pause, call)
}

operation! {
    /// Continue a paused rebalance.
    ResumeRebalance {
        /// Id of the rebalance.
        id: u64,
    }
    POST "/v1/rebalance/{id}/resume" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "rebalance.resume";
    answer: |request, call| control_rebalance(request.id, RebalanceAction::Resume, call)
}

operation! {
    /// Cancel a rebalance, and return its partitions to their earlier replicas.
    CancelRebalance {
        /// Id of the rebalance.
        id: u64,
    }
    POST "/v1/rebalance/{id}/cancel" -> ChangedBody;
    tag: Topics, needs: Manage, cost: CORE_WRITE, audit: "rebalance.cancel";
    answer: |request, call| control_rebalance(request.id, RebalanceAction::Cancel, call)
}

async fn control_rebalance(id: u64, action: RebalanceAction, call: Call) -> Result<ChangedBody, ApiError> {
    Ok(changed(
        call.cluster.partitions().control_rebalance(id, action).await?,
    ))
}

parameters! {
    /// Parameters of a rebalance.
    PlanQuery {
        /// Nodes to drain, such as `3,4`.
        exclude: Vec<NodeId>,
        /// Topics or partitions to leave as they are, such as `orders,payments/3`.
        pin: Vec<String>,
        /// Drain the nodes that are down.
        replace_down: bool,
        /// Overrides the setting `zones`.
        zones: Option<ZoneRule>,
        /// Partition of which only one replica moves, such as `orders/3`. Takes `from` and `to`, and no other
        /// parameter.
        r#move: Option<String>,
        /// Node that this replica leaves.
        from: Option<NodeId>,
        /// Node that gets this replica.
        to: Option<NodeId>,
    }
}

/// Options of a rebalance plan, in which pinned topics are names.
struct CheckedPlanQuery {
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
    fn check(&self) -> Result<CheckedPlanQuery, ApiError> {
        let pins: Option<Vec<_>> = self.pin.iter().map(|word| pin(word)).collect();
        let pins = pins.ok_or_else(|| {
            ApiError::new(
                codes::BAD_PARAMETER,
                "`pin` takes topics, or partitions such as orders/3",
                "write ?pin=orders,payments/3",
            )
        })?;
        let options = PlanOptions {
            exclude: self.exclude.iter().copied().collect(),
            replace_down: self.replace_down,
            zones: self.zones,
            ..PlanOptions::default()
        };
        let partition = self.r#move.as_deref().map(PartitionName::from_str).transpose();
        let partition =
            partition.map_err(|()| bad_parameter("`move` is not a partition such as orders/3"))?;
        let has_options = options != PlanOptions::default() || !pins.is_empty();
        let single = match (partition, self.from, self.to) {
            (None, None, None) => None,
            (Some(partition), Some(from), Some(to)) if !has_options => {
                Some(SingleMove { partition, from, to })
            }
            _ => {
                return Err(ApiError::new(
                    codes::BAD_PARAMETER,
                    "the move of one replica takes `move`, `from` and `to`, and no other parameter",
                    "write ?move=orders/3&from=1&to=4",
                ));
            }
        };
        Ok(CheckedPlanQuery {
            options,
            pins,
            single,
        })
    }
}

impl CheckedPlanQuery {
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
fn pin(word: &str) -> Option<(String, Option<u32>)> {
    match word.split_once('/') {
        None => Some((word.to_owned(), None)),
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
    ApiError::new(
        codes::UNKNOWN_PARTITION,
        format!("topic `{}` has no partition {partition}", name.escape_default()),
        "partition numbers start at 0; `rivven-node topic list` and GET /v1/topics show how many each topic has",
    )
}

fn unknown_topic(name: &str) -> ApiError {
    ApiError::new(
        codes::UNKNOWN_TOPIC,
        format!("there is no topic `{}` here", name.escape_default()),
        "check the name, create the topic, or wait until this node has heard of it",
    )
}

fn plan_body(cluster: &Cluster, plan: &Plan, id: Option<u64>) -> PlanBody {
    let summary = plan.summary();
    let earlier = cluster.partitions().rebalance().filter(|_| id.is_none());
    PlanBody {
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
