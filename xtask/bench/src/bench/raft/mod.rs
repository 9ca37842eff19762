//! `cargo xtask bench raft`: three Raft nodes with a slow disk, with each kind of read, and after a kill.

mod group;
pub(super) mod node;
mod slow;
pub(super) mod writes;

use std::{path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use rivven_raft::{
    Client, Consistency,
    keys::{KvCommand, KvStore},
    sessions::ProposeOptions,
};
use rivven_transport::TaskGroup;
use tokio::time::{Instant, sleep};
use xtask_support::usage;

pub(crate) use self::node::{NodeArgs, main as node};
use self::{
    group::{Group, Shape, Usage},
    writes::{Counter, VALUE_BYTES, key},
};
use super::{
    load::{self, LoadResults},
    report::{CommonArgs, Report},
};

/// Interval of new writes while there is no leader.
const PROBE_INTERVAL: Duration = Duration::from_millis(5);

/// Time limit for a write after the leader was killed.
const FAIL_OVER_LIMIT: Duration = Duration::from_secs(10);

/// Selection of the measurements, and output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    common: CommonArgs,
    /// Run only this part.
    #[arg(long, value_name = "PART")]
    only: Option<Part>,
    /// Directory for the files, on the disk to measure. Default: the directory for temporary files.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Number of worker threads per node.
    #[arg(long, default_value_t = 1)]
    threads: usize,
}

/// Part of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Part {
    SlowDisk,
    Reads,
    FailOver,
}

/// Durations and repetitions of the measurements.
struct Effort {
    load: Duration,
    reads: Duration,
    kills: u32,
}

const QUICK: Effort = Effort {
    load: Duration::from_millis(800),
    reads: Duration::from_millis(400),
    kills: 2,
};

const FULL: Effort = Effort {
    load: Duration::from_secs(3),
    reads: Duration::from_secs(2),
    kills: 20,
};

struct Bench {
    dir: tempfile::TempDir,
    shape: Shape,
    effort: Effort,
    group: Group,
    report: Report,
}

/// Runs the selected measurements.
pub(crate) async fn main(args: &Args) -> Result<()> {
    let effort = if args.common.quick { QUICK } else { FULL };
    println!(
        "raft: three processes on loopback, mutual TLS, real fsync, values of {VALUE_BYTES} bytes, {} worker thread(s) \
         each; load from this process through one client",
        args.threads
    );
    println!("conditions: {}", usage::conditions());
    let dir = match &args.dir {
        Some(dir) => tempfile::tempdir_in(dir)?,
        None => tempfile::tempdir()?,
    };
    let shape = Shape {
        threads: args.threads,
        lease_reads: false,
        slow: None,
    };
    let group = Group::start(dir.path(), shape).await?;
    let mut bench = Bench {
        dir,
        shape,
        effort,
        group,
        report: Report::new("raft"),
    };
    let wanted = |part| args.only.is_none_or(|only| only == part);
    if wanted(Part::SlowDisk) {
        bench.slow_disk().await?;
    }
    if wanted(Part::Reads) {
        bench.reads().await?;
    }
    if wanted(Part::FailOver) {
        bench.fail_over().await?;
    }
    bench.report.write(&args.common)?;
    bench.group.stop().await;
    Ok(())
}

/// Command of write number `n`.
fn put(n: u64) -> KvCommand {
    KvCommand::put(key(n), vec![7; VALUE_BYTES])
}

impl Bench {
    /// Reports a load of writes, and what the three nodes used for each, including the warm-up.
    fn loaded(&mut self, case: &str, load: &Load) {
        self.rates(case, &load.shown);
        let requests = load.shown.requests().max(1.0);
        let cpu = load.after.cpu.saturating_sub(load.before.cpu).as_secs_f64() * 1e6 / requests;
        let syncs = load.after.syncs.saturating_sub(load.before.syncs);
        let syncs = f64::from(u32::try_from(syncs).unwrap_or(u32::MAX));
        self.report.add(case, "cpu", (cpu, "us"), &[]);
        self.report.add(case, "fsyncs", (syncs / requests, "each"), &[]);
        if load.failed > 0 {
            self.report
                .add(case, "failed", (f64::from(load.failed), "calls"), &[]);
        }
    }

