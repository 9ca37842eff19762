//! Fault injection around any network, real ones included: lost, delayed, duplicated or cut-off calls, from a
//! seed.
//!
//! The layer sits between the caller and its network. Callers see what they would see on a faulty network: a
//! lost message ends in a deadline with unknown outcome. The stream of a transfer is reliable while its
//! connection lives, so the layer delays its frames, blocks them behind a cut, or breaks the connection.

mod transfer;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Either, join_all, select},
};
use rivven_types::{
    NodeId, PeerAddr,
    internal::{SplitMix64, lock},
};
use tokio::time::{Instant, sleep_until};

use crate::{
    AddressAnswer, CallCtx, CallError, LinkEstimate, LocalIdentity, MethodSpec, Network, Outcome,
    PeerIdentity, PeerStatus, TaskGroup, TransferPipe, TransferSpec, Transport,
    identity::{PresentedCertificate, Revocations},
    network::link_fault::LinkFault,
};

/// Interval at which a blocked frame of a transfer checks whether the cut has ended.
const RETRY: Duration = Duration::from_millis(50);

/// Faults of calls and transfers from one node to another. Probabilities lie between 0 and 1.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct FaultProfile {
    /// Probability that a request is lost: the peer never sees it, the caller waits for its deadline. Also
    /// the probability, for each frame that the sender writes, that a transfer loses its connection.
    pub lose_request: f64,
    /// Probability that a response is lost: the peer has acted, the caller waits for its deadline. Also the
    /// probability, for each frame that the receiver writes, that a transfer loses its connection.
    pub lose_response: f64,
    /// Probability that a request is sent twice. The caller gets the first response.
    pub duplicate: f64,
    /// Delay of each request and each frame of a transfer.
    pub delay: Duration,
    /// Additional random delay, uniform between zero and this value.
    pub jitter: Duration,
}

/// Counters of injected faults. A test that relies on faults should check that they happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FaultStats {
    /// Calls that passed through the layer.
    pub calls: u64,
    /// Requests lost by chance.
    pub lost_requests: u64,
    /// Responses lost by chance.
    pub lost_responses: u64,
    /// Requests and responses lost to a cut.
    pub cut: u64,
    /// Requests sent twice.
    pub duplicated: u64,
    /// Transfers whose connection was broken.
    pub broken_transfers: u64,
}

/// Seeded source of faults for the networks it wraps. Clones share settings and counters.
///
/// One layer may wrap the transports of several nodes, so one handle can partition and heal them. A cut
/// between two nodes affects calls of both only if both are wrapped.
///
/// ```
/// use rivven_transport::{FaultLayer, FaultProfile, Transport};
///
/// fn lossy(transport: Transport) -> (FaultLayer, Transport) {
///     let faults = FaultLayer::seeded(42);
///     faults.default_profile(FaultProfile { lose_response: 0.1, ..FaultProfile::default() });
///     let transport = faults.wrap(transport);
///     (faults, transport)
/// }
/// ```
#[derive(Clone, Debug)]
pub struct FaultLayer(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    seed: u64,
    default_profile: FaultProfile,
    profiles: BTreeMap<(NodeId, NodeId), FaultProfile>,
    chance: BTreeMap<(NodeId, NodeId), SplitMix64>,
    cut: BTreeSet<(NodeId, NodeId)>,
    stats: FaultStats,
}

/// Faults drawn for one call or one frame.
struct Plan {
    lose_request: bool,
    lose_response: bool,
    duplicate: bool,
    wait: Duration,
}

