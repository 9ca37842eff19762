//! `cargo xtask bench backup`: `rivven-node backup` on three nodes, beside `produce` and `consume`.

use std::{
    fs::{self, File},
    hash::{DefaultHasher, Hasher as _},
    io::{BufRead as _, BufReader, BufWriter, Write as _},
    ops::Range,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rivven_admin::internal::ops;
use rivven_cluster::{ClusterConfig, Profile};
use rivven_node::harness::{Harness, HarnessOptions, until};
use tokio::time::{Instant, sleep};
use xtask_support::{program, usage};

use super::report::{CommonArgs, Report};

const RECORD_BYTES: usize = 1_000;

/// Time limit for the start of a cluster.
const START_LIMIT: Duration = Duration::from_secs(60);

/// Interval at which the memory of a command is read.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Sizes of the topic in MB. `TMPDIR` needs five times that.
    #[arg(long, value_delimiter = ',', value_name = "MB", default_value = "200,2000")]
    size: Vec<u32>,
    /// Partitions of the topic.
    #[arg(long, value_name = "N", default_value_t = 100)]
    partitions: u32,
    /// Path of the `rivven-node` program. Default: build it.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

pub(super) async fn main(root: &Path, args: &Args) -> Result<()> {
    let binary = match &args.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => program::build(root, "rivven-node", (!args.common.quick).then_some("dist"))?,
    };
    println!("{}", usage::conditions());
    let mut report = Report::new("backup");
    for megabytes in if args.common.quick { &[10][..] } else { &args.size } {
        measure(&binary, *megabytes, args.partitions, &mut report).await?;
    }
    report.write(&args.common)
}

/// Saves nine tenths of the records, adds the rest, and restores all into an empty cluster.
async fn measure(binary: &Path, megabytes: u32, partitions: u32, report: &mut Report) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let saved = dir.path().join("saved");
    let records = megabytes * 1_000;
    let first = records / 10 * 9;
    let mut add = |step: &str, records: u32, run: Run, reference: &[(&'static str, f64)]| {
        let case = format!("{megabytes} MB, {step}");
        report.add(&case, "time", (run.seconds, "s"), &[]);
        report.add(&case, "rate", (run.rate(records), "MB/s"), reference);
        report.add(case, "memory", (run.peak_mib, "MiB"), &[]);
    };

    let site = Site::start(binary).await?;
    let create = format!("topic create orders --partitions {partitions} --set min-in-sync-replicas=2");
    run(&mut site.command(&create)).await?;
    let produce = site.produce(0..first).await?.rate(first);
    let consume = run(&mut site.command("consume orders --exit --timeout 60s"))
        .await?
        .rate(first);
    let save = async || {
        run(site
            .command("backup save --only records --timeout 60s")
            .arg(&saved))
        .await
    };
    add("save 90 %", first, save().await?, &[("consume", consume)]);
    site.produce(first..records).await?;
    add(
        "add 10 %",
        records - first,
        save().await?,
        &[("consume", consume)],
    );
    add(
        "verify",
        records,
        run(site.command("backup verify").arg(&saved)).await?,
        &[],
    );
    let expected = site.digest(records)?;
    drop(site);

    let site = Site::start(binary).await?;
    let restore = run(site
        .command("backup restore --any-signer --timeout 60s")
        .arg(&saved))
    .await?;
    add("restore", records, restore, &[("produce", produce)]);
    ensure!(
        site.digest(records)? == expected,
        "the restored records differ from the saved ones"
    );
    println!("all {records} records are equal in partition, offset, time, key, headers and value");
    Ok(())
}

/// Three nodes with records and default timeouts, killed on drop.
struct Site {
    harness: Harness,
    server: String,
}

