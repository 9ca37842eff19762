//! Starts the nodes of the benchmark, and their client.

use std::time::Duration;

use anyhow::Result;
use rivven_cluster::{
    Client, ClientConfig, NodeId,
    identity::{self, Label, SanTemplate, Subject},
};
use rivven_node::harness::{Harness, HarnessOptions};
use xtask_scenarios::cluster_test::state_releases::Release;

/// Time limit of a start, a refill or a command.
pub(super) const LIMIT: Duration = Duration::from_mins(10);

/// Starts `count` nodes with the default timeouts, and a client in this process.
pub(super) async fn start(count: u64) -> Result<(Harness, Client)> {
    let mut options = HarnessOptions::new(std::env::current_exe()?);
    options.nodes = count;
    let mut harness = Harness::prepare(options)?;
    let mut addresses = Vec::new();
    Release::First.install(harness.dir())?;
    for node in harness.ids() {
        addresses.push(launch(&mut harness, node)?);
    }
    harness.wait_ready(&harness.ids(), LIMIT).await?;
    let tls = harness.dir().join("tls");
    let subject = Subject::Client(Label::new("bench")?);
    identity::issue_to(&tls, &subject, &SanTemplate::default())?;
    let client = Client::connect(ClientConfig::new(tls.join("client-bench"), addresses)).await?;
    Ok((harness, client))
}

/// Returns the address of the node.
pub(super) fn launch(harness: &mut Harness, node: NodeId) -> Result<rivven_cluster::PeerAddr> {
    let mut address = String::new();
    harness.configure(node, |config| {
        (
            config.raft.election_timeout_min_ms,
            config.raft.election_timeout_max_ms,
        ) = (None, None);
        (config.gossip.protocol_period_ms, config.gossip.suspect_timeout_ms) = (None, None);
        address = config.bind_address.to_string();
        Ok(())
    })?;
    let program = Release::First.program(harness.dir());
    harness.node_mut(node)?.set_binary(&program);
    harness.node_mut(node)?.start()?;
    Ok(address.parse()?)
}
