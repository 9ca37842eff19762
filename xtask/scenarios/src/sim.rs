//! `cargo xtask sim`: simulates whole clusters, with one process for each seed.

mod defects;
mod sweep;

use std::{
    ops::Range,
    path::{Path, PathBuf},
    str::FromStr,
};

use anyhow::{Result, bail};
use xtask_support::program;

use self::sweep::Sweep;

/// Seeds to run, and settings of the simulation.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Seeds to run: a range without its end, or a single seed.
    #[arg(long, value_name = "A..B", default_value = "0..20")]
    seeds: Seeds,
    /// Duration of the faults for each seed, in simulated seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=9))]
    nodes: u64,
    /// Scenario to simulate. An unknown name lists the scripts.
    ///
    /// `cluster` runs whole nodes with `rivven-log` under every kind of fault. `kills` has only power cuts.
    /// `stuck-replicas` lets followers miss records before their leader dies or is suspended. `sick` keeps faults on a
    /// minority, and checks progress and the verdict; `sick=HungDisk,Outage` has only these kinds. `sick-at-once` puts
    /// those faults on any nodes. `operator` makes mistakes with files, backups and clocks, and follows the advice;
    /// `operator=store-empty` has only these mistakes. `exhaustion` lets disks, memory or descriptors run out. `slow` is like `sick` with slow nodes under load.
    /// `raft` runs consensus alone with random faults, and `all` runs each of its scripts.
    #[arg(long, value_name = "NAME", default_value = "cluster")]
    scenario: String,
    /// Write every event to this file. Requires a single seed.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Build with optimisation, which saves time for more than about fifty seeds.
    #[arg(long)]
    release: bool,
    /// Build with full optimisation and without debug assertions, for thousands of seeds.
    #[arg(long, conflicts_with = "release")]
    soak: bool,
    /// Plant known defects, one after the other, and check that the simulation finds them.
    #[arg(long)]
    defects: bool,
    /// Number of seeds that run at the same time. Default: the number of cores.
    #[arg(long)]
    jobs: Option<usize>,
}

#[derive(Clone, Debug)]
struct Seeds(Range<u64>);

impl FromStr for Seeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |text: &str| text.parse::<u64>().map_err(|error| format!("`{text}`: {error}"));
        let seeds = match text.split_once("..") {
            Some((first, end)) => number(first)?..number(end)?,
            None => {
                let one = number(text)?;
                one..one.checked_add(1).ok_or("the seed is too large")?
            }
        };
        if seeds.is_empty() {
            return Err(
                "there is no seed in it; write the first one, `..`, and the one after the last".into(),
            );
        }
        Ok(Self(seeds))
    }
}

/// Runs the seeds. Returns `false` if any of them has a violation.
pub(crate) fn main(root: &Path, args: &Args) -> Result<bool> {
    if args.defects {
        return defects::find(root);
    }
    let Seeds(seeds) = &args.seeds;
    let count = seeds.end - seeds.start;
    if args.trace.is_some() && count != 1 {
        bail!("--trace writes down one seed; give --seeds one");
    }
    let profile = args.soak.then_some("soak").or(args.release.then_some("sweep"));
    let program = program::build(root, "rivven-sim", profile)?;
    let scripts = scripts(&program, &args.scenario)?;
    let cores = || std::thread::available_parallelism().map_or(1, Into::into);
    let jobs = args.jobs.unwrap_or_else(cores).max(1);
    println!(
        "{count} seeds of {} simulated seconds with {} nodes, {jobs} at a time; replay one with `cargo xtask \
         sim --seeds N --seconds {} --nodes {} --scenario NAME --trace FILE`",
        args.seconds, args.nodes, args.seconds, args.nodes
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut clean = true;
    for script in scripts {
        let sweep = Sweep {
            program: &program,
            seconds: args.seconds,
            nodes: args.nodes,
            script: &script,
            trace: args.trace.as_deref(),
            jobs,
            defect: None,
        };
        clean &= runtime.block_on(sweep.run(seeds.clone()))?;
    }
    Ok(clean)
}

/// Names of the requested scenarios.
fn scripts(program: &Path, asked: &str) -> Result<Vec<String>> {
    if asked != "all" {
        return Ok(vec![asked.to_owned()]);
    }
    let output = std::process::Command::new(program).arg("list").output()?;
    let names = String::from_utf8(output.stdout)?;
    Ok(names.lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_range_or_one() {
        let check = |text: &str, expected: Option<Range<u64>>| {
            assert_eq!(
                text.parse::<Seeds>().ok().map(|seeds| seeds.0),
                expected,
                "{text}"
            );
        };
        check("3..7", Some(3..7));
        check("3", Some(3..4));
        check("7..3", None);
        check("3..3", None);
        check("x", None);
    }
}