impl Site {
    async fn start(binary: &Path) -> Result<Self> {
        let mut harness = Harness::prepare(HarnessOptions::new(binary))?;
        let mut server = String::new();
        for id in harness.ids() {
            harness.configure(id, |config: &mut ClusterConfig| {
                config.profile = Profile::Lan;
                config.raft.election_timeout_min_ms = None;
                config.raft.election_timeout_max_ms = None;
                config.records.enabled = Some(true);
                server = config.bind_address.to_string();
                Ok(())
            })?;
        }
        harness.start_all()?;
        harness.wait_ready(&harness.ids(), START_LIMIT).await?;
        let site = Self { harness, server };
        run(&mut site.command("cert issue --ca tls --operator bench")).await?;
        let is_finalized = async || {
            let mut admin = site.harness.client(1).map_err(|error| error.to_string())?;
            let features = admin
                .send(ops::Features)
                .await
                .map_err(|error| error.to_string())?
                .features;
            let is_so = features.iter().all(|feature| feature.finalized == feature.common);
            is_so.then_some(()).ok_or_else(|| format!("{features:?}"))
        };
        until("the feature level is finalised", START_LIMIT, is_finalized).await?;
        Ok(site)
    }

    fn command(&self, words: &str) -> Command {
        let mut command = Command::new(self.harness.binary());
        command
            .args(words.split(' '))
            .current_dir(self.harness.dir())
            .stdout(Stdio::null());
        command
            .env("RIVVEN_SERVER", &self.server)
            .env("RIVVEN_TLS_DIR", "tls/operator-bench");
        command
    }

    async fn produce(&self, numbers: Range<u32>) -> Result<Run> {
        let path = self.harness.dir().join("input");
        let mut input = BufWriter::new(File::create(&path)?);
        for number in numbers {
            writeln!(
                input,
                "{number}:{}",
                format!("{number:010}").repeat(RECORD_BYTES / 10)
            )?;
        }
        // The disk should be idle when the measurement begins.
        input.into_inner()?.sync_all()?;
        let produced = run(self
            .command("produce orders -K : --header shop=north --timeout 60s")
            .stdin(File::open(&path)?))
        .await;
        fs::remove_file(path)?;
        produced
    }

    /// Sum of the hashes of all records as `consume` prints them. It shares no code with the backup.
    fn digest(&self, expected_records: u32) -> Result<u64> {
        let mut consume = self
            .command("consume orders --exit -o json --timeout 60s")
            .stdout(Stdio::piped())
            .spawn()?;
        let mut sum = 0_u64;
        let mut records = 0;
        for line in BufReader::new(consume.stdout.take().context("consume has no output")?).lines() {
            let line = line?;
            // A topic in another cluster has leader epochs of its own.
            let (before, after) = line.split_once("\"epoch\":").unwrap_or((&line, ""));
            let mut hasher = DefaultHasher::new();
            hasher.write(before.as_bytes());
            hasher.write(
                after
                    .trim_start_matches(|sign: char| sign.is_ascii_digit())
                    .as_bytes(),
            );
            sum = sum.wrapping_add(hasher.finish());
            records += 1;
        }
        ensure!(
            consume.wait()?.success() && records == expected_records,
            "consume has printed {records} records"
        );
        Ok(sum)
    }
}

/// Cost of one command.
#[derive(Clone, Copy)]
struct Run {
    seconds: f64,
    peak_mib: f64,
}

impl Run {
    /// Rate in MB/s.
    fn rate(self, records: u32) -> f64 {
        f64::from(records) * RECORD_BYTES as f64 / 1e6 / self.seconds
    }
}

async fn run(command: &mut Command) -> Result<Run> {
    let began = Instant::now();
    let mut child = command.spawn()?;
    let mut peak_kib = 0;
    while child.try_wait()?.is_none() {
        peak_kib = usage::status_of(&child.id().to_string(), "VmHWM:").unwrap_or(peak_kib);
        sleep(POLL_INTERVAL).await;
    }
    ensure!(child.wait()?.success(), "{command:?} has failed");
    Ok(Run {
        seconds: began.elapsed().as_secs_f64(),
        peak_mib: peak_kib as f64 / 1024.0,
    })
}
