//! Calling side of the in-process network, and the rest of its [`Network`] implementation.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use rivven_types::{NodeId, PeerAddr, internal::lock};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    endpoint::{Answer, Delivery, Endpoint, Request, Waiter},
    hub::SharedHub,
    limits::{FRAME_OVERHEAD, IDLE_TIMEOUT, RECONNECT, max_frame},
    link::{Frame, Kind, SendResult},
    parts::PartQueue,
    serve::send,
    transfer,
    usage::Usage,
};
use crate::{
    CallCtx, CallError, Caller, Class, LinkEstimate, LocalIdentity, MethodSpec, Network, PeerIdentity,
    PeerStatus, TransferPipe, TransferSpec,
    call::{failures, limits::CallLimits, parts::PartReceiver},
    identity::Rights,
};

/// Handle of a node to its endpoint. The node leaves the network when it is dropped.
pub(super) struct MemoryTransport {
    endpoint: Arc<Endpoint>,
    network: SharedHub,
    call_limits: Mutex<BTreeMap<(NodeId, usize), Arc<CallLimits>>>,
}

impl MemoryTransport {
    pub(super) fn new(endpoint: Arc<Endpoint>, network: SharedHub) -> Self {
        Self {
            endpoint,
            network,
            call_limits: Mutex::default(),
        }
    }

    fn peer_endpoint(&self, node: NodeId) -> Option<Arc<Endpoint>> {
        lock(&self.network).endpoints.get(&node).cloned()
    }

    /// Limits of calls to `node` in `class`.
    fn call_limits(&self, node: NodeId, class: Class) -> Arc<CallLimits> {
        let mut call_limits = lock(&self.call_limits);
        let limits = call_limits
            .entry((node, class.index()))
            .or_insert_with(|| Arc::new(CallLimits::new(node)));
        Arc::clone(limits)
    }

    /// Refuses new calls, waits for those in flight, and leaves the network.
    async fn close(&self, grace: Duration) {
        self.endpoint.closing.cancel();
        self.endpoint.in_flight.close();
        // Calls that outlast the grace period are aborted. A zero grace period needs no timer, and so no
        // runtime.
        if !grace.is_zero() {
            let _ = timeout(grace, self.endpoint.in_flight.wait()).await;
        }
        self.leave();
        self.endpoint.router.clear();
    }

    fn leave(&self) {
        lock(&self.network).leave(&self.endpoint);
        self.endpoint.stop();
    }

    fn node(&self) -> NodeId {
        self.endpoint.identity.node
    }

    /// Updates the counts of this node, if it is a member. Other callers share an id.
    fn count(&self, update: impl FnOnce(&mut Usage)) {
        if self.endpoint.role.is_member() {
            update(lock(&self.network).usage.entry(self.node()).or_default());
        }
    }

    /// Waits until the connection to a peer is usable, at most until the deadline.
    async fn connect(&self, to: NodeId, deadline: Instant) -> Result<Arc<Endpoint>, CallError> {
        loop {
            let peer = self
                .peer_endpoint(to)
                .filter(|_| !self.endpoint.gone.is_cancelled());
            let Some(peer) = peer else {
                let cause = "no such node on the memory network".into();
                return Err(CallError::Unreachable { node: to, cause });
            };
            if lock(&self.network).denies(to, self.node()) {
                let cause = format!("node {} has been removed from the cluster", self.node());
                return Err(CallError::Removed { node: to, cause });
            }
            if lock(&self.network).is_denied(self.node(), to) {
                let cause = "one of the two nodes denies the other".into();
                return Err(CallError::Unreachable { node: to, cause });
            }
            let now = Instant::now();
            if lock(&self.network)
                .dies_at(self.node(), to)
                .is_none_or(|dies| dies > now)
            {
                return Ok(peer);
            }
            if now >= deadline {
                let cause = "no connection before the deadline: the link is cut".into();
                return Err(CallError::Unreachable { node: to, cause });
            }
            tokio::select! {
                biased;
                () = self.endpoint.closing.cancelled() => return Err(failures::shut_down()),
                () = sleep_until(deadline.min(now + RECONNECT)) => {}
            }
        }
    }

    async fn call_peer(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
        parts: Option<PartReceiver>,
    ) -> Result<Bytes, CallError> {
        let deadline = ctx.deadline;
        self.count(|usage| *usage.calls.entry(method.name).or_default() += 1);
        self.connect(to, deadline).await?;
        let limits = self.call_limits(to, method.class);
        let served = self.endpoint.router.program_load();
        let _permit = limits.acquire(&method, body.len(), served, deadline).await?;
        // The connection may have been lost while the call waited for its permits.
        let peer = self.connect(to, deadline).await?;
        self.count(|usage| usage.connect(&self.endpoint, &peer, method.class));
        let parts = parts.map(|receiver| Arc::new(PartQueue::new(receiver)));
        let mut call = Call::start(self, &peer, method, body, ctx, parts.as_ref());
        let result = call.wait(self, &peer, deadline).await;
        if let Some(parts) = parts.filter(|_| result.is_ok()) {
            parts.deliver_up_to(usize::MAX);
        }
        // After a timeout, dropping the call cancels it at the peer.
        call.ended = !matches!(result, Err(CallError::Deadline));
        result
    }

