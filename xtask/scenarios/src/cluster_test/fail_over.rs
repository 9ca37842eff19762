//! Scenario that measures for how long partitions have no leader after a node is lost.

use std::{cmp::Reverse, time::Duration};

use rivven_admin::internal::{CreateTopicBody, Json, NodeBody, ops};
use rivven_cluster::NodeId;
use rivven_node::harness::until;
use tokio::time::Instant;

use super::context::{Context, STEP_LIMIT};

/// Number of partitions of the first and of the second half of the scenario.
const SIZES: [u32; 2] = [100, 10_000];

/// Longest time until every partition has a leader again. Generous, because test machines are busy.
const FAIL_OVER_LIMIT: Duration = Duration::from_secs(5);

/// Time without a change of the partition map after which the cluster counts as settled.
const SETTLED: Duration = Duration::from_millis(300);

/// Way in which a node is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The process ends with SIGKILL; its host still answers.
    Killed,
    /// The host is disconnected in both directions.
    Vanished,
}

/// Ways in which nodes are lost in turn, and whether the node is the Raft leader.
const LOSSES: [(Fault, bool); 4] = [
    (Fault::Killed, true),
    (Fault::Vanished, false),
    (Fault::Killed, false),
    (Fault::Vanished, true),
];

pub(super) async fn run(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    let rounds = usize::try_from(context.rounds)?;
    let mut losses = LOSSES.into_iter().cycle();
    let mut created = 0;
    for partitions in SIZES {
        settled(context, created).await?;
        let leader = context.harness.wait_leader(STEP_LIMIT).await?;
        let topic = CreateTopicBody {
            name: format!("up-to-{partitions}"),
            partitions: partitions - created,
            replication_factor: Some(3),
            ..Default::default()
        };
        context
            .harness
            .node(leader)?
            .client()
            .send(ops::CreateTopic {
                body: Json::new(&topic),
            })
            .await?;
        created = partitions;
        for (fault, is_raft_leader) in losses.by_ref().take(rounds) {
            fail_over(context, partitions, fault, is_raft_leader).await?;
        }
    }
    context.harness.stop_all().await
}

/// Loses a node, measures the time until every other node knows a new leader of each partition, and brings it back.
async fn fail_over(
    context: &mut Context<'_>,
    partitions: u32,
    fault: Fault,
    is_raft_leader: bool,
) -> anyhow::Result<()> {
    settled(context, partitions).await?;
    let lost = prepare_loss(context, partitions, is_raft_leader).await?;
    let began = match fault {
        Fault::Killed => context.harness.node_mut(lost)?.kill()?,
        Fault::Vanished => {
            let began = Instant::now();
            context.network()?.unplug(&*context.host(lost)?)?;
            began
        }
    };
    let survivors = context.harness.ids().into_iter().filter(|id| *id != lost);
    let waits = survivors.map(|id| led_by_others(context, id, lost, partitions));
    for led in futures_util::future::join_all(waits).await {
        led?;
    }
    let name = measurement(partitions, fault, is_raft_leader);
    context.facts.time(name, began.elapsed());
    match fault {
        Fault::Killed => context.harness.node_mut(lost)?.start()?,
        Fault::Vanished => context.network()?.plug_in(&*context.host(lost)?)?,
    }
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await
}

/// Chooses the node that leads the most partitions, and gives the Raft leadership to that node or to another one.
///
/// The controller holds partitions back from a node that has failed recently. So a node that is chosen by its role in
/// Raft often leads no partition, and its loss would measure nothing.
async fn prepare_loss(
    context: &Context<'_>,
    partitions: u32,
    is_raft_leader: bool,
) -> anyhow::Result<NodeId> {
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let mut client = context.harness.client(leader)?;
    let mut nodes = client.send(ops::Nodes::default()).await?.nodes;
    nodes.sort_by_key(|node| Reverse(node.leaders));
    let [busiest, other, ..] = &nodes[..] else {
        anyhow::bail!("the scenario needs at least three nodes");
    };
    let lost = busiest.node_id;
    if is_raft_leader != (leader == lost) {
        let next_leader = if is_raft_leader { lost } else { other.node_id };
        context.make_leader(next_leader).await?;
        settled(context, partitions).await?;
    }
    let nodes = client.send(ops::Nodes::default()).await?.nodes;
    let has_partitions = nodes.iter().any(|node| node.node_id == lost && node.leaders > 0);
    anyhow::ensure!(
        has_partitions,
        "node {lost} no longer leads a partition: {nodes:?}"
    );
    Ok(lost)
}

/// Waits until node `asked` knows a leader of each partition, and none of them is `lost`.
async fn led_by_others(
    context: &Context<'_>,
    asked: NodeId,
    lost: NodeId,
    partitions: u32,
) -> anyhow::Result<()> {
    let mut client = context.harness.client(asked)?;
    let what = format!("node {asked} knows new leaders of the partitions of node {lost}");
    let deadline = Instant::now() + FAIL_OVER_LIMIT;
    loop {
        let nodes = client.send(ops::Nodes::default()).await?.nodes;
        let led = |nodes: &[NodeBody]| {
            let others = nodes.iter().filter(|node| node.node_id != lost);
            others.map(|node| node.leaders).sum::<u32>()
        };
        if led(&nodes) == partitions {
            return Ok(());
        }
        anyhow::ensure!(Instant::now() < deadline, "{what}: not after {FAIL_OVER_LIMIT:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until all nodes are active, all partitions have leaders, and the partition map no longer changes.
async fn settled(context: &Context<'_>, partitions: u32) -> anyhow::Result<()> {
    let leader = context.harness.wait_leader(STEP_LIMIT).await?;
    let client = context.harness.client(leader)?;
    let known = std::sync::Mutex::new((0, Instant::now()));
    until("the partition map is settled", STEP_LIMIT, || async {
        let mut client = client.renew(STEP_LIMIT);
        let body = client
            .send(ops::Nodes::default())
            .await
            .map_err(|error| error.to_string())?;
        let mut known = known.lock().map_err(|error| error.to_string())?;
        if known.0 != body.generation {
            *known = (body.generation, Instant::now());
        }
        let led: u32 = body.nodes.iter().map(|node| node.leaders).sum();
        let active = body.nodes.iter().all(|node| node.status == "active");
        let done = active && led == partitions && known.1.elapsed() >= SETTLED;
        done.then_some(()).ok_or_else(|| format!("{body:?}"))
    })
    .await
}

/// Name of a measurement in the report.
const fn measurement(partitions: u32, fault: Fault, is_raft_leader: bool) -> &'static str {
    match (partitions == SIZES[0], fault, is_raft_leader) {
        (true, Fault::Killed, true) => "100 partitions: Raft leader killed",
        (true, Fault::Killed, false) => "100 partitions: other node killed",
        (true, Fault::Vanished, true) => "100 partitions: host of the Raft leader vanished",
        (true, Fault::Vanished, false) => "100 partitions: other host vanished",
        (false, Fault::Killed, true) => "10,000 partitions: Raft leader killed",
        (false, Fault::Killed, false) => "10,000 partitions: other node killed",
        (false, Fault::Vanished, true) => "10,000 partitions: host of the Raft leader vanished",
        (false, Fault::Vanished, false) => "10,000 partitions: other host vanished",
    }
}
