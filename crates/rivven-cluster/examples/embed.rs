//! Program of `docs/partitions.md`: nodes that lead partitions, and a program that asks who leads.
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
    for config in ClusterConfig::dev_cluster("target/embed", 3)? {
        nodes.push(Cluster::start_with(config, Store).await?);
    }
    for node in &nodes {
        node.wait_ready(Duration::from_secs(60)).await?;
        let partitions = node.partitions();
        partitions.ensure_topic("orders", TopicSpec::new(6)).await?;
    }

    // Any other program finds the leaders of the partitions, and can call them.
    let client = Client::connect(ClientConfig::dev("target/embed")?).await?;
    let mut orders = client.watch_assignments("orders").await?;
    loop {
        let current = orders.current();
        let leaders = (0..6).flat_map(|partition| current.leader(partition));
        let leaders: Vec<_> = leaders.map(|leader| leader.node).collect();
        println!("the client finds the leaders on nodes {leaders:?}");
        if (1..=3).all(|node| leaders.contains(&node)) {
            break;
        }
        // After a restart, one node leads everything until the others are in sync again.
        tokio::time::timeout(Duration::from_secs(60), orders.changed()).await?;
    }

    for node in &nodes {
        node.shutdown().await;
    }
    Ok(())
}