impl FaultLayer {
    /// Creates a layer without faults; later faults are drawn from `seed`.
    #[must_use]
    pub fn seeded(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            seed,
            default_profile: FaultProfile::default(),
            profiles: BTreeMap::new(),
            chance: BTreeMap::new(),
            cut: BTreeSet::new(),
            stats: FaultStats::default(),
        })))
    }

    /// Wraps a transport with faults. The original transport keeps working without faults.
    #[must_use]
    pub fn wrap(&self, transport: Transport) -> Transport {
        let pause_limit = transport.pause_limit().clone();
        let faulty = Faulty {
            inner: transport.into_network(),
            layer: self.clone(),
            unawaited: OnceLock::new(),
        };
        Transport::new(faulty).with_pause_limit(pause_limit)
    }

    /// Sets the profile of calls from `from` to `to`.
    pub fn profile(&self, from: NodeId, to: NodeId, profile: FaultProfile) {
        self.lock().profiles.insert((from, to), profile);
    }

    /// Sets the profile of all node pairs without their own profile.
    pub fn default_profile(&self, profile: FaultProfile) {
        self.lock().default_profile = profile;
    }

    /// Drops every message from `from` to `to`, responses included, until [`Self::heal`].
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.lock().cut.insert((from, to));
    }

    /// Cuts both directions between every node of `left` and every node of `right`.
    pub fn partition(&self, left: &[NodeId], right: &[NodeId]) {
        let mut state = self.lock();
        for (one, other) in left
            .iter()
            .flat_map(|one| right.iter().map(move |other| (*one, *other)))
        {
            state.cut.extend([(one, other), (other, one)]);
        }
    }

    /// Removes every cut. Profiles stay.
    pub fn heal(&self) {
        self.lock().cut.clear();
    }

    /// Counters of injected faults.
    #[must_use]
    pub fn stats(&self) -> FaultStats {
        self.lock().stats
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn plan(&self, from: NodeId, to: NodeId) -> Plan {
        self.lock().stats.calls += 1;
        self.plan_frame(from, to)
    }

    fn plan_frame(&self, from: NodeId, to: NodeId) -> Plan {
        let mut state = self.lock();
        let profile = *state.profiles.get(&(from, to)).unwrap_or(&state.default_profile);
        let seed = state.seed;
        let chance = state
            .chance
            .entry((from, to))
            .or_insert_with(|| SplitMix64::of_link(seed, from, to));
        // Always the same number of draws, so a change of one probability does not shift the other draws.
        Plan {
            lose_request: chance.happens(profile.lose_request),
            lose_response: chance.happens(profile.lose_response),
            duplicate: chance.happens(profile.duplicate),
            wait: profile.delay + chance.up_to(profile.jitter),
        }
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.lock().cut.contains(&(from, to))
    }

    /// Whether a message is lost to a cut; counts it if so.
    fn is_lost_to_cut(&self, from: NodeId, to: NodeId) -> bool {
        let mut state = self.lock();
        let cut = state.cut.contains(&(from, to));
        state.stats.cut += u64::from(cut);
        cut
    }
}

/// Network with injected faults.
struct Faulty {
    inner: Arc<dyn Network>,
    layer: FaultLayer,
    /// Duplicate requests that still run after the caller got its response.
    unawaited: OnceLock<TaskGroup>,
}

impl Faulty {
    async fn call_faulty(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let from = self.inner.local().node;
        let plan = self.layer.plan(from, to);
        if !plan.wait.is_zero() {
            sleep_until(ctx.deadline.min(Instant::now() + plan.wait)).await;
        }
        let cut = self.layer.is_lost_to_cut(from, to);
        if cut || plan.lose_request {
            self.layer.lock().stats.lost_requests += u64::from(!cut);
            return wait_for_deadline(ctx).await;
        }
        let result = if plan.duplicate {
            self.layer.lock().stats.duplicated += 1;
            self.call_twice(to, method, body, ctx).await
        } else {
            self.inner.call(to, method, body, ctx).await
        };
        // Without a response, there is nothing to lose.
        if !is_response(&result) {
            return result;
        }
        let cut = self.layer.is_lost_to_cut(to, from);
        if cut || plan.lose_response {
            self.layer.lock().stats.lost_responses += u64::from(!cut);
            return wait_for_deadline(ctx).await;
        }
        result
    }

    /// Result of a dial, with cuts between the two nodes applied.
    async fn apply_cuts(
        &self,
        found: Result<PeerIdentity, CallError>,
        ctx: CallCtx,
    ) -> Result<PeerIdentity, CallError> {
        let found = found?;
        let here = self.inner.local().node;
        if self.layer.is_lost_to_cut(here, found.node) || self.layer.is_lost_to_cut(found.node, here) {
            sleep_until(ctx.deadline).await;
            let cause = "no answer before the deadline".into();
            return Err(CallError::Unreachable { node: 0, cause });
        }
        Ok(found)
    }

