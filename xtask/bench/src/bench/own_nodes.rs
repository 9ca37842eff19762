//! Starts nodes that are this program under another file name, with the default timeouts.

use std::{path::Path, time::Duration};

use anyhow::Result;
use rivven_cluster::{
    Client, ClientConfig, ClusterConfig, NodeId, PeerAddr,
    identity::{self, Label, SanTemplate, Subject},
};
use rivven_node::harness::Harness;

/// Starts all nodes as `program`, and waits up to `limit` until they are ready. Returns a client in this process.
pub(super) async fn start(harness: &mut Harness, program: &Path, limit: Duration) -> Result<Client> {
    let mut addresses = Vec::new();
    for node in harness.ids() {
        addresses.push(launch(harness, node, program)?);
    }
    harness.wait_ready(&harness.ids(), limit).await?;
    let tls = harness.dir().join("tls");
    let subject = Subject::Client(Label::new("bench")?);
    identity::issue_to(&tls, &subject, &SanTemplate::default())?;
    Ok(Client::connect(ClientConfig::new(tls.join("client-bench"), addresses)).await?)
}

/// Starts one node, and returns its address.
pub(super) fn launch(harness: &mut Harness, node: NodeId, program: &Path) -> Result<PeerAddr> {
    let mut address = String::new();
    harness.configure(node, |config| {
        use_default_timeouts(config);
        address = config.bind_address.to_string();
        Ok(())
    })?;
    harness.node_mut(node)?.set_binary(program);
    harness.node_mut(node)?.start()?;
    Ok(address.parse()?)
}

/// Removes the short timeouts of the harness.
pub(super) const fn use_default_timeouts(config: &mut ClusterConfig) {
    config.raft.election_timeout_min_ms = None;
    config.raft.election_timeout_max_ms = None;
    config.gossip.protocol_period_ms = None;
    config.gossip.suspect_timeout_ms = None;
}
