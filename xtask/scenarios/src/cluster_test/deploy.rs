//! Scenario `deploy`: the application `shop` on real processes, through restarts, drains, an upgrade of its types and a
//! scale-down. The test `deploys` of the suite `world` does the same in simulation.

#[path = "../../../../tests/world/shop/mod.rs"]
mod shop;

use std::{
    io::Write as _,
    path::Path,
    process::Command,
    sync::Arc,
    time::{Duration, SystemTime},
};

use anyhow::{Result, anyhow, ensure};
use rivven_admin::internal::ops;
use rivven_cluster::{Client, ClientConfig, Cluster, ClusterConfig, NodeId};
use rivven_node::harness::until;
use tokio::time::sleep;

use self::shop::{
    Release,
    journal::{Entry, Journal, Tally},
    load::Load,
};
use super::members::waiting;
use super::{
    context::{Context, STEP_LIMIT},
    output::say,
};

/// File names under which this program is a node of each release.
const PROGRAMS: [(&str, Release); 2] = [("shop-1", Release::First), ("shop-2", Release::Second)];

/// Start of a line of a node's log that has an [`Entry`], as JSON.
const ENTRY: &str = "journal: ";

/// Time under load between two steps.
const STEP_PAUSE: Duration = Duration::from_secs(1);

/// Longest pause of any part. Without optimisation, the nodes starve each other on a small machine.
const MAX_PAUSE: Duration = Duration::from_millis(if cfg!(debug_assertions) { 2_000 } else { 250 });

pub(super) fn release_of(program: &Path) -> Option<Release> {
    let found = PROGRAMS.into_iter().find(|(name, _)| program.ends_with(name));
    found.map(|(_, release)| release)
}

/// Starts a node that writes its journal to its log.
pub(super) async fn start(config: ClusterConfig, dir: &Path, release: Release) -> Result<Cluster> {
    let print = |entry: Entry| {
        // One write, so that no line of the log comes between its parts.
        let line = format!("{ENTRY}{}\n", serde_json::json!(entry));
        let _ = std::io::stdout().write_all(line.as_bytes());
    };
    let journal = Journal::new(Arc::new(now), Arc::new(print));
    let started = shop::start(config, &dir.join("records"), release, journal).await;
    started.map_err(|error| anyhow!(error))
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

pub(super) async fn run(context: &mut Context<'_>) -> Result<()> {
    let ids = context.harness.ids();
    ensure!(ids.len() >= 4, "the scale-down needs `--nodes 4` or more");
    context.install(PROGRAMS[0].0)?;
    context.formed().await?;
    context.create_topic().await?;
    let client = connect(context).await?;
    let (journal, entries) = Journal::in_memory(Arc::new(now));
    let load = Load::start(&client, journal)
        .await
        .map_err(|error| anyhow!(error))?;
    sleep(3 * STEP_PAUSE).await;
    let began = now();
    for node in &ids {
        restart(context, *node).await?;
    }
    drain(context, 1).await?;
    sleep(STEP_PAUSE).await;
    context
        .harness
        .node(1)?
        .client()
        .send(ops::Resume { id: 1 })
        .await?;
    context.install(PROGRAMS[1].0)?;
    for node in &ids {
        drain(context, *node).await?;
        restart(context, *node).await?;
    }
    remove(context, ids.len() as u64).await?;
    let ended = now();
    load.finish(&client).await.map_err(|error| anyhow!(error))?;
    let mut entries = entries.take();
    let checked = now();
    context.harness.stop_all().await?;
    for node in ids {
        let log = context.harness.node(node)?.log_text()?;
        for line in log.lines().filter_map(|line| line.strip_prefix(ENTRY)) {
            entries.push(serde_json::from_str(line)?);
        }
    }
    let tally = Tally::of(entries, began..ended, checked);
    say(&tally);
    tally.check(MAX_PAUSE).map_err(|error| anyhow!(error))
}

async fn connect(context: &Context<'_>) -> Result<Client> {
    let authority = context.harness.dir().join("tls");
    let mut issue = Command::new(&context.binary);
    issue
        .args(["cert", "issue", "--client", "shop", "--ca"])
        .arg(&authority);
    ensure!(
        issue.output()?.status.success(),
        "the client has got no certificate"
    );
    let config = ClusterConfig::from_yaml_file(&context.harness.node(1)?.spec().config)?;
    Ok(Client::connect(ClientConfig::new(
        authority.join("client-shop"),
        config.raft.peers,
    ))
    .await?)
}

async fn restart(context: &mut Context<'_>, node: NodeId) -> Result<()> {
    let process = context.harness.node_mut(node)?;
    let status = process.terminate(STEP_LIMIT).await?;
    ensure!(status.success(), "node {node} ended with {status} after SIGTERM");
    process.start()?;
    let is_ready = async || match process.health().is_ready().await {
        Ok(true) => Ok(()),
        other => Err(format!("{other:?}")),
    };
    until("the node is ready", STEP_LIMIT, is_ready).await?;
    sleep(STEP_PAUSE).await;
    Ok(())
}

async fn drain(context: &Context<'_>, node: NodeId) -> Result<()> {
    let mut client = context.harness.node(node)?.client().with_timeout(2 * STEP_LIMIT);
    let drained = client
        .send(ops::Drain {
            id: node,
            wait_ms: STEP_LIMIT.as_millis().try_into().ok(),
        })
        .await?;
    ensure!(
        drained.safe_to_stop,
        "node {node} is not safe to stop: {:?}",
        drained.waits
    );
    Ok(())
}

async fn remove(context: &mut Context<'_>, node: NodeId) -> Result<()> {
    let request = ops::RemoveMember {
        id: node,
        revoke: false,
        options: waiting(STEP_LIMIT),
    };
    let client = context.harness.node(1)?.client();
    client.with_timeout(2 * STEP_LIMIT).send(request).await?;
    context.harness.node_mut(node)?.terminate(STEP_LIMIT).await?;
    sleep(STEP_PAUSE).await;
    Ok(())
}
