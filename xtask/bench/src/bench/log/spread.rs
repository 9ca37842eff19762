//! Rate of appends that are spread evenly over many partitions, beside the same load on one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use anyhow::{Context as _, Result};

use super::{
    nodes::Nodes,
    setup::{RECORD, Setup},
};
use crate::bench::{
    cost::Cost,
    load::{self, median},
    report::Report,
};

/// Number of appends in flight.
const IN_FLIGHT: usize = 4_096;

/// Multiple of the usual time of a load, so that the journal fills and is flushed several times.
const LOAD_FACTOR: u32 = 5;

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    let counts = [1, setup.sizes.partitions / 100, setup.sizes.partitions / 10].map(|count| count.max(1));
    let mut samples = counts.map(|_| Vec::<[f64; 4]>::new());
    for _ in 0..setup.sizes.rounds {
        for (count, samples) in counts.into_iter().zip(&mut samples) {
            samples.push(Box::pin(sample(setup, count, LOAD_FACTOR * setup.sizes.load)).await?);
        }
    }
    let case = |count| format!("append, {IN_FLIGHT} in flight, {count} partitions");
    let metrics = [
        ("rate", "1/s"),
        ("rate, new topic", "1/s"),
        ("cpu", "us each"),
        ("memory, own", "MiB"),
    ];
    for (index, (metric, unit)) in metrics.into_iter().enumerate() {
        let [one, many @ ..] = samples
            .each_ref()
            .map(|of| median(of.iter().flat_map(|sample| sample.get(index)).copied()));
        for (count, value) in counts.into_iter().skip(1).zip(many) {
            report.add(case(count), metric, (value, unit), &[("one partition", one)]);
        }
    }
    let [one, many @ ..] = samples.map(|of| of.iter().map(|[rate, ..]| *rate).fold(f64::NAN, f64::min));
    for (count, worst) in counts.into_iter().skip(1).zip(many) {
        report.add(
            case(count),
            "worst rate",
            (worst, "1/s"),
            &[("one partition", one)],
        );
    }
    Ok(())
}

async fn sample(setup: &Setup, partitions: u32, duration: Duration) -> Result<[f64; 4]> {
    let mut nodes = Nodes::start(setup).await?;
    nodes.create(partitions).await?;
    let logs = Arc::new(nodes.partitions().await?);
    let turn = Arc::new(AtomicUsize::new(0));
    let append = move || {
        let logs = Arc::clone(&logs);
        let turn = turn.fetch_add(1, Ordering::Relaxed);
        async move {
            Ok(logs
                .get(turn % logs.len())
                .context("no partition")?
                .append(RECORD)
                .await
                .map(drop)?)
        }
    };
    // Replicas create their files at their first flush.
    let new = load::run(IN_FLIGHT, duration, append.clone()).await?;
    let (results, cost) = Cost::of(&nodes.pids(), false, load::run(IN_FLIGHT, duration, append)).await?;
    Ok([
        results.per_second(),
        new.per_second(),
        cost.cpu_us / results.requests(),
        nodes.memory_mib(),
    ])
}
