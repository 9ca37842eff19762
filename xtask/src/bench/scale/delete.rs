//! Row about the memory and disk that come back after a large delete.

use std::{fs, io, path::Path};

use anyhow::{Result, bail, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_cluster::{Client, KeyRange, Kv, KvOp, KvOpResult, KvTxn};
use tokio::time::sleep;

use super::{
    connection::VALUE,
    nodes::{FOUNDERS, Nodes},
    trial::{Trial, largest_mib},
};

/// Number of keys of a transaction.
const BATCH: u32 = 125;

/// Number of transactions in flight.
const WRITERS: usize = 8;

const PREFIX: &str = "deleted/";

/// Writes keys, deletes them all, and measures the largest node before, in between and afterwards.
pub(super) async fn delete(trial: &mut Trial<'_>) -> Result<()> {
    let nodes = Nodes::start(&trial.setup.binary, FOUNDERS).await?;
    let client = Client::connect(nodes.client_config(0)?).await?;
    let (kv, size) = (&client.kv(), trial.size);
    add_use(trial, &nodes, ["memory, empty", "disk, empty"])?;
    let batches = stream::iter(0..size.div_ceil(BATCH)).map(|batch| {
        let keys = (batch * BATCH..size).take(BATCH as usize);
        let puts = keys.map(|number| KvOp::put(format!("{PREFIX}{number}"), VALUE));
        kv.txn(puts.fold(KvTxn::new(), KvTxn::then))
    });
    let written = batches.buffer_unordered(WRITERS).map_ok(drop);
    written.try_collect::<()>().await?;
    add_use(trial, &nodes, ["memory, full", "disk, full"])?;
    let deleted = delete_all(kv).await?;
    ensure!(deleted == size, "{deleted} of {size} keys were deleted");
    sleep(trial.setup.reclaim).await;
    add_use(trial, &nodes, ["memory, after", "disk, after"])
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
