//! `cargo xtask bench scale`: cost by size on `rivven-node` processes, beside etcd.

mod connection;
mod delete;
mod idle;
mod nodes;
mod partitions;
mod servers;
mod trial;
mod wan;
mod work;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, anyhow, ensure};
use clap::ValueEnum as _;
use tokio::time::timeout;

use self::trial::{Figures, Setup, Trial};
use super::{
    raft::reference::{Installed, ReferenceArgs, System},
    report::{CommonArgs, Report},
    usage,
};
use crate::{cluster_test::hosts, program};

/// Time limit for one size of a row on one system, beyond the time in which nothing happens.
const TRIAL_LIMIT: Duration = Duration::from_secs(420);

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only these rows, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Row>,
    /// Sizes of the rows, separated by commas. Default: the usual size and ten times it.
    #[arg(long, value_delimiter = ',', value_name = "N", requires = "only")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    size: Vec<u32>,
    /// Path of the `rivven-node` program. Default: build it.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Duration for which idle members and clients are measured. Default: 15.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle_seconds: Option<u64>,
    #[command(flatten)]
    references: ReferenceArgs,
}

/// Subject of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Row {
    /// Traffic, CPU time and memory of N idle members, and the election after their leader is killed.
    Idle,
    /// A put beside N watches of other keys.
    Watches,
    /// N idle clients, each with a lease and a watch.
    Clients,
    /// N leases, each renewed once per second.
    Leases,
    /// N leases of 3 s that `keep_alive` renews, each once per second.
    KeepAlive,
    /// Hand-overs of a lock among N contenders.
    Locks,
    /// One leader change, to a watcher of N partitions.
    LeaderChange,
    /// Fail-over with N partitions.
    FailOver,
    /// N writers and a fresh `kv put`, with round trips of 60 ms.
    Wan,
    /// Puts of N clients, over as many connections as etcd and ZooKeeper get.
    Puts,
    /// Memory and disk of a node with N keys, and after they are deleted.
    Delete,
    /// The same if every tenth key stays.
    DeleteScattered,
}

impl Row {
    /// Size of a quick run, sizes of a full run, and what they count.
    const fn sizes(self) -> (u32, &'static [u32], &'static str) {
        match self {
            Self::Idle => (3, &[3, 30, 60, 128], "members"),
            Self::Watches => (20, &[1_000, 10_000], "watches"),
            Self::Clients => (10, &[500, 5_000], "clients"),
            Self::Leases | Self::KeepAlive => (50, &[500, 5_000], "leases"),
            Self::Locks => (10, &[10, 100, 1_000], "contenders"),
            Self::LeaderChange => (160, &[1_600, 16_000], "partitions"),
            Self::FailOver => (100, &[100_000, 1_000_000], "partitions"),
            Self::Wan => (4, &[16, 64, 160], "writers"),
            Self::Puts => (16, &[1, 64, 256], "clients"),
            Self::Delete | Self::DeleteScattered => (1_000, &[100_000, 1_000_000], "keys"),
        }
    }

    /// Whether `system` has the feature, and is made for the size.
    fn applies_to(self, system: System, size: u32) -> bool {
        match self {
            Self::Puts => true,
            Self::LeaderChange | Self::FailOver | Self::Delete | Self::DeleteScattered => false,
            Self::Idle => system == System::Etcd && size == 3,
            Self::Watches | Self::Clients | Self::Leases | Self::KeepAlive | Self::Locks | Self::Wan => {
                system == System::Etcd
            }
        }
    }

    async fn measure(self, trial: &mut Trial<'_>) -> Result<()> {
        match self {
            Self::Idle => idle::members(trial).await,
            Self::Watches => work::watches(trial).await,
            Self::Clients => idle::clients(trial).await,
            Self::Leases => work::leases(trial).await,
            Self::KeepAlive => work::keep_alive(trial).await,
            Self::Locks => work::locks(trial).await,
            Self::LeaderChange => partitions::leader_change(trial).await,
            Self::FailOver => partitions::fail_over(trial).await,
            Self::Wan => wan::writes(trial).await,
            Self::Puts => work::puts(trial).await,
            Self::Delete => delete::delete(trial, |_| false).await,
            Self::DeleteScattered => delete::delete(trial, |key| key % 10 == 0).await,
        }
    }
}

