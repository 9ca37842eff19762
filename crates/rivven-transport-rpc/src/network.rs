//! Interface of a network of nodes: calls by node id, discovery by address.

pub(crate) mod link_fault;
mod send_stream;
pub(crate) mod tls;

use std::{
    collections::BTreeMap,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rivven_types::{
    NodeId, PeerAddr,
    internal::{encoding, lock},
};
use tokio::time::Instant;

use self::link_fault::LinkFault;
use crate::{
    CallCtx, CallError, Class, LinkEstimate, LocalIdentity, MAX_CALL_TIME, Method, MethodSpec, PathStats,
    PeerIdentity, PeerVerdict, Rejection, TlsServer, TraceContext, TransferPipe, TransferSpec,
    call::{chain::CallChain, failures, long_polls::LongPolls, parts::PartReceiver},
    identity::{PresentedCertificate, Revocations},
    limits::pause::PauseLimit,
    method::{CalledPartition, FIRST_PROGRAM_ID, decode},
    metrics::{CallMetrics, CallSide},
    router::{
        Router,
        claim::{Claim, Claims},
    },
    stream::TransferPermits,
    task::ticks::Ticks,
};

/// Maximum number of certificates in [`Network::presented`].
pub const MAX_PRESENTED: usize = 4096;

/// One address of a host name, and the identity of the node that answered there.
pub type AddressAnswer = (PeerAddr, Result<PeerIdentity, CallError>);

/// State of the connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerStatus {
    /// No address or no call yet.
    Unknown,
    /// A connection is established, with the hellos of both sides.
    Up,
    /// The last attempt failed and the next one waits for its back-off, or the peer is shutting down.
    Down,
}

