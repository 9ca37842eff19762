//! First program of the README: three nodes, a leader, a key.
#![allow(clippy::print_stdout, reason = "an example shows what happens")]
#![allow(clippy::indexing_slicing, reason = "there are three nodes")]
use rivven_cluster::{Cluster, ClusterConfig, Consistency};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster("target/hello", 3)? {
        nodes.push(Cluster::start(config).await?);
    }
    for node in &nodes {
        node.wait_ready(std::time::Duration::from_secs(60)).await?;
    }
    let leader = nodes[0].status().controller.ok_or("no leader")?;
    println!("node {leader} leads");

    // Any node takes a write, and answers once a majority has it on disk.
    nodes[0].kv().put("greeting", "hello").await?;
    let entry = nodes[2].kv().get("greeting", Consistency::Linearizable).await?;
    println!("node 3 reads {:?}", entry.ok_or("no such key")?.value);
    Ok(())
}
