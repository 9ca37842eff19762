//! [`Client`]: access to a cluster for programs that are not members.

mod call_any;
pub mod dev;
pub mod founding;
mod topics;

use std::{
    collections::BTreeMap,
    fmt, io,
    panic::{RefUnwindSafe, UnwindSafe},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_partition::TopicId;
use rivven_raft_client::{ConnectError, wire::Members};
use rivven_transport::{
    BindError, CallCtx, CallError, Carrier, EntropyError, LocalIdentity, Method, Provider, ProviderError,
    QuicTransport, TlsClient, Transport,
    identity::{IdentityError, NodeIdentity, SanTemplate},
    random_bytes,
};
use rivven_types::{BootEpoch, InstanceId, NodeId, PeerAddr, explain};
use tokio::runtime::Handle;

use self::{call_any::call_any, dev::PortsFile, founding::FoundingCheck, topics::Topics};
use crate::{Election, Kv, LeaderError, Lock, PartitionLeader, kv::Guards};

pub(crate) use topics::AskLeaders;
pub use topics::{LeaderWatch, TopicLeaders, serve};

/// Default timeout of a call.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// Time that open calls get to finish when a client shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// Configuration of a [`Client`]: its certificate and the nodes to contact.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClientConfig {
    /// Directory with `ca.pem`, `node.pem` and `node.key`; the certificate has the role `client` or `operator` and
    /// comes from `rivven-node cert issue --client NAME`. Replaced files are reloaded within ten seconds.
    pub tls_dir: PathBuf,
    /// Addresses of some nodes. The client learns the others from them, and returns to these if no node that it
    /// knows is of use.
    pub nodes: Vec<PeerAddr>,
    /// Template of the URI in certificates: `cluster.tls.name_template` of the nodes. Default
    /// `rivven://{cluster}/{role}/{id}`.
    pub name_template: SanTemplate,
    /// Cryptography provider, as `cluster.tls_provider` of a node. Default `rust-crypto`.
    pub tls_provider: String,
    /// Timeout for the first answer of a node. Default ten seconds.
    pub connect_timeout: Duration,
    /// Default: TCP to nodes with `tcp_clients`, and QUIC to others. Over TCP, `nodes` may be a load balancer or a tunnel.
    pub carrier: Carrier,
    /// Replaces the certificate in `tls_dir`.
    identity: Option<NodeIdentity>,
}

// The identity has trait objects of rustls, which are never changed.
impl UnwindSafe for ClientConfig {}
impl RefUnwindSafe for ClientConfig {}

impl ClientConfig {
    /// Configuration with the certificate in `tls_dir`, the addresses `nodes`, and defaults for the rest.
    pub fn new(tls_dir: impl Into<PathBuf>, nodes: impl IntoIterator<Item = PeerAddr>) -> Self {
        Self {
            tls_dir: tls_dir.into(),
            nodes: nodes.into_iter().collect(),
            name_template: SanTemplate::default(),
            tls_provider: Provider::default().name().to_owned(),
            connect_timeout: DEFAULT_TIMEOUT,
            carrier: Carrier::default(),
            identity: None,
        }
    }

    /// Uses `identity`, which is never reloaded, instead of the files in `tls_dir`.
    #[must_use]
    pub fn with_identity(mut self, identity: NodeIdentity) -> Self {
        self.identity = Some(identity);
        self
    }

    /// Certificate of the client.
    ///
    /// # Errors
    /// [`ClientError::Identity`] or [`ClientError::Provider`].
    pub fn identity(&self) -> Result<NodeIdentity, ClientError> {
        if let Some(identity) = &self.identity {
            return Ok(identity.clone());
        }
        let provider = Provider::by_name(&self.tls_provider)?;
        Ok(NodeIdentity::load_as(
            &self.tls_dir,
            &self.name_template,
            &provider,
        )?)
    }

    /// Configuration for the cluster that `ClusterConfig::dev_cluster` has created in
    /// `dir`.
    ///
    /// # Errors
    /// `dir` has no such cluster.
    pub fn dev(dir: impl AsRef<Path>) -> io::Result<Self> {
        let nodes = PortsFile::of(dir.as_ref()).addresses()?.0;
        let tls_dir = dir.as_ref().join("certs/client-app");
        Ok(Self::new(tls_dir, nodes.into_iter().map(PeerAddr::from)))
    }

    /// Loads the certificate for HTTPS requests to the admin API of a node.
    ///
    /// # Errors
    /// [`ClientError`], except [`ClientError::Connect`].
    #[doc(hidden)]
    pub fn tls_client(&self) -> Result<TlsClient, ClientError> {
        let client = TlsClient::new(self.identity()?).map_err(|error| BindError::Tls {
            cause: error.to_string(),
        });
        Ok(client?)
    }

