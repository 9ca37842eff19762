//! Calls to the leader of a partition, wherever it is.

use std::time::Duration;

use futures_util::{FutureExt as _, TryFutureExt as _};
use rivven_partition::TopicId;
use rivven_transport::{CallCtx, CallError, Method, Outcome, PeerStatus};
use rivven_transport_rpc::CalledPartition;
use rivven_types::Explain as _;
use tokio::time::{Instant, sleep, timeout};

use super::{
    NodeRequester, Requester, Side, leader_in,
    outgoing::{MethodCall, Outgoing},
};
use crate::{Client, LeaderError, LeaderWatch, PartitionLeader, Retry};

/// Time for which the answer of a replaced leader is still awaited.
pub(crate) const REPLACED_GRACE: Duration = Duration::from_secs(1);

impl Client {
    /// Calls method `M` of the node that leads a partition. The request is executed at most once, unless the method is
    /// [idempotent](Method::IS_IDEMPOTENT).
    ///
    /// Until the deadline, the call waits for a partition without a leader, and is repeated if it certainly had no
    /// effect: the node is unreachable, overloaded, starting or stopping, or the client is at its quota. The node also refuses
    /// the call while `Lead::check` of that partition fails. An error of the handler has an unknown outcome.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use rivven_cluster::{Client, TopicId, transport::{CallCtx, identity::Roles, methods}};
    /// methods! {
    ///     /// Appends a record to a partition, and returns its offset.
    ///     Append = 0x8000, "log.append", Client, 1 << 20 => 16, (TopicId, u32, String) => u64, Roles::ANY;
    /// }
    /// # async fn run(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let request = (client.topic_id("orders").await?, 3, "record".to_owned());
    /// let ctx = CallCtx::timeout(Duration::from_secs(10));
    /// let offset = client.call_leader::<Append>("orders", 3, &request, ctx).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safety: if the future is dropped, the leader may have acted.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether a leader may have acted in any attempt.
    /// That is also the case if the leader is replaced and does not answer within a further second. A [`LeaderError`]
    /// arrives as a rejection with its code, and so does `unknown-topic` if the topic is deleted meanwhile, even if it
    /// is created again.
    pub async fn call_leader<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        Requester::from(self)
            .call_leader::<M>(topic, partition, request, ctx)
            .await
    }
}

impl Requester {
    /// Calls method `M` of the node that leads a partition, by the rules of [`Client::call_leader`].
    ///
    /// # Errors
    /// As [`Client::call_leader`].
    pub async fn call_leader<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
    ) -> Result<M::Response, CallError> {
        self.call_leader_with_grace::<M>(topic, partition, request, ctx, REPLACED_GRACE)
            .await
    }

    /// Like [`Self::call_leader`], but with a chosen grace period. If the leader is replaced during the call, the call
    /// waits at most `grace` for the old leader's answer. A short one suits a request that you can repeat after an
    /// unknown outcome.
    ///
    /// # Errors
    /// As [`Client::call_leader`].
    pub async fn call_leader_with_grace<M: Method>(
        &self,
        topic: &str,
        partition: u32,
        request: &M::Request,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<M::Response, CallError> {
        let call = MethodCall::<M>::new(request);
        let attempt = || {
            self.call_leader_at_most_once(topic, partition, &call, ctx, grace)
                .map_err(CallError::from)
        };
        self.repeat_if_idempotent::<M, _>(ctx, attempt).await
    }

    /// Calls the leader, and repeats only attempts that certainly had no effect.
    pub(crate) async fn call_leader_at_most_once<O: Outgoing>(
        &self,
        topic: &str,
        partition: u32,
        call: &O,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<O::Answer, Unanswered> {
        let mut route = Route::open(self, topic, partition, ctx.deadline).await?;
        let mut retry = Retry::until(ctx.deadline);
        loop {
            let leader = route.leader();
            let error = match leader.clone() {
                Ok(leader) => match route.call(leader, call, ctx, grace).boxed().await {
                    Ok(response) => return Ok(response),
                    Err(error) if call.is_temporary(&error) => Unanswered::Call(error),
                    Err(error) => {
                        if error.outcome() == Outcome::Unknown {
                            route.recheck();
                        }
                        return Err(Unanswered::Call(error));
                    }
                },
                Err(error @ LeaderError::Leaderless { .. }) => Unanswered::NoLeader(error),
                // The topic or the partition may have been created a moment ago.
                Err(error) => match route.refresh(ctx).await? {
                    true => continue,
                    false => return Err(Unanswered::NoLeader(error)),
                },
            };
            let Some(pause) = retry.next_pause().filter(|_| self.is_running()) else {
                route.recheck();
                return Err(error);
            };
            // Boxed, because few calls pause, and the future of each is moved several times.
            if Box::pin(timeout(pause, route.until_other(&leader))).await.is_ok() {
                retry.shorten_pause();
            }
        }
    }
}

/// Reason why a call of a leader has no answer.
#[derive(Debug)]
pub(crate) enum Unanswered {
    /// The last attempt has found no leader. No attempt had an effect.
    NoLeader(LeaderError),
    /// The last attempt has failed. No earlier one had an effect.
    Call(CallError),
}

impl From<LeaderError> for Unanswered {
    fn from(error: LeaderError) -> Self {
        Self::NoLeader(error)
    }
}

impl From<Unanswered> for CallError {
    fn from(error: Unanswered) -> Self {
        match error {
            Unanswered::NoLeader(LeaderError::NoAnswer { cause }) => Self::Unreachable { node: 0, cause },
            Unanswered::NoLeader(error) => Self::Rejected(error.explain().into()),
            Unanswered::Call(error) => error,
        }
    }
}

/// Way of one call to the leader of its partition.
struct Route<'a> {
    source: Source<'a>,
    topic: &'a str,
    partition: u32,
    /// Id under which the call first found the topic. A later topic with the same name never gets the call.
    id: Option<TopicId>,
}

