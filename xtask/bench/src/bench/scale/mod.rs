//! `cargo xtask bench scale`: cost by size on `rivven-node` processes, beside etcd and ZooKeeper.

mod connection;
mod delete;
mod events;
mod idle;
mod nodes;
mod partitions;
mod requests;
mod restart;
mod servers;
mod trial;
mod wan;
mod work;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, anyhow, bail, ensure};
use clap::{ValueEnum as _, builder::RangedU64ValueParser};
use tokio::time::timeout;
use xtask_scenarios::cluster_test::hosts;
use xtask_support::{program, usage};

use self::{
    events::{Scene, Summary},
    requests::{Comparison, Pace, Shape},
    trial::{Build, Figures, Setup, Trial, report_beside},
};
use super::{
    peers::{
        installed::{self, Installed, ReferenceArgs},
        reference::System,
    },
    process::node_program,
    report::{CommonArgs, Report},
};

pub(super) use self::events::run_clients;

/// Time limit for one size of a row on one system, beyond the time in which nothing happens.
const TRIAL_LIMIT: Duration = Duration::from_mins(7);

/// Number of clients, each with a connection, that send requests at a fixed rate.
const PACED_CLIENTS: u32 = 64;

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only these rows, separated by commas.
    #[arg(long, value_delimiter = ',', value_name = "ROW")]
    only: Vec<Row>,
    /// Sizes of the rows, separated by commas. Default: those in docs/design/bench.md.
    #[arg(long, value_delimiter = ',', value_name = "N", requires = "only")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    size: Vec<u32>,
    /// Path of the `rivven-node` program. Default: build it.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Another `rivven-node` program, which gets the same puts and events. Other rows leave it out.
    #[arg(long, value_name = "FILE")]
    beside: Option<PathBuf>,
    /// Another `xtask` program, which runs the clients of the events of `--beside`, and its nodes with a state.
    /// Default: both builds get the clients of this program.
    #[arg(long, value_name = "FILE", requires = "beside")]
    beside_xtask: Option<PathBuf>,
    /// Carrier of our clients: tcp or quic.
    #[arg(long, value_name = "NAME", default_value = "tcp")]
    carrier: rivven_transport::Carrier,
    /// Measure neither etcd nor ZooKeeper.
    #[arg(long)]
    no_peers: bool,
    /// Also give the puts to openraft alone, without TLS, store or state machine, which is built first.
    #[arg(long)]
    openraft: bool,
    /// Number of events, or of measurements of puts, whose median counts. With 1, nothing is warmed. Default: 3.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: Option<u32>,
    /// Duration of each measurement under load. The bytes written need 60, to include snapshots. Default: 2.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=60))]
    load_seconds: Option<u64>,
    /// Duration for which idle members and clients are measured. Default: 15.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle_seconds: Option<u64>,
    /// Number of processes that share the clients of `rolling-restart` and `leader-kill`, at most one for each client.
    /// Several processes run at low priority. Default: 1.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    processes: Option<u32>,
    /// Pause after each restart of an event, and before and after each kill of a leader. Default: 2.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=30))]
    pause_seconds: Option<u64>,
    /// In planned restarts, send SIGTERM without `node drain --wait`.
    #[arg(long)]
    no_drain: bool,
    /// Number of connections that the clients of each system share. More than one
    /// favours ZooKeeper, which reads one request of each at a time.
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    connections: usize,
    /// Run as a process of clients, with this plan.
    #[arg(long, hide = true, value_name = "JSON")]
    pub(super) run_clients: Option<String>,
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
    /// N clients that write while the leader restarts, and then all nodes.
    Restart,
    /// N leases, each renewed once per second.
    Leases,
    /// N leases of 3 s that `keep_alive` renews, each once per second.
    KeepAlive,
    /// One leader change, to a watcher of N partitions.
    LeaderChange,
    /// Fail-over with N partitions.
    FailOver,
    /// N writers and a fresh `kv put`, with round trips of 60 ms.
    Wan,
    /// Puts of N clients that share a few connections.
    Puts,
    /// Puts of N clients with a connection each.
    Connections,
    /// Latency of N puts per second.
    Paced,
    /// Three times as many puts as are served, over N connections.
    Overload,
    /// Memory and disk of a node with N keys, and after they are deleted.
    Delete,
    /// The same if every tenth key stays.
    DeleteScattered,
    /// Pauses and losses of N clients with locks, in a planned restart of each node.
    RollingRestart,
    /// The same when the leader is killed.
    LeaderKill,
    /// Longest put of N callers in a planned restart of each node.
    KeyPause,
    /// The same for appends of records.
    RecordPause,
    /// The same for commands to a state.
    StatePause,
    /// CPU time of N idle members, and the time until a put after their leader is killed.
    ManyMembers,
    /// Latency of puts while a killed follower with N keys of 1,000 B returns.
    FollowerReturn,
}

