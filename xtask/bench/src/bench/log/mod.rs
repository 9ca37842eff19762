//! `cargo xtask bench log`: `rivven-log` on three processes, with many partitions, much data or a full link.

mod bursts;
mod full_link;
mod idle;
mod large;
mod node;
mod nodes;
mod setup;
mod spread;
mod timing;

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum as _;
use tokio::time::timeout;
use xtask_scenarios::cluster_test::hosts;
use xtask_support::usage;

pub(crate) use self::node::{NodeArgs, main as node};
use self::setup::{FULL, QUICK, RECORD_BYTES, Setup};
use super::report::{CommonArgs, Report};

/// Time limit of each row.
const ROW_LIMIT: Duration = Duration::from_mins(20);

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only these rows, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Row>,
    /// Carrier of our client: quic or tcp.
    #[arg(long, value_name = "NAME", default_value = "tcp")]
    carrier: rivven_transport::Carrier,
    /// Directory for up to 10 GB of files, on the disk to measure. Default: `target` in the workspace.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Subject of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Row {
    /// Bursts of records after a pause, beside those without one.
    Bursts,
    /// Appends over 1,000 partitions, beside one.
    Spread,
    /// A partition of 1 GB: memory, reading, following, and kills of its leader.
    Large,
    /// 10,000 idle partitions, and the kill of a node.
    Idle,
    /// Large records that fill the network.
    FullLink,
}

/// Runs the selected rows. Fails at the end if one has failed.
pub(super) fn main(root: &Path, args: &Args) -> Result<()> {
    let dir = args.dir.clone().unwrap_or_else(|| root.join("target"));
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    println!(
        "log: records of {RECORD_BYTES} B on three replicas, files in {}",
        dir.display()
    );
    println!("conditions: {}", usage::conditions());
    let isolated = hosts::isolate();
    if let Err(reason) = &isolated {
        println!("packets and bytes are not counted without a network namespace: {reason:#}");
    }
    let setup = Setup {
        carrier: args.carrier,
        dir,
        is_isolated: isolated.is_ok(),
        sizes: if args.common.quick { QUICK } else { FULL },
    };
    let runtime = super::runtime::with_one_worker()?;
    let mut report = Report::new("log");
    let mut failed = 0;
    let is_selected = |row: &&Row| args.only.is_empty() || args.only.contains(row);
    for row in Row::value_variants().iter().filter(is_selected) {
        if let Err(error) = runtime.block_on(row.measure(&setup, &mut report)) {
            report.add_failure(format!("{row:?}").to_lowercase(), &error);
            failed += 1;
        }
    }
    report.write(&args.common)?;
    ensure!(failed == 0, "{failed} of the rows failed; see above");
    Ok(())
}

impl Row {
    async fn measure(self, setup: &Setup, report: &mut Report) -> Result<()> {
        let measured = async {
            match self {
                Self::Bursts => Box::pin(bursts::measure(setup, report)).await,
                Self::Spread => Box::pin(spread::measure(setup, report)).await,
                Self::Large => Box::pin(large::measure(setup, report)).await,
                Self::FullLink => Box::pin(full_link::measure(setup, report)).await,
                Self::Idle => Box::pin(idle::measure(setup, report)).await,
            }
        };
        let ended = timeout(ROW_LIMIT, measured).await;
        ended.unwrap_or_else(|_| Err(anyhow!("not finished after {ROW_LIMIT:?}")))
    }
}
