//! [`Cluster`]: the handle to one running node.

use std::{
    io,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster_access::{JoinTokenError, gossip_keys};
use rivven_cluster_client::{Election, Kv, Lock};
use rivven_cluster_drain::ShutdownReport;
use rivven_cluster_health::{ClusterWatch, Measurements, node_health};
use rivven_cluster_partitions::PartitionManager;
use rivven_cluster_runtime::{
    AuditLog, Check, ClusterStatus, Members, RotateError, TransferError, raft_handle::RaftHandle,
};
use rivven_hashring::{HashRing, RingError, RingNode, Weight};
use rivven_partition::{Node, NodeStatus, Start};
use rivven_raft::RaftNode;
use rivven_transport::{
    CallCtx, CallError, Lifecycle, Method, Router, TaskGroup, TlsServer, Transfer, TransferCtx,
    join::JoinToken,
};
use rivven_types::{NodeId, explain};

use crate::node::LocalNode;

/// Interval at which [`Cluster::wait_ready`] repeats the readiness checks. It does so at once when the node has
/// registered, which is usually the last of them to pass.
const READY_INTERVAL: Duration = Duration::from_millis(20);

/// Handle to one node of a cluster. Clones refer to the same node.
///
/// The node runs on the tokio runtime that [`Self::start`] was called on, plus one thread for the log file and the
/// threads of the transport. Dropping the last clone stops the node at once, like a crash; [`Self::shutdown`] stops it
/// gracefully.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use rivven_cluster::{Cluster, ClusterConfig};
///
/// # let dir = tempfile::tempdir()?;
/// // A node of its own. In production: `ClusterConfig::from_yaml_file("node1.yaml")`.
/// let config = ClusterConfig::dev_cluster(dir.path(), 1)?.remove(0);
/// let cluster = Cluster::start(config).await?;
/// cluster.wait_ready(Duration::from_secs(30)).await?;
/// println!("node {} runs, node {:?} leads Raft", cluster.node_id(), cluster.status().controller);
/// let report = cluster.shutdown().await;
/// assert!(report.warnings.is_empty());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Cluster(pub(crate) Arc<LocalNode>);

/// Handle that does not keep its node running. From [`Cluster::downgrade`], and passed to a
/// [`DataPlane`](crate::DataPlane).
#[derive(Clone, Debug)]
pub struct WeakCluster {
    node: Weak<LocalNode>,
    router: Router,
    tasks: TaskGroup,
    me: Start,
}

impl WeakCluster {
    /// Handle to the node, or `None` if the last [`Cluster`] was dropped.
    #[must_use]
    pub fn upgrade(&self) -> Option<Cluster> {
        self.node.upgrade().map(Cluster)
    }

    /// [`Cluster::me`].
    #[must_use]
    pub const fn me(&self) -> Start {
        self.me
    }

    /// [`Cluster::router`].
    #[must_use]
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// [`Cluster::tasks`].
    #[must_use]
    pub fn tasks(&self) -> TaskGroup {
        self.tasks.child()
    }

    /// [`Cluster::call`], as long as the node runs.
    ///
    /// # Errors
    /// As [`Cluster::call`]; [`CallError::NotSent`] if the node has stopped.
    pub async fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        let transport = self.node.upgrade().map(|node| node.context.transport.clone());
        let stopped = || CallError::NotSent {
            cause: "this node has stopped".into(),
        };
        transport.ok_or_else(stopped)?.call::<M>(to, request, ctx).await
    }
}

/// The readiness checks did not all pass before the timeout.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct NotReady {
    /// Time waited.
    pub waited: Duration,
    /// Checks that failed.
    pub failed: Vec<Check>,
}

explain! {
    impl NotReady -> &'static str {
        Self { waited, failed } => NOT_READY(
                "not ready within {waited:?}: {}",
                failed.iter().map(|check| format!("{}: {}", check.name, check.detail)).collect::<Vec<_>>().join("; "),
            ),
    }
}

impl Cluster {
    /// Handle that does not keep the node running.
    #[must_use]
    pub fn downgrade(&self) -> WeakCluster {
        WeakCluster {
            node: Arc::downgrade(&self.0),
            router: self.router(),
            tasks: self.0.tasks.clone(),
            me: self.me(),
        }
    }

    /// Handlers for calls of other nodes, and of clients if a method allows them. Register your own methods here; their
    /// ids begin at `0x8000`. [`methods!`](crate::transport::methods) declares them.
    #[must_use]
    pub fn router(&self) -> Router {
        self.0.router.clone()
    }

    /// New group for tasks of your program that end with this node. In a simulation they also pause with it. Start a
    /// task that the node must not outlive with [`TaskGroup::spawn_loop`].
    #[must_use]
    pub fn tasks(&self) -> TaskGroup {
        self.0.tasks.child()
    }

    /// Phases of this node. Use it to make a drain and a shutdown wait for work of your own, and to set their time limit.
    #[must_use]
    pub fn lifecycle(&self) -> Lifecycle {
        self.0.router.lifecycle()
    }

