//! Workers that share four shards. The second one takes over two, and all four when the first one leaves.
//!
//! `cargo run --example workers`
#![allow(clippy::print_stdout, reason = "an example shows what happens")]

use std::{error::Error, time::Duration};

use rivven_cluster::{Client, ClientConfig, Cluster, ClusterConfig};
use rivven_group::{Claim, GroupError, Groups, Subscription};
use tokio::{task::JoinSet, time::timeout};

/// Time between two invoices.
const PAUSE: Duration = Duration::from_millis(50);

/// Sends the invoices of one shard, from where its last owner has stopped.
async fn bill(worker: &str, claim: Claim) -> Result<(), GroupError> {
    let shard = claim.partition().number;
    let mut next = claim.offset().await?.unwrap_or_default().position;
    println!(
        "{worker} takes shard {shard} at invoice {next}, with the token {}",
        claim.token()
    );
    loop {
        next += 1;
        claim.commit(next).await?;
        if timeout(PAUSE, claim.revoked()).await.is_ok() {
            println!("{worker} gives up shard {shard} at invoice {next}");
            return Ok(());
        }
    }
}

#[tokio::main]
pub(crate) async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster(dir.path(), 3)? {
        let node = Cluster::start(config).await?;
        rivven_group::serve(&node)?;
        nodes.push(node);
    }
    for node in &nodes {
        node.wait_ready(Duration::from_secs(30)).await?;
    }

    let client = Client::connect(ClientConfig::dev(dir.path())?).await?;
    let group = Groups::from(&client).group("billing")?;
    let mut tasks = JoinSet::new();
    let mut ann = group.join(Subscription::shards(4)).await?;
    for _ in 0..4 {
        tasks.spawn(bill("ann", ann.next().await?));
    }
    let mut bob = group.join(Subscription::shards(4)).await?;
    for _ in 0..2 {
        tasks.spawn(bill("bob", bob.next().await?));
    }
    ann.leave().await?;
    for _ in 0..2 {
        tasks.spawn(bill("bob", bob.next().await?));
    }
    bob.leave().await?;

    for (shard, offset) in group.offsets().await? {
        println!("shard {} is at invoice {}", shard.number, offset.position);
    }
    client.shutdown().await;
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
