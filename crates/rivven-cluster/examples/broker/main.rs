//! A replicated log. A record is acknowledged once every in-sync replica has it, so it survives the death of its
//! leader.
//!
//! Starts three nodes in this process, and kills one. `cargo run --example broker`
#![allow(
    missing_docs,
    missing_debug_implementations,
    unreachable_pub,
    clippy::print_stdout,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "an example is short, and shows what happens"
)]

pub mod broker;
mod storage;

use std::time::Duration;

use broker::{Append, Broker};
use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig, Outcome, TopicSpec, disk, transport::CallCtx,
};

type Error = Box<dyn std::error::Error>;

/// Appends a record through the leader, whichever node that is. After a failure the record may be there twice.
async fn append(client: &Client, record: &str) -> Result<usize, Error> {
    let request = ((client.topic_id("log").await?, 0), record.to_owned());
    let ctx = CallCtx::timeout(Duration::from_secs(30));
    loop {
        match client.call_leader::<Append>("log", 0, &request, ctx).await {
            Err(error) if error.outcome() == Outcome::Unknown && !ctx.remaining().is_zero() => {}
            result => return Ok(result?),
        }
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Error> {
    let dir = tempfile::tempdir()?;
    let mut nodes: Vec<(Cluster, Broker)> = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
        let logs = dir.path().join(format!("logs-{}", config.node_id));
        disk::create_dir(&logs)?;
        let broker = Broker::new(logs);
        nodes.push((Cluster::start_with(config, broker.clone()).await?, broker));
    }
    for (cluster, _) in &nodes {
        cluster.wait_ready(Duration::from_secs(30)).await?;
    }
    let topic = TopicSpec::new(1)
        .replication_factor(3)
        .setting("min-in-sync-replicas", "2");
    let topic = nodes[0].0.partitions().ensure_topic("log", topic).await?;
    let client = Client::connect(ClientConfig::dev(dir.path())?).await?;
    for number in 1..=100 {
        append(&client, &format!("record {number}")).await?;
    }
    let leader = client.leader_of("log", 0).await?.node;
    println!("100 records acknowledged; killing node {leader}, which leads");
    let dead = nodes
        .iter()
        .position(|(node, _)| node.node_id() == leader)
        .unwrap_or(0);
    nodes.remove(dead).0.kill().await;
    let offset = append(&client, "record 101").await?;
    let next = client.leader_of("log", 0).await?.node;
    println!("node {next} acknowledged the next record at offset {offset}");
    let (_, broker) = nodes
        .iter()
        .find(|(node, _)| node.node_id() == next)
        .ok_or("no leader")?;
    let records = broker.logs.lock((topic, 0)).await?.records.clone();
    let expected = (1..=101).map(|number| format!("record {number}"));
    let missing: Vec<_> = expected.filter(|record| !records.contains(record)).collect();
    assert!(missing.is_empty(), "lost: {missing:?}");
    client.shutdown().await;
    for (node, _) in nodes {
        node.shutdown().await;
    }
    Ok(())
}
