//! `Client`: proposals and reads from a process that is not a member of the group.

mod kv;
mod kv_watch;
mod query;
mod routes;
mod search;
mod shared_reads;
mod spread;
mod watches;

use std::{collections::BTreeMap, fmt, marker::PhantomData, pin::pin, sync::Arc, time::Duration};

use crate::{
    Consistency, ProposeError, Read, ReadError, StateMachine,
    error::not_leader,
    limits::ProposalLimits,
    wire::{ProposeResponse, WireQuery, WireWait},
};
use bytes::Bytes;
use futures_util::FutureExt;
use rivven_transport_rpc::{
    CallCtx, CallError, Method, Outcome, TaskGroup, Transport, internal::FailedAttempts,
};
use rivven_types::{NodeId, PeerAddr, codes, explain};
use tokio::time::Instant;

use self::{
    routes::{LogTime, Need},
    search::{NoRoute, Search},
    shared_reads::{SharedReads, Sharing},
    watches::Watches,
};
use crate::submit::{
    Attempt, Attempting, Proposer,
    forward_batch::BatchForwarder,
    may_retry,
    proposal::{Proposal, ProposeOptions},
    replaced, unless_replaced,
};

pub use self::kv_watch::KvClientWatch;

/// Lowest id of the methods of programs.
const FIRST_PROGRAM_METHOD: u16 = 0x8000;

/// Time limit for connecting to a member that takes a call in place of a drained leader.
const STAND_IN_TIMEOUT: Duration = Duration::from_millis(500);

/// Default time limit of a proposal or a read of a key.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// External client of a group: submits proposals and reads the state.
///
/// Requires its own transport, with a certificate of role `client` or `operator`. The client finds the leader,
/// follows changes of it, and batches concurrent proposals and reads of keys. Outcomes are those of
/// `RaftNode::propose`. A [session](Self::open_session) can repeat a proposal with an
/// unknown outcome without applying it twice.
///
/// The client learns of added members, dials its seeds again when no member helps, and goes through a follower while it
/// cannot reach the leader. If the leader has many clients, each also keeps a connection to a second member, through
/// which it reaches the next leader without waiting for a handshake.
///
/// Clones share the connection and its state. When the last one is dropped, proposals in flight have an unknown
/// outcome.
///
/// ```no_run
/// # async fn run(transport: rivven_transport::Transport) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use rivven_raft::{Client, Consistency, keys::{KvCommand, KvStore}};
///
/// let seeds = ["node1:9093".parse()?, "node2:9093".parse()?];
/// let client = Client::<KvStore>::connect(transport, &seeds, Duration::from_secs(5)).await?;
/// client.propose(KvCommand::put("greeting", "hello")).await?;
/// let read = client.get("greeting", Consistency::Linearizable).await?;
/// assert_eq!(read.value.map(|entry| entry.value), Some("hello".into()));
/// # Ok(())
/// # }
/// ```
pub struct Client<S: StateMachine> {
    inner: Arc<Inner>,
    pub(crate) timeout: Duration,
    machine: PhantomData<fn() -> S>,
}

/// State that the clones of a [`Client`] share.
pub(crate) struct Inner {
    transport: Transport,
    group: TaskGroup,
    forwarder: Arc<BatchForwarder>,
    /// Forwarder of proposals to a follower.
    relay: Arc<BatchForwarder>,
    reads: Arc<SharedReads>,
    search: Arc<Search>,
    watches: Arc<Watches>,
    proposal_limits: ProposalLimits,
}

impl fmt::Debug for Inner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inner").finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.group.abort();
    }
}

/// Error when connecting: no node of the group answered, one has refused the certificate, or all have too many
/// clients. Nothing was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct ConnectError {
    /// Time waited.
    pub waited: Duration,
    /// Error of the last attempt.
    pub cause: String,
    /// Whether the certificate is revoked. A retry is useless until there is another one.
    pub is_revoked: bool,
    is_full: bool,
}

