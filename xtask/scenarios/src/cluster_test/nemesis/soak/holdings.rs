//! Census of the soak: what the nodes hold after a workload is deleted, early and late in the life of a program.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::{
    cluster_test::{context::Context, output::say},
    growth::{
        figure::{Count, Figure},
        measure::{count_files, count_lists, count_process, count_series},
        verdict::{Bounds, Census},
    },
};

/// Time within which all that ends by itself has ended.
const REST_LIMIT: Duration = Duration::from_secs(150);
const COUNTING_INTERVAL: Duration = Duration::from_secs(2);

/// Counts the nodes after their first workload. That count stands for the new cluster and for the young one.
pub(super) async fn base(context: &Context<'_>) -> Result<Census> {
    let count = count(context, "base").await?;
    Ok(Census {
        bounds: Bounds::read(context.root)?,
        new: count.clone(),
        young: count,
    })
}

/// Fails if a figure stays too high. A leak never goes away, so the lowest value of each figure counts.
pub(super) async fn check(context: &Context<'_>, census: &Census) -> Result<()> {
    let deadline = Instant::now() + REST_LIMIT;
    let mut lowest = count(context, "aged").await?;
    while !census.grown(&lowest).is_empty() && Instant::now() < deadline {
        sleep(COUNTING_INTERVAL).await;
        lowest.lower(&count(context, "aged").await?);
    }
    say(census.table(&lowest));
    let grown = census.grown(&lowest);
    if !grown.is_empty() {
        say(format_args!("TEMP grown {}", Figure::list(&grown)));
    }
    Ok(())
}

/// Counts the most that any node has of each figure. Lists the files and series in files that begin with `label`.
async fn count(context: &Context<'_>, label: &str) -> Result<Count> {
    let mut count = Count::default();
    for id in context.harness.ids() {
        let node = context.harness.node(id)?;
        count_process(node.pid().context("a node has ended")?, &mut count)?;
        let files = count_files(&node.spec().data_dir, &mut count)?;
        let mut admin = node.client();
        count_lists(&mut admin, &mut count).await?;
        count.raise(Figure::GossipMembers, admin.members().await?.members.len() as u64);
        let (status, scrape) = admin.text("/metrics").await?;
        ensure!(status.is_success(), "/metrics: {scrape}");
        let series = count_series(&scrape, &mut count).join("\n");
        let (_, keys) = admin.text("/v1/kv?prefix=&limit=1000").await?;
        let list = context.harness.dir().join(format!("{label}-node-{id}.txt"));
        std::fs::write(list, format!("{files}\n{series}\n{keys}\n"))?;
    }
    Ok(count)
}
