//! Memory of a node: its return after a delete, and a limit of the address space.

use std::{
    fs,
    process::{Command, Stdio},
};

use anyhow::ensure;
use rivven_cluster::{Consistency, KvTxn, keys::KvOp};
use rivven_node::harness::Harness;

use crate::support::{BINARY, cluster, connect, options, ready, until};

/// Size of a value: less than a page, so that deleting every other key frees none.
const VALUE: usize = 2_000;

/// Keys of a transaction.
const BATCH: usize = 120;

/// Number of transactions, which together write 128 MiB.
const BATCHES: usize = 560;

/// Resident memory without the program's file.
fn resident_mib(pid: u32) -> u64 {
    status_mib(pid, "RssAnon:")
}

fn status_mib(pid: u32, label: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(label));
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

#[tokio::test]
async fn threads_leave_half_of_a_limited_address_space() {
    let harness = Harness::prepare(options(1)).unwrap();
    let node = harness.node(1).unwrap();
    let mut run = Command::new("prlimit");
    run.args(["--as=1073741824", BINARY, "run", "--end-with-stdin", "--config"]);
    run.arg(&node.spec().config)
        .stdin(Stdio::piped())
        .stderr(Stdio::null());
    run.env("TOKIO_WORKER_THREADS", "8")
        .env_remove("MALLOC_ARENA_MAX");
    let mut child = run.spawn().unwrap();
    ready(node).await;
    let reserved = status_mib(child.id(), "VmSize:");
    assert!(child.wait().unwrap().success());
    assert!(reserved < 512, "an empty node takes {reserved} of 1,024 MiB");
}