explain! {
    impl ConnectError -> &'static str {
        Self { is_revoked: true, cause, .. } => CERTIFICATE_REVOKED("{cause}"),
        Self { is_full: true, cause, .. } => TOO_MANY_CLIENTS("{cause}"),
        Self { waited, cause, .. } =>
            NO_NODE_ANSWERED("no node of the cluster answered within {waited:?}: {cause}")
            remedy("check the addresses and the certificate"),
    }
}

impl<S: StateMachine> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            timeout: self.timeout,
            machine: PhantomData,
        }
    }
}

impl<S: StateMachine> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("leader", &self.leader())
            .finish_non_exhaustive()
    }
}

impl<S: StateMachine> Client<S> {
    /// Connects to the first of `seeds` that answers, and learns the other members from it. The seeds are dialled again
    /// whenever no known member leads to the leader.
    ///
    /// The caller remains responsible for shutting down the transport.
    ///
    /// # Errors
    /// No address answered within `within`.
    pub async fn connect(
        transport: Transport,
        seeds: &[PeerAddr],
        within: Duration,
    ) -> Result<Self, ConnectError> {
        Ok(Self::of(Inner::connect(transport, seeds, within).await?))
    }

    /// Creates a client for the group with these members, of which some may be missing. Does not connect yet.
    ///
    /// # Panics
    /// If called outside of a tokio runtime.
    #[must_use]
    pub fn over(transport: Transport, nodes: BTreeMap<NodeId, PeerAddr>) -> Self {
        Self::of(Inner::new(transport, &[], nodes))
    }

    fn of(inner: Inner) -> Self {
        Self {
            inner: Arc::new(inner),
            timeout: DEFAULT_TIMEOUT,
            machine: PhantomData,
        }
    }

    /// Sets the default time limit of proposals, requests about sessions, and reads of keys. Default 5 s.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Applies `command` on every node and returns the response.
    ///
    /// # Errors
    /// Like `RaftNode::propose`.
    pub async fn propose(&self, command: S::Command) -> Result<S::Response, ProposeError> {
        let options = ProposeOptions::within(self.timeout);
        self.propose_with(command, options).await
    }

    /// Like [`Self::propose`], with options.
    ///
    /// Cancel safety: if the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// Like [`Self::propose`].
    pub async fn propose_with(
        &self,
        command: S::Command,
        options: ProposeOptions,
    ) -> Result<S::Response, ProposeError> {
        <dyn Proposer>::propose::<S>(&*self.inner, command, options).await
    }

    /// Applies `commands` in order and returns the outcome of each, like
    /// `RaftNode::propose_many`.
    ///
    /// # Errors
    /// Each outcome is like that of [`Self::propose`].
    pub async fn propose_many(
        &self,
        commands: impl IntoIterator<Item = S::Command>,
        within: Duration,
    ) -> Vec<Result<S::Response, ProposeError>> {
        <dyn Proposer>::propose_many::<S>(&*self.inner, commands, within).await
    }

    /// Sends `query` to the state machine; see [`StateMachine::query`].
    ///
    /// The leader answers linearizable and lease reads; any reachable node answers stale ones.
    ///
    /// # Errors
    /// Nothing was changed, so a failed read can be repeated, unless the query was refused.
    pub async fn query(
        &self,
        consistency: Consistency,
        query: impl Into<Bytes>,
        within: Duration,
    ) -> Result<Read<Bytes>, ReadError> {
        let query = WireQuery {
            consistency,
            wait: None,
            body: query.into(),
        };
        self.inner.query(query, Sharing::OwnCall, within).await
    }

    /// Sends `query` to a node, which answers once it has applied more than `beyond`, or after `wait`.
    async fn query_beyond(
        &self,
        beyond: Option<u64>,
        query: impl Into<Bytes>,
        wait: Duration,
    ) -> Result<Read<Bytes>, ReadError> {
        let at_most_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let query = WireQuery {
            consistency: Consistency::Stale,
            wait: Some(WireWait { beyond, at_most_ms }),
            body: query.into(),
        };
        self.inner.query(query, Sharing::OwnCall, self.timeout).await
    }

