//! Implementation of [`Network`] over QUIC.

use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use rivven_transport_pki::internal::WallClock;
use rivven_transport_rpc::{
    AddressAnswer, CallCtx, CallError, Caller, LinkEstimate, LinkFault, LocalIdentity, MethodSpec, Network,
    PathStats, PeerIdentity, PeerStatus, TlsServer, TransferPipe, TransferSpec,
    internal::{AcceptTls as _, CallOrigin, Load, PartReceiver, failures, max_frame},
};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    accept::for_http::EndpointTls,
    call_stream::StreamCallError,
    class::purpose,
    dial::keep_connected,
    discover::{discover, discover_all},
    frame::MAX_HEAD,
    hello::{Purpose, Refusal},
    outbound::Outbound,
    peer::Peer,
    route::DialError,
    runtime::IoRuntime,
    shared::Shared,
    transfer,
};
use crate::{
    identity::{PresentedCertificate, Revocations, Rights, Subject},
    limits::CLOSE_TIME,
};

/// Longest wait for peers to confirm the last answers.
const LINGER: Duration = Duration::from_millis(100);

/// QUIC endpoint of a node, shut down when the last handle is dropped.
pub(super) struct QuicNetwork {
    pub(super) shared: Arc<Shared>,
    pub(super) runtime: IoRuntime,
}

impl Drop for QuicNetwork {
    fn drop(&mut self) {
        self.shared.begin_closing();
        let endpoint = self.shared.close_connections();
        self.shared.upkeep.abort();
        self.shared.streams.abort();
        self.shared.close_peers();
        self.shared.tasks.abort();
        self.runtime.stop_in_background(endpoint);
    }
}

impl QuicNetwork {
    async fn call_peer(
        &self,
        to: NodeId,
        method: &MethodSpec,
        mut body: Bytes,
        ctx: &CallCtx,
        parts: Option<PartReceiver>,
    ) -> Result<Bytes, CallError> {
        let peer = self.dialable(to)?;
        let purpose = purpose(method.class);
        let origin = CallOrigin::of(method);
        let mut gone = None;
        loop {
            let outbound = match peer.route(purpose).open().filter(|_| gone.is_none()) {
                Some(outbound) => outbound,
                // Boxed, so that the future of a call stays small.
                None => {
                    Box::pin(self.connection(&peer, purpose, origin, gone.as_ref(), ctx.deadline)).await?
                }
            };
            // A connection that a client has kept from a discovery is replaced by this task too.
            keep_connected(&self.shared, &peer, purpose);
            if body.is_empty()
                && let Some(answer) = outbound.take_early_answer(method.id)
            {
                return Ok(answer);
            }
            let Some(stream) = outbound.stream(method.class).cloned() else {
                return Err(no_address(to));
            };
            // A call must not keep the connection, and with it the socket, alive during a shutdown.
            let tried = Arc::downgrade(&outbound);
            outbound.note_use();
            drop(outbound);
            let served = match origin {
                CallOrigin::Core => Load::default(),
                CallOrigin::Outermost | CallOrigin::Inner => self.shared.router.program_load(),
            };
            match stream.call(method, body, ctx, served, parts.as_ref()).await {
                Ok(response) => return Ok(response),
                Err(StreamCallError::Final(error)) => return Err(error),
                Err(StreamCallError::Gone(unsent)) => (gone, body) = (Some(tried), unsent),
            }
        }
    }

    /// Peer with a known address that is not denied.
    fn dialable(&self, node: NodeId) -> Result<Arc<Peer>, CallError> {
        let peer = self.shared.peer(node).filter(|peer| peer.has_addr());
        let peer = peer.ok_or_else(|| no_address(node))?;
        if self.shared.is_denied(node) {
            let cause = Refusal::Removed(Subject::Node(node)).to_string();
            return Err(CallError::Unreachable { node, cause });
        }
        Ok(peer)
    }

    /// Connection to `peer` other than `gone`, which is established if necessary.
    async fn connection(
        &self,
        peer: &Arc<Peer>,
        purpose: Purpose,
        origin: CallOrigin,
        gone: Option<&Weak<Outbound>>,
        until: Instant,
    ) -> Result<Arc<Outbound>, CallError> {
        keep_connected(&self.shared, peer, purpose);
        tokio::select! {
            biased;
            () = self.shared.closing.cancelled() => Err(failures::shut_down()),
            outbound = peer.route(purpose).connection(origin, gone, until) => {
                outbound.map_err(|error| error.into_call_error(peer.node))
            }
        }
    }

