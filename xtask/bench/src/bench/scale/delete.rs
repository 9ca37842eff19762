//! Row about the memory and disk that come back after a large delete.

use std::{fs, io, path::Path, time::Duration};

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{
    Client, Kv, KvTxn,
    keys::{KeyRange, KvOp, KvOpResult},
};
use tokio::time::{Instant, sleep};

use super::{
    connection::VALUE,
    nodes::{FOUNDERS, Nodes},
    trial::{Trial, largest_mib},
};

/// Number of keys of a transaction.
const BATCH: u32 = 125;

/// Number of transactions in flight.
const WRITERS: usize = 8;

/// Pause between the puts after the delete.
const PUT_PAUSE: Duration = Duration::from_millis(20);

const PREFIX: &str = "deleted/";

/// Writes keys, deletes those that do not stay, and measures the largest node before, in between and afterwards.
pub(super) async fn delete(trial: &mut Trial<'_>, stays: fn(u32) -> bool) -> Result<()> {
    let nodes = Nodes::start(&trial.setup.binary, trial.setup.carrier, FOUNDERS).await?;
    let client = Client::connect(nodes.client_config(0)?).await?;
    let kv = &client.kv();
    let size = trial.size;
    add_use(trial, &nodes, ["memory, empty", "disk, empty"])?;
    let batches = stream::iter(0..size.div_ceil(BATCH)).map(|batch| {
        let keys = (batch * BATCH..size).take(BATCH as usize);
        let prefix = |number| if stays(number) { "kept/" } else { PREFIX };
        let puts = keys.map(|number| KvOp::put(format!("{}{number}", prefix(number)), VALUE));
        kv.txn(puts.fold(KvTxn::new(), KvTxn::then))
    });
    let written = batches.buffer_unordered(WRITERS).map_ok(drop);
    written.try_collect::<()>().await?;
    add_use(trial, &nodes, ["memory, full", "disk, full"])?;
    let deleted = delete_all(kv).await?;
    let expected = (0..size).filter(|number| !stays(*number)).count();
    ensure!(
        deleted as usize == expected,
        "{deleted} of {expected} keys were deleted"
    );
    let slowest = slowest_put(kv, trial.setup.reclaim).await?;
    trial.add("slowest put meanwhile", slowest.as_secs_f64() * 1e3, "ms");
    add_use(trial, &nodes, ["memory, after", "disk, after"])
}

/// Overwrites one key for `time`.
async fn slowest_put(kv: &Kv, time: Duration) -> Result<Duration> {
    let end = Instant::now() + time;
    let mut slowest = Duration::ZERO;
    while Instant::now() < end {
        let began = Instant::now();
        kv.put("probe", VALUE).await?;
        slowest = slowest.max(began.elapsed());
        sleep(PUT_PAUSE).await;
    }
    Ok(slowest)
}

/// Returns the number of deleted keys.
async fn delete_all(kv: &Kv) -> Result<u32> {
    let mut all = 0;
    loop {
        let range = KeyRange::prefix(PREFIX);
        let done = kv.txn(KvTxn::new().then(KvOp::DeleteRange { range })).await?;
        match done.results.first() {
            Some(KvOpResult::Deleted { deleted, more: true }) => all += deleted,
            Some(KvOpResult::Deleted { deleted, more: false }) => return Ok(all + deleted),
            other => bail!("a delete was answered with {other:?}"),
        }
    }
}

fn add_use(trial: &mut Trial<'_>, nodes: &Nodes, [memory, disk]: [&'static str; 2]) -> Result<()> {
    trial.add(memory, largest_mib(&nodes.pids(), "RssAnon:"), "MiB");
    let mut largest = 0;
    for id in nodes.harness.ids() {
        largest = largest.max(bytes_in(&nodes.harness.node(id)?.spec().data_dir)?);
    }
    trial.add(disk, largest as f64 / f64::from(1 << 20), "MiB");
    Ok(())
}

/// Size of the files below `dir`, without those that the node removes meanwhile.
fn bytes_in(dir: &Path) -> io::Result<u64> {
    let sizes = fs::read_dir(dir)?.flatten().map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_in(&entry.path()),
        found => Ok(found.map_or(0, |found| found.len())),
    });
    sizes.sum()
}
