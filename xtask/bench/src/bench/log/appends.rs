//! Rate and latency of appends to one partition, over one connection.
//!
//! Rounds of the three systems alternate, each on new processes and files. Results are medians over the rounds.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;

use super::{
    files,
    jetstream::{self, JetStream, Mode},
    nodes::Nodes,
    setup::{RECORD, Setup},
};
use crate::bench::{
    cost::Cost,
    load::{self, LoadResults, median},
    report::Report,
};

/// Concurrent calls, which are spread over the producers.
#[derive(Clone, Copy)]
struct Load {
    producers: u32,
    calls: usize,
    /// Number of records in each call.
    records: usize,
}

const LONE: Load = Load::new(1, 1, 1);

const LOADS: [Load; 6] = [
    LONE,
    Load::new(1, 64, 1),
    Load::new(1, 1_024, 1),
    Load::new(4, 4_096, 1),
    Load::new(1, 1, 1_024),
    Load::new(4, 4, 1_024),
];

impl Load {
    const fn new(producers: u32, calls: usize, records: usize) -> Self {
        Self {
            producers,
            calls,
            records,
        }
    }

    const fn in_flight(self) -> usize {
        self.calls * self.records
    }

    fn name(self) -> String {
        let call = if self.records == 1 { "append" } else { "append_all" };
        let plural = if self.producers == 1 { "" } else { "s" };
        format!(
            "{call}, {} in flight, {} producer{plural}",
            self.in_flight(),
            self.producers
        )
    }
}

/// Results of one load in one round.
#[derive(Clone, Copy)]
struct Sample {
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
    /// CPU time per record of the servers, and of the client.
    cpu_us: f64,
    client_cpu_us: f64,
}

/// Results of all rounds, by system and by the name of the load or the number of records in flight.
#[derive(Default)]
struct Samples(Vec<(&'static str, String, Sample)>);

impl Samples {
    /// Measures a load on the processes `pids`, each of whose requests has `records`.
    async fn take(
        &mut self,
        (system, case): (&'static str, impl ToString),
        (pids, records): (&[u32], usize),
        load: impl Future<Output = Result<LoadResults>>,
    ) -> Result<()> {
        let (results, cost) = Cost::of(pids, false, load).await?;
        let count = results.requests() * records as f64;
        let sample = Sample {
            per_second: results.per_second() * records as f64,
            p50_us: results.percentile_us(50),
            p99_us: results.percentile_us(99),
            cpu_us: cost.cpu_us / count,
            client_cpu_us: cost.client_cpu_us / count,
        };
        self.0.push((system, case.to_string(), sample));
        Ok(())
    }

    fn rounds(&self, system: &str, case: impl ToString) -> impl Iterator<Item = &Sample> {
        let case = case.to_string();
        let same = self
            .0
            .iter()
            .filter(move |(of, name, _)| *of == system && *name == case);
        same.map(|(_, _, sample)| sample)
    }

    fn median(&self, system: &str, case: impl ToString, value: fn(&Sample) -> f64) -> f64 {
        median(self.rounds(system, case).map(value))
    }

    fn worst_rate(&self, system: &str, case: impl ToString) -> f64 {
        let rates = self.rounds(system, case).map(|sample| sample.per_second);
        rates.fold(f64::NAN, f64::min)
    }
}

const OURS: &str = "nodes";
const PUT: &str = "kv put";
const JETSTREAM: &str = "JetStream";
const SYNCED: &str = "JetStream, synced";
const WITH_TLS: &str = "JetStream with TLS";
const FILES: &str = "files";

/// Numbers of records in flight for the references: those of the loads, and one between, where JetStream may be best.
const WINDOWS: [usize; 5] = [1, 64, 256, 1_024, 4_096];

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    let mut samples = Samples::default();
    for _ in 0..setup.sizes.rounds {
        Box::pin(nodes(setup, &mut samples)).await?;
        Box::pin(references(setup, &mut samples)).await?;
    }
    let rates = WINDOWS.map(|window| samples.median(JETSTREAM, window, |of| of.per_second));
    let best = rates.into_iter().fold(f64::NAN, f64::max);
    for load in LOADS {
        let mut add = |metric, unit, value: fn(&Sample) -> f64, systems: &[&'static str], further| {
            let theirs = |system: &&'static str| (*system, samples.median(system, load.in_flight(), value));
            let beside: Vec<_> = systems.iter().map(theirs).chain(further).collect();
            report.add(
                load.name(),
                metric,
                (samples.median(OURS, load.name(), value), unit),
                &beside,
            );
        };
        let best = (load.in_flight() > 1).then_some(("JetStream at its best", best));
        add(
            "rate",
            "1/s",
            |of| of.per_second,
            &[JETSTREAM, WITH_TLS, SYNCED, FILES],
            best,
        );
        add("p50", "us", |of| of.p50_us, &[JETSTREAM, FILES, PUT], None);
        add("p99", "us", |of| of.p99_us, &[JETSTREAM, FILES, PUT], None);
        add("cpu", "us each", |of| of.cpu_us, &[JETSTREAM, PUT], None);
        add("client cpu", "us each", |of| of.client_cpu_us, &[JETSTREAM], None);
        let worst = samples.worst_rate(OURS, load.name());
        let beside =
            [JETSTREAM, WITH_TLS].map(|system| (system, samples.worst_rate(system, load.in_flight())));
        report.add(load.name(), "worst rate", (worst, "1/s"), &beside);
    }
    Ok(())
}

async fn nodes(setup: &Setup, samples: &mut Samples) -> Result<()> {
    let mut nodes = Nodes::start(setup).await?;
    nodes.create(1).await?;
    let pids = nodes.pids();
    let kv = nodes.client.kv();
    let put = load::run(1, setup.sizes.load, move || {
        let kv = kv.clone();
        async move { Ok(kv.put("key", RECORD).await.map(drop)?) }
    });
    samples.take((PUT, LONE.in_flight()), (&pids, 1), put).await?;
    for load in LOADS {
        let producers = try_join_all((0..load.producers).map(|_| nodes.partition(0))).await?;
        let producers = Arc::new(producers);
        let turn = Arc::new(AtomicUsize::new(0));
        let appends = load::run(load.calls, setup.sizes.load, move || {
            let producers = Arc::clone(&producers);
            let turn = turn.fetch_add(1, Ordering::Relaxed);
            async move {
                let producer = producers.get(turn % producers.len()).context("no producer")?;
                match load.records {
                    1 => producer.append(RECORD).await?,
                    records => producer.append_all(vec![RECORD; records]).await?,
                };
                Ok(())
            }
        });
        samples
            .take((OURS, load.name()), (&pids, load.records), appends)
            .await?;
        nodes.wait_whole().await?;
    }
    Ok(())
}

async fn references(setup: &Setup, samples: &mut Samples) -> Result<()> {
    for (system, mode) in [
        (JETSTREAM, Mode::Default),
        (SYNCED, Mode::Synced),
        (WITH_TLS, Mode::Tls),
    ] {
        let Some(program) = &setup.nats else { break };
        if system == SYNCED && !jetstream::version(program)?.1 {
            continue;
        }
        let servers = JetStream::start(program, &setup.dir, mode).await?;
        for window in WINDOWS {
            let load = servers.connect().await?.load(window, setup.sizes.load);
            samples.take((system, window), (&servers.pids(), 1), load).await?;
        }
    }
    for window in WINDOWS {
        let load = files::load(&setup.dir, window, setup.sizes.load);
        samples.take((FILES, window), (&[], window), load).await?;
    }
    Ok(())
}