    /// Runs `dialling` on the runtime for connections, because a connection belongs to the runtime that
    /// created it.
    async fn ask<T, F>(
        &self,
        addr: &PeerAddr,
        ctx: CallCtx,
        dialling: impl FnOnce(Arc<Shared>) -> F,
    ) -> Result<T, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, DialError>> + Send + 'static,
    {
        let unreachable = |cause| CallError::Unreachable { node: 0, cause };
        let dialling = self.shared.tasks.spawn(dialling(Arc::clone(&self.shared)));
        timeout_at(ctx.deadline, dialling)
            .await
            .map_err(|_| {
                unreachable(format!(
                    "no node answered at {addr} in time{}",
                    self.shared.silence_hint()
                ))
            })?
            .ok()
            .flatten()
            .ok_or_else(|| unreachable("this node is shut down".into()))?
            .map_err(|error| error.into_call_error(0))
    }

    fn note_discovered(&self, node: NodeId, addr: PeerAddr) {
        if let Some(client) = self.shared.tcp_client.as_ref().filter(|_| self.shared.uses_tcp()) {
            lock(&client.entries).set(addr.clone());
        }
        self.set_address(node, addr);
    }

    async fn call_self(&self, method: MethodSpec, body: Bytes, ctx: CallCtx) -> Result<Bytes, CallError> {
        let caller = Caller {
            peer: self.shared.local.as_peer(),
            role: Some(self.shared.trust.watch().current().name().subject.role()),
            rights: Rights::MEMBER,
            deadline: ctx.deadline,
            trace: ctx.trace,
        };
        self.shared.router.call_here(caller, method, body).await
    }
}

fn no_address(node: NodeId) -> CallError {
    CallError::Unreachable {
        node,
        cause: "no address is known for this node".into(),
    }
}

impl Network for QuicNetwork {
    fn local(&self) -> &LocalIdentity {
        &self.shared.local
    }

    fn call(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.call_with_parts(to, method, body, ctx, None)
    }

    fn call_with_parts(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
        parts: Option<PartReceiver>,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        async move {
            let _in_flight = self.shared.in_flight.token();
            if self.shared.is_closing() {
                return Err(failures::shut_down());
            }
            if body.len() + MAX_HEAD > max_frame(method.class) {
                let cause = format!("{}: {} bytes are too many for its class", method.name, body.len());
                return Err(CallError::NotSent { cause });
            }
            if to == self.shared.local.node {
                Box::pin(self.call_self(method, body, ctx)).await
            } else {
                self.call_peer(to, &method, body, &ctx, parts).await
            }
        }
        .boxed()
    }

