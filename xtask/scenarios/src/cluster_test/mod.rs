//! `cargo xtask cluster-test`: scenarios with real `rivven-node` processes.

mod addresses;
mod client;
mod clocks;
mod context;
mod cuts;
mod deploy;
mod disks;
mod facts;
mod fail_over;
mod foreign_nodes;
mod fourth_node;
pub mod hosts;
mod idle_strangers;
mod kafka;
mod kill_leader;
pub(crate) mod members;
mod monitoring;
mod nemesis;
mod output;
mod restart;
mod scenario;
mod smoke;
mod upgrade;

use std::{
    fs::File,
    hash::{BuildHasher as _, RandomState},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context as _;
use clap::ValueEnum as _;
use rivven_node::harness::{Harness, HarnessOptions};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::Instant,
};
use xtask_support::program;

use self::{
    context::{Context, Options},
    facts::Facts,
    hosts::{Capability, Network},
    output::say,
    scenario::Scenario,
};

pub use self::nemesis::{
    entities::program as entity_program, etcd::Etcd, node as embedding_node,
    states::releases as state_releases,
};

/// Selection and settings of the scenarios.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    /// Scenarios to run. Default: all except upgrades, `nemesis`, `states`, `records`, `entities`, the mistakes, `exhaustion`, `under-load`, those with etcd,
    /// `kafka-clients`, `monitoring`, `soak` and `pods`, which need further programs.
    #[arg(value_name = "NAME")]
    names: Vec<Scenario>,
    /// List the scenarios with their descriptions.
    #[arg(long)]
    list: bool,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(3..=9))]
    nodes: u64,
    /// Seed of all random choices. Default: a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of times that `kill-leader` kills the leader, `power-cut` cuts the power, and `fail-over` loses a node
    /// with each number of partitions. A multiple of four lets `fail-over` measure all cases.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of the load before a fault is injected, in seconds; default 1. For `nemesis`, `states` and `records`, the duration of the
    /// whole run; default 60. For `entities`, that of the faults, of which three always occur. For `monitoring`, the length of a minute in the alert rules; default 2. For `soak`, the duration of the load
    /// in all phases together; default 7200. Each phase occurs however short that is, and its checks take further time.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=14_400))]
    duration: Option<u64>,
    /// For `mistakes`, `exhaustion` and `under-load`: cause only those whose names contain this text. May be repeated.
    #[arg(long = "mistake", visible_alias = "fault", value_name = "TEXT")]
    mistakes: Vec<String>,
    /// Write one JSON line per scenario to this file.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Path of the `rivven-node` program. Default: build it; with `soak`, in the profile `dist` that is shipped.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Build the program with optimisation and all assertions, so that many nodes do not starve each other.
    #[arg(long, conflicts_with = "binary")]
    release: bool,
    /// Fail if nodes cannot run on simulated hosts with all faults, instead of running with fewer capabilities.
    #[arg(long)]
    require_hosts: bool,
    /// Keep the directories with logs and data.
    #[arg(long)]
    keep: bool,
}

impl Args {
    fn scenario_options(&self) -> Options {
        Options {
            rounds: self.rounds,
            duration: self.duration.map(Duration::from_secs),
            mistakes: self.mistakes.clone(),
            keeps_files: self.keep,
            profile: self.profile(),
        }
    }

    /// Cargo profile in which the nodes are built, unless it is the default one.
    fn profile(&self) -> Option<&'static str> {
        if self.release {
            return Some("sweep");
        }
        (self.binary.is_none() && self.names.contains(&Scenario::Soak)).then_some("dist")
    }
}

/// Runs the scenarios of `args`. Returns `false` if one failed.
///
/// # Errors
/// When the scenarios cannot be started.
pub(crate) fn main(root: &Path, args: &Args) -> anyhow::Result<bool> {
    if args.list {
        for scenario in Scenario::value_variants() {
            say(format_args!("{:<17} {}", scenario.name(), scenario.about()));
        }
        return Ok(true);
    }
    let binary = match &args.binary {
        // The path must be absolute, because hosts have other working directories.
        Some(binary) => std::path::absolute(binary)?,
        None => program::build(root, "rivven-node", args.profile())?,
    };
    let capability = detect_capability(args.require_hosts)?;
    // A new hasher has random keys from the operating system.
    let seed = args.seed.unwrap_or_else(|| RandomState::new().hash_one(0));
    let scenarios = if args.names.is_empty() {
        let all = Scenario::value_variants().iter().copied();
        all.filter(|scenario| scenario.runs_by_default()).collect()
    } else {
        args.names.clone()
    };
    say(format_args!(
        "{} scenarios on {} nodes, seed {seed}",
        scenarios.len(),
        args.nodes
    ));
    let mut json = match &args.json {
        Some(path) => Some(File::create(path).with_context(|| format!("cannot write {}", path.display()))?),
        None => None,
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        // Both signals end the run normally, so that processes and directories are removed.
        let mut terminate = signal(SignalKind::terminate())?;
        let mut passed = 0;
        let mut failed = 0;
        let mut skipped = 0;
        for scenario in scenarios {
            if scenario.needs() > capability {
                say(format_args!("skip  {:<17}", scenario.name()));
                skipped += 1;
                continue;
            }
            let report = tokio::select! {
                biased;
                _ = terminate.recv() => anyhow::bail!("interrupted in {}", scenario.name()),
                _ = tokio::signal::ctrl_c() => anyhow::bail!("interrupted in {}", scenario.name()),
                report = run(scenario, args, capability, (root, &binary), seed) => report,
            };
            match report.failure {
                None => passed += 1,
                Some(_) => failed += 1,
            }
            report.print(args);
            if let Some(file) = &mut json {
                writeln!(file, "{}", report.to_json())?;
            }
        }
        match skipped {
            0 => say(format_args!("{passed} passed, {failed} failed")),
            _ => say(format_args!(
                "{passed} passed, {failed} failed, {skipped} not supported on this machine"
            )),
        }
        Ok(failed == 0)
    })
}

