//! Row about the time until a mirror has a change.

use std::time::Duration;

use anyhow::{Result, ensure};
use rivven_cluster::{
    Client, KvWatch, Mirror,
    keys::{KeyRange, KvUpdate, WatchFrom},
};
use tokio::time::{Instant, timeout};

use super::{
    cluster::{LIMIT, sum_of},
    node::Counter,
    turns::Turns,
};
use crate::bench::{load::LoadResults, report::Report};

/// Prefixes of the mirror and of the plain watch, and the number of keys that each has.
const MIRRORED: &str = "mirrored/";
const WATCHED: &str = "watched/";
const KEYS: u64 = 10_000;

/// Number of puts to each prefix for one round.
const PUTS_PER_ROUND: u64 = 200;

/// Measures the time from the start of a put until a mirror has it, and in turn until a plain watch delivers another.
pub(super) async fn delay(report: &mut Report, client: &Client, turns: Turns) -> Result<()> {
    for prefix in [MIRRORED, WATCHED] {
        sum_of(0..KEYS, async |number| {
            put(client, prefix, number).await.map(|()| 1)
        })
        .await?;
    }
    let mut mirror = client.mirror::<Counter>(MIRRORED).await?;
    let mirrored = mirror.current().len();
    ensure!(
        mirrored as u64 == KEYS,
        "the mirror has {mirrored} of {KEYS} keys"
    );
    let mut watch = client.kv().watch(KeyRange::prefix(WATCHED), WatchFrom::Current)?;
    while !matches!(watch.next().await?, KvUpdate::Snapshot { last: true, .. }) {}

    let began = Instant::now();
    let mut of_mirror = Vec::new();
    let mut of_watch = Vec::new();
    for number in KEYS..KEYS + PUTS_PER_ROUND * u64::from(turns.rounds) {
        of_mirror.push(
            Box::pin(time_until(
                put(client, MIRRORED, number),
                await_mirror(&mut mirror, number),
            ))
            .await?,
        );
        of_watch.push(
            Box::pin(time_until(
                put(client, WATCHED, number),
                await_watch(&mut watch, number),
            ))
            .await?,
        );
    }
    let [of_mirror, of_watch] = [of_mirror, of_watch].map(|times| LoadResults::new(times, began.elapsed()));
    for (metric, percent) in [("p50", 50), ("p99", 99)] {
        report.add(
            "from a put to a mirror of 10,000 keys",
            metric,
            (of_mirror.percentile_us(percent), "µs"),
            &[("watch", of_watch.percentile_us(percent))],
        );
    }
    Ok(())
}

/// Runs both futures, and returns the time that `arrival` has taken.
async fn time_until(
    put: impl Future<Output = Result<()>>,
    arrival: impl Future<Output = Result<()>>,
) -> Result<Duration> {
    let began = Instant::now();
    let timed = async {
        timeout(LIMIT, arrival).await??;
        Ok(began.elapsed())
    };
    Ok(tokio::try_join!(put, timed)?.1)
}

fn name(prefix: &str, number: u64) -> String {
    format!("{prefix}{}", number % KEYS)
}

async fn put(client: &Client, prefix: &str, number: u64) -> Result<()> {
    let value = serde_json::to_vec(&Counter { count: number })?;
    client
        .kv()
        .with_timeout(LIMIT)
        .put(name(prefix, number), value)
        .await?;
    Ok(())
}

async fn await_mirror(mirror: &mut Mirror<Counter>, number: u64) -> Result<()> {
    let key = name(MIRRORED, number);
    loop {
        let view = mirror.next().await?;
        if view.get(&key)?.is_some_and(|counter| counter.count == number) {
            return Ok(());
        }
    }
}

async fn await_watch(watch: &mut KvWatch, number: u64) -> Result<()> {
    let key = name(WATCHED, number);
    let update = watch.next().await?;
    let is_expected =
        matches!(&update, KvUpdate::Changes { events } if events.iter().any(|event| event.key == key));
    ensure!(
        is_expected,
        "in place of {key}, the watch has delivered {update:?}"
    );
    Ok(())
}