    /// Opens the endpoint of a client, without connecting to a node. For calls to chosen nodes, where [`Client`]
    /// would choose one. The caller shuts it down.
    ///
    /// # Errors
    /// [`ClientError`], except [`ClientError::Connect`].
    ///
    /// # Panics
    /// Called outside a tokio runtime.
    #[doc(hidden)]
    pub fn open_transport(&self) -> Result<Transport, ClientError> {
        let provider = Provider::by_name(&self.tls_provider)?;
        let identity = self.identity()?;
        if identity.name().subject.is_member() {
            return Err(ClientError::NotAClient {
                node: identity.node(),
                tls_dir: self.tls_dir.clone(),
            });
        }
        let local = LocalIdentity {
            cluster: identity.cluster(),
            node: identity.node(),
            instance: InstanceId::from_random(random_bytes()?),
            boot_epoch: BootEpoch(1),
        };
        Ok(QuicTransport::builder(identity, local)
            .provider(provider)
            .carrier(self.carrier)
            .start()?)
    }
}

/// Failure to connect a [`Client`]. Nothing was changed anywhere.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The certificate is missing, expired, or does not belong to its key or authority.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The certificate belongs to a member; using it here would take over that member's connections.
    NotAClient {
        /// Directory of the certificate.
        tls_dir: PathBuf,
        /// Node named in the certificate.
        node: NodeId,
    },
    /// The cryptography provider is unknown, or the program was built without it.
    Provider(#[from] ProviderError),
    /// The operating system provided no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// The UDP socket could not be opened.
    #[error(transparent)]
    Transport(#[from] BindError),
    /// No node answered.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

explain! {
    impl ClientError -> &'static str {
        Self::Identity(error) => from(error),
        Self::NotAClient { tls_dir, node } => NOT_A_CLIENT(
                "{} holds the certificate of node {node}, which a program must not use beside it",
                tls_dir.display(),
            )
            remedy("make one with `rivven-node cert issue --client NAME`"),
        Self::Provider(error) => from(error, "cannot use `tls_provider`: "),
        Self::Entropy(error) => from(error),
        Self::Transport(error) => from(error),
        Self::Connect(error) => from(error),
    }
}

/// Client of a cluster, for programs that are not members.
///
/// Speaks QUIC or [TCP](ClientConfig::carrier) with mutual TLS to the nodes, follows the leader when it changes, and retries calls that certainly had
/// no effect. Passes over nodes that are empty, removed, hung or cut off, and goes through a follower while it cannot
/// reach the leader. Outcomes are the same as those of a `Cluster`.
///
/// A client stays with the cluster that first served it, also through recoveries. If the nodes lose their data and found
/// another one, its calls and watches fail with the code `other-founding`.
///
/// Clones share their connections. Dropping the last clone closes them; calls in flight, including those of its [`Kv`],
/// then have an unknown outcome.
///
/// ```no_run
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// use rivven_cluster::{Client, ClientConfig, Consistency};
///
/// let nodes = ["node1:9093".parse()?, "node2:9093".parse()?];
/// let client = Client::connect(ClientConfig::new("certs/client-billing", nodes)).await?;
/// client.kv().put("greeting", "hello").await?;
/// let entry = client.kv().get("greeting", Consistency::Linearizable).await?.ok_or("lost")?;
/// assert_eq!(entry.value, "hello");
/// client.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    pub(crate) raft: rivven_raft_client::Client<ClusterState>,
    pub(crate) topics: Arc<Topics>,
    pub(crate) founding: FoundingCheck,
    endpoint: Arc<Endpoint>,
    kv: Kv,
    guards: Guards,
    carrier: Carrier,
}

/// Endpoint that is shut down when dropped.
struct Endpoint(Transport);

