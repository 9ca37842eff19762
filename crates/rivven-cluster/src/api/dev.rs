//! [`Cluster::dev`]: ready nodes in a temporary directory, for tests and first tries.

use std::{io, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, try_join_all};
use rivven_cluster_client::{Client, ClientConfig, Error};
use rivven_cluster_config::ClusterConfig;
use rivven_transport::TaskGroup;
use rivven_types::{Explanation, codes};

use crate::{Cluster, dev_dir::DevDir};

/// Time that the nodes get to become ready. They need about a second on an idle machine.
const READY_TIME: Duration = Duration::from_secs(60);

/// Number of attempts to start the nodes. Another process may take a port between its choice and its use.
const ATTEMPTS: usize = 5;

/// Function that starts one node.
type StartNode<'a> = dyn FnMut(ClusterConfig) -> BoxFuture<'static, Result<Cluster, Error>> + Send + 'a;

impl Cluster {
    /// Starts a cluster of `N` nodes on loopback, and waits until all are ready. For tests and first tries.
    ///
    /// The nodes have the ids 1 to `N`, free ports, and certificates and data in a temporary directory. So several such
    /// clusters can run at the same time. A node runs until it is [shut down](Self::shutdown) or [killed](Self::kill), or
    /// until the tokio runtime ends, even if its handle is dropped. The directory is removed when all nodes have ended
    /// and their handles are gone.
    ///
    /// # Errors
    /// The directory cannot be written, a node does not start, or it is not ready within a minute.
    pub async fn dev<const N: usize>() -> Result<[Self; N], Error> {
        Self::dev_by(&mut start_plain).await
    }

    /// Like [`Self::dev`], with each node started by `start`.
    #[doc(hidden)]
    pub async fn dev_by<const N: usize>(start: &mut StartNode<'_>) -> Result<[Self; N], Error> {
        const { assert!(N > 0, "a cluster has at least one node") };
        let nodes = start_with_free_ports(N as u64, start).await?;
        Ok(nodes
            .try_into()
            .unwrap_or_else(|_| unreachable!("each configuration has its node")))
    }

    /// Connects a client to the cluster of this node, which [`Self::dev`] has started.
    ///
    /// # Errors
    /// The node was started in another way, or no node answers.
    pub async fn dev_client(&self) -> Result<Client, Error> {
        let Some(dir) = self.0.dev_dir.get() else {
            let cause = "this node was not started by `dev`, so there is no certificate for a client";
            let remedy = "issue one, and use `Client::connect`";
            return Err(Explanation::new(codes::NO_CERTIFICATE, cause)
                .with_remedy(remedy)
                .into());
        };
        let config = ClientConfig::dev(dir.path()).map_err(unusable_dir)?;
        Ok(Box::pin(Client::connect(config)).await?)
    }
}

/// Nodes that end when this is dropped, even if one of their own handlers holds a handle.
struct Running(Vec<Cluster>);

impl Running {
    async fn until_stopped(self) {
        for node in &self.0 {
            node.0.stopped().await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for node in &self.0 {
            node.0.abandon();
        }
    }
}

fn start_plain(config: ClusterConfig) -> BoxFuture<'static, Result<Cluster, Error>> {
    Box::pin(async { Ok(Cluster::start(config).await?) })
}

/// Boxed, so that the caller's crate does not compile the future again.
fn start_with_free_ports<'a>(
    count: u64,
    start: &'a mut StartNode<'_>,
) -> BoxFuture<'a, Result<Vec<Cluster>, Error>> {
    Box::pin(async move {
        for _ in 1..ATTEMPTS {
            match start_ready(count, start).await {
                Err(error) if error.code() == codes::PORT_IN_USE.as_str() => {}
                started => return started,
            }
        }
        start_ready(count, start).await
    })
}

async fn start_ready(count: u64, start: &mut StartNode<'_>) -> Result<Vec<Cluster>, Error> {
    let dir = Arc::new(DevDir::create().map_err(unusable_dir)?);
    let mut running = Running(Vec::new());
    for config in ClusterConfig::dev_cluster(dir.path(), count).map_err(unusable_dir)? {
        let node = start(config).await?;
        node.0.dev_dir.get_or_init(|| Arc::clone(&dir));
        running.0.push(node);
    }
    let nodes = running.0.clone();
    try_join_all(Vec::from_iter(nodes.iter().map(ready))).await?;
    // The runtime drops this task at its own end, and with it the nodes.
    TaskGroup::current().spawn(running.until_stopped());
    Ok(nodes)
}

/// Waits until `node` is ready, or has failed.
async fn ready(node: &Cluster) -> Result<(), Error> {
    let lifecycle = node.lifecycle();
    tokio::select! {
        biased;
        failure = lifecycle.failed() => Err(failure.into()),
        waited = node.wait_ready(READY_TIME) => Ok(waited?),
    }
}

fn unusable_dir(error: io::Error) -> Error {
    let cause = format!("cannot use a temporary directory: {error}");
    Explanation::new(codes::IO, cause).into()
}
