//! Census of the soak: what the nodes hold after a workload is deleted, early and late in the life of a program.

use rivven_admin::internal::ops;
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

/// Most memory for the answer to one command of the workload. A replica keeps up to 16 MiB of answers, which the workload
/// does not reach. Their list doubles when it grows, and has about 128 bytes for each.
const ANSWER_BYTES: u64 = 256;

/// Memory that a node under load fills by design, and that the first workload is too short to fill: the cache of the Raft log,
/// and the history of keys. A node at rest has neither.
const CACHES_KIB: u64 = (48 + 16) << 10;

/// Memory that a node keeps once it has needed it, above all the 14 MiB into which it receives packets.
const FIRST_USE_KIB: u64 = 16 << 10;

/// Time after a large delete within which a node returns the freed memory.
const TRIM_TIME: Duration = Duration::from_secs(20);

/// Counts the nodes after their first workload.
pub(super) async fn base(context: &Context<'_>) -> Result<Census> {
    let mut base = count(context, "base").await?;
    base.raise(Figure::RecordBytes, EMPTY_STORE_BYTES);
    base.add(Figure::PeakMemory, CACHES_KIB);
    // Memory that is freed but not returned yet would hide a leak of the same size.
    sleep(TRIM_TIME).await;
    let mut rested = Count::default();
    let rested_kib = count(context, "rested").await?.get(Figure::Memory);
    rested.add(Figure::Memory, rested_kib.context("the memory was not counted")?);
    base.lower(&rested);
    let mut young = base.clone();
    young.add(Figure::Memory, FIRST_USE_KIB);
    Ok(Census {
        bounds: Bounds::read(context.root)?,
        new: base,
        young,
    })
}

/// Number of commands that the states have applied.
pub(super) async fn applied_commands(context: &Context<'_>) -> Result<u64> {
    let health = context.harness.node(1)?.client().send(ops::Health).await?;
    let sums = health
        .nodes
        .iter()
        .map(|node| node.states.iter().map(|state| state.index).sum());
    Ok(sums.max().unwrap_or(0))
}

/// Fails if a figure stays too high. A leak never goes away, so the lowest value of each figure counts.
///
/// `commands` is the number that the states have applied since the nodes have started.
pub(super) async fn check(context: &Context<'_>, base: &Census, commands: u64) -> Result<()> {
    let mut census = base.clone();
    let answers_kib = commands * ANSWER_BYTES / 1_024;
    for figure in [Figure::Memory, Figure::PeakMemory] {
        census.new.add(figure, answers_kib);
        census.young.add(figure, answers_kib);
    }
    let deadline = Instant::now() + REST_LIMIT;
    let mut lowest = count(context, "aged").await?;
    while !census.grown(&lowest).is_empty() && Instant::now() < deadline {
        sleep(COUNTING_INTERVAL).await;
        lowest.lower(&count(context, "aged").await?);
    }
    say(census.table(&lowest));
    say(format_args!(
        "the memory of the base includes {answers_kib} KiB for the answers to {commands} commands"
    ));
    let grown = census.grown(&lowest);
    ensure!(
        grown.is_empty(),
        "these figures have grown: {}; with `--keep`, the files base-node-N.txt and aged-node-N.txt list what was counted",
        Figure::list(&grown)
    );
    Ok(())
}

/// Whether `path` stays by design. The data of a state grows, because the bank and the ledger cannot close an account. A
/// node keeps the last files that the nemesis has damaged.
fn is_kept_by_design(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_data_of_state = path.starts_with("states") && name.starts_with("data-");
    is_data_of_state || name.ends_with(".damaged")
}

/// Counts the most that any node has of each figure. Lists the files and series in files that begin with `label`.
async fn count(context: &Context<'_>, label: &str) -> Result<Count> {
    let mut count = Count::default();
    for id in context.harness.ids() {
        let node = context.harness.node(id)?;
        count_process(node.pid().context("a node has ended")?, &mut count)?;
        let files = count_files(&node.spec().data_dir, is_kept_by_design, &mut count)?;
        let mut admin = node.client();
        count_lists(&mut admin, &mut count).await?;
        count.raise(
            Figure::GossipMembers,
            admin.send(ops::Members::default()).await?.members.len() as u64,
        );
        let (status, scrape) = admin.text("/metrics").await?;
        ensure!(status.is_success(), "/metrics: {scrape}");
        let series = count_series(&scrape, &mut count).join("\n");
        let (_, keys) = admin.text("/v1/kv?prefix=&limit=1000").await?;
        let list = context.harness.dir().join(format!("{label}-node-{id}.txt"));
        std::fs::write(list, format!("{files}\n{series}\n{keys}\n"))?;
    }
    Ok(count)
}
