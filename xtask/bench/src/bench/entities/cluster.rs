//! [`Nodes`]: the processes of a cluster, and their client.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Result;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rivven_admin::internal::{ConfigureBody, Json, ops};
use rivven_cluster::Client;
use rivven_node::harness::{Harness, HarnessOptions};

use crate::bench::{own_nodes, width::node::PROGRAM};

const NODES: u64 = 3;

/// Time limit of a start, and of a request that fills a cluster.
pub(super) const LIMIT: Duration = Duration::from_secs(60);

/// Quotas of a client, whose defaults would limit the number of entities.
const QUOTAS: [(&str, u64); 3] = [
    ("client-requests-per-second", 10_000_000),
    ("client-keys", 10_000_000),
    ("client-bytes", 4 << 30),
];

/// Number of requests in flight while a cluster is filled.
const BULK_IN_FLIGHT: usize = 256;

/// Time in which the shards spread over nodes that are ready.
const SPREAD_TIME: Duration = Duration::from_secs(2);

/// Running nodes, killed on drop.
pub(super) struct Nodes {
    pub(super) client: Client,
    harness: Harness,
}

impl Nodes {
    pub(super) async fn start() -> Result<Self> {
        let mut options = HarnessOptions::new(std::env::current_exe()?);
        options.nodes = NODES;
        let mut harness = Harness::prepare(options)?;
        let program = harness.dir().join(PROGRAM);
        std::os::unix::fs::symlink(harness.binary(), &program)?;
        let client = own_nodes::start(&mut harness, &program, LIMIT).await?;
        let settings = BTreeMap::from(QUOTAS.map(|(name, value)| (name.to_owned(), Some(value.to_string()))));
        let body = Json::new(&ConfigureBody { settings });
        harness.node(1)?.client().send(ops::Configure { body }).await?;
        tokio::time::sleep(SPREAD_TIME).await;
        Ok(Self { client, harness })
    }

    pub(super) async fn stop(self) {
        self.client.shutdown().await;
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        let nodes = self.harness.ids().into_iter();
        nodes.filter_map(|id| self.harness.node(id).ok()?.pid()).collect()
    }
}

/// Makes a request for each of the `items`, many at a time. Returns the sum of their results.
pub(super) async fn sum_of<T>(
    items: impl IntoIterator<Item = T>,
    request: impl AsyncFn(T) -> Result<u64>,
) -> Result<u64> {
    let requests = stream::iter(items).map(|item| request(item));
    let results = requests.buffer_unordered(BULK_IN_FLIGHT);
    results.try_fold(0, async |sum, result| Ok(sum + result)).await
}