impl Row {
    /// Size of a quick run, sizes of a full run, and what they count.
    const fn sizes(self) -> (u32, &'static [u32], &'static str) {
        match self {
            Self::Idle => (3, &[3, 30, 60, 128], "members"),
            Self::Watches => (20, &[1_000, 10_000], "watches"),
            Self::Clients | Self::Restart => (10, &[500, 5_000], "clients"),
            Self::Leases | Self::KeepAlive => (50, &[500, 5_000], "leases"),
            Self::LeaderChange => (160, &[1_600, 16_000], "partitions"),
            Self::FailOver => (100, &[100_000, 1_000_000], "partitions"),
            Self::Wan => (4, &[16, 64, 160], "writers"),
            Self::Puts => (16, &[1, 64, 256], "clients"),
            Self::Connections => (16, &[256, 2_000], "clients"),
            Self::Paced => (200, &[2_000], "per second"),
            Self::Overload => (4, &[256], "clients"),
            Self::Delete | Self::DeleteScattered => (1_000, &[100_000, 1_000_000], "keys"),
            Self::RollingRestart | Self::LeaderKill => (10, &[2_000], "clients"),
            Self::KeyPause | Self::RecordPause | Self::StatePause => (1, &[1], "callers"),
            Self::ManyMembers => (6, &[128], "members"),
            Self::FollowerReturn => (1_000, &[1_000_000], "keys"),
        }
    }

    /// Events of a row about restarts and kills.
    const fn scene(self) -> Option<Scene> {
        Some(match self {
            Self::RollingRestart => Scene::RollingRestart,
            Self::LeaderKill => Scene::LeaderKill,
            Self::KeyPause => Scene::KeyPause,
            Self::RecordPause => Scene::RecordPause,
            Self::StatePause => Scene::StatePause,
            Self::ManyMembers => Scene::ManyMembers,
            Self::FollowerReturn => Scene::FollowerReturn,
            _ => return None,
        })
    }

    /// Load of a row of puts.
    const fn shape(self, size: u32) -> Option<Shape> {
        let (clients, is_shared, pace) = match self {
            Self::Puts => (size, true, Pace::OneEach),
            Self::Connections => (size, false, Pace::OneEach),
            Self::Paced => (PACED_CLIENTS, false, Pace::PerSecond(size)),
            Self::Overload => (size, false, Pace::Overload),
            _ => return None,
        };
        Some(Shape {
            clients,
            is_shared,
            pace,
        })
    }

    /// Whether etcd has the feature of another row, and is made for the size.
    const fn applies_to_etcd(self, size: u32) -> bool {
        match self {
            Self::Idle => size == 3,
            Self::Watches | Self::Clients | Self::Leases | Self::KeepAlive | Self::Wan => true,
            _ => false,
        }
    }

    /// Measures a row without a [shape](Self::shape) or a [scene](Self::scene).
    async fn measure(self, trial: &mut Trial<'_>) -> Result<()> {
        match self {
            Self::Idle => idle::members(trial).await,
            Self::Watches => work::watches(trial).await,
            Self::Clients => idle::clients(trial).await,
            Self::Restart => restart::clients(trial).await,
            Self::Leases => work::leases(trial).await,
            Self::KeepAlive => work::keep_alive(trial).await,
            Self::LeaderChange => partitions::leader_change(trial).await,
            Self::FailOver => partitions::fail_over(trial).await,
            Self::Wan => wan::writes(trial).await,
            Self::Delete => delete::delete(trial, |_| false).await,
            Self::DeleteScattered => delete::delete(trial, |key| key % 10 == 0).await,
            _ => bail!("{self:?} is measured on all systems in turn"),
        }
    }
}

