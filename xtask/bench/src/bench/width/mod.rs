//! `cargo xtask bench width`: every feature through every interface, beside the best of etcd, ZooKeeper and JetStream.
//!
//! [`parts`] lists the rows as data. The [`rig`] starts the systems that a row needs, and its cells take [`turns`]. All
//! systems get the same requests, which [`system`] defines.

mod api;
mod cell;
mod http;
mod job;
mod load;
pub(crate) mod node;
mod nodes;
mod own;
mod parts;
mod peers;
mod rig;
mod row;
pub(super) mod services;
mod shared;
mod sizes;
mod system;
mod table;
mod turns;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};
use rivven_cluster::transport::random_bytes;
use tokio::time::Instant;
use xtask_support::{program, usage};

use self::{
    peers::{PeerArgs, Peers},
    rig::Rig,
    row::{Cell, Column, Feature, Interface, Row, System, Task},
    sizes::Sizes,
    system::Peer,
    table::Table,
    turns::Turns,
};
use super::{process, report::CommonArgs, runtime};

/// Number of rounds, and that of a bulk row.
const ROUNDS: usize = 5;
const BULK_ROUNDS: usize = 3;

/// Length of a turn, and that with `--quick`.
const TURN: Duration = Duration::from_millis(100);
const QUICK_TURN: Duration = Duration::from_millis(10);

/// Time after which a cell takes no further turn, unless `--rounds` names their number.
const BUDGET: Duration = Duration::from_secs(3);

/// Turns of the eight loads that warm ZooKeeper up. After half a minute on two cores, its compilers still take a third of
/// its CPU time, and also slow the turns of the other systems.
const ZOOKEEPER_WARM_UP: Turns = Turns {
    rounds: 7,
    time: Duration::from_secs(2),
    warm_up: None,
    budget: Duration::MAX,
};

/// Selection of the cells, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Measure only these features, separated by commas.
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    only: Vec<Feature>,
    /// Measure only the rows whose size begins with this text, such as `64`.
    #[arg(long, value_name = "TEXT")]
    size: Option<String>,
    /// Measure only these interfaces, separated by commas.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    interface: Vec<Interface>,
    /// Measure neither etcd, ZooKeeper nor JetStream.
    #[arg(long)]
    no_peers: bool,
    /// Number of turns of each cell, of which the median counts. Default: 5; up to 3 for bulk rows and starts.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    rounds: Option<u16>,
    /// Length of a turn, for a profiler. Also prints the process ids of the nodes. Default: a tenth of a second.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=30))]
    seconds: Option<u64>,
    /// Seed of the sizes, keys and values. Default: a random one.
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Path of the `rivven-node` program. Default: build it. Rust clients and embedding nodes are of this program.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    #[command(flatten)]
    peers: PeerArgs,
}

pub(super) fn main(root: &Path, args: &Args) -> Result<()> {
    let binary = process::node_program(root, args.binary.as_deref())?;
    let peers = match args.no_peers {
        true => None,
        false => Some(Peers::find(
            &args.peers,
            &program::target_directory(root)?,
            args.common.quick,
        )),
    };
    process::raise_open_files();
    runtime::with_one_worker()?.block_on(Box::pin(measure(args, &binary, peers.as_ref())))
}

async fn measure(args: &Args, binary: &Path, peers: Option<&Peers>) -> Result<()> {
    let began = Instant::now();
    let seed = args.seed.unwrap_or(u32::from_le_bytes(random_bytes()?).into());
    let sizes = Sizes::draw(seed, args.common.quick);
    let scratch = tempfile::tempdir()?;
    let parts = parts::all(&sizes, seed, scratch.path().join("snapshot")).map(|rows| {
        let selected = rows.into_iter().filter_map(|row| args.select(row, peers));
        Vec::from_iter(selected)
    });
    ensure!(
        parts.iter().any(|rows| !rows.is_empty()),
        "no row has such a feature, size and interface"
    );
    println!("width: {}; mutual TLS; above 1, ours is faster", binary.display());
    println!("conditions: {}", usage::conditions());
    println!("--seed {seed}: {sizes}\n");

    let mut table = Table::new();
    for rows in parts {
        let mut rig = Rig::new(binary, peers, seed);
        let mut cells = rows.iter().flat_map(|row| &row.cells);
        if !args.common.quick && cells.any(|cell| cell.system == System::Peer(Peer::ZooKeeper)) {
            // A failure shows again in the rows.
            let row = parts::zookeeper_warm_up(&sizes);
            ZOOKEEPER_WARM_UP.measure(&mut rig, &row, "warm").await;
        }
        for (number, row) in rows.iter().enumerate() {
            if args.seconds.is_some() {
                print_processes(&mut rig, row).await;
            }
            let name = format!("{}-r{number}", sizes.tag);
            table.add(row, args.turns(row).measure(&mut rig, row, &name).await);
        }
    }
    let failures = table.finish(&args.common)?;
    println!("measured in {} s", began.elapsed().as_secs());
    ensure!(failures == 0, "{failures} cells have failed");
    Ok(())
}

async fn print_processes(rig: &mut Rig<'_>, row: &Row) {
    let mut systems = Vec::from_iter(row.cells.iter().map(|cell| cell.system));
    systems.dedup();
    for system in systems {
        if let Ok(nodes) = rig.system(system).await.and_then(|running| running.nodes()) {
            let pids = Vec::from_iter(nodes.pids().iter().map(u32::to_string));
            println!("nodes: {}; clients: {}", pids.join(","), std::process::id());
        }
    }
}

impl Args {
    /// The cells of `row` that are wanted and can be measured, if one of them is ours.
    fn select(&self, mut row: Row, peers: Option<&Peers>) -> Option<Row> {
        row.cells.retain(|Cell { column, task, .. }| match column {
            Column::Ours(interface) | Column::Base(interface) => {
                self.interface.is_empty() || self.interface.contains(interface)
            }
            Column::Peer(peer) => {
                let needs_etcdctl = matches!(task, Task::Errand(_));
                peers.is_some_and(|peers| peers.has(*peer) && (!needs_etcdctl || peers.has_etcdctl()))
            }
        });
        let has_feature = self.only.is_empty() || self.only.contains(&row.feature);
        let has_size = self.size.as_ref().is_none_or(|size| row.size.starts_with(size));
        let has_ours = row
            .cells
            .iter()
            .any(|cell| matches!(cell.column, Column::Ours(_)));
        (has_feature && has_size && has_ours).then_some(row)
    }

    fn turns(&self, row: &Row) -> Turns {
        let turn = if self.common.quick { QUICK_TURN } else { TURN };
        let usual_time = if row.is_bulk { Duration::ZERO } else { turn };
        let usual_rounds = match (self.common.quick || self.seconds.is_some(), row.is_bulk) {
            (true, _) => 1,
            (false, true) => BULK_ROUNDS,
            (false, false) => ROUNDS,
        };
        Turns {
            rounds: self.rounds.map_or(usual_rounds, usize::from),
            time: self.seconds.map_or(usual_time, Duration::from_secs),
            warm_up: (!row.is_bulk).then_some(turn),
            budget: if self.rounds.is_some() {
                Duration::MAX
            } else {
                BUDGET
            },
        }
    }
}