    /// Calls method `M` of any member that can be reached, preferably the leader.
    ///
    /// Goes on to other members while the request certainly has had no effect, so it is executed at most once. A request of
    /// an [idempotent](Method::IS_IDEMPOTENT) method also goes on if its answer is lost. A call that takes long gives up on a
    /// member that has lost contact with the leader. If the leader is drained or stops, the call goes to the others at once.
    ///
    /// # Errors
    /// No member has answered within `within`, or one has rejected the call. The [outcome](CallError::outcome) covers all
    /// attempts.
    pub async fn call_any<M: Method>(
        &self,
        request: &M::Request,
        within: Duration,
    ) -> Result<M::Response, CallError> {
        let deadline = Instant::now() + within;
        let transport = &self.inner.transport;
        let send = |node| transport.call::<M>(node, request, CallCtx::until(deadline));
        self.send_to_any(M::ID, M::IS_IDEMPOTENT, deadline, send).await
    }

    /// Members other than `node`, the connected ones first.
    #[doc(hidden)]
    #[must_use]
    pub fn others(&self, node: NodeId) -> Vec<NodeId> {
        let mut others = self.inner.search.others(node);
        others.reverse();
        others
    }

    /// Like [`Self::call_any`], for a request of the method `id` that `send` sends to a member.
    ///
    /// # Errors
    /// As [`Self::call_any`].
    #[doc(hidden)]
    pub async fn send_to_any<T, F: Future<Output = Result<T, CallError>>>(
        &self,
        id: u16,
        is_idempotent: bool,
        deadline: Instant,
        mut send: impl FnMut(NodeId) -> F,
    ) -> Result<T, CallError> {
        let search = &self.inner.search;
        let mut stand_ins = Vec::new();
        let mut attempts = FailedAttempts::new();
        loop {
            let stand_in = stand_ins.pop();
            let node = match stand_in {
                Some(node) => {
                    let limit = deadline.min(Instant::now() + STAND_IN_TIMEOUT);
                    if search.reach(node, limit).await.is_err() {
                        // The last one is followed by a pause, like a failed call.
                        if stand_ins.is_empty() {
                            may_retry(deadline).await;
                        }
                        continue;
                    }
                    node
                }
                None => {
                    let found = search.find(Need::Member, deadline).await;
                    found.map_err(|error| attempts.error(error.into()))?.node
                }
            };
            let call = send(node);
            // Giving up cuts the handler of a program. Those of the cluster's own methods are safe to cut.
            let given_up = match id >= FIRST_PROGRAM_METHOD {
                true => search.bypassed_and_silent(node).boxed(),
                false => search.bypassed(node).boxed(),
            };
            let error = match unless_replaced(call, given_up).await {
                Some(Ok(answer)) => return Ok(answer),
                // A node that refuses a call can still be the leader.
                Some(Err(CallError::Rejected(refusal))) if refusal.code != codes::SHUTTING_DOWN => {
                    return Err(attempts.error(CallError::Rejected(refusal)));
                }
                Some(Err(error)) => {
                    if stand_in.is_none() && error.code() == codes::SHUTTING_DOWN {
                        stand_ins = search.others(node);
                    }
                    search.call_failed(node, &error);
                    error
                }
                None => CallError::MaybeExecuted {
                    node,
                    cause: "it has lost contact with the leader".into(),
                },
            };
            if error.outcome() == Outcome::Unknown && !is_idempotent {
                return Err(error);
            }
            attempts.record(&error);
            let goes_on = !stand_ins.is_empty() && Instant::now() < deadline;
            if !goes_on && !may_retry(deadline).await {
                return Err(attempts.error(error));
            }
        }
    }

    /// Connects the client's transport to member `node`, for calls of other methods. Asks the group for the address of
    /// a member that was added or has moved.
    ///
    /// # Errors
    /// There is no connection by the deadline. The outcome is always "not done".
    pub async fn reach(&self, node: NodeId, ctx: CallCtx) -> Result<(), CallError> {
        self.inner.search.reach(node, ctx.deadline).await
    }

