//! Census of the soak: what the nodes hold after a workload is deleted, early and late in the life of a program.

use std::{path::Path, time::Duration};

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

/// Bytes that a store may keep after all its records are deleted. The checkpoint of each partition has its leader epochs,
/// and the producers of the last two days. The workload writes as much in two minutes.
const EMPTY_STORE_BYTES: u64 = 1 << 20;

/// Counts the nodes after their first workload. That count stands for the new cluster and for the young one.
pub(super) async fn base(context: &Context<'_>) -> Result<Census> {
    let mut count = count(context, "base").await?;
    count.raise(Figure::RecordBytes, EMPTY_STORE_BYTES);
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
    ensure!(
        grown.is_empty(),
        "these figures have grown: {}; with `--keep`, the files base-node-N.txt and aged-node-N.txt list what was counted",
        Figure::list(&grown)
    );
    Ok(())
}

/// Whether `path` is the data of a state. It grows by design, because the bank and the ledger cannot close an account.
fn is_data_of_state(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    path.starts_with("states") && name.starts_with("data-")
}

/// Counts the most that any node has of each figure. Lists the files and series in files that begin with `label`.
async fn count(context: &Context<'_>, label: &str) -> Result<Count> {
    let mut count = Count::default();
    for id in context.harness.ids() {
        let node = context.harness.node(id)?;
        count_process(node.pid().context("a node has ended")?, &mut count)?;
        let files = count_files(&node.spec().data_dir, is_data_of_state, &mut count)?;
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