    /// Sends a request twice and returns the first response; the other request continues in the background.
    async fn call_twice(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> Result<Bytes, CallError> {
        let send = |body| {
            let inner = Arc::clone(&self.inner);
            async move { inner.call(to, method, body, ctx).await }.boxed()
        };
        let (Either::Left((answer, other)) | Either::Right((answer, other))) =
            select(send(body.clone()), send(body)).await;
        if is_response(&answer) {
            self.unawaited.get_or_init(TaskGroup::current).spawn(other);
            return answer;
        }
        let other = other.await;
        // The peer may have acted on one of the requests, even if the other one was refused.
        match &answer {
            Err(error) if error.outcome() == Outcome::Unknown && other.is_err() => answer,
            Ok(_) | Err(_) => other,
        }
    }
}

impl Drop for Faulty {
    fn drop(&mut self) {
        if let Some(unawaited) = self.unawaited.get() {
            unawaited.abort();
        }
    }
}

/// Whether the peer has responded.
const fn is_response(result: &Result<Bytes, CallError>) -> bool {
    matches!(result, Ok(_) | Err(CallError::Rejected(_)))
}

/// Waits for the deadline: the result of a lost message.
async fn wait_for_deadline(ctx: CallCtx) -> Result<Bytes, CallError> {
    sleep_until(ctx.deadline).await;
    Err(CallError::Deadline)
}

impl Network for Faulty {
    fn local(&self) -> &LocalIdentity {
        self.inner.local()
    }

    fn call(
        &self,
        to: NodeId,
        method: MethodSpec,
        body: Bytes,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Bytes, CallError>> {
        if to == self.inner.local().node {
            return self.inner.call(to, method, body, ctx);
        }
        self.call_faulty(to, method, body, ctx).boxed()
    }

    fn open_transfer(
        &self,
        to: NodeId,
        spec: TransferSpec,
        until: Instant,
    ) -> BoxFuture<'_, Result<TransferPipe, CallError>> {
        self.open_faulty(to, spec, until).boxed()
    }

    fn set_address(&self, node: NodeId, addr: PeerAddr) {
        self.inner.set_address(node, addr);
    }

    fn discover(&self, addr: PeerAddr, ctx: CallCtx) -> BoxFuture<'_, Result<PeerIdentity, CallError>> {
        async move {
            let found = self.inner.discover(addr, ctx).await;
            self.apply_cuts(found, ctx).await
        }
        .boxed()
    }

    fn discover_all(
        &self,
        addr: PeerAddr,
        ctx: CallCtx,
    ) -> BoxFuture<'_, Result<Vec<AddressAnswer>, CallError>> {
        async move {
            let found = self.inner.discover_all(addr, ctx).await?;
            let heard = found
                .into_iter()
                .map(|(at, found)| async move { (at, self.apply_cuts(found, ctx).await) });
            Ok(join_all(heard).await)
        }
        .boxed()
    }

    fn status(&self, node: NodeId) -> PeerStatus {
        self.inner.status(node)
    }

    fn traffic(&self) -> u64 {
        self.inner.traffic()
    }

    fn link(&self, node: NodeId) -> Option<LinkEstimate> {
        let mut link = self.inner.link(node)?;
        let pair = (self.inner.local().node, node);
        let state = self.layer.lock();
        let profile = state.profiles.get(&pair).unwrap_or(&state.default_profile);
        link.round_trip += profile.delay + profile.jitter / 2;
        Some(link)
    }

    fn peer(&self, node: NodeId) -> Option<PeerIdentity> {
        self.inner.peer(node)
    }

    fn deny(&self, node: NodeId) {
        self.inner.deny(node);
    }

    fn allow(&self, node: NodeId) {
        self.inner.allow(node);
    }

    fn revoke(&self, revoked: Arc<Revocations>) {
        self.inner.revoke(revoked);
    }

    fn link_fault(&self, node: NodeId) -> Option<LinkFault> {
        self.inner.link_fault(node)
    }

    fn client_limit_reached(&self) -> Option<String> {
        self.inner.client_limit_reached()
    }

    fn presented(&self) -> Vec<PresentedCertificate> {
        self.inner.presented()
    }

    fn refused(&self, node: NodeId, time_limit: Duration) -> BoxFuture<'_, bool> {
        let here = self.inner.local().node;
        if self.layer.is_lost_to_cut(here, node) || self.layer.is_lost_to_cut(node, here) {
            return tokio::time::sleep(time_limit).map(|()| false).boxed();
        }
        self.inner.refused(node, time_limit)
    }

    fn observed_ip(&self) -> Option<IpAddr> {
        self.inner.observed_ip()
    }

    fn local_addr(&self) -> Option<SocketAddr> {
        self.inner.local_addr()
    }

    fn shutdown(&self, grace: Duration) -> BoxFuture<'_, ()> {
        self.inner.shutdown(grace)
    }
}
