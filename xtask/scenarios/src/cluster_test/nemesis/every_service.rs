//! Program with all that `rivven-node` serves, and with the states and the shards that only an embedding program can have.

use std::path::Path;

use anyhow::Result;
use rivven_cluster::{Cluster, ClusterConfig};
use rivven_log::{Log, LogOptions, SegmentStore};

use super::{carts, states::releases::Release};
use crate::growth::measure::RECORDS;

/// File name that makes this program such a node.
pub(super) const PROGRAM: &str = "every-service";

/// Starts a node that can take over the data directory `dir` from `rivven-node`.
pub(super) async fn start(config: ClusterConfig, dir: &Path) -> Result<Cluster> {
    let log = Log::open(SegmentStore::open(dir.join(RECORDS))?, LogOptions::default())?;
    let builder = Release::First.builder(config.clone()).data_plane(log);
    let cluster = Box::pin(builder.start()).await?;
    cluster.return_memory(rivven_node::cli::trim_allocator);
    rivven_group::serve(&cluster)?;
    carts::example::serve(&cluster)?;
    rivven_backup::schedule(&cluster, &config)?;
    Ok(cluster)
}