    fn rates(&mut self, case: &str, shown: &LoadResults) {
        self.report.add(case, "rate", (shown.per_second(), "1/s"), &[]);
        self.report.add(case, "p50", (shown.percentile_us(50), "us"), &[]);
        self.report.add(case, "p99", (shown.percentile_us(99), "us"), &[]);
    }

    /// Measures reads on a separate group: lease reads are enabled for a whole group, and would delay its failover.
    async fn reads(&mut self) -> Result<()> {
        let dir = self.dir.path().join("reads");
        std::fs::create_dir(&dir)?;
        let shape = Shape {
            lease_reads: true,
            ..self.shape
        };
        let group = Group::start(&dir, shape).await?;
        group.client.propose(put(0)).await?;
        for clients in [1, 64] {
            for (name, consistency) in [
                ("linearizable", Consistency::Linearizable),
                ("lease", Consistency::Lease),
                ("stale", Consistency::Stale),
            ] {
                let client = group.client.clone();
                let shown = load::run(clients, self.effort.reads, move || {
                    let client = client.clone();
                    async move {
                        let read = client.get("key-00000", consistency).await?;
                        anyhow::ensure!(read.value.is_some(), "the value is gone");
                        Ok(())
                    }
                })
                .await?;
                self.rates(&format!("{name} read, {clients} clients"), &shown);
            }
        }
        group.stop().await;
        Ok(())
    }

    /// Kills the leader repeatedly. New writes at short intervals show when the next leader works.
    async fn fail_over(&mut self) -> Result<()> {
        let mut times = Vec::new();
        for round in 0..self.effort.kills {
            self.group.settled().await?;
            let leader = self.group.client.leader().context("no leader")?;
            let process = self.group.kill(leader)?;
            times.push(next_write(&self.group.client, round).await?);
            process.gone().await?;
            self.group.run(leader).await?;
        }
        let shown = LoadResults::new(times, Duration::from_secs(1));
        let case = format!("kill -9, {} rounds", self.effort.kills);
        for (metric, value) in [
            ("p50", shown.percentile_us(50)),
            ("p90", shown.percentile_us(90)),
            ("max", shown.max_us()),
        ] {
            self.report.add(case.as_str(), metric, (value / 1e3, "ms"), &[]);
        }
        Ok(())
    }
}

/// Results of a load of writes.
struct Load {
    shown: LoadResults,
    before: Usage,
    after: Usage,
    failed: u32,
}

/// Generates writes with `clients` concurrent clients.
async fn put_load(group: &Group, clients: usize, duration: Duration) -> Result<Load> {
    let before = group.usage().await?;
    let client = group.client.clone();
    let counter = Counter::default();
    let failed = Counter::default();
    let puts = counter.clone();
    let failures = failed.clone();
    let shown = load::run(clients, duration, move || {
        let client = client.clone();
        let command = put(counter.next());
        let failed = failed.clone();
        async move {
            // On a busy machine the leader may change; the result includes the cost of that.
            if client.propose(command).await.is_err() {
                failed.next();
            }
            Ok(())
        }
    })
    .await?;
    let puts = puts.next();
    let failures = failures.next();
    anyhow::ensure!(failures * 20 <= puts, "{failures} of {puts} puts failed");
    Ok(Load {
        shown,
        before,
        after: group.usage().await?,
        failed: u32::try_from(failures).unwrap_or(u32::MAX),
    })
}

/// Time until the first of many concurrent writes is acknowledged.
async fn next_write(client: &Client<KvStore>, round: u32) -> Result<Duration> {
    let tasks = TaskGroup::current();
    let begin = Instant::now();
    let (done, mut first) = tokio::sync::mpsc::channel(1);
    let mut tries = 0_u32;
    loop {
        let client = client.clone();
        let done = done.clone();
        let command = KvCommand::put(format!("fail-over-{round}-{tries}"), "there");
        tasks.spawn(async move {
            let options = ProposeOptions::within(FAIL_OVER_LIMIT);
            if client.propose_with(command, options).await.is_ok() {
                let _ = done.try_send(begin.elapsed());
            }
        });
        tries += 1;
        tokio::select! {
            biased;
            Some(time) = first.recv() => {
                tasks.abort();
                return Ok(time);
            }
            () = sleep(PROBE_INTERVAL) => {}
        }
        anyhow::ensure!(
            begin.elapsed() < FAIL_OVER_LIMIT,
            "no write was acknowledged after a kill"
        );
    }
}