impl Drop for Endpoint {
    fn drop(&mut self) {
        // Without a runtime no task is left that sends packets, so there is nothing to shut down.
        if let Ok(runtime) = Handle::try_current() {
            let transport = self.0.clone();
            runtime.spawn(async move { transport.shutdown(Duration::ZERO).await });
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("leader", &self.leader())
            .field("carrier", &self.carrier)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Dials the nodes until one answers, and learns the addresses of the others from it.
    ///
    /// Cancel safety: a dropped future leaves nothing behind.
    ///
    /// # Errors
    /// [`ClientError`].
    ///
    /// # Panics
    /// Called outside a tokio runtime.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        let client =
            Self::over_within(config.open_transport()?, &config.nodes, config.connect_timeout).await?;
        Ok(Self {
            carrier: config.carrier,
            ..client
        })
    }

    /// Client over `transport`, which it owns.
    #[doc(hidden)]
    pub async fn over(transport: Transport, nodes: &[PeerAddr]) -> Result<Self, ClientError> {
        Self::over_within(transport, nodes, DEFAULT_TIMEOUT).await
    }

    async fn over_within(
        transport: Transport,
        nodes: &[PeerAddr],
        timeout: Duration,
    ) -> Result<Self, ClientError> {
        let founding = FoundingCheck::install(&transport);
        let endpoint = Arc::new(Endpoint(transport.clone()));
        let raft = rivven_raft_client::Client::connect(transport, nodes, timeout).await?;
        let topics = Arc::new(Topics::start(raft.clone()));
        let guards = Guards::default();
        Ok(Self {
            kv: Kv::remote(raft.clone(), &guards, DEFAULT_TIMEOUT),
            raft,
            topics,
            founding,
            endpoint,
            guards,
            carrier: Carrier::default(),
        })
    }

    /// Handle to the key-value map.
    #[must_use]
    pub fn kv(&self) -> Kv {
        self.kv.clone()
    }

    /// Like [`Self::kv`], but each write is repeated until its outcome is known or its time is up, and is applied once, as
    /// the writes of a [`Key`](crate::Key) are.
    #[must_use]
    pub fn kv_exactly_once(&self) -> Kv {
        self.kv().applying_once()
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

    /// Leader of a partition. Asks a node at the first call for a topic; from then on the client follows the topic, and
    /// answers at once.
    ///
    /// The leader may have changed a moment ago. [`Self::call_leader`] handles that. For a protocol of your own, wait
    /// for the next leader with [`Self::watch_assignments`], which also has the application endpoints.
    ///
    /// # Errors
    /// The topic or partition does not exist or has no leader, or no node answered.
    pub async fn leader_of(&self, topic: &str, partition: u32) -> Result<PartitionLeader, LeaderError> {
        self.watch_assignments(topic).await?.current().leader(partition)
    }

    /// Id of a topic, by which a `DataPlane` knows it. A topic that is deleted and created again has a new
    /// one. Follows the topic like [`Self::leader_of`].
    ///
    /// # Errors
    /// The topic does not exist, or no node answered.
    pub async fn topic_id(&self, topic: &str) -> Result<TopicId, LeaderError> {
        let leaders = self.watch_assignments(topic).await?.current();
        leaders.id().ok_or_else(|| LeaderError::UnknownTopic {
            topic: topic.to_owned(),
        })
    }

    /// Watches the leaders of a topic's partitions. All watches of a client share one call, which returns only the
    /// changes.
    ///
    /// # Errors
    /// The topic does not exist, no node answered, or this client holds watches of 10,000 other topics.
    pub async fn watch_assignments(&self, topic: &str) -> Result<LeaderWatch, LeaderError> {
        self.topics.watch(topic, DEFAULT_TIMEOUT).boxed().await
    }

    /// Calls method `M` of node `to`, if the method allows the role of this client. Asks the cluster for the address of
    /// a node that was added or has moved.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether the node may have acted.
    pub async fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.raft.reach(to, ctx).await?;
        self.endpoint.0.call::<M>(to, request, ctx).await
    }

    /// Calls method `M` of any node that can be reached, preferably the Raft leader. The request is executed at most once,
    /// unless the method is [idempotent](Method::IS_IDEMPOTENT).
    ///
    /// Until the deadline, the call goes on to other nodes if it certainly had no effect: the node is unreachable, stopping or
    /// overloaded, or the client is at its quota. An idempotent request that crashes its node goes on to all others.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether a node may have acted in any attempt.
    pub async fn call_any<M: Method>(
        &self,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        call_any::<M>(&self.raft, request, ctx).await
    }

    /// Members of the cluster with their addresses, as one node knows them.
    ///
    /// # Errors
    /// No node answered within ten seconds.
    pub async fn members(&self) -> Result<BTreeMap<NodeId, PeerAddr>, CallError> {
        let ctx = CallCtx::timeout(DEFAULT_TIMEOUT);
        Ok(self.call_any::<Members>(&(), ctx).await?.nodes)
    }

    /// [Carrier](ClientConfig::carrier) with which this client was configured.
    #[must_use]
    pub const fn carrier(&self) -> Carrier {
        self.carrier
    }

    /// Last known Raft leader.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.leader()
    }

    /// Releases the locks and elections whose guards were dropped, and closes the connections. Open calls, other
    /// than those of watches, get one second to finish; later ones fail.
    pub async fn shutdown(&self) {
        self.guards.release_dropped().await;
        // The calls of watches wait for changes, and would take all of that second.
        self.topics.stop_following();
        self.raft.stop_watching();
        self.endpoint.0.shutdown(SHUTDOWN_GRACE).await;
        // Not earlier: an open call would take the end of its watch for a change of the leader.
        self.topics.stop();
    }

    pub(crate) fn is_running(&self) -> bool {
        self.topics.check_running().is_ok()
    }

    pub(crate) fn transport(&self) -> &Transport {
        &self.endpoint.0
    }
}
