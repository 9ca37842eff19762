//! Checks of the HTTP API by programs in another language.

pub(crate) mod browser;
#[cfg(unix)]
pub(crate) mod clients;
pub(crate) mod example;
pub(crate) mod openapi;
pub(crate) mod tooz;

use std::{path::Path, time::Duration};

use anyhow::Result;
use rivven_cluster::ClusterConfig;
use rivven_node::harness::{Harness, HarnessOptions};
use xtask_support::program;

/// Time limit of steps whose duration does not matter.
const LIMIT: Duration = Duration::from_secs(60);

/// Runs `check` with a cluster of `nodes` processes on loopback, which are ready.
fn with_cluster(root: &Path, nodes: u64, check: impl AsyncFnOnce(&mut Harness) -> Result<()>) -> Result<()> {
    with_configured_cluster(root, nodes, |_| {}, check)
}

/// Like [`with_cluster`], after `configure` has changed the configuration of each node.
fn with_configured_cluster(
    root: &Path,
    nodes: u64,
    configure: impl Fn(&mut ClusterConfig),
    check: impl AsyncFnOnce(&mut Harness) -> Result<()>,
) -> Result<()> {
    let options = HarnessOptions {
        nodes,
        // No check measures time, and a busy machine must not cause elections.
        election_timeout_ms: (750, 1_500),
        ..HarnessOptions::new(program::build(root, "rivven-node", None)?)
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut harness = Harness::prepare(options)?;
        for node in harness.ids() {
            harness.configure(node, |config| {
                configure(config);
                Ok(())
            })?;
        }
        harness.start_all()?;
        harness.wait_ready(&harness.ids(), LIMIT).await?;
        check(&mut harness)
            .await
            .inspect_err(|_| eprintln!("{}", harness.log_tails()))
    })
}
