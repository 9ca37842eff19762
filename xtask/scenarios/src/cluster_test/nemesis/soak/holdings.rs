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

/// Most memory for the answer to one command of the workload. A replica keeps up to 16 MiB of answers, which the workload
/// does not reach. Their list doubles when it grows, and has about 128 bytes for each.
const ANSWER_BYTES: u64 = 256;

/// Time in which the workload fills the history of keys and the cache of the Raft log. An earlier count says nothing about
/// the memory of an aged node.
const FILLING_TIME: Duration = Duration::from_secs(180);

/// Count of the nodes after their first workload. It stands for the new cluster and for the young one.
pub(super) struct Base {
    census: Census,
    has_full_caches: bool,
}

/// Counts the nodes after a workload of `duration`.
pub(super) async fn base(context: &Context<'_>, duration: Duration) -> Result<Base> {
    let mut count = count(context, "base").await?;
    count.raise(Figure::RecordBytes, EMPTY_STORE_BYTES);
    let census = Census {
        bounds: Bounds::read(context.root)?,
        new: count.clone(),
        young: count,
    };
    Ok(Base {
        census,
        has_full_caches: duration >= FILLING_TIME,
    })
}

/// Number of commands that the states have applied.
pub(super) async fn applied_commands(context: &Context<'_>) -> Result<u64> {
    let health = context.harness.node(1)?.client().health().await?;
    let sums = health
        .nodes
        .iter()
        .map(|node| node.states.iter().map(|state| state.index).sum());
    Ok(sums.max().unwrap_or(0))
}

/// Fails if a figure stays too high. A leak never goes away, so the lowest value of each figure counts.
///
/// `commands` is the number that the states have applied since the nodes have started.
pub(super) async fn check(context: &Context<'_>, base: &Base, commands: u64) -> Result<()> {
    let mut census = base.census.clone();
    let answers_kib = commands * ANSWER_BYTES / 1_024;
    for figure in [Figure::Memory, Figure::PeakMemory] {
        census.new.add(figure, answers_kib);
        census.young.add(figure, answers_kib);
    }
    let grown = |count: &Count| {
        let mut grown = census.grown(count);
        grown.retain(|figure| base.has_full_caches || ![Figure::Memory, Figure::PeakMemory].contains(figure));
        grown
    };
    let deadline = Instant::now() + REST_LIMIT;
    let mut lowest = count(context, "aged").await?;
    while !grown(&lowest).is_empty() && Instant::now() < deadline {
        sleep(COUNTING_INTERVAL).await;
        lowest.lower(&count(context, "aged").await?);
    }
    say(census.table(&lowest));
    match base.has_full_caches {
        true => say(format_args!(
            "the base includes {answers_kib} KiB for the answers to {commands} commands"
        )),
        false => say("the run is too short to judge memory"),
    }
    let grown = grown(&lowest);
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