    /// Waits until this node begins to shut down. A task of your program should then come to its end.
    ///
    /// The future does not keep the node running, and can be passed to a server for its graceful shutdown.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let lifecycle = self.lifecycle();
        async move { lifecycle.stopping().await }
    }

    /// Calls method `M` of node `to`, over the cluster's mutual TLS.
    ///
    /// Cancel safety: dropping the future cancels the call; the node may have acted.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether the node may have acted.
    pub async fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.0.context.transport.call::<M>(to, request, ctx).await
    }

    /// Sends a bulk transfer of type `T` to node `to`, of any size, and returns its receipt. The receiver registers a
    /// handler for `T` with [`Router::register_transfer`] on [`Self::router`].
    ///
    /// `source` returns the bytes from an offset on, and an empty buffer at the end. The receiver chooses the first
    /// offset, so it can continue an interrupted transfer. [`Transfer`] has an example.
    ///
    /// Cancel safety: dropping the future ends the transfer on both sides.
    ///
    /// # Errors
    /// [`TransferError`](rivven_transport::TransferError); its [`outcome`](rivven_transport::TransferError::outcome)
    /// says whether the node may have processed the complete transfer.
    pub async fn send_stream<T, S, F>(
        &self,
        to: NodeId,
        header: &T::Header,
        source: S,
        ctx: TransferCtx,
    ) -> Result<T::Receipt, rivven_transport::TransferError>
    where
        T: Transfer,
        S: FnMut(u64) -> F + Send,
        F: Future<Output = io::Result<Bytes>> + Send,
    {
        let transport = &self.0.context.transport;
        transport.send_stream::<T, S, F>(to, header, source, ctx).await
    }

    /// Id of this node.
    #[must_use]
    pub fn node_id(&self) -> NodeId {
        self.0.context.local.node
    }

    /// Id of the founding of this node, followed by those that recoveries have replaced by it, the latest first. Empty
    /// until the node belongs to a cluster. Revisions, leases and fencing tokens mean nothing under any other founding.
    #[must_use]
    pub fn foundings(&self) -> Vec<rivven_types::InstanceId> {
        let founding = self.0.context.founders.accepted();
        founding.map(|founding| founding.lineage()).unwrap_or_default()
    }

    /// This process: node, data directory and boot epoch.
    #[must_use]
    pub fn me(&self) -> Start {
        self.0.context.start()
    }

    /// The address QUIC listens on.
    #[must_use]
    pub fn local_addr(&self) -> std::net::SocketAddr {
        self.0.context.local_addr()
    }

    /// TLS over TCP with the certificate of this node, for an API of your own. `None` in a simulation.
    #[must_use]
    pub fn tls_server(&self) -> Option<TlsServer> {
        self.0.context.transport.tls_server()
    }

    /// Status of this node and its view of the cluster.
    #[must_use]
    pub fn status(&self) -> ClusterStatus {
        self.0.monitor.status()
    }

    /// Reason why this running member has had no sign of a quorum for longer than an election takes.
    #[must_use]
    #[doc(hidden)]
    pub fn no_quorum(&self) -> Option<String> {
        self.raft().get()?.no_quorum()
    }

    /// Watches [`Self::status`]: leader, term, role, indexes, membership, problems.
    #[must_use]
    pub fn watch(&self) -> ClusterWatch {
        self.0.monitor.cluster_watch()
    }

    /// The replicated key-value map.
    #[must_use]
    pub fn kv(&self) -> Kv {
        self.raft().kv(&self.0.guards)
    }

    /// Lock `name`, held by one contender in the cluster at a time.
    #[must_use]
    pub fn lock(&self, name: impl Into<String>) -> Lock {
        self.kv().lock(name)
    }

    /// Election `name` of one leader among programs.
    #[must_use]
    pub fn election(&self, name: impl Into<String>) -> Election {
        self.kv().election(name)
    }

    /// Topics and partitions.
    #[must_use]
    pub fn partitions(&self) -> PartitionManager {
        self.0.duties.manager(RaftHandle::DEFAULT_TIMEOUT)
    }

    /// Cluster members as seen by gossip.
    #[must_use]
    pub fn members(&self) -> Members {
        self.0.context.members()
    }

    /// Hash ring of the active nodes, built from their ids, weights and zones and the configured number of virtual
    /// nodes. Nodes of weight 0 are left out.
    ///
    /// Use the ring to route keys that have no stored assignment; partition leaders come from [`Self::partitions`].
    ///
    /// # Errors
    /// The nodes or their tokens exceed the limits of a ring.
    pub fn ring(&self) -> Result<HashRing, RingError> {
        let ring = HashRing::try_new(self.0.context.config.virtual_nodes)?;
        let nodes: Vec<RingNode> = self.0.published.read(|state| {
            let nodes = state
                .map()
                .nodes()
                .filter(|node| node.status == NodeStatus::Active);
            nodes.filter_map(ring_node).collect()
        });
        ring.update(|ring| ring.add_all(nodes))?;
        Ok(ring)
    }

    /// Liveness checks: a failed one means that the process should be restarted. They never need a quorum.
    #[must_use]
    pub fn liveness(&self) -> Vec<Check> {
        node_health::liveness(self.raft().get().map(RaftNode::status), &self.0.tasks)
    }

    /// Readiness checks: the node can serve if all of them pass.
    #[must_use]
    pub fn readiness(&self) -> Vec<Check> {
        node_health::readiness(&self.0.monitor.facts())
    }

    /// Number of partitions without a live leader. Includes those whose recorded leader is gone: without a quorum no
    /// other leader can be elected.
    #[must_use]
    pub fn leaderless_partitions(&self) -> u64 {
        self.0.monitor.partition_counts().leaderless
    }

    /// Numbers for monitoring: quorum, partitions, certificate and disk.
    #[must_use]
    pub fn measure(&self) -> Measurements {
        self.0.monitor.measure()
    }

    /// Makes the node return the memory of each large delete to the operating system. Call it once, after the start.
    ///
    /// The node moves the remaining keys to fewer pages while it serves, and then calls `trim` a few times, on a thread
    /// that may block. `trim` must make the program's allocator release its free pages: `malloc_trim(0)` for that of
    /// glibc, without which the process grows instead, and nothing for one that does so by itself, like that of musl.
    pub fn return_memory(&self, trim: fn()) {
        let LocalNode { raft, tasks, .. } = &*self.0;
        tasks.spawn_loop(
            "memory-return",
            Arc::clone(raft).return_memory(tasks.clone(), trim),
        );
    }

    /// Waits until every check of [`Self::readiness`] passes.
    ///
    /// # Errors
    /// A check still fails after `timeout`.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<(), NotReady> {
        let deadline = tokio::time::Instant::now() + timeout;
        let mut changes = self.0.published.subscribe();
        loop {
            let failed: Vec<Check> = self.readiness().into_iter().filter(|check| !check.ok).collect();
            if failed.is_empty() {
                return Ok(());
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(NotReady {
                    waited: timeout,
                    failed,
                });
            }
            let _ = tokio::time::timeout(READY_INTERVAL, changes.changed()).await;
        }
    }

    /// Transfers Raft leadership to `to`. Works on any node.
    ///
    /// # Errors
    /// [`TransferError`]. The group keeps its leader or elects one in any case.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), TransferError> {
        let raft = self.raft().running();
        let raft = raft.map_err(|cause| TransferError::NotReady { cause })?;
        Ok(raft.transfer_leader(to).await?)
    }

    /// Starts a rotation of the gossip encryption keys and returns the epoch of the new key. Works on any node.
    ///
    /// The rotation completes when every live member has the new key, or after a minute without the members that do not
    /// answer; [`ClusterStatus::gossip_key_epoch`] shows the result. The old key is rejected one minute later. Cancel
    /// safety: a rotation that has started continues.
    ///
    /// # Errors
    /// [`RotateError`].
    pub async fn rotate_gossip_keys(&self) -> Result<u64, RotateError> {
        gossip_keys::rotate(&self.0.keys, self.raft(), &self.0.context).await
    }

    /// Creates a token with which `node` obtains a certificate, once, within `life`.
    ///
    /// Some member must be an issuer (`cluster.tls.issuer.ca_key`). Once the cluster is founded, any member can create
    /// tokens, and they are replicated. Before, only an issuer can, and the token is valid only with that process. A
    /// certificate makes no node a founder: `raft.peers` names the founders.
    ///
    /// Cancel safety: a dropped future may leave an unknown token, which expires.
    ///
    /// # Errors
    /// [`JoinTokenError`].
    pub async fn join_token(&self, node: NodeId, life: Duration) -> Result<JoinToken, JoinTokenError> {
        self.0.tokens.make(node, life).await
    }

    /// Audit log of this node, for actions of your program.
    #[must_use]
    pub fn audit(&self) -> AuditLog {
        self.0.context.audit.clone()
    }

    /// Stops the node gracefully. It fails readiness, takes no new work, and [finishes](Lifecycle) running work. It hands
    /// over partitions, shards, services and Raft leadership, and releases the locks whose guards were dropped. Then it
    /// flushes everything, including the [data plane](crate::DataPlane::stopping), and releases the data directory. The
    /// report names whatever was cut. Idempotent.
    ///
    /// Takes about a second beyond the running work with live peers, and somewhat longer without. Cancel safety: a dropped future leaves the
    /// shutdown incomplete; call again.
    pub async fn shutdown(&self) -> ShutdownReport {
        self.0.shutdown().await
    }

    /// Stops the node at once, like a crash: no leadership transfer, no goodbye to gossip. For tests.
    ///
    /// Ports and data directory are free when it returns.
    pub async fn kill(&self) {
        self.0.kill().await;
    }

    pub(crate) fn raft(&self) -> &Arc<RaftHandle> {
        &self.0.raft
    }
}

/// Ring entry of `node`, or `None` if its weight is 0.
fn ring_node(node: &Node) -> Option<RingNode> {
    let weight = Weight::percent(node.weight().into()).ok()?;
    let named = RingNode::new(node.id().to_string()).weighing(weight);
    Some(match node.zone() {
        Some(zone) => named.in_zone(zone.to_owned()),
        None => named,
    })
}