/// Determines and prints the capabilities of this machine.
fn detect_capability(require_hosts: bool) -> anyhow::Result<Capability> {
    let (capability, reason) = hosts::prepare();
    let what = match capability {
        Capability::Loopback => "all nodes on loopback, because hosts cannot be simulated",
        Capability::Hosts => {
            "each node on its own simulated host; power cuts and failing disks need root and loop devices"
        }
        Capability::Disks => "each node on its own simulated host",
    };
    match reason {
        Some(reason) if require_hosts => anyhow::bail!("{what}: {reason:#}"),
        Some(reason) if capability == Capability::Loopback => say(format_args!("{what}: {reason:#}")),
        _ => say(what),
    }
    Ok(capability)
}

/// Result of a scenario.
struct Report {
    scenario: Scenario,
    seed: u64,
    seconds: f64,
    facts: Facts,
    failure: Option<anyhow::Error>,
    logs: String,
}

async fn run(
    scenario: Scenario,
    args: &Args,
    capability: Capability,
    (root, binary): (&Path, &Path),
    seed: u64,
) -> Report {
    let began = Instant::now();
    let mut facts = Facts::default();
    let first = if scenario.starts_with_previous_release() {
        program::build_commit(root, upgrade::PREVIOUS_RELEASE, "rivven-node", &[])
    } else if scenario == Scenario::KafkaClients {
        program::build_with_feature(root, kafka::PROGRAM, args.release.then_some("sweep"))
    } else {
        Ok(binary.to_owned())
    };
    let prepared = first.and_then(|first| {
        let mut options = HarnessOptions::new(first);
        options.nodes = args.nodes;
        options.keep = args.keep;
        prepare(scenario.uses(capability), scenario.disk_mb(), options)
    });
    let (failure, logs) = match prepared {
        Err(error) => (Some(error), String::new()),
        Ok((harness, network)) => {
            let options = args.scenario_options();
            let mut context = Context::new((harness, network), (root, binary), options, seed, &mut facts);
            let failure = scenario.run(&mut context).await.err();
            let logs = failure.as_ref().map(|_| context.harness.log_tails());
            let kept = if args.keep { context.keep() } else { Ok(()) };
            (failure.or(kept.err()), logs.unwrap_or_default())
        }
    };
    Report {
        scenario,
        seed,
        seconds: began.elapsed().as_secs_f64(),
        facts,
        failure,
        logs,
    }
}

fn prepare(
    capability: Capability,
    disk_mb: u64,
    options: HarnessOptions,
) -> anyhow::Result<(Harness, Option<Network>)> {
    if capability == Capability::Loopback {
        return Ok((Harness::prepare(options)?, None));
    }
    let network = Network::new(capability, disk_mb)?;
    let harness = Harness::prepare_on(Box::new(network.clone()), options)?;
    Ok((harness, Some(network)))
}

impl Report {
    fn print(&self, args: &Args) {
        let name = self.scenario.name();
        let seconds = self.seconds;
        let facts = self.facts.to_text();
        match &self.failure {
            None => say(format_args!("ok    {name:<17} {seconds:>5.1} s  {facts}")),
            Some(error) => {
                say(format_args!(
                    "FAIL  {name:<17} {seconds:>5.1} s  {error:#}; measured before: {facts}"
                ));
                eprint!("{}", self.logs);
                let nodes = args.nodes;
                let seed = self.seed;
                let duration = args.duration.map(|seconds| format!(" --duration {seconds}"));
                let duration = duration.unwrap_or_default();
                eprintln!("again: cargo xtask cluster-test {name} --nodes {nodes} --seed {seed}{duration}");
            }
        }
    }

    fn to_json(&self) -> serde_json::Value {
        serde_json::json!({
            "scenario": self.scenario.name(),
            "passed": self.failure.is_none(),
            "failure": self.failure.as_ref().map(|error| format!("{error:#}")),
            "seed": self.seed,
            "seconds": self.seconds,
            "facts": self.facts.to_json(),
        })
    }
}