/// Runs the selected rows. Fails at the end if a measurement of the nodes has failed.
pub(super) fn main(root: &Path, args: &Args) -> Result<()> {
    let binary = node_program(root, args.binary.as_deref())?;
    println!(
        "scale: {} with default settings, clients over {}",
        binary.display(),
        args.carrier
    );
    println!("conditions: {}", usage::conditions());
    // Fetched before the network is left.
    let peers = if args.no_peers {
        Vec::new()
    } else if args.common.quick || args.references.is_complete() {
        args.references.installed()
    } else {
        let newest = installed::newest(&program::target_directory(root)?);
        args.references.clone().with_newest(newest.as_deref()).installed()
    };
    let bare_profile = if cfg!(debug_assertions) {
        "sweep"
    } else {
        "release"
    };
    let openraft = args
        .openraft
        .then(|| program::build_with_feature(root, ("bare-openraft", "bare"), Some(bare_profile)));
    // Before the mounts are left, after which the system may not find this program's path.
    let mut setup = setup(args, binary, openraft.transpose()?)?;
    match hosts::isolate() {
        Ok(()) => setup.is_isolated = true,
        Err(reason) => println!("packets and bytes are not counted without a network namespace: {reason:#}"),
    }
    let mut bench = Bench {
        setup,
        peers,
        comparison: None,
        report: Report::new("scale"),
        failed: 0,
    };
    let runtime = super::runtime::with_one_worker()?;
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

fn setup(args: &Args, binary: PathBuf, openraft: Option<PathBuf>) -> Result<Setup> {
    let is_quick = args.common.quick;
    let time = |seconds: Option<u64>, quick_ms, full_ms| {
        let default = Duration::from_millis(if is_quick { quick_ms } else { full_ms });
        seconds.map_or(default, Duration::from_secs)
    };
    let absolute = |path: &Option<PathBuf>| path.as_ref().map(std::path::absolute).transpose();
    Ok(Setup {
        binary,
        xtask: std::env::current_exe()?,
        carrier: args.carrier,
        beside: absolute(&args.beside)?,
        beside_xtask: absolute(&args.beside_xtask)?,
        openraft,
        rounds: args.rounds.unwrap_or(if is_quick { 1 } else { 3 }),
        // A quick run checks that clients can be spread over processes.
        processes: args.processes.unwrap_or(if is_quick { 2 } else { 1 }),
        put_interval: time(None, 200, 4_000),
        restarts: if is_quick { 1 } else { 3 },
        drains: !args.no_drain,
        pause: time(args.pause_seconds, 200, 2_000),
        is_isolated: false,
        connections: args.connections,
        settle: time(None, 500, 8_000),
        idle: time(args.idle_seconds, 1_000, 15_000),
        load: time(args.load_seconds, 500, 2_000),
        reclaim: time(None, 1_000, 60_000),
    })
}

struct Bench {
    setup: Setup,
    peers: Vec<Installed>,
    /// Systems that run from one row of puts to the next.
    comparison: Option<Comparison>,
    report: Report,
    /// Number of failed trials of the nodes.
    failed: u32,
}

impl Bench {
    /// Reports each size of a row.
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
            let ended = match (row.shape(size), row.scene()) {
                (Some(shape), _) => self.in_turn(shape, &case).await,
                (None, Some(scene)) => self.events(scene, size, &case).await,
                (None, None) => self.on_new_processes((row, size), &case, &mut first).await,
            };
            if let Err(error) = ended {
                self.report.add_failure(case, &error);
                self.failed += 1;
            }
        }
    }

    /// Reports puts. After a failure, the next row gets new processes.
    async fn in_turn(&mut self, shape: Shape, case: &str) -> Result<()> {
        let measured = async {
            let comparison = match self.comparison.take() {
                Some(comparison) => comparison,
                None => Comparison::start(&self.setup, &self.peers).await?,
            };
            comparison
                .measure(&self.setup, shape, case, &mut self.report)
                .await?;
            self.comparison = Some(comparison);
            Ok(())
        };
        let limit = TRIAL_LIMIT * self.setup.rounds;
        timeout(limit, Box::pin(measured))
            .await
            .unwrap_or_else(|_| Err(anyhow!("not finished after {limit:?}")))
    }

    /// Reports events on the nodes, beside those on another build and on etcd.
    async fn events(&mut self, scene: Scene, size: u32, case: &str) -> Result<()> {
        self.comparison = None;
        let setup = &self.setup;
        let build = Build {
            node: setup.binary.clone(),
            xtask: setup.xtask.clone(),
        };
        // The nodes with a state are the program `xtask`, so another `rivven-node` alone changes nothing for them.
        let differs = scene != Scene::StatePause || setup.beside_xtask.is_some();
        let other_build = setup.beside.clone().filter(|_| differs).map(|node| Build {
            node,
            xtask: setup.beside_xtask.as_ref().unwrap_or(&build.xtask).clone(),
        });
        let etcds = self.peers.iter().filter(|peer| peer.system == System::Etcd);
        let etcds = etcds.filter(|etcd| scene.applies_to_etcd() && etcd.has_settings());
        let etcd = etcds.max_by_key(|etcd| etcd.has_tls);
        let others = [
            other_build.as_ref().map(|other| ("other build", None, other)),
            etcd.map(|etcd| (etcd.name(), Some(etcd), &build)),
        ];
        println!("{case}: ours");
        let (ours, ended) = events(Trial::new(setup, None, size), scene, &build).await;
        let mut beside = Vec::new();
        for (name, peer, build) in others.into_iter().flatten() {
            println!("{case}: {name}");
            let (theirs, ended) = events(Trial::new(setup, peer, size), scene, build).await;
            if let Err(error) = ended {
                self.report.add_failure(format!("{case}, {name}"), &error);
            }
            beside.push((name, theirs));
        }
        for (summary, suffix) in Summary::ALL {
            let theirs = beside.iter().map(|(name, figures)| (*name, summary.of(figures)));
            let theirs: Vec<_> = theirs.collect();
            let case = format!("{case}{suffix}");
            report_beside(&mut self.report, &case, &summary.of(&ours), &theirs);
        }
        ended
    }

    /// Reports another row beside etcd, and beside the figures of its `first` size.
    async fn on_new_processes(
        &mut self,
        (row, size): (Row, u32),
        case: &str,
        first: &mut Option<Figures>,
    ) -> Result<()> {
        self.comparison = None;
        let (ours, ended) = trial(&self.setup, None, row, size).await;
        let mut beside = Vec::new();
        let mut peers = self.peers.iter().filter(|_| row.applies_to_etcd(size));
        if let Some(etcd) = peers.find(|peer| peer.system == System::Etcd && !peer.has_tls) {
            let (theirs, ended) = trial(&self.setup, Some(etcd), row, size).await;
            if let Err(error) = ended {
                self.report.add_failure(format!("{case}, etcd"), &error);
            }
            beside.push((etcd.name(), theirs));
        }
        beside.extend(first.clone().map(|figures| ("first size", figures)));
        report_beside(&mut self.report, case, &ours, &beside);
        first.get_or_insert(ours);
        ended
    }
}

/// Measures all events of a row on one system. Returns the figures of each event, also those before a failure.
async fn events(mut trial: Trial<'_>, scene: Scene, build: &Build) -> (Figures, Result<()>) {
    let limit = TRIAL_LIMIT * (trial.setup.rounds + 1) + trial.setup.idle;
    let ended = timeout(limit, Box::pin(events::measure(&mut trial, scene, build))).await;
    let ended = ended.unwrap_or_else(|_| Err(anyhow!("not finished after {limit:?}")));
    (trial.finish(), ended)
}

/// Measures one size on new processes. Returns the figures, also those before a failure.
async fn trial(setup: &Setup, peer: Option<&Installed>, row: Row, size: u32) -> (Figures, Result<()>) {
    let mut trial = Trial::new(setup, peer, size);
    let limit = TRIAL_LIMIT + setup.idle;
    let ended = timeout(limit, Box::pin(row.measure(&mut trial))).await;
    let ended = ended.unwrap_or_else(|_| Err(anyhow!("not finished after {limit:?}")));
    (trial.finish(), ended)
}
