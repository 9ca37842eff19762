//! Large records that fill the network: their writers must wait, and no replica may leave the in-sync set.

use std::{process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{nodes::Nodes, setup::Setup};
use crate::bench::report::Report;

const PARTITIONS: u32 = 3;
const WRITERS: usize = 36;
const LARGE_RECORD: Bytes = Bytes::from_static(&[7; 100_000]);

/// Rate of loopback, which carries every record three times.
const MBIT: u32 = 40;

/// Limit of the rate of loopback, until it is dropped.
struct Throttle;

impl Throttle {
    fn start() -> Result<Self> {
        tc(&format!(
            "add dev lo root tbf rate {MBIT}mbit burst 70k latency 50ms"
        ))
        .map(|()| Self)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        // The namespace ends with this process.
        let _ = tc("del dev lo root");
    }
}

fn tc(words: &str) -> Result<()> {
    let status = Command::new("tc").arg("qdisc").args(words.split(' ')).status();
    ensure!(
        status.context("cannot run tc")?.success(),
        "`tc qdisc {words}` has failed"
    );
    Ok(())
}

pub(super) async fn measure(setup: &Setup, report: &mut Report) -> Result<()> {
    if !setup.is_isolated {
        println!("full link: skipped, because it needs a network namespace");
        return Ok(());
    }
    let mut nodes = Nodes::start_with(setup, &["--lan"]).await?;
    nodes.create(PARTITIONS).await?;
    let logs = try_join_all(
        (0..PARTITIONS)
            .cycle()
            .take(WRITERS)
            .map(|number| nodes.partition(number)),
    )
    .await?;
    let _throttle = Throttle::start()?;
    let began = Instant::now();
    let until = began + setup.sizes.idle;
    let writers = try_join_all(logs.iter().map(async |log| {
        let mut bytes = 0;
        while Instant::now() < until {
            log.append(LARGE_RECORD).await?;
            bytes += LARGE_RECORD.len();
        }
        anyhow::Ok(bytes)
    }));
    let checks = async {
        while Instant::now() < until {
            nodes.check_whole().await?;
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    let (bytes, ()) = tokio::try_join!(writers, checks)?;
    let rate = bytes.iter().sum::<usize>() as f64 / began.elapsed().as_secs_f64() / 1e6;
    let case = format!("{WRITERS} writers of 100 kB, {MBIT} Mbit/s");
    report.add(
        case,
        "rate",
        (rate, "MB/s"),
        &[("link", f64::from(MBIT) / 8.0 / 3.0)],
    );
    Ok(())
}
