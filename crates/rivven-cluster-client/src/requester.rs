//! [`Requester`]: sends the calls of a protocol, through the same API on a node and in a client.

mod any_node;
pub(crate) mod call_leader;
mod lost_nodes;
mod node;
pub(crate) mod outgoing;
mod shared;

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use rivven_partition::TopicId;
use rivven_raft_client::Consistency;
use rivven_transport::{CallChain, CallCtx, CallError, Lifecycle, Method, TaskGroup, Transport};
use rivven_types::{Explanation, NodeId, codes, internal::Backoff};
use tokio::time::{Instant, sleep};

use self::lost_nodes::LostNodes;
use crate::{
    Client, Kv, LeaderError, PartitionLeader, Retry,
    client::{
        AskLeaders,
        founding::{AskFounding, Foundings},
    },
};

pub use self::node::{NodeRequester, SharedValues, leader_in};

/// Time for which a client retries the lookup of an unknown topic. The retries are needed because the answering node
/// may not have applied the topic's creation yet.
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(2);

/// Pauses between the lookups of an unknown topic. A healthy node lags by a few milliseconds at most.
const NEW_TOPIC_PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// Handle for making calls to nodes, with the same API on a node and in a client. Create it with
/// `Requester::from(&cluster)` or `Requester::from(&client)`. Cheap to clone.
///
/// A requester keeps the connections of a client open, but does not keep a node running.
#[derive(Clone, Debug)]
pub struct Requester {
    side: Arc<Side>,
    /// Chain of the handler that has made this requester. It stays with the requester in other tasks.
    chain: Option<CallChain>,
    /// Ids of the sets and numbers of the shards that wait for that handler.
    pub(crate) shards: Option<Arc<[(TopicId, u32)]>>,
}

#[derive(Debug)]
enum Side {
    Node(NodeRequester),
    Client(Client),
}

impl From<&Client> for Requester {
    fn from(client: &Client) -> Self {
        Self::new(Side::Client(client.clone()))
    }
}

impl From<&Self> for Requester {
    fn from(requester: &Self) -> Self {
        requester.clone()
    }
}

impl NodeRequester {
    /// Converts these parts of a node into a requester that makes its calls as that node.
    pub fn into_requester(self) -> Requester {
        Requester::new(Side::Node(self))
    }
}

impl Requester {
    fn new(side: Side) -> Self {
        let side = Arc::new(side);
        Self {
            side,
            chain: None,
            shards: None,
        }
    }

    /// Makes the typed calls of this requester part of the chain of the running handler.
    pub(crate) fn in_current_chain(mut self) -> Self {
        self.chain = Some(CallChain::current());
        self
    }

    /// Chain to which a typed call of this requester belongs.
    pub(crate) fn chain(&self) -> CallChain {
        self.chain.unwrap_or_else(CallChain::current)
    }

    /// Id of this node; `None` in a client.
    #[must_use]
    pub fn node_id(&self) -> Option<NodeId> {
        match &*self.side {
            Side::Node(node) => Some(node.id),
            Side::Client(_) => None,
        }
    }

    /// Handle to the key-value map.
    #[must_use]
    pub fn kv(&self) -> Kv {
        match &*self.side {
            Side::Node(node) => node.kv.clone(),
            Side::Client(client) => client.kv(),
        }
    }

    /// New task group for the protocol. On a node, its tasks end when the node stops.
    ///
    /// # Panics
    /// Panics if the requester belongs to a client and is used outside a tokio runtime.
    #[must_use]
    pub fn tasks(&self) -> TaskGroup {
        match &*self.side {
            Side::Node(node) => node.tasks.child(),
            Side::Client(_) => TaskGroup::current(),
        }
    }

    /// Phases of the node, in which the protocol can take part. A client always takes new work.
    #[must_use]
    pub fn lifecycle(&self) -> Lifecycle {
        match &*self.side {
            Side::Node(node) => node.lifecycle.clone(),
            Side::Client(_) => Lifecycle::default(),
        }
    }

    /// Tells a client that the protocol holds something that ends unless it is renewed within `ttl`. Has no effect on a
    /// node. Locks, leases of keys, sessions and groups need no such call.
    ///
    /// From then on, each pause of the client on its way to another node lasts at most a tenth of the shortest such `ttl`.
    /// Without a lease, a client of a leader with thousands of clients may pause for many seconds.
    pub fn note_lease(&self, ttl: Duration) {
        match &*self.side {
            Side::Node(_) => {}
            Side::Client(client) => client.transport().pause_limit().note_lease(ttl),
        }
    }

