//! Embedding example of the README: nodes that lead partitions, and a program that asks who leads.
#![allow(clippy::print_stdout, reason = "an example shows what happens")]
#![allow(clippy::disallowed_methods, reason = "a program spawns its own tasks")]
use std::{error::Error, time::Duration};

use rivven_cluster::{
    Client, ClientConfig, Cluster, ClusterConfig, DataPlane, Follow, Lead, Release, Replica, TopicSpec,
};

/// Your storage. The cluster tells it which partitions to lead and which to copy.
struct Store;

impl DataPlane for Store {
    async fn lead(&self, lead: &Lead) {
        println!("node {} leads {}", lead.me().node, lead.replica());
        let lead = lead.clone();
        tokio::spawn(async move {
            // A replica that was away leads again only after its leader has copied the data and reported it.
            while let Some(late) = lead.late().await {
                let _ = lead.report(&[lead.in_sync(), late].concat()).await;
            }
        });
    }
    async fn follow(&self, _: &Follow) {}
    async fn release(&self, _: &Release) {}
    async fn close(&self, _: &Replica) {}
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Three nodes on this machine, with certificates made in code. In production, each host runs one.
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster("target/demo", 3)? {
        nodes.push(Cluster::start_with(config, Store).await?);
    }
    for node in &nodes {
        node.wait_ready(Duration::from_secs(60)).await?;
        let partitions = node.partitions();
        partitions.ensure_topic("orders", TopicSpec::new(3)).await?;
    }

    // Any other program finds the leader of a partition, and can call it.
    let client = Client::connect(ClientConfig::dev("target/demo")?).await?;
    let leader = client.leader_of("orders", 0).await?;
    println!("the client asks node {} about orders/0", leader.node);

    for node in &nodes {
        node.shutdown().await;
    }
    Ok(())
}
