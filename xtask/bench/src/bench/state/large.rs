//! A large ledger on one node: memory, restarts, and the refill of a second node while commands go on.

use std::{
    fs::File,
    io::{self, BufReader, Read as _},
    net::{TcpListener, TcpStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures_util::future::try_join_all;
use rivven_node::harness::Harness;
use rivven_state::{Replicated, prelude::*};
use tokio::time::{Instant, sleep};
use xtask_scenarios::cluster_test::state_releases::MINT;
use xtask_support::usage;

use super::cluster::{LIMIT, launch, start};
use crate::bench::{
    accounts::{Ledger, Transfer, transfer},
    load::LoadResults,
    report::Report,
};

/// Size in bytes of the memo of a transfer, and the number of callers that fill the ledger.
const MEMO_BYTES: u32 = 62_500;
const FILLERS: u32 = 16;

/// Pause between two commands during the refill.
const WRITE_PAUSE: Duration = Duration::from_millis(5);

pub(super) async fn run(report: &mut Report, megabytes: u32) -> Result<()> {
    let (mut harness, client) = start(1).await?;
    let ledger = client.state::<Ledger>("ledger")?.with_timeout(LIMIT);
    let case = format!("ledger of {megabytes} MB");
    fill(&ledger, megabytes / 10).await?;
    let small = peak_memory(&harness, 1)?;
    fill(&ledger, megabytes - megabytes / 10).await?;
    report.add(
        &case,
        "peak memory",
        (peak_memory(&harness, 1)?, "MB"),
        &[("a tenth of it", small)],
    );
    for (metric, is_killed) in [("restart", false), ("after a kill", true)] {
        let node = harness.node_mut(1)?;
        match is_killed {
            true => drop(node.kill()?),
            false => drop(node.terminate(LIMIT).await?),
        }
        let began = Instant::now();
        node.start()?;
        harness.wait_ready(&[1], LIMIT).await?;
        report.add(&case, metric, (began.elapsed().as_secs_f64(), "s"), &[]);
        ledger.propose(transfer(MINT, "ann", 1)).await?;
    }
    let file = harness
        .node(1)?
        .spec()
        .data_dir
        .join("states/ledger/data-1/ledger.redb");
    let copy = plain_copy(&file, &harness.dir().join("copy"), megabytes)?;
    let (took, writes) = refill(&mut harness, &ledger).await?;
    let rate = |time: Duration| f64::from(megabytes) / time.as_secs_f64();
    report.add(
        &case,
        "refill",
        (rate(took), "MB/s"),
        &[("a copy over TCP", rate(copy))],
    );
    report.add(
        "refilled node",
        "peak memory",
        (peak_memory(&harness, 2)?, "MB"),
        &[],
    );
    report.add(
        "commands during the refill",
        "p99",
        (writes.percentile_us(99) / 1e3, "ms"),
        &[],
    );
    client.shutdown().await;
    harness.stop_all().await
}

pub(super) async fn fill(ledger: &Replicated<Ledger>, megabytes: u32) -> Result<()> {
    let transfers = u64::from(megabytes) * 1_000_000 / u64::from(MEMO_BYTES * FILLERS);
    let filler = || async {
        for _ in 0..transfers {
            let memo = "x".repeat(MEMO_BYTES as usize);
            ledger
                .propose(Transfer {
                    memo,
                    ..transfer(MINT, "ann", 1)
                })
                .await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..FILLERS).map(|_| filler())).await.map(drop)
}

/// Adds an empty node. Returns the time until it is ready, and the latencies of the commands meanwhile.
async fn refill(harness: &mut Harness, ledger: &Replicated<Ledger>) -> Result<(Duration, LoadResults)> {
    harness.add(2)?;
    let began = Instant::now();
    let mut times = Vec::new();
    launch(harness, 2)?;
    let write = async {
        loop {
            let sent = Instant::now();
            if let Err(error) = ledger.propose(transfer(MINT, "ann", 1)).await {
                return anyhow!(error);
            }
            times.push(sent.elapsed());
            sleep(WRITE_PAUSE).await;
        }
    };
    tokio::select! {
        ready = harness.wait_ready(&[2], LIMIT) => ready?,
        error = write => return Err(error),
    }
    let took = began.elapsed();
    Ok((took, LoadResults::new(times, took)))
}

/// Time to send the first `megabytes` of `from` through a socket into the synced file `to`, which is then removed.
fn plain_copy(from: &Path, to: &Path, megabytes: u32) -> Result<Duration> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let bytes = u64::from(megabytes) * 1_000_000;
    let address = listener.local_addr()?;
    let began = Instant::now();
    let copied = std::thread::scope(|scope| {
        scope.spawn(|| {
            io::copy(
                &mut File::open(from)?.take(bytes),
                &mut TcpStream::connect(address)?,
            )
        });
        let mut file = File::create(to)?;
        let copied = io::copy(
            &mut BufReader::with_capacity(1 << 20, listener.accept()?.0),
            &mut file,
        )?;
        file.sync_all().map(|()| copied)
    })?;
    let took = began.elapsed();
    std::fs::remove_file(to)?;
    ensure!(copied == bytes, "the copy has {copied} of {bytes} bytes");
    Ok(took)
}

/// Highest resident memory of a node so far, in MB.
fn peak_memory(harness: &Harness, node: u64) -> Result<f64> {
    let pid = harness.node(node)?.pid().context("the node does not run")?;
    Ok(usage::status_of(&pid.to_string(), "VmHWM:").map_or(f64::NAN, |kib| kib as f64 * 1.024e-3))
}