    async fn call_self(&self, method: MethodSpec, body: Bytes, ctx: CallCtx) -> Result<Bytes, CallError> {
        let caller = Caller {
            peer: self.endpoint.identity.as_peer(),
            role: Some(self.endpoint.role),
            rights: Rights::MEMBER,
            deadline: ctx.deadline,
            trace: ctx.trace,
        };
        self.endpoint.router.call_here(caller, method, body).await
    }

    /// Exchanges hellos with a node; a lost frame is repeated, as in a real handshake.
    async fn exchange_hellos(&self, to: NodeId, deadline: Instant) -> Result<(), CallError> {
        let frame = Frame {
            kind: Kind::Cancel,
            class: Class::Control,
            method: 0,
            len: 0,
        };
        for (from, to) in [(self.node(), to), (to, self.node())] {
            let mut arrived = false;
            while !arrived {
                let result = lock(&self.network).send(from, to, frame);
                let until = match result {
                    SendResult::Arrives { at, .. } => at,
                    SendResult::Lost => Instant::now() + RECONNECT,
                };
                arrived = result != SendResult::Lost;
                if until <= Instant::now() {
                    continue;
                }
                sleep_until(until.min(deadline)).await;
                if until > deadline {
                    let cause = "no answer before the deadline".into();
                    return Err(CallError::Unreachable { node: 0, cause });
                }
            }
        }
        Ok(())
    }
}

/// Call in flight. Dropping it before its end cancels the handler at the peer.
struct Call {
    network: SharedHub,
    from: NodeId,
    peer: Arc<Endpoint>,
    method: MethodSpec,
    abandoned: CancellationToken,
    answered: oneshot::Receiver<Answer>,
    /// Kept alive, so that a lost request looks like one that is not answered yet.
    _waiter: Waiter,
    ended: bool,
}

impl Call {
    fn start(
        here: &MemoryTransport,
        peer: &Arc<Endpoint>,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
        parts: Option<&Arc<PartQueue>>,
    ) -> Self {
        // The handler runs on the peer's task group, which uses this runtime if it has none yet.
        peer.tasks();
        let (waiter, answered) = Waiter::new();
        let abandoned = CancellationToken::new();
        let frame = Frame {
            kind: Kind::Request,
            class: method.class,
            method: method.id,
            len: body.len(),
        };
        let request = Request {
            method,
            body,
            caller: Caller {
                peer: here.endpoint.identity.as_peer(),
                role: Some(here.endpoint.role),
                rights: Rights::MEMBER,
                deadline: ctx.deadline,
                trace: ctx.trace,
            },
            endpoint: Arc::clone(&here.endpoint),
            abandoned: abandoned.clone(),
            waiter: waiter.clone(),
            parts: parts.map(Arc::downgrade),
        };
        here.endpoint.tasks();
        send(
            &here.network,
            here.node(),
            peer,
            frame,
            Delivery::Request(Box::new(request)),
        );
        Self {
            network: Arc::clone(&here.network),
            from: here.node(),
            peer: Arc::clone(peer),
            method,
            abandoned,
            answered,
            _waiter: waiter,
            ended: false,
        }
    }

