//! A job that runs on exactly one of three nodes, and moves when that node dies.
//!
//! `cargo run --example singleton`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{error::Error, time::Duration};

use rivven_cluster::{Cluster, ClusterConfig};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

/// Time between two invoices.
const PAUSE: Duration = Duration::from_millis(10);

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
        nodes.push(Cluster::start(config).await?);
    }
    let (begun, mut runs) = mpsc::unbounded_channel();
    for node in &nodes {
        node.wait_ready(Duration::from_secs(30)).await?;
        let id = node.node_id();
        let begun = begun.clone();
        node.singleton("billing", move |run| {
            let begun = begun.clone();
            async move {
                println!(
                    "node {id} sends the invoices, with the fencing token {}",
                    run.token()
                );
                let _ = begun.send(id);
                // One invoice after the other, each with the token, until the job has to end.
                while run.check().is_ok() && timeout(PAUSE, run.cancelled()).await.is_err() {}
                println!("node {id} stops");
            }
        })?;
    }

    let first = runs.recv().await.ok_or("no run")?;
    println!("node {first} dies");
    let died = Instant::now();
    let dead = nodes.iter().position(|node| node.node_id() == first);
    nodes.remove(dead.ok_or("an unknown node")?).kill().await;
    runs.recv().await.ok_or("no run")?;
    println!("the job was away for {} ms", died.elapsed().as_millis());
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
