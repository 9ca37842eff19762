//! `cargo xtask bench shards`: calls to the owner of a key, beside calls to a node that the caller names.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig,
    identity::Roles,
    shards::OwnerMethod,
    transport::{CallCtx, methods},
};

use super::{
    load::{self, median},
    report::{CommonArgs, Report},
};

const NODES: u64 = 3;
const SET: &str = "bench";
const SHARDS: u32 = 30;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Duration of one load. The loads are short and alternate, so that a change of the machine's speed affects both alike.
const LOAD_TIME: Duration = Duration::from_millis(200);

methods! {
    ToOwner = 0x8000, "bench.to-owner", Client, 16 => 16, u64 => u64, Roles::ANY;
    Direct = 0x8001, "bench.direct", Client, 16 => 16, u64 => u64, Roles::ANY;
}

impl OwnerMethod for ToOwner {
    fn key(request: &u64) -> impl AsRef<[u8]> {
        request.to_be_bytes()
    }
}

/// Runs all measurements and reports them.
pub(super) async fn main(args: &CommonArgs) -> Result<()> {
    let rounds = if args.quick { 1 } else { 25 };
    println!("shards: {NODES} nodes and a client in one process, {SHARDS} shards, QUIC with mutual TLS");
    println!(
        "conditions: {}; {rounds} rounds",
        xtask_support::usage::conditions()
    );
    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), NODES)? {
        let node = Cluster::start(config).await?;
        node.router().register::<Direct, _, _>(async |_, key| Ok(key));
        let shards = node.shards(SET, SHARDS, async |_| Ok(()))?;
        shards.serve(ToOwner, async |_, key| Ok(key))?;
        nodes.push(node);
    }
    for node in &nodes {
        node.wait_ready(TIMEOUT).await?;
    }
    let client = Client::connect(ClientConfig::dev(dir.path())?).await?;
    // The shards spread over the nodes meanwhile.
    rate(&client, 16, 10 * LOAD_TIME, to_owner).await?;

    let mut report = Report::new("shards");
    for in_flight in [1, 16, 256] {
        let mut owned = Vec::new();
        let mut named = Vec::new();
        for _ in 0..rounds {
            owned.push(rate(&client, in_flight, LOAD_TIME, to_owner).await?);
            named.push(rate(&client, in_flight, LOAD_TIME, direct).await?);
        }
        report.add(
            format!("call to the owner, {in_flight} in flight"),
            "rate",
            (median(owned), "calls/s"),
            &[("direct call", median(named))],
        );
    }
    client.shutdown().await;
    for node in nodes {
        node.shutdown().await;
    }
    report.write(args)
}

async fn to_owner(client: Client, key: u64) -> Result<()> {
    let ctx = CallCtx::timeout(TIMEOUT);
    client.call_owner::<ToOwner>(SET, &key, ctx).await?;
    Ok(())
}

async fn direct(client: Client, key: u64) -> Result<()> {
    let ctx = CallCtx::timeout(TIMEOUT);
    client.call::<Direct>(1 + key % NODES, &key, ctx).await?;
    Ok(())
}

/// Calls per second, each with a new key.
async fn rate<F: Future<Output = Result<()>> + Send + 'static>(
    client: &Client,
    in_flight: usize,
    duration: Duration,
    call: fn(Client, u64) -> F,
) -> Result<f64> {
    let client = client.clone();
    let next_key = Arc::new(AtomicU64::new(0));
    let request = move || call(client.clone(), next_key.fetch_add(1, Ordering::Relaxed));
    Ok(load::run(in_flight, duration, request).await?.per_second())
}
