//! `cargo xtask bench entities`: memory of idle entities, beside plain keys with the same names and values.

mod cluster;
mod memory;

use std::time::Duration;

use anyhow::Result;
use xtask_support::usage;

use super::report::{CommonArgs, Report};

/// Number of entities, and that with `--quick`.
const ENTITIES: u32 = 1_000_000;
const QUICK_ENTITIES: u32 = 2_000;

/// Size of the measurement, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Number of entities. Default 1,000,000; 2,000 with `--quick`.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9_000_000))]
    entities: Option<u32>,
}

pub(super) async fn main(args: &Args) -> Result<()> {
    let (count, idle_time) = match args.common.quick {
        true => (QUICK_ENTITIES, Duration::ZERO),
        false => (ENTITIES, memory::IDLE_TIME),
    };
    println!("conditions: {}", usage::conditions());
    let mut report = Report::new("entities");
    let clusters = Box::pin(memory::Clusters::fill(args.entities.unwrap_or(count))).await?;
    Box::pin(clusters.measure(&mut report, idle_time)).await;
    report.write(&args.common)
}
