//! A bank on three nodes: `cargo run -p rivven-state --example bank`.
#![allow(clippy::print_stdout, clippy::indexing_slicing, reason = "example")]

use rivven_cluster::{Cluster, ClusterConfig};
use rivven_state::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Bank(pub(crate) std::collections::BTreeMap<String, u64>);

impl State for Bank {
    type Command = (String, String, u64);
    type Answer = bool;
    type Query = String;
    type Reply = u64;

    fn apply(&mut self, (from, to, cents): Self::Command) -> bool {
        let account = self.0.get_mut(&from).filter(|balance| **balance >= cents);
        let paid = account.map(|balance| *balance -= cents);
        paid.map(|()| *self.0.entry(to).or_default() += cents).is_some()
    }

    fn query(&self, account: String) -> u64 {
        self.0.get(&account).copied().unwrap_or(0)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut nodes = Vec::new();
    for config in ClusterConfig::dev_cluster("target/bank", 3)? {
        let bank = Bank([("ann".into(), 100)].into());
        nodes.push(Cluster::builder(config).state("bank", bank).start().await?);
    }
    nodes[0].wait_ready(std::time::Duration::from_secs(60)).await?;
    let here = nodes[0].state::<Bank>("bank")?;
    let there = nodes[2].state::<Bank>("bank")?;
    let receipt = here.propose(("ann".into(), "bob".into(), 30)).await?;
    println!("command {} paid: {}", receipt.index, receipt.answer);
    println!("bob has {}", there.query(Linearizable, "bob".into()).await?);
    Ok(())
}