    /// Tells the client that the program holds something that ends unless it is renewed within `ttl`, such as a lease
    /// that it has got with [`Self::propose`]. Sessions need no such call.
    ///
    /// From then on, each pause of the client on its way to a new leader lasts at most a tenth of the shortest such `ttl`.
    /// Without a lease, a client of a leader with thousands of clients may pause for many seconds.
    pub fn note_lease(&self, ttl: Duration) {
        self.inner.note_lease(ttl);
    }

    /// Leader that the client last heard of.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.search.leader()
    }

    /// Connection that submits proposals to the leader.
    pub(crate) const fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }
}

impl Inner {
    fn new(transport: Transport, seeds: &[PeerAddr], nodes: BTreeMap<NodeId, PeerAddr>) -> Self {
        let group = TaskGroup::current();
        let forwarder = || BatchForwarder::new(transport.clone(), group.clone());
        let search = Search::start(transport.clone(), group.clone(), seeds, nodes);
        let watches = Arc::<Watches>::default();
        drop(group.spawn(Arc::clone(&watches).serve(Arc::clone(&search), transport.clone())));
        Self {
            forwarder: Arc::new(forwarder()),
            relay: Arc::new(forwarder().through_followers()),
            reads: Arc::new(SharedReads::new(transport.clone(), group.clone())),
            search,
            watches,
            proposal_limits: ProposalLimits::default(),
            transport,
            group,
        }
    }

    /// Waits for a route, and returns a log time that the group has reached. `None` if it has no named sessions.
    pub(crate) async fn log_time(&self, deadline: Instant) -> Option<LogTime> {
        self.search.find(Need::Leader, deadline).await.ok()?;
        self.search.log_time()
    }

    async fn connect(
        transport: Transport,
        seeds: &[PeerAddr],
        waited: Duration,
    ) -> Result<Self, ConnectError> {
        let inner = Self::new(transport, seeds, BTreeMap::new());
        let (cause, is_revoked, is_full) = match inner.search.contact(Instant::now() + waited).boxed().await {
            Ok(()) => return Ok(inner),
            Err(NoRoute::Revoked(cause)) => (cause, true, false),
            Err(NoRoute::Full(cause)) => (cause, false, true),
            Err(NoRoute::Late(cause)) => (cause, false, false),
        };
        Err(ConnectError {
            waited,
            cause,
            is_revoked,
            is_full,
        })
    }
}

impl Proposer for Inner {
    fn limits(&self) -> &ProposalLimits {
        &self.proposal_limits
    }

    fn note_lease(&self, ttl: Duration) {
        self.transport.pause_limit().note_lease(ttl);
    }

    fn attempt<'a>(&'a self, proposals: &'a [Proposal], deadline: Instant) -> Attempting<'a> {
        async move {
            let route = match self.search.find(Need::Leader, deadline).await {
                Ok(route) => route,
                Err(NoRoute::Late(cause)) => {
                    return Ok(self
                        .search
                        .abandonment()
                        .map_or(Attempt::Retry(cause), |refusal| {
                            let refused = ProposeError::Refused(refusal);
                            Attempt::Ended(vec![Err(refused); proposals.len()])
                        }));
                }
                Err(revoked) => return Ok(Attempt::answered(0, proposals.len(), Err(revoked.into()))),
            };
            let node = route.node;
            let forwarder = if route.is_relayed() {
                &self.relay
            } else {
                &self.forwarder
            };
            let sent = Instant::now();
            let is_replaced = pin!(self.search.replaced(route));
            let responses = forwarder.forward(node, proposals, deadline, is_replaced).await;
            self.search.spread().note_change();
            let Some(responses) = responses else {
                return Ok(replaced(node, proposals.len()));
            };
            match responses.as_deref() {
                Ok([ProposeResponse::NotLeader { leader }, ..]) => {
                    self.search.failed(node, not_leader(node, *leader))
                }
                Ok([ProposeResponse::Stopped { cause }, ..]) => {
                    self.search.failed(node, format!("node {node}: {cause}"))
                }
                Ok([ProposeResponse::Done { .. }, ..]) => self.search.served(node, sent),
                Ok(_) => {}
                Err(error) => self.search.call_failed(node, error),
            }
            Ok(Attempt::answered(node, proposals.len(), responses))
        }
        .boxed()
    }
}