    fn open_transfer(
        &self,
        to: NodeId,
        _spec: TransferSpec,
        until: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>> {
        async move {
            if self.shared.is_closing() {
                return Err(failures::shut_down());
            }
            let peer = self.dialable(to)?;
            let mut gone = None;
            loop {
                let outbound = self
                    .connection(&peer, Purpose::Bulk, CallOrigin::Core, gone.as_ref(), until)
                    .await?;
                let opening = transfer::open(&outbound, self.shared.in_flight.token());
                match timeout_at(until, opening).await {
                    Ok(Some(pipe)) => return Ok(pipe),
                    Ok(None) => gone = Some(Arc::downgrade(&outbound)),
                    Err(_) => {
                        return Err(CallError::Unreachable {
                            node: to,
                            cause: "no stream could be opened in time".into(),
                        });
                    }
                }
            }
        }
        .boxed()
    }

    fn set_address(&self, node: NodeId, addr: PeerAddr) {
        if node == self.shared.local.node {
            return;
        }
        // Fails if the table of peers is full; later calls to the node then report that its address is
        // unknown.
        if let Ok(peer) = self.shared.peer_or_insert(node) {
            peer.set_addr(addr);
        }
    }

    fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>> {
        async move {
            let target = addr.clone();
            let dialling = |shared| async move { discover(&shared, &target, ctx.deadline).await };
            let identity = self.ask(&addr, ctx, dialling).await?;
            self.note_discovered(identity.node, addr);
            Ok(identity)
        }
        .boxed()
    }

    fn discover_all(
        &self,
        addr: PeerAddr,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Vec<AddressAnswer>, CallError>> {
        async move {
            let target = addr.clone();
            let dialling = |shared| async move { discover_all(&shared, &target, ctx.deadline).await };
            let found = self.ask(&addr, ctx, dialling).await?;
            for (at, answer) in &found {
                if let Ok(identity) = answer {
                    self.note_discovered(identity.node, at.clone());
                }
            }
            let told = |(at, answer): (PeerAddr, Result<_, DialError>)| {
                (at, answer.map_err(|error| error.into_call_error(0)))
            };
            Ok(found.into_iter().map(told).collect())
        }
        .boxed()
    }

    fn status(&self, node: NodeId) -> PeerStatus {
        let Some(peer) = self.shared.peer(node) else {
            return PeerStatus::Unknown;
        };
        let status = peer.status();
        // A client waits for a node that is only busy, and turns to another one after a failed attempt.
        let has_failed = status == PeerStatus::Unknown
            && peer.route(Purpose::Main).is_retrying_in_silence()
            && !self.shared.is_member();
        if has_failed { PeerStatus::Down } else { status }
    }

    fn path(&self, node: NodeId) -> Option<PathStats> {
        self.shared.peer(node)?.path()
    }

    fn link(&self, node: NodeId) -> Option<LinkEstimate> {
        self.shared.peer(node)?.link()
    }

    fn traffic(&self) -> u64 {
        let socket = self.shared.standby.upgrade().and_then(|standby| standby.socket());
        socket.map_or(0, |socket| socket.traffic())
    }

    fn peer(&self, node: NodeId) -> Option<PeerIdentity> {
        self.shared.peer(node)?.identity()
    }

    fn deny(&self, node: NodeId) {
        self.shared.has_denied.store(true, Ordering::SeqCst);
        self.shared
            .denied
            .send_if_modified(|denied| Arc::make_mut(denied).insert(node));
        self.shared.router.metrics().deny(node);
        // The addresses stay, so that the node can be called once it is allowed again.
        if let Some(peer) = self.shared.peer(node) {
            self.shared.tasks.spawn(async move { peer.port.close().await });
        }
    }

    fn allow(&self, node: NodeId) {
        self.shared.router.metrics().allow(node);
        self.shared
            .denied
            .send_if_modified(|denied| Arc::make_mut(denied).remove(&node));
    }

    fn revoke(&self, revoked: Arc<Revocations>) {
        self.shared.revoked.send_if_modified(|known| {
            // The certificates of members close no connection.
            let changed = known.serials != revoked.serials
                || known.keys != revoked.keys
                || known.holders != revoked.holders;
            *known = revoked;
            changed
        });
    }

    fn presented(&self) -> Vec<PresentedCertificate> {
        lock(&self.shared.presented).list(WallClock::now().as_secs())
    }

    fn link_fault(&self, node: NodeId) -> Option<LinkFault> {
        self.shared.peer(node)?.route(Purpose::Main).fault()
    }

    fn client_limit_reached(&self) -> Option<String> {
        self.shared.connection_limits.client_refusal()
    }

    fn tls_server(&self) -> Option<TlsServer> {
        Some(EndpointTls(Arc::clone(&self.shared)).into_server())
    }

    fn observed_ip(&self) -> Option<IpAddr> {
        *lock(&self.shared.observed)
    }

    fn local_addr(&self) -> Option<SocketAddr> {
        self.shared.tcp_client.is_none().then_some(self.shared.local_addr)
    }

    fn refused(&self, node: NodeId, time_limit: Duration) -> BoxFuture<'_, bool> {
        async move {
            let Some(peer) = self.shared.peer(node).filter(|_| !self.shared.is_denied(node)) else {
                return false;
            };
            // Uses the address of the last connection, because host names may have changed since.
            let Some(remote) = peer.remote().filter(|_| !self.shared.uses_tcp()) else {
                return false;
            };
            let local = self.shared.local_addr;
            let asking = async move { peer.port.refuses(local, remote, time_limit).await };
            let asking = self.shared.tasks.spawn(asking);
            asking.await.ok().flatten().unwrap_or(false)
        }
        .boxed()
    }

    fn shutdown(&self, grace: Duration) -> BoxFuture<'_, ()> {
        async move {
            let farewell_ends = Instant::now() + self.shared.crowd.farewell().min(grace);
            self.shared.begin_closing();
            // Calls that outlast the grace period end with their connection.
            let _ = timeout(grace, self.shared.in_flight.wait()).await;
            // Closing the endpoint discards unsent data, so each peer confirms that it has received all answers.
            self.shared.inbound.close();
            let confirm_by = farewell_ends.max(Instant::now()) + LINGER.min(grace);
            let _ = timeout_at(confirm_by, self.shared.inbound.wait()).await;
            if let Some(endpoint) = self.shared.close_connections() {
                // A peer that misses the close frame detects the end by a timeout.
                if self.shared.is_member() {
                    let _ = timeout(CLOSE_TIME, endpoint.wait_idle()).await;
                } else {
                    // Nobody calls a client, so it need not stay to repeat its close frames.
                    self.shared.drivers.flush().await;
                }
            }
            self.shared.upkeep.abort();
            self.shared.tasks.abort();
            self.shared.close_peers();
            self.shared.streams.abort();
            // Call streams hold the socket. A blocked runtime releases them later.
            self.shared.streams.join(CLOSE_TIME).await;
            self.runtime.stop(&self.shared.callers).await;
            self.shared.router.clear();
        }
        .boxed()
    }
}
