//! `cargo xtask bench store`: the Raft log, compared with redb alone and with appending to a plain file and
//! fdatasync.
//!
//! Rounds of the three alternate, so that other load on the machine affects all of them. Results are medians over the
//! rounds.

mod log;
mod reference;
mod reopen;
mod round;
mod sizes;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use xtask_support::usage;

use self::{round::Rounds, sizes::COMMAND_BYTES};
use super::report::{CommonArgs, Report};

const BATCHES: [u64; 3] = [1, 64, 1024];
const APPENDERS: [u64; 4] = [16, 64, 256, 1024];

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only cases whose name contains this text, such as `appenders 256`.
    #[arg(long, value_name = "TEXT")]
    case: Option<String>,
    /// Directory for the files, on the disk to measure. Default: `target` in the workspace.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Runs the benchmark.
pub(super) fn main(root: &Path, args: &Args) -> Result<()> {
    let parent = args.dir.clone().unwrap_or_else(|| root.join("target"));
    fs::create_dir_all(&parent).with_context(|| format!("cannot create {}", parent.display()))?;
    let dir = tempfile::tempdir_in(&parent)?;
    println!(
        "bench store: {COMMAND_BYTES} B entries, files in {}{}",
        dir.path().display(),
        if args.common.quick { ", quick" } else { "" }
    );
    println!("{}", usage::conditions());
    let mut bench = Bench {
        dir: dir.path().to_path_buf(),
        quick: args.common.quick,
        case: args.case.clone().unwrap_or_default(),
        report: Report::new("store"),
        files: 0,
    };
    // The appenders share one thread, like the Raft core; the log has a thread of its own.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        bench.batches().await?;
        bench.appenders().await?;
        bench.reopen().await
    })?;
    bench.report.write(&args.common)
}

struct Bench {
    dir: PathBuf,
    quick: bool,
    /// Text that the names of the selected cases contain.
    case: String,
    report: Report,
    files: u32,
}

impl Bench {
    /// Single writer, which waits until each batch is durable before it appends the next.
    async fn batches(&mut self) -> Result<()> {
        println!("\none writer, each batch durable before the next; references: the same batches");
        for batch in BATCHES {
            let case = format!("batch {batch}");
            if !case.contains(&self.case) {
                continue;
            }
            let commits = match (self.quick, batch) {
                // Enough to fill the journal once.
                (false, 1) => 10_000,
                (false, 64) => 1000,
                (false, _) => 200,
                (true, 1) => 200,
                (true, 64) => 100,
                (true, _) => 20,
            };
            let mut rounds = Rounds::default();
            for _ in 0..self.rounds() {
                rounds
                    .ours
                    .push(log::in_batches(&self.path(), batch, commits).await?);
                rounds
                    .redb
                    .push(reference::bare_redb(&self.path(), batch, commits)?);
                rounds
                    .file
                    .push(reference::plain_file(&self.path(), batch, commits)?);
            }
            rounds.report(&case, &mut self.report);
        }
        Ok(())
    }

    /// Concurrent appenders with one entry in flight each. The references write the same number of entries as one
    /// batch.
    async fn appenders(&mut self) -> Result<()> {
        println!("\nconcurrent appenders, one entry in flight each; references: as many entries per commit");
        for appenders in APPENDERS {
            let case = format!("appenders {appenders}");
            if !case.contains(&self.case) {
                continue;
            }
            let turns = match (self.quick, appenders) {
                (false, 1024) => 300,
                (false, _) => 1000,
                (true, _) => 60,
            };
            let mut rounds = Rounds::default();
            for _ in 0..self.rounds() {
                rounds
                    .ours
                    .push(log::with_appenders(&self.path(), appenders, turns).await?);
                rounds
                    .redb
                    .push(reference::bare_redb(&self.path(), appenders, turns)?);
                rounds
                    .file
                    .push(reference::plain_file(&self.path(), appenders, turns)?);
            }
            rounds.report(&case, &mut self.report);
        }
        Ok(())
    }

    const fn rounds(&self) -> usize {
        if self.quick { 3 } else { 7 }
    }

    /// Path of a new file.
    fn path(&mut self) -> PathBuf {
        self.files += 1;
        self.dir.join(format!("{}.redb", self.files))
    }
}
