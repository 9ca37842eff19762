//! A job that runs on exactly one of three nodes, and moves when that node dies.
//!
//! `cargo run --example singleton`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{error::Error, time::Duration};

use rivven_cluster::Cluster;
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};

/// Time between two invoices.
const PAUSE: Duration = Duration::from_millis(10);

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let mut nodes = Vec::from(Cluster::dev::<3>().await?);
    let (begun, mut runs) = mpsc::unbounded_channel();
    for node in &nodes {
        let id = node.node_id();
        let begun = begun.clone();
        node.singleton("billing", async move |run| {
            let token = run.token();
            println!("node {id} sends the invoices, with the fencing token {token}");
            begun.send(id)?;
            // One invoice after the other, each with the token, until the job has to end.
            while timeout(PAUSE, run.cancelled()).await.is_err() {
                run.check()?;
            }
            println!("node {id} stops");
            Ok(())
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
