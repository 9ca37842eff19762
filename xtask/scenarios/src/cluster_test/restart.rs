//! Scenarios with restarts: all nodes killed at once, or stopped one after the other.

use rivven_cluster::NodeId;
use rivven_node::harness::{Load, Outcome, STOP_GRACE};
use tokio::time::Instant;

use super::context::{Context, PARTITIONS, STEP_LIMIT, writes_go_on};

/// Kills all nodes at the same time under load.
pub(super) async fn all(context: &mut Context<'_>) -> anyhow::Result<()> {
    let leader = context.formed().await?;
    context.create_topic().await?;
    let cluster = context.harness.status(leader).await?.cluster_id;
    let load = context.load("restart-all")?;
    context.traffic(&load).await?;
    let ids = context.harness.ids();
    context.harness.kill_all()?;
    anyhow::ensure!(
        context.harness.running().is_empty(),
        "some nodes survived the kill"
    );
    let restarted = Instant::now();
    for id in &ids {
        context.harness.node_mut(*id)?.start()?;
    }
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.facts.time("ready again", restarted.elapsed());
    writes_go_on(&load).await?;
    let history = load.stop().await?;
    for id in &ids {
        let found = context.harness.status(*id).await?.cluster_id;
        anyhow::ensure!(
            found == cluster,
            "node {id} came back in cluster {found}, was in {cluster}"
        );
    }
    let partitions = usize::try_from(PARTITIONS)?;
    let asked = ids.first().copied().unwrap_or(leader);
    context
        .harness
        .wait_partition_leaders(asked, partitions, &[], STEP_LIMIT)
        .await?;
    context.floor("kills", ids.len(), ids.len())?;
    context.verify(&history).await?;
    context.harness.stop_all().await
}

/// Stops one node after the other with SIGTERM under load, in random order.
pub(super) async fn rolling(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let load = context.load("rolling-restart")?;
    let mut left = context.harness.ids();
    let mut restarts = 0;
    while !left.is_empty() {
        let chosen = context.choose(u64::try_from(left.len())?);
        let id = left.swap_remove(usize::try_from(chosen)?);
        in_order(context, id, &load).await?;
        restarts += 1;
    }
    let nodes = context.harness.ids().len();
    context.floor("restarts", restarts, nodes)?;
    finish_without_failures(context, load).await
}

/// Stops a node with SIGTERM under load, and starts it again.
pub(super) async fn in_order(context: &mut Context<'_>, id: NodeId, load: &Load) -> anyhow::Result<()> {
    context.traffic(load).await?;
    let stopping = Instant::now();
    let status = context.harness.node_mut(id)?.terminate(STOP_GRACE).await?;
    anyhow::ensure!(status.success(), "node {id} ended with {status} after SIGTERM");
    context.facts.time("stop", stopping.elapsed());
    let starting = Instant::now();
    context.harness.node_mut(id)?.start()?;
    let ids = context.harness.ids();
    context.harness.wait_ready(&ids, STEP_LIMIT).await?;
    context.facts.time("ready again", starting.elapsed());
    writes_go_on(load).await
}

/// Ends the load, checks that no write has failed and that every node has all of them, and stops all nodes.
pub(super) async fn finish_without_failures(context: &mut Context<'_>, load: Load) -> anyhow::Result<()> {
    let history = load.stop().await?;
    context.verify(&history).await?;
    let failed = history.count(Outcome::Failed);
    let unknown = history.count(Outcome::Unknown);
    anyhow::ensure!(
        failed + unknown == 0,
        "{failed} writes failed and {unknown} are unknown after retries"
    );
    context.harness.stop_all().await
}