    /// Calls method `M` of node `to` once. To retry the call, wrap it in [`Self::retry`].
    ///
    /// Cancel safety: if the future is dropped, the node may have acted.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether the node may have acted.
    pub async fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        match &*self.side {
            Side::Node(node) => node.call::<M>(to, request, ctx).await,
            Side::Client(client) => client.call::<M>(to, request, ctx).await,
        }
    }

    /// Calls method `M` without naming a node. A requester on a node calls that same node. A requester in a client
    /// calls any node, like [`Client::call_any`].
    ///
    /// # Errors
    /// As [`Client::call_any`].
    pub async fn call_any<M: Method>(
        &self,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        match &*self.side {
            Side::Node(node) => node.call::<M>(node.id, request, ctx).await,
            Side::Client(client) => client.call_any::<M>(request, ctx).await,
        }
    }

    /// Runs `attempt`, which executes a request of `M` at most once. Repeats it after unknown outcomes if `M` allows that.
    pub(crate) async fn repeat_if_idempotent<M: Method, F>(
        &self,
        ctx: CallCtx,
        mut attempt: impl FnMut() -> F,
    ) -> Result<M::Response, CallError>
    where
        F: Future<Output = Result<M::Response, CallError>>,
    {
        if !M::IS_IDEMPOTENT {
            return attempt().await;
        }
        let mut retry = Retry::for_method::<M>(ctx.deadline).only_after_unknown();
        Box::pin(self.retry(&mut retry, attempt)).await
    }

    /// Runs `attempt` until it succeeds. Gives up if `retry` allows no further attempt, or if this node or client has
    /// stopped.
    ///
    /// Also gives up once two nodes seem to have crashed during the call, because the request may be what crashes them.
    /// A node is suspected if it has left an attempt unanswered. A suspected node counts as crashed if it has since
    /// restarted, or if it does not answer a ping within a second.
    ///
    /// # Errors
    /// The error of the last attempt that may have had an effect, or else that of the last attempt. So its
    /// [outcome](CallError::outcome) covers all attempts.
    pub async fn retry<T, F>(&self, retry: &mut Retry, attempt: impl FnMut() -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let result = self.repeat(retry, attempt).await;
        result.map_err(|last| retry.end(last))
    }

    /// Runs the attempts of [`Self::retry`], and returns the result of the last one.
    async fn repeat<T, F>(&self, retry: &mut Retry, mut attempt: impl FnMut() -> F) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let mut lost_nodes = LostNodes::default();
        loop {
            let error = match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let Some(pause) = retry.pause_after(&error).filter(|_| self.is_running()) else {
                return Err(error);
            };
            if let CallError::MaybeExecuted { node, .. } = error
                && retry.stops_at_lost_nodes
                && let Some(transport) = self.transport()
            {
                lost_nodes.add(&transport, node, retry.deadline).boxed().await?;
            }
            sleep(pause).await;
        }
    }

    /// Returns the id of `topic`, after checking that the topic has `partition`.
    ///
    /// Also finds a topic that was just created through another node. A client waits up to two seconds for such a topic
    /// to appear.
    ///
    /// # Errors
    /// The topic or the partition does not exist, or no node answered.
    pub async fn find_partition(&self, topic: &str, partition: u32) -> Result<TopicId, LeaderError> {
        let until = Instant::now() + NEW_TOPIC_TIMEOUT;
        let mut pauses = NEW_TOPIC_PAUSES;
        loop {
            let found = self.known_partition(topic, partition).await;
            if !matches!(
                found,
                Err(LeaderError::UnknownTopic { .. } | LeaderError::UnknownPartition { .. })
            ) {
                return found;
            }
            match &*self.side {
                Side::Node(node) => {
                    // The topic may just have been created through another node. A linearizable read makes this node
                    // catch up with the Raft log, so the second lookup sees every topic that was created earlier.
                    let _ = node.kv.get("rivven/topics/", Consistency::Linearizable).await;
                    return self.known_partition(topic, partition).await;
                }
                Side::Client(_) if Instant::now() < until => sleep(pauses.advance()).await,
                Side::Client(_) => return found,
            }
        }
    }

    /// Leader of a partition, as far as this process knows. See [`Client::leader_of`].
    ///
    /// # Errors
    /// The topic or partition does not exist or has no leader, or no node answered.
    pub async fn leader_of(&self, topic: &str, partition: u32) -> Result<PartitionLeader, LeaderError> {
        match &*self.side {
            Side::Node(node) => node.leader(topic, partition),
            Side::Client(client) => client.leader_of(topic, partition).await,
        }
    }

    /// Number of partitions of `topic`, as far as this process knows. `id` tells the topic from a later topic with the
    /// same name. Returns 0 if the topic with this `id` was deleted.
    ///
    /// # Errors
    /// Fails only in a client: if the topic is unknown, or if no node has answered.
    pub async fn partition_count(&self, topic: &str, id: TopicId) -> Result<u32, LeaderError> {
        let count = match &*self.side {
            Side::Node(node) => node
                .published
                .read(|state| Some(state.map().topic_of(id)?.partition_count())),
            Side::Client(client) => {
                let leaders = client.watch_assignments(topic).await?.current();
                let count = u32::try_from(leaders.partition_count()).ok();
                count.filter(|_| leaders.id() == Some(id))
            }
        };
        Ok(count.unwrap_or(0))
    }

    /// Founding of the cluster, and those that it descends from. A node answers for itself, and a client asks any node.
    ///
    /// # Errors
    /// By the deadline, this node belongs to no cluster, or no node that serves has answered the client.
    #[doc(hidden)]
    pub async fn foundings(&self, ctx: CallCtx) -> Result<Foundings, CallError> {
        let mut retry = Retry::until(ctx.deadline);
        loop {
            if let Some(foundings) = self.ask_foundings(ctx).await? {
                return Ok(foundings);
            }
            let Some(pause) = retry.next_pause() else {
                let error = Explanation::new(codes::NOT_READY, "the node belongs to no running cluster yet");
                return Err(CallError::Rejected(error.into()));
            };
            sleep(pause).await;
        }
    }

    async fn ask_foundings(&self, ctx: CallCtx) -> Result<Option<Foundings>, CallError> {
        let answer = self.call_any::<AskFounding>(&(), ctx).await?;
        // A node that does not serve may have missed a recovery.
        let Some(answer) = answer.filter(|answer| answer.serves || self.node_id().is_some()) else {
            return Ok(None);
        };
        let directory = match &*self.side {
            Side::Node(node) => Some(node.running_transport()?.local().instance),
            Side::Client(client) => {
                // The client notes the founding and the directory of a node before any other call of it.
                client.call_any::<AskLeaders>(&(String::new(), None), ctx).await?;
                client.founding.directory_in(answer.id)
            }
        };
        Ok(directory.map(|directory| Foundings {
            id: answer.id,
            predecessors: answer.predecessors,
            directory,
        }))
    }

    /// Number of shards in `set`, as far as this process knows.
    pub(crate) async fn shard_count(&self, set: &str, ctx: CallCtx) -> Result<u32, LeaderError> {
        let count = match &*self.side {
            Side::Node(node) => node
                .published
                .read(|state| Some(state.map().topic(set)?.partition_count())),
            Side::Client(client) => {
                let leaders = client.topics.watch_until(set, ctx.deadline).await?.current();
                u32::try_from(leaders.partition_count())
                    .ok()
                    .filter(|count| *count > 0)
            }
        };
        count.ok_or_else(|| LeaderError::UnknownTopic {
            topic: set.to_owned(),
        })
    }

    async fn known_partition(&self, topic: &str, partition: u32) -> Result<TopicId, LeaderError> {
        match self.leader_of(topic, partition).await {
            Ok(_) | Err(LeaderError::Leaderless { .. }) => {}
            Err(error) => return Err(error),
        }
        match &*self.side {
            Side::Node(node) => node.topic_id(topic).ok_or_else(|| LeaderError::UnknownTopic {
                topic: topic.to_owned(),
            }),
            Side::Client(client) => client.topic_id(topic).await,
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        match &*self.side {
            Side::Node(node) => node.is_running(),
            Side::Client(client) => client.is_running(),
        }
    }

    fn transport(&self) -> Option<Transport> {
        match &*self.side {
            Side::Node(node) => (node.transport)(),
            Side::Client(client) => Some(client.transport().clone()),
        }
    }
}
