//! Scenarios with disks that lose unsynced data, fail, or are full.

use tokio::time::Instant;

use super::context::{Context, STEP_LIMIT, writes_go_on};

/// Error code of a full disk.
const DISK_FULL: &str = "disk-full";

/// All hosts lose power at the same time.
pub(super) async fn power_cut(context: &mut Context<'_>) -> anyhow::Result<()> {
    context.formed().await?;
    context.create_topic().await?;
    let load = context.load("power-cut")?;
    let ids = context.harness.ids();
    for _ in 0..context.rounds {
        context.traffic(&load).await?;
        context.power_cut()?;
        let restarted = Instant::now();
        context.harness.wait_ready(&ids, STEP_LIMIT).await?;
        context.facts.time("ready again", restarted.elapsed());
        writes_go_on(&load).await?;
    }
    context.finish(load).await
}

/// The leader's disk fails, and works again after a restart of its host.
pub(super) async fn failed(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let host = context.host(leader)?;
    host.disk.fail()?;
    let ended = context.harness.node_mut(leader)?.wait_exit(STEP_LIMIT).await?;
    anyhow::ensure!(
        !ended.success(),
        "node {leader} ended without an error, on a disk that fails"
    );
    writes_go_on(&load).await?;
    host.disk.mend()?;
    context.harness.node_mut(leader)?.start()?;
    context.harness.wait_ready(&[leader], STEP_LIMIT).await?;
    context.finish(load).await
}

/// The disk of one host is full, also while its node starts.
pub(super) async fn full(context: &mut Context<'_>) -> anyhow::Result<()> {
    let (leader, load) = context.under_load().await?;
    let (id, _) = context.two_others(leader)?;
    let host = context.host(id)?;
    host.disk.fill()?;
    writes_go_on(&load).await?;
    // The first starts have the ballast, although the other program takes what each of them releases.
    context.restart(id)?;
    context.harness.wait_ready(&[id], STEP_LIMIT).await?;
    context.harness.node_mut(id)?.kill()?;
    host.disk.fill()?;
    context.harness.node_mut(id)?.start()?;
    context.harness.wait_ready(&[id], STEP_LIMIT).await?;
    let node = context.harness.node_mut(id)?;
    node.kill()?;
    std::fs::remove_file(node.spec().data_dir.join("ballast"))?;
    host.disk.fill()?;
    context.restart_until_it_says(id, DISK_FULL).await?;
    writes_go_on(&load).await?;
    host.disk.make_room()?;
    // A node without any free space may have ended; a service manager would restart it.
    if !context.harness.node_mut(id)?.is_running() {
        context.harness.node_mut(id)?.start()?;
    }
    context.harness.wait_ready(&[id], STEP_LIMIT).await?;
    context.finish(load).await
}
