//! `cargo xtask census`: ages real nodes, removes everything, and counts what is left. See `README.md` here.

mod churn;
mod clients;
mod count;
mod names;
mod node;
mod site;

use std::{
    ops::RangeInclusive,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep},
};
use xtask_support::usage;

use self::site::Site;
pub(crate) use self::{
    clients::{ClientArgs, main as clients},
    node::{NodeArgs, main as node},
};
use crate::{
    cluster_test::hosts,
    growth::{
        figure::{Count, Figure},
        verdict::{self, Bounds, Census},
    },
};

/// Ratio of the rounds before the last count to those before the one in the middle.
const AGE_FACTOR: u32 = 10;

/// Length of a pause. A census of few rounds has few pauses, and must also outlive the first certificates.
const MIN_PAUSE_DAYS: u32 = 10;
const MAX_PAUSE_DAYS: u32 = 100;

/// Pauses after which everything that ends by itself must have ended.
const MAX_RESTS: u32 = 5;

/// Time for which the nodes are counted after the first of these pauses. It grows with each, for a busy machine.
const COUNTING_TIME: Duration = Duration::from_secs(2);
const COUNTING_INTERVAL: Duration = Duration::from_millis(400);

/// Measurements after which a cost counts as grown.
const MAX_TIMINGS: u32 = 4;

/// Settings of the census.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// N: the nodes are counted when they are new, after N rounds of churn, and after 10 N.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// The `xtask` program that the nodes run, such as that of another commit. Default: this one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Keep the directory with the logs, and with the files, keys and series of each count.
    #[arg(long)]
    keep: bool,
}

/// Runs the census. Returns `false` if something has grown with history.
///
/// # Errors
/// The nodes could not be aged or counted, or the planted leak was not found.
pub(crate) fn main(root: &Path, args: &Args) -> Result<bool> {
    let bounds = Bounds::read(root)?;
    let binary = match &args.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => std::env::current_exe()?,
    };
    hosts::isolate()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        // Both signals end the run normally, so that processes and directories are removed.
        let mut terminate = signal(SignalKind::terminate())?;
        let pause_days = (MAX_PAUSE_DAYS / args.rounds).max(MIN_PAUSE_DAYS);
        let mut site = Site::new(&binary, pause_days, args.keep)?;
        if args.keep {
            println!("logs and lists are in {}", site.harness.dir().display());
        }
        let passed = tokio::select! {
            _ = terminate.recv() => Err(anyhow!("interrupted")),
            _ = tokio::signal::ctrl_c() => Err(anyhow!("interrupted")),
            passed = Box::pin(run(&mut site, args.rounds, bounds)) => passed,
        };
        passed.inspect_err(|_| eprint!("{}", site.harness.log_tails()))
    })
}

async fn run(site: &mut Site, rounds: u32, bounds: Bounds) -> Result<bool> {
    churn::found(site).await?;
    let mut new = count::holdings(site, "new").await?;
    new.lower(&count::costs(site).await?);
    site.note("counted");
    let mut census = Census {
        bounds,
        new,
        young: Count::default(),
    };
    census.young = age(site, &mut census, 1..=rounds).await?;
    let old = age(site, &mut census, rounds + 1..=AGE_FACTOR * rounds).await?;
    println!(
        "\nN = {rounds}; {}\n\n{}",
        usage::conditions(),
        census.table(&old)
    );
    let grown = census.grown(&old);
    if !grown.is_empty() {
        println!("FAILED: {}", Figure::list(&grown));
        println!(
            "These grow with history. `--keep` lists what is left; end it, or name its bound in {}",
            verdict::LIMITS
        );
        return Ok(false);
    }
    find_planted_leak(site, &census).await?;
    site.note("passed: nothing grows beyond its bound, and the planted leak was found");
    Ok(true)
}

/// Runs `rounds`, and counts what they leave.
///
/// A busy machine only adds to a figure, and a leak never goes away. So the lowest value of each figure counts, and
/// the nodes are counted again while any is too high.
async fn age(site: &mut Site, census: &mut Census, rounds: RangeInclusive<u32>) -> Result<Count> {
    let label = format!("round-{}", rounds.end());
    for round in rounds {
        churn::round(site, round)
            .await
            .with_context(|| format!("round {round}"))?;
    }
    site.note("the churn has ended");
    let mut lowest = Count::default();
    'rests: for rest in 1..=MAX_RESTS {
        site.pause().await?;
        let deadline = Instant::now() + rest * rest * COUNTING_TIME;
        while Instant::now() < deadline {
            sleep(COUNTING_INTERVAL).await;
            lowest.lower(&count::holdings(site, &label).await?);
            if census.grown(&lowest).is_empty() {
                break 'rests;
            }
        }
        site.note(&format!("still left: {}", Figure::list(&census.grown(&lowest))));
    }
    lowest.lower(&time(site, census).await?);
    site.note("counted");
    Ok(lowest)
}

/// Measures the costs. The machine may be busier than it was for the new cluster, so high ones are measured again, in
/// turn with those of another new cluster.
async fn time(site: &mut Site, census: &mut Census) -> Result<Count> {
    let mut costs = count::costs(site).await?;
    if census.grown(&costs).is_empty() {
        return Ok(costs);
    }
    site.note(&format!(
        "timing a new cluster for: {}",
        Figure::list(&census.grown(&costs))
    ));
    let mut control = Site::new(site.harness.binary(), site.pause_days, false)?;
    churn::found(&mut control).await?;
    for _ in 0..MAX_TIMINGS {
        let new = count::costs(&mut control).await?;
        new.iter()
            .for_each(|(figure, cost)| census.new.raise(figure, cost));
        costs.lower(&count::costs(site).await?);
        if census.grown(&costs).is_empty() {
            break;
        }
    }
    Ok(costs)
}

/// Makes a node leak, and requires that the same count and verdict, which have just passed, name all that it leaks.
async fn find_planted_leak(site: &Site, census: &Census) -> Result<()> {
    site.request(names::LEAK_FILE).await?;
    let grown = census.grown(&count::holdings(site, "planted").await?);
    let mut missed = node::LEAKED.to_vec();
    missed.retain(|figure| !grown.contains(figure));
    ensure!(
        missed.is_empty(),
        "the planted leak was not found in: {}",
        Figure::list(&missed)
    );
    Ok(())
}
