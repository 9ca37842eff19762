//! Starts the nodes of the benchmark, and their client.

use std::time::Duration;

use anyhow::Result;
use rivven_cluster::{Client, NodeId};
use rivven_node::harness::{Harness, HarnessOptions};
use xtask_scenarios::cluster_test::state_releases::Release;

use crate::bench::own_nodes;

/// Time limit of a start, a refill or a command.
pub(super) const LIMIT: Duration = Duration::from_mins(10);

/// Starts `count` nodes with the default timeouts, and a client in this process.
pub(super) async fn start(count: u64) -> Result<(Harness, Client)> {
    let mut options = HarnessOptions::new(std::env::current_exe()?);
    options.nodes = count;
    let mut harness = Harness::prepare(options)?;
    let program = Release::First.install(harness.dir())?;
    let client = own_nodes::start(&mut harness, &program, LIMIT).await?;
    Ok((harness, client))
}

/// Starts one further node.
pub(super) fn launch(harness: &mut Harness, node: NodeId) -> Result<()> {
    let program = Release::First.program(harness.dir());
    own_nodes::launch(harness, node, &program).map(drop)
}