    async fn wait(
        &mut self,
        here: &MemoryTransport,
        peer: &Endpoint,
        deadline: Instant,
    ) -> Result<Bytes, CallError> {
        let node = peer.identity.node;
        let severed = lock(&here.network).severed(here.node(), node);
        let interrupted = |cause: &str| CallError::MaybeExecuted {
            node,
            cause: cause.into(),
        };
        loop {
            // The next cut, if any, ends the connection after a full idle timeout, so it is not missed.
            let dies = lock(&here.network).dies_at(here.node(), node);
            let look = dies.unwrap_or_else(|| Instant::now() + IDLE_TIMEOUT);
            tokio::select! {
                biased;
                answer = &mut self.answered => return match answer {
                    Ok(Answer::Response(body)) => Ok(body),
                    Ok(Answer::Rejected(rejection)) => Err(CallError::Rejected(rejection)),
                    Ok(Answer::Lost) | Err(_) => {
                        Err(interrupted("the handler ended without an answer, for a cause that the peer's log has"))
                    }
                },
                () = peer.gone.cancelled() => return Err(interrupted("the peer has left")),
                () = here.endpoint.gone.cancelled() => return Err(interrupted("this node has left")),
                () = severed.cancelled() => {
                    // The connection is closed on both sides, so the peer stops the handler too.
                    self.abandoned.cancel();
                    return Err(interrupted("one of the two nodes denies the other"));
                }
                () = sleep_until(deadline) => return Err(CallError::Deadline),
                () = sleep_until(look) => {}
            }
            let dies = lock(&here.network).dies_at(here.node(), node);
            if dies.is_some_and(|dies| dies <= Instant::now()) {
                // The peer's side of the connection times out as well, and stops the handler.
                self.abandoned.cancel();
                return Err(interrupted("the connection timed out"));
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let frame = Frame {
            kind: Kind::Cancel,
            class: self.method.class,
            method: self.method.id,
            len: 0,
        };
        let cancel = Delivery::Cancel(self.abandoned.clone());
        send(&self.network, self.from, &self.peer, frame, cancel);
    }
}

impl Drop for MemoryTransport {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Network for MemoryTransport {
    fn local(&self) -> &LocalIdentity {
        &self.endpoint.identity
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
            let _in_flight = self.endpoint.in_flight.token();
            if self.endpoint.closing.is_cancelled() {
                return Err(failures::shut_down());
            }
            if body.len().saturating_add(FRAME_OVERHEAD) > max_frame(method.class) {
                let cause = format!("{}: {} bytes are too long for its class", method.name, body.len());
                return Err(CallError::NotSent { cause });
            }
            if to == self.node() {
                self.call_self(method, body, ctx).await
            } else {
                self.call_peer(to, method, body, ctx, parts).await
            }
        }
        .boxed()
    }

    /// A host without a node refuses datagrams at once: the node has left the network or never joined.
    fn refused(&self, node: NodeId, time_limit: Duration) -> BoxFuture<'_, bool> {
        let refused = {
            let hub = lock(&self.network);
            hub.refuses_probe(self.node(), node, hub.endpoints.contains_key(&node))
        };
        async move {
            if !refused {
                tokio::time::sleep(time_limit).await;
            }
            refused
        }
        .boxed()
    }

    fn open_transfer(
        &self,
        to: NodeId,
        spec: TransferSpec,
        until: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>> {
        async move {
            let peer = self.connect(to, until).await?;
            self.count(|usage| usage.connect(&self.endpoint, &peer, Class::Bulk));
            Ok(transfer::open(&self.network, &self.endpoint, &peer, spec, until))
        }
        .boxed()
    }

    fn set_address(&self, node: NodeId, addr: PeerAddr) {
        lock(&self.network).addrs.insert(addr, node);
    }

    fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>> {
        async move {
            let found = {
                let hub = lock(&self.network);
                let endpoint = hub.addrs.get(&addr).and_then(|node| hub.endpoints.get(node));
                endpoint.map(|endpoint| endpoint.identity.as_peer())
            };
            let found = found.ok_or_else(|| CallError::Unreachable {
                node: 0,
                cause: format!("no node answers at {addr}"),
            })?;
            if found.node != self.node() {
                self.exchange_hellos(found.node, ctx.deadline).await?;
            }
            Ok(found)
        }
        .boxed()
    }

    fn status(&self, node: NodeId) -> PeerStatus {
        if self.peer_endpoint(node).is_none() {
            return PeerStatus::Unknown;
        }
        match lock(&self.network).dies_at(self.node(), node) {
            Some(dies) if dies <= Instant::now() => PeerStatus::Down,
            Some(_) | None => PeerStatus::Up,
        }
    }

    fn traffic(&self) -> u64 {
        lock(&self.network)
            .traffic
            .get(&self.node())
            .copied()
            .unwrap_or(0)
    }

    fn link(&self, node: NodeId) -> Option<LinkEstimate> {
        let hub = lock(&self.network);
        let out = hub.profile(self.node(), node);
        let back = hub.profile(node, self.node());
        let round_trip = out.delay + back.delay + (out.jitter + back.jitter) / 2;
        Some(LinkEstimate::new(round_trip, out.bandwidth))
    }

    fn peer(&self, node: NodeId) -> Option<PeerIdentity> {
        self.peer_endpoint(node)
            .map(|endpoint| endpoint.identity.as_peer())
    }

    fn deny(&self, node: NodeId) {
        lock(&self.network).deny(self.node(), node);
        self.endpoint.router.metrics().deny(node);
    }

    fn allow(&self, node: NodeId) {
        lock(&self.network).allow(self.node(), node);
        self.endpoint.router.metrics().allow(node);
    }

    fn observed_ip(&self) -> Option<IpAddr> {
        None
    }

    fn shutdown(&self, grace: Duration) -> BoxFuture<'_, ()> {
        self.close(grace).boxed()
    }
}