/// Network of nodes that carries encoded bodies. Use it through [`Transport`].
pub trait Network: Send + Sync + 'static {
    /// Identity of this node.
    fn local(&self) -> &LocalIdentity;

    /// Sends `body` to `to` and waits for the response until the deadline.
    ///
    /// Dropping the future cancels the call; the peer may have acted.
    fn call(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Bytes, CallError>>;

    /// Like [`Self::call`], and passes the parts that the handler sends to `parts`. By default the call takes none.
    #[doc(hidden)]
    fn call_with_parts(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
        _parts: Option<PartReceiver>,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.call(to, method, body, ctx)
    }

    /// Opens the stream of one transfer to `to`. Waits for a connection until `until`.
    ///
    /// Dropping the pipe ends the transfer on both sides. The transfer protocol is implemented above the
    /// network; see [`Transport::send_stream`].
    fn open_transfer(
        &self,
        to: NodeId,
        spec: TransferSpec,
        until: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>>;

    /// Sets the address of `node` for new connections. Existing connections stay.
    fn set_address(&self, node: NodeId, addr: PeerAddr);

    /// Connects to `addr` and returns the identity of the node that answers.
    ///
    /// Remembers the address under the node's id. If the address is this node's own, returns its own
    /// identity.
    fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>>;

    /// Connects to all addresses that `addr` resolves to in parallel, and returns the identity of each
    /// answering node.
    ///
    /// If the name resolves to a single address, `addr` itself is returned and remembered. Otherwise each
    /// address is returned and remembered as IP address and port. The default implementation, for networks
    /// without names, knows one address.
    fn discover_all(
        &self,
        addr: PeerAddr,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Vec<AddressAnswer>, CallError>> {
        Box::pin(async move { Ok(vec![(addr.clone(), self.discover(addr, ctx).await)]) })
    }

    /// State of the connection to `node`.
    fn status(&self, node: NodeId) -> PeerStatus;

    /// Packets on the connection to `node`; `None` without a connection, or if the network does not count them.
    fn path(&self, _node: NodeId) -> Option<PathStats> {
        None
    }

    /// Round trip and capacity of the link to `node`; `None` without a connection, or if the network does not measure.
    fn link(&self, _node: NodeId) -> Option<LinkEstimate> {
        None
    }

    /// Bytes that this node has sent and received on all connections; 0 if the network does not count them.
    fn traffic(&self) -> u64 {
        0
    }

    /// Latest proven identity of a peer, if it was ever connected.
    fn peer(&self, node: NodeId) -> Option<PeerIdentity>;

    /// Refuses `node` from now on: closes its connections in both directions, and makes no new ones. Calls to
    /// it fail with [`CallError::Unreachable`]. Idempotent; not kept across restarts.
    fn deny(&self, node: NodeId);

    /// Reverts [`Self::deny`]. Idempotent.
    fn allow(&self, node: NodeId);

    /// Refuses the certificates in `revoked` from now on, and closes their connections. Replaces the earlier
    /// revocations; not kept across restarts. Networks without certificates ignore it.
    fn revoke(&self, _revoked: Arc<Revocations>) {}

    /// Certificates that peers have presented since the start, refused ones included; the latest [`MAX_PRESENTED`].
    /// One that has expired, and was not presented for a day, may be missing.
    fn presented(&self) -> Vec<PresentedCertificate> {
        Vec::new()
    }

    /// Cause for which the last attempt to connect to `node` has failed, unless a later one has succeeded.
    fn link_fault(&self, _node: NodeId) -> Option<LinkFault> {
        None
    }

    /// Reason why a client's connection was refused, if a limit has caused that in the last 30 s.
    fn client_limit_reached(&self) -> Option<String> {
        None
    }

    /// Server side of TLS over TCP with the certificate of this node; `None` in networks without certificates.
    fn tls_server(&self) -> Option<TlsServer> {
        None
    }

    /// IP address of this node as seen by its peers, once one has reported it.
    ///
    /// A node that is bound to `0.0.0.0` and has no advertised address announces this one.
    fn observed_ip(&self) -> Option<IpAddr>;

    /// Address on which this node listens, with the port that was picked; `None` without a socket.
    fn local_addr(&self) -> Option<SocketAddr> {
        None
    }

    /// Whether the host of `node` reports that the node's port is closed, within `time_limit` or during the
    /// last second: the process has ended. `false` means unknown, because the host may be silent or the
    /// network unable to tell.
    ///
    /// The report is not authenticated and comes from one host only, so confirm it with other nodes before
    /// acting on it.
    fn refused(&self, _node: NodeId, _time_limit: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }

    /// Shuts the network down: accepts and starts no further calls, informs the peers, waits at most `grace`
    /// for calls in flight, and closes every connection. Calls that a peer has not started yet fail with
    /// [`CallError::NotSent`], or are rejected with `shutting-down`. The port is free afterwards. Idempotent.
    fn shutdown(&self, grace: Duration) -> BoxFuture<'_, ()>;
}

/// Encoded request, with its [`MethodSpec::shape`].
struct Encoded {
    body: Bytes,
    shape: Option<u32>,
}

type CalleeCheck = dyn Fn(&Transport, NodeId, &'static str, Instant) -> PeerVerdict<CallError> + Send + Sync;

/// Handle to a [`Network`] for typed calls to peers. Cheap to clone; clones share the network.
#[derive(Clone)]
pub struct Transport {
    network: Arc<dyn Network>,
    calls: Arc<CallMetrics>,
    transfer_permits: Arc<TransferPermits>,
    long_polls: Arc<LongPolls>,
    /// Latest answer of each peer to a call of the class `Control`.
    answers: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
    ticks: Ticks,
    pause_limit: PauseLimit,
    claims: Claims,
    check: Arc<OnceLock<Box<CalleeCheck>>>,
    /// Added to the id of every method and transfer.
    id_offset: u16,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Transport").field(self.network.local()).finish()
    }
}

impl Transport {
    /// Wraps a network.
    pub fn new(network: impl Network) -> Self {
        Self {
            network: Arc::new(network),
            calls: Arc::new(CallMetrics::new(CallSide::Caller)),
            transfer_permits: Arc::default(),
            long_polls: Arc::default(),
            answers: Arc::default(),
            ticks: Ticks::starting_at(Instant::now()),
            pause_limit: PauseLimit::default(),
            claims: Claims::default(),
            check: Arc::default(),
            id_offset: 0,
        }
    }

    /// Reserves this transport and `router` for one instance of `service`, until the claim is dropped. `None` if
    /// another instance holds either of them.
    ///
    /// Calls name a method, not an instance. A second instance would replace the handlers of the first, and its calls
    /// would reach the peers of the first.
    #[must_use]
    pub fn claim(&self, router: &Router, service: &'static str) -> Option<Claim> {
        Claim::of(service, [&self.claims, &router.claims])
    }

    /// Sets a check that a node must pass before a call or transfer is sent to it. It gets the name of the method and
    /// the deadline, and must not block. If the node restarts during a call, it is checked again, and the outcome is
    /// unknown if it fails. Only the first check that is set has an effect; a `Cluster` and its `Client` set one.
    pub fn check_callees(
        &self,
        check: impl Fn(&Self, NodeId, &'static str, Instant) -> PeerVerdict<CallError> + Send + Sync + 'static,
    ) {
        let _ = self.check.set(Box::new(check));
    }

    async fn check_callee(&self, to: NodeId, name: &'static str, deadline: Instant) -> Result<(), CallError> {
        match self.check.get().and_then(|check| check(self, to, name, deadline)) {
            Some(verdict) => verdict.await,
            None => Ok(()),
        }
    }

    async fn call_checked(
        &self,
        to: NodeId,
        spec: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
        parts: Option<PartReceiver>,
    ) -> Result<Bytes, CallError> {
        if self.check.get().is_none() {
            return self.network.call_with_parts(to, spec, body, ctx, parts).await;
        }
        self.check_callee(to, spec.name, ctx.deadline).await?;
        let checked = self.peer(to);
        let response = self.network.call_with_parts(to, spec, body, ctx, parts).await?;
        if self.peer(to).is_some_and(|peer| Some(peer) != checked) {
            let again = self.check_callee(to, spec.name, ctx.deadline).await;
            again.map_err(|error| CallError::MaybeExecuted {
                node: to,
                cause: error.to_string(),
            })?;
        }
        Ok(response)
    }

    /// Limits of concurrent transfers.
    pub(crate) fn transfer_permits(&self) -> &TransferPermits {
        &self.transfer_permits
    }

    /// Label of `node` in metrics.
    pub(crate) fn peer_label(&self, node: NodeId) -> String {
        self.calls.label(node)
    }

    /// Network behind this handle, for a layer around it.
    pub(crate) fn into_network(self) -> Arc<dyn Network> {
        self.network
    }

    /// Calls method `M` of node `to`, for at most [`MAX_CALL_TIME`].
    ///
    /// Cancel safety: dropping the future cancels the call; the peer may have acted.
    ///
    /// # Errors
    /// [`CallError`]; its [`outcome`](CallError::outcome) says whether the peer may have acted.
    pub fn call<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
    ) -> impl Future<Output = Result<M::Response, CallError>> {
        self.call_typed::<M>(to, None, request, ctx, None)
    }

    /// Like [`Self::call`], and passes the parts that the handler sends before its response to `parts`.
    #[doc(hidden)]
    pub fn call_with_parts<M: Method>(
        &self,
        to: NodeId,
        request: &M::Request,
        ctx: CallCtx,
        parts: PartReceiver,
    ) -> impl Future<Output = Result<M::Response, CallError>> {
        self.call_typed::<M>(to, None, request, ctx, Some(parts))
    }

    /// Like [`Self::call`]. With a `partition`, the node refuses the call of a program unless it leads that partition.
    #[doc(hidden)]
    pub fn call_leader_of<M: Method>(
        &self,
        to: NodeId,
        partition: Option<CalledPartition>,
        request: &M::Request,
        ctx: CallCtx,
    ) -> impl Future<Output = Result<M::Response, CallError>> {
        self.call_typed::<M>(to, partition, request, ctx, None)
    }

    async fn call_typed<M: Method>(
        &self,
        to: NodeId,
        partition: Option<CalledPartition>,
        request: &M::Request,
        ctx: CallCtx,
        parts: Option<PartReceiver>,
    ) -> Result<M::Response, CallError> {
        let is_of_program = M::ID >= FIRST_PROGRAM_ID;
        let mut spec = MethodSpec::of::<M>();
        spec.partition = partition.filter(|_| is_of_program);
        spec.id = spec.id.wrapping_add(self.id_offset);
        let encode = |request: &M::Request| {
            let body = encoding::to_vec(request).map_err(|error| CallError::NotSent {
                cause: format!("{}: cannot encode: {error}", spec.name),
            })?;
            Ok::<_, CallError>(Encoded {
                body: body.into(),
                shape: is_of_program.then(|| decode::shape_of(request)),
            })
        };
        let encoded = encode(request)?;
        // A call to this node takes no slot.
        let prompt = M::without_wait(request).filter(|_| to != self.local().node);
        let response = match prompt.map(|prompt| encode(&prompt)).transpose()? {
            None => self.call_encoded(to, spec, encoded, ctx, parts).await,
            Some(prompt) => Box::pin(self.long_poll(to, spec, encoded, prompt, ctx)).await,
        };
        let response = match is_of_program {
            true => {
                decode::answer(&response.map_err(failures::for_program)?).map_err(|error| error.to_string())
            }
            false => {
                let response = response?;
                let in_place = M::response_in_place(&response).map(Ok);
                in_place.unwrap_or_else(|| encoding::from_bytes(&response).map_err(|error| error.to_string()))
            }
        };
        // The handler has run; only its response cannot be decoded.
        response.map_err(|error| CallError::MaybeExecuted {
            node: to,
            cause: format!("{}: the response is not understood: {error}", spec.name),
        })
    }

    /// Calls the method `spec` of a program with a request that is encoded already.
    #[doc(hidden)]
    pub async fn call_bytes(
        &self,
        to: NodeId,
        spec: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let shape = spec.shape;
        let response = self
            .call_encoded(to, spec, Encoded { body, shape }, ctx, None)
            .await;
        response.map_err(failures::for_program)
    }

    /// Sends `body` if it may wait at the peer, and `prompt` otherwise; see [`Method::without_wait`].
    async fn long_poll(
        &self,
        to: NodeId,
        spec: MethodSpec,
        body: Encoded,
        prompt: Encoded,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let method = (spec.id, spec.name_hash());
        if let Some(_permits) = self.long_polls.try_hold(to, method) {
            return self.call_encoded(to, spec, body, ctx, None).await;
        }
        let _permit = self.long_polls.replace(to, method, ctx.deadline).await?;
        self.call_encoded(to, spec, prompt, ctx, None).await
    }

    /// Part of [`Self::call`] that does not depend on the method's types.
    async fn call_encoded(
        &self,
        to: NodeId,
        mut spec: MethodSpec,
        Encoded { body, shape }: Encoded,
        ctx: CallCtx,
        parts: Option<PartReceiver>,
    ) -> Result<Bytes, CallError> {
        if let Some(Rejection { message: cause, .. }) = failures::refuse_len(&spec, body.len()) {
            return Err(CallError::NotSent { cause });
        }
        spec.shape = shape;
        if shape.is_some() {
            spec.max_response += decode::SHAPE_BYTES;
        }
        CallChain::join(&mut spec);
        let ctx = CallCtx {
            deadline: ctx.deadline.min(Instant::now() + MAX_CALL_TIME),
            trace: ctx.trace.or_else(|| TraceContext::for_call(spec.class)),
        };
        let begun = self.calls.begin(to, spec.class, body.len());
        match self.call_checked(to, spec, body, ctx, parts).await {
            Ok(response) => {
                begun.answered(response.len());
                if spec.class == Class::Control {
                    lock(&self.answers).insert(to, Instant::now());
                }
                Ok(response)
            }
            Err(error) => {
                begun.failed(&error);
                Err(error)
            }
        }
    }

    /// Identity of this node.
    #[must_use]
    pub fn local(&self) -> &LocalIdentity {
        self.network.local()
    }

    /// See [`Network::set_address`].
    pub fn set_address(&self, node: NodeId, addr: PeerAddr) {
        self.network.set_address(node, addr);
    }

    /// See [`Network::discover`].
    ///
    /// # Errors
    /// [`CallError::Unreachable`] with node 0 if no node answers; [`CallError::Incompatible`] if the node
    /// belongs to another cluster.
    pub async fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> Result<PeerIdentity, CallError> {
        self.network.discover(addr, ctx).await
    }

    /// See [`Network::discover_all`]. Includes addresses that do not answer, with their errors.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] with node 0 if the name has no addresses.
    pub async fn discover_all(&self, addr: PeerAddr, ctx: CallCtx) -> Result<Vec<AddressAnswer>, CallError> {
        self.network.discover_all(addr, ctx).await
    }

    /// See [`Network::status`].
    #[must_use]
    pub fn status(&self, node: NodeId) -> PeerStatus {
        self.network.status(node)
    }

    /// See [`Network::path`].
    #[must_use]
    pub fn path(&self, node: NodeId) -> Option<PathStats> {
        self.network.path(node)
    }

    /// See [`Network::link`].
    #[must_use]
    pub fn link(&self, node: NodeId) -> Option<LinkEstimate> {
        self.network.link(node)
    }

    /// See [`Network::traffic`].
    #[must_use]
    pub fn traffic(&self) -> u64 {
        self.network.traffic()
    }

    /// Time limit for a small call that `node` answers within `base`: [`LinkEstimate::answer_timeout`], or `base` if
    /// the link is not measured.
    #[must_use]
    pub fn answer_timeout(&self, node: NodeId, base: Duration) -> Duration {
        self.link(node).map_or(base, |link| link.answer_timeout(base))
    }

    /// See [`Network::peer`].
    #[must_use]
    pub fn peer(&self, node: NodeId) -> Option<PeerIdentity> {
        self.network.peer(node)
    }

    /// Refuses a node that is no longer a member, see [`Network::deny`].
    pub fn deny(&self, node: NodeId) {
        self.network.deny(node);
        self.calls.deny(node);
        lock(&self.answers).remove(&node);
    }

    /// Reverts [`Self::deny`], see [`Network::allow`].
    pub fn allow(&self, node: NodeId) {
        self.calls.allow(node);
        self.network.allow(node);
    }

    /// Refuses revoked certificates, see [`Network::revoke`].
    pub fn revoke(&self, revoked: Arc<Revocations>) {
        self.network.revoke(revoked);
    }

    /// See [`Network::presented`].
    #[must_use]
    pub fn presented(&self) -> Vec<PresentedCertificate> {
        self.network.presented()
    }

    /// See [`Network::tls_server`].
    #[must_use]
    #[doc(hidden)]
    pub fn tls_server(&self) -> Option<TlsServer> {
        self.network.tls_server()
    }

    /// See [`Network::refused`].
    pub async fn refused(&self, node: NodeId, time_limit: Duration) -> bool {
        self.network.refused(node, time_limit).await
    }

    /// See [`Network::observed_ip`].
    #[must_use]
    pub fn observed_ip(&self) -> Option<IpAddr> {
        self.network.observed_ip()
    }

    /// See [`Network::local_addr`].
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.network.local_addr()
    }

    /// See [`Network::shutdown`].
    pub async fn shutdown(&self, grace: Duration) {
        self.network.shutdown(grace).await;
    }
}

/// Parts of a [`Transport`] that only the crates of this workspace use.
impl Transport {
    /// Common times for the periodic checks of the node that uses this transport.
    #[doc(hidden)]
    pub fn ticks(&self) -> Ticks {
        self.ticks
    }

    /// Limit of the pauses of the client that uses this transport.
    #[doc(hidden)]
    pub fn pause_limit(&self) -> &PauseLimit {
        &self.pause_limit
    }

    /// Makes this handle share the limit that its network obeys.
    #[must_use]
    #[doc(hidden)]
    pub fn with_pause_limit(self, pause_limit: PauseLimit) -> Self {
        Self { pause_limit, ..self }
    }

    /// Network behind this handle.
    #[doc(hidden)]
    pub fn network(&self) -> &dyn Network {
        &*self.network
    }

    /// Time at which `node` last answered a call of the class `Control`.
    #[doc(hidden)]
    pub fn last_answer(&self, node: NodeId) -> Option<Instant> {
        lock(&self.answers).get(&node).copied()
    }

    /// Handles for a further instance of a service on the same connections, with the same checks of peers. They add
    /// `id_offset` to the ids of its methods and transfers, and serve these to nodes only.
    #[doc(hidden)]
    pub fn shifted(&self, router: &Router, id_offset: u16) -> (Self, Router) {
        let transport = Self {
            claims: Claims::default(),
            id_offset,
            ..self.clone()
        };
        (transport, router.shifted(id_offset))
    }
}