/// Source of the leaders of a topic.
enum Source<'a> {
    /// The node's own copy of the partition map.
    Node(&'a NodeRequester),
    /// The answers of nodes.
    Client {
        client: &'a Client,
        watch: LeaderWatch,
        /// Whether this call has asked a node itself.
        is_fresh: bool,
    },
}

impl<'a> Route<'a> {
    async fn open(
        requester: &'a Requester,
        topic: &'a str,
        partition: u32,
        deadline: Instant,
    ) -> Result<Self, LeaderError> {
        let source = match &*requester.side {
            Side::Node(node) => Source::Node(node),
            Side::Client(client) => Source::Client {
                client,
                watch: client.topics.watch_until(topic, deadline).await?,
                is_fresh: false,
            },
        };
        Ok(Self {
            source,
            topic,
            partition,
            id: None,
        })
    }

    /// Leader that the source names now.
    fn leader(&mut self) -> Result<PartitionLeader, LeaderError> {
        let (id, leader) = match &self.source {
            Source::Node(node) => node.published.read(|state| {
                let id = state.map().topic(self.topic).map(|topic| topic.id);
                (id, leader_in(state.map(), self.topic, self.partition))
            }),
            Source::Client { client, watch, .. } => {
                client.topics.check_running()?;
                let known = watch.current();
                (known.id(), known.leader(self.partition))
            }
        };
        self.id = self.id.or(id);
        if self.id != id {
            let topic = self.topic.to_owned();
            return Err(LeaderError::UnknownTopic { topic });
        }
        leader
    }

    /// Lets a client ask a node for the leaders, once for each call. Returns whether it has asked.
    async fn refresh(&mut self, ctx: CallCtx) -> Result<bool, LeaderError> {
        match &mut self.source {
            Source::Node(_) | Source::Client { is_fresh: true, .. } => Ok(false),
            Source::Client {
                client,
                watch,
                is_fresh,
            } => {
                *is_fresh = true;
                *watch = client.topics.ask(self.topic, ctx.remaining()).boxed().await?;
                Ok(true)
            }
        }
    }

    /// Makes a client ask for changes again, in case the node that it follows is cut off.
    fn recheck(&self) {
        match &self.source {
            Source::Node(_) => {}
            Source::Client { client, .. } => client.topics.recheck(),
        }
    }

    /// Waits until the leader differs from `known`.
    async fn until_other(&self, known: &Result<PartitionLeader, LeaderError>) {
        match &self.source {
            Source::Node(node) => node.until_other(self.topic, self.partition, known).await,
            Source::Client { watch, .. } => watch.until_other(self.partition, known).await,
        }
    }

    /// Calls `leader` once. Waits for the answer as long as it leads, and then for `grace`.
    async fn call<O: Outgoing>(
        &self,
        leader: PartitionLeader,
        call: &O,
        ctx: CallCtx,
        grace: Duration,
    ) -> Result<O::Answer, CallError> {
        let node = leader.node;
        let known = Ok(leader);
        let cause = || format!("node {node} was replaced as the leader of the partition");
        let of_node;
        let transport = match &self.source {
            Source::Node(own) => {
                of_node = own.running_transport()?;
                &of_node
            }
            Source::Client { client, .. } => {
                // A request that waits for a connection to a dead node could not be told from one that was sent.
                if client.transport().status(node) != PeerStatus::Up {
                    tokio::select! {
                        biased;
                        reached = client.raft.reach(node, ctx) => reached?,
                        () = self.until_other(&known) => return Err(CallError::NotSent { cause: cause() }),
                    }
                }
                client.transport()
            }
        };
        let number = self.partition;
        let called = self.id.map(|TopicId(topic)| CalledPartition { topic, number });
        let replaced = async {
            self.until_other(&known).await;
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            answer = call.send(transport, node, called, ctx) => answer,
            () = replaced => Err(CallError::MaybeExecuted { node, cause: cause() }),
        }
    }
}
