//! A counter that three processes share: each adds 20 to it, and all see the sum.
//!
//! `cargo run --example counter`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{
    env,
    error::Error,
    io::{BufRead as _, BufReader, Read as _},
    process::{Command, Stdio, id},
    time::Duration,
};

use rivven_cluster::{Cluster, ClusterConfig};

/// Starts this program three times, each as a node of its own.
fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [dir, node] = &arguments[..] {
        return count(dir, node.parse()?);
    }
    let dir = tempfile::tempdir()?;
    let mut processes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
        let mut process = Command::new(env::current_exe()?);
        process.arg(dir.path()).arg(config.node_id.to_string());
        processes.push(process.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
    }
    for process in &mut processes {
        let output = process.stdout.take().ok_or("no output")?;
        let line = BufReader::new(output).lines().next();
        println!("{}", line.ok_or("a process has failed")??);
    }
    for mut process in processes {
        // Closes its input, which ends it.
        process.wait()?;
    }
    Ok(())
}

#[tokio::main]
async fn count(dir: &str, node: usize) -> Result<(), Box<dyn Error>> {
    let config = ClusterConfig::dev_cluster(dir, 3)?.swap_remove(node - 1);
    let cluster = Cluster::start(config).await?;
    cluster.wait_ready(Duration::from_secs(30)).await?;
    let counter = cluster.key::<u32>("counter");
    for _ in 0..20 {
        counter.update(|count| *count += 1).await?;
    }
    let mut watch = counter.watch();
    let mut total = 0;
    while total < 60 {
        total = watch.next().await?.unwrap_or(0);
    }
    println!("process {} on node {node} sees {total}", id());
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(())
}
