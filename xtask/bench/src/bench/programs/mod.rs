//! `cargo xtask bench programs`: typed calls, entities and typed keys, each beside the layer that it is built on.
//!
//! Three nodes are processes of their own, and this process is their client. Every row checks the answers that it gets, or
//! the data that it leaves.

mod calls;
mod cluster;
mod memory;
mod mirror;
pub(crate) mod node;
mod turns;
mod writes;

use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum as _;
use xtask_support::usage;

use self::{cluster::Nodes, turns::Turns};
use super::report::{CommonArgs, Report};

/// Number of entities in the row `memory`: if it is selected by name, in a run of all rows, and with `--quick`.
const MEMORY_ENTITIES: u32 = 1_000_000;
const MEMORY_ENTITIES_AMONG_ALL_ROWS: u32 = 100_000;
const MEMORY_ENTITIES_QUICK: u32 = 2_000;

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Measure only these rows, separated by commas.
    #[arg(long, value_name = "ROW", value_delimiter = ',')]
    only: Vec<Row>,
    /// Number of turns of each load, of which the median counts. Default 5; 1 with `--quick`.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rounds: Option<u32>,
    /// Number of entities in the row `memory`. Default 1,000,000 with `--only`, and else 100,000; 2,000 with `--quick`.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9_000_000))]
    entities: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Row {
    /// Typed calls, beside calls of `methods!` with the same body.
    Calls,
    /// Calls to the owner of a key, beside calls to a node that the caller names.
    Owners,
    /// Calls to 10,000 entities, beside puts to as many keys.
    Entities,
    /// One entity with 256 callers, beside the puts of one caller.
    HotEntity,
    /// `put` and `update` of typed keys, beside plain puts.
    Keys,
    /// Time until a mirror has a change, beside that of a plain watch.
    Mirror,
    /// Memory of idle entities, beside plain keys with the same names and values.
    Memory,
}

pub(super) async fn main(args: &Args) -> Result<()> {
    let turns = Turns {
        rounds: args.rounds.unwrap_or(if args.common.quick { 1 } else { 5 }),
        call_time: Duration::from_millis(200),
        write_time: Duration::from_millis(if args.common.quick { 200 } else { 500 }),
    };
    println!("programs: three nodes and a client, each with one worker thread; QUIC with mutual TLS");
    println!("conditions: {}; {} rounds", usage::conditions(), turns.rounds);
    let mut report = Report::new("programs");
    let mut rows = Row::value_variants().to_vec();
    rows.retain(|row| args.only.is_empty() || args.only.contains(row));
    // These clusters must be unused for a while, in which the other rows run.
    let idle = match rows.contains(&Row::Memory) {
        true => Some(Box::pin(memory::Clusters::fill(args.memory_entities())).await?),
        false => None,
    };
    let nodes = Box::pin(Nodes::start()).await?;
    let client = &nodes.client;
    for row in rows {
        let report = &mut report;
        match row {
            Row::Calls => calls::typed(report, client, turns).await?,
            Row::Owners => calls::owners(report, client, turns).await?,
            Row::Entities => Box::pin(writes::entities(report, client, turns)).await?,
            Row::HotEntity => Box::pin(writes::hot_entity(report, client, turns)).await?,
            Row::Keys => Box::pin(writes::keys(report, client, turns)).await?,
            Row::Mirror => Box::pin(mirror::delay(report, client, turns)).await?,
            Row::Memory => {}
        }
    }
    nodes.stop().await;
    if let Some(idle) = idle {
        let idle_time = if args.common.quick {
            Duration::ZERO
        } else {
            memory::IDLE_TIME
        };
        Box::pin(idle.measure(&mut report, idle_time)).await;
    }
    report.write(&args.common)
}

impl Args {
    fn memory_entities(&self) -> u32 {
        match self.entities {
            Some(count) => count,
            None if self.common.quick => MEMORY_ENTITIES_QUICK,
            None if self.only.is_empty() => MEMORY_ENTITIES_AMONG_ALL_ROWS,
            None => MEMORY_ENTITIES,
        }
    }
}