/// Runs the selected rows. Fails at the end if a measurement of the nodes has failed.
pub(super) fn main(root: &Path, args: &Args) -> Result<()> {
    let profile = if cfg!(debug_assertions) { "sweep" } else { "dist" };
    let binary = match &args.binary {
        // The path must be absolute, because hosts have other working directories.
        Some(binary) => std::path::absolute(binary)?,
        None => program::build(root, "rivven-node", Some(profile))?,
    };
    ensure!(binary.is_file(), "there is no program {}", binary.display());
    println!("scale: {} with default settings", binary.display());
    println!("conditions: {}", usage::conditions());
    let isolated = hosts::isolate();
    if let Err(reason) = &isolated {
        println!("packets and bytes are not counted without a network namespace: {reason:#}");
    }
    let (settle_ms, idle_s, load_ms, reclaim_s) = if args.common.quick {
        (500, 1, 500, 1)
    } else {
        (8_000, 15, 3_000, 60)
    };
    let mut bench = Bench {
        setup: Setup {
            binary,
            is_isolated: isolated.is_ok(),
            connections: args.references.connections,
            settle: Duration::from_millis(settle_ms),
            idle: Duration::from_secs(args.idle_seconds.unwrap_or(idle_s)),
            load: Duration::from_millis(load_ms),
            reclaim: Duration::from_secs(reclaim_s),
        },
        peers: args.references.installed(),
        report: Report::new("scale"),
        failed: 0,
    };
    let runtime = super::runtime()?;
    let rows = if args.only.is_empty() {
        Row::value_variants()
    } else {
        &args.only
    };
    for row in rows {
        let (quick, full, _) = row.sizes();
        let default = if args.common.quick { &[quick] } else { full };
        let sizes = if args.size.is_empty() { default } else { &args.size };
        runtime.block_on(bench.row(*row, sizes));
    }
    bench.report.write(&args.common)?;
    ensure!(
        bench.failed == 0,
        "{} of the measurements failed; see above",
        bench.failed
    );
    Ok(())
}

struct Bench {
    setup: Setup,
    peers: Vec<Installed>,
    report: Report,
    /// Number of failed trials of the nodes.
    failed: u32,
}

impl Bench {
    /// Reports each size beside the peers, and beside the first size.
    async fn row(&mut self, row: Row, sizes: &[u32]) {
        let name = row.to_possible_value().map(|value| value.get_name().to_owned());
        let name = name.unwrap_or_default();
        if !self.setup.is_isolated && matches!(row, Row::LeaderChange | Row::Wan) {
            println!("{name}: skipped, because it needs hosts");
            return;
        }
        let mut first: Option<Figures> = None;
        for &size in sizes {
            let case = format!("{name}, {size} {}", row.sizes().2);
            let (ours, ended) = trial(&self.setup, None, row, size).await;
            let mut beside = Vec::new();
            for peer in self.peers.iter().filter(|peer| row.applies_to(peer.system, size)) {
                let (theirs, ended) = trial(&self.setup, Some(peer), row, size).await;
                if let Err(error) = ended {
                    self.report
                        .add_failure(format!("{case}, {}", peer.system.name()), &error);
                }
                beside.push((peer.system.name(), theirs));
            }
            beside.extend(first.clone().map(|figures| ("first size", figures)));
            for (metric, value) in &ours {
                let same = beside.iter().filter_map(|(name, figures)| {
                    let (_, (value, _)) = figures.iter().find(|(other, _)| other == metric)?;
                    Some((*name, *value))
                });
                self.report.add(&case, metric, *value, &same.collect::<Vec<_>>());
            }
            if let Err(error) = ended {
                self.report.add_failure(case, &error);
                self.failed += 1;
            }
            first.get_or_insert(ours);
        }
    }
}

/// Measures one size on new processes. Returns the figures, also those before a failure.
async fn trial(setup: &Setup, peer: Option<&Installed>, row: Row, size: u32) -> (Figures, Result<()>) {
    let mut trial = Trial::new(setup, peer, size);
    let limit = TRIAL_LIMIT + setup.idle;
    let ended = timeout(limit, Box::pin(row.measure(&mut trial))).await;
    let ended = ended.unwrap_or_else(|_| Err(anyhow!("not finished after {limit:?}")));
    (trial.finish(), ended)
}
