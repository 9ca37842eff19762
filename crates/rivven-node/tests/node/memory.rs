//! The memory of deleted keys returns to the operating system.

use std::fs;

use anyhow::ensure;
use rivven_cluster::{Consistency, KvOp, KvTxn};

use crate::support::{cluster, connect, until};

/// Size of a value: less than a page, so that deleting every other key frees none.
const VALUE: usize = 2_000;

/// Keys of a transaction.
const BATCH: usize = 120;

/// Number of transactions, which together write 128 MiB.
const BATCHES: usize = 560;

/// Resident memory without the program's file.
fn resident_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    line.unwrap()
        .trim_end_matches("kB")
        .trim()
        .parse::<u64>()
        .unwrap()
        >> 10
}

#[tokio::test]
async fn memory_returns_after_a_delete_of_scattered_keys() {
    let harness = cluster(1).await;
    let pid = harness.node(1).unwrap().pid().unwrap();
    let client = connect(&harness, "app").await;
    let kv = client.kv();
    let write = async |op: fn(usize) -> Option<KvOp>| {
        let mut revision = 0;
        for batch in 0..BATCHES {
            let ops = (batch * BATCH..).take(BATCH).filter_map(op);
            let txn = ops.fold(KvTxn::new(), KvTxn::then);
            revision = until("a write", async || Ok(kv.txn(txn.clone()).await?.revision)).await;
        }
        revision
    };
    let empty = resident_mib(pid);
    write(|key| Some(KvOp::put(key.to_string(), vec![7; VALUE]))).await;
    let revision = write(|key| (key % 3 != 0).then(|| KvOp::delete(key.to_string()))).await;
    kv.compact(revision).await.unwrap();
    until("the return of the memory", async || {
        let added = resident_mib(pid).saturating_sub(empty);
        ensure!(added < 100, "values of 43 MiB take {added} MiB");
        Ok(())
    })
    .await;
    let entry = kv.get("3000", Consistency::Linearizable).await.unwrap();
    assert_eq!(entry.unwrap().value, vec![7; VALUE]);
}
