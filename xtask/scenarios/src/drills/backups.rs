//! `cargo xtask backups`: drills of backups on real nodes, each in namespaces of its own.
#![expect(
    clippy::disallowed_methods,
    reason = "the drills wait for real processes, without a runtime"
)]
#![expect(clippy::indexing_slicing, reason = "a missing field of JSON is `null`")]

mod consumer;
mod off_site;
mod site;
mod versions;
mod year;

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use xtask_support::program::{self, packages};

use self::{site::Site, year::Event};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    drill: Drill,
    /// Number of years, which run at the same time. Those with an even seed use a schedule, and the others a job.
    #[arg(long, default_value_t = 2)]
    seeds: u64,
    /// Let only this event happen, once.
    #[arg(long)]
    event: Option<Event>,
    /// Commit whose rivven-node is tried, to see which defects the model finds there.
    #[arg(long)]
    release: Option<String>,
    /// Set for the process that runs one seed in its namespaces: the seed, and the program.
    #[arg(long, hide = true, requires = "binary")]
    seed: Option<u64>,
    #[arg(long, hide = true)]
    binary: Option<PathBuf>,
    /// Set for the process that plays a consumer: the offset up to which it reads.
    #[arg(long, hide = true)]
    consume_until: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Drill {
    /// Weekly backups for a year, with outages, failing volumes, damage, wrong clocks, killed runs, mistakes and restores.
    Years,
    /// Copy backups to an S3 server with the shipped script, kill some copies, lose the site, and restore. Needs micromamba.
    OffSite,
}

/// Runs the drill, and returns whether it has passed.
pub(crate) fn main(root: &Path, args: &Args) -> Result<bool> {
    if let Some(end) = args.consume_until {
        return consumer::run(end).map(|()| true);
    }
    let tools = program::target_directory(root)?.join("off-site");
    if let Some((seed, binary)) = args.seed.zip(args.binary.as_ref()) {
        let site = Site::new(binary)?;
        let result = match args.drill {
            Drill::Years => year::run(site, seed, args.event),
            Drill::OffSite => off_site::run(site, root, &tools.join("bin")),
        };
        match &result {
            Ok(summary) => println!("ok    seed {seed}: {summary}"),
            Err(error) => println!("FAIL  seed {seed}: {error:#}"),
        }
        return Ok(result.is_ok());
    }
    let binary = match &args.release {
        Some(commit) => program::build_commit(root, commit, "rivven-node", &[])?,
        None => program::build(root, "rivven-node", None)?,
    };
    let seeds = match args.drill {
        Drill::Years => args.seeds,
        Drill::OffSite => packages::unpack(&tools, &["rclone", "seaweedfs"], &[]).map(|()| 1)?,
    };
    let mut children = Vec::new();
    for seed in 0..seeds {
        // The end of the first process of a PID namespace ends all others in it.
        let mut unshare = Command::new("unshare");
        unshare.args(["--map-root-user", "--net", "--mount", "--pid", "--kill-child"]);
        unshare
            .arg(std::env::current_exe()?)
            .args(std::env::args_os().skip(1));
        unshare.arg(format!("--seed={seed}")).arg("--binary").arg(&binary);
        children.push(unshare.spawn().context("cannot run unshare")?);
    }
    let mut has_passed = true;
    for mut child in children {
        has_passed &= child.wait()?.success();
    }
    Ok(has_passed)
}
