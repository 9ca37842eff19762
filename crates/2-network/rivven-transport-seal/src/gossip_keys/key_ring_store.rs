//! Key ring of one node: durable storage, exchange with peers.

use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_transport_rpc::{CallCtx, CallError, Rejection, Router, TaskGroup, Transport};
use rivven_types::{
    Explain as _, NodeId, codes, explain,
    internal::{Backoff, lock},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{
    message::{FetchKeys, OfferKeys, RingText},
    store::{self, KeyFileError},
};
use crate::datagram::{GossipKey, GossipKeys, KeyRing, RingError, RingVersion};

/// Timeout of a call to a peer, which writes a small file before it answers.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Time for which a starting node looks for newer keys before it uses its own. Without an answer, it assumes
/// that the whole cluster is starting.
const START_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses between the fetches of a starting node, which learns of its first peers within milliseconds.
const START_PAUSES: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

/// Minimum interval between fetches for missing keys, because forged datagrams trigger fetches too.
pub(super) const FETCH_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a node compares its ring with some peers when no key is missing. A node that its peers
/// ignore receives no datagrams, so it would not notice an outdated ring otherwise.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Peers asked in one fetch.
const FETCH_PEERS: usize = 3;

/// Durable key ring of one node, with the exchange of rings between peers.
#[derive(Debug)]
pub struct KeyRingStore {
    keys: GossipKeys,
    path: Option<PathBuf>,
    tasks: TaskGroup,
    /// Ring that this node has stored durably and offers to peers. In use once it is also in `keys`.
    held: Mutex<Option<Arc<KeyRing>>>,
    /// Serialises adoptions, from the decision to the write.
    adopting: tokio::sync::Mutex<()>,
    changed: watch::Sender<Option<RingVersion>>,
    /// Last peer known to have a newer ring; asked first at the next fetch.
    ahead: Mutex<Option<NodeId>>,
}

/// Cluster membership of a node that asks for keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallerMembership {
    /// Whether the node is a member, as far as this node knows.
    pub belongs: bool,
    /// Number of node removals that this node knows of; see [`KeyDemand`](super::KeyDemand).
    pub removals: u64,
}

/// Reason why a peer's ring was not adopted. The ring in use stays.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptError {
    /// The ring is malformed or implausible.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The ring could not be written; rings that are not durable are not acknowledged.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// This node is stopping.
    Stopping,
}

explain! {
    impl AdoptError -> &'static str {
        Self::Ring(error) => from(error),
        Self::File(error) => from(error),
        Self::Stopping => STOPPING("this node is stopping"),
    }
}

impl KeyRingStore {
    /// Loads the ring in `path`, or the `bootstrap` key if the cluster has not rotated its keys yet.
    ///
    /// [`Self::follow`] looks for newer keys before it puts the ring into use. Without a path, the ring is
    /// kept in memory only.
    ///
    /// # Errors
    /// [`KeyFileError`].
    pub fn open(
        path: Option<PathBuf>,
        bootstrap: Option<GossipKey>,
        tasks: TaskGroup,
    ) -> Result<Arc<Self>, KeyFileError> {
        let kept = path.as_deref().map(store::read).transpose()?.flatten();
        let first = bootstrap.map(KeyRing::bootstrap);
        let held = kept.into_iter().chain(first).max_by_key(KeyRing::version);
        Ok(Self::holding(held, path, tasks))
    }

    pub(super) fn holding(held: Option<KeyRing>, path: Option<PathBuf>, tasks: TaskGroup) -> Arc<Self> {
        Arc::new(Self {
            keys: GossipKeys::empty(),
            path,
            tasks,
            changed: watch::Sender::new(held.as_ref().map(KeyRing::version)),
            held: Mutex::new(held.map(Arc::new)),
            adopting: tokio::sync::Mutex::default(),
            ahead: Mutex::default(),
        })
    }

    /// Handle for sealing and opening datagrams.
    #[must_use]
    pub fn keys(&self) -> GossipKeys {
        self.keys.clone()
    }

    /// Ring that this node has stored durably.
    #[must_use]
    pub fn held(&self) -> Option<Arc<KeyRing>> {
        lock(&self.held).clone()
    }

    /// Notifies of each replacement of the ring.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Option<RingVersion>> {
        self.changed.subscribe()
    }

    /// Adopts `ring` if it supersedes the current one: writes it to disk, then uses it. Returns whether it
    /// did.
    ///
    /// Cancel safe: an adoption that has begun completes.
    ///
    /// # Errors
    /// [`AdoptError`].
    pub async fn adopt(self: &Arc<Self>, ring: KeyRing) -> Result<bool, AdoptError> {
        let this = Arc::clone(self);
        // Runs in its own task, so a cancelled caller cannot interrupt between disk and memory.
        let adopting = self.tasks.spawn(async move { this.adopt_now(ring).await });
        adopting.await.ok().flatten().unwrap_or(Err(AdoptError::Stopping))
    }

    async fn adopt_now(&self, ring: KeyRing) -> Result<bool, AdoptError> {
        let _one_at_a_time = self.adopting.lock().await;
        if !ring.supersedes(self.held().as_deref())? {
            return Ok(false);
        }
        if let Some(path) = self.path.clone() {
            let written = ring.clone();
            let write = self.tasks.blocking(move || store::write(&path, &written));
            write.await.map_err(|_| AdoptError::Stopping)??;
        }
        let ring = Arc::new(ring);
        tracing::info!(
            version = %ring.version(),
            epoch = ring.current().epoch(),
            staged = ring.next().is_some(),
            "gossip keys changed"
        );
        *lock(&self.held) = Some(Arc::clone(&ring));
        self.changed.send_replace(Some(ring.version()));
        self.keys.set(ring);
        Ok(true)
    }

    /// Answers key requests of peers that are cluster members according to `membership`.
    ///
    /// The membership known here may be outdated: a removal can reach this node after the key that excludes
    /// the removed node. So a ring made after more removals than this node knows of is not handed out.
    pub fn serve(
        self: &Arc<Self>,
        router: &Router,
        membership: impl Fn(NodeId) -> CallerMembership + Send + Sync + 'static,
    ) {
        let membership = Arc::new(membership);
        let refused = || {
            Rejection::new(
                codes::NODE_REMOVED,
                "the caller has been removed from the cluster",
            )
        };
        let this = Arc::clone(self);
        let known = Arc::clone(&membership);
        router.register::<FetchKeys, _, _>(move |caller, theirs| {
            let known = known(caller.peer.node);
            let answer = if known.belongs {
                this.answer(caller.peer.node, theirs, known.removals)
            } else {
                Err(refused())
            };
            async move { answer }
        });
        let this = Arc::clone(self);
        router.register::<OfferKeys, _, _>(move |caller, text| {
            let this = Arc::clone(&this);
            let known = membership(caller.peer.node);
            async move {
                if !known.belongs {
                    return Err(refused());
                }
                let ring = text.ring().map_err(|error| error.explain())?;
                let version = ring.version();
                let adopted = this.adopt(ring).await;
                adopted.map_err(|error| error.explain())?;
                Ok(this.held().map_or(version, |ring| ring.version()))
            }
        });
    }

    /// Answer to `peer`, which has version `theirs`. `removals` is the number of removals that this node
    /// knows of.
    ///
    /// A peer with a newer ring asks because it received a datagram that it cannot open. The outdated sender
    /// may be this node: it can still open all datagrams, so it would not look for keys by itself. It
    /// fetches.
    fn answer(
        &self,
        peer: NodeId,
        theirs: Option<RingVersion>,
        removals: u64,
    ) -> Result<Option<RingText>, Rejection> {
        let held = self.held();
        let ours = held.as_ref().map(|ring| ring.version());
        if theirs > ours {
            *lock(&self.ahead) = Some(peer);
            self.keys.report_missing();
        }
        match held.filter(|_| ours > theirs) {
            Some(ring) if ring.removals() > removals => Err(Rejection::new(
                codes::REMOVALS_NOT_APPLIED,
                "this node has not applied all removals that precede these keys yet",
            )
            .with_remedy("ask another one")),
            ring => Ok(ring.map(|ring| RingText::of(&ring))),
        }
    }

    /// Fetches the ring of `peer` and adopts it if it is newer. Returns `false` if neither node has keys.
    ///
    /// # Errors
    /// [`CallError`]: the peer did not answer, or its answer is unusable.
    pub async fn fetch(self: &Arc<Self>, transport: &Transport, peer: NodeId) -> Result<bool, CallError> {
        let ours = self.held().map(|ring| ring.version());
        let ctx = CallCtx::timeout(CALL_TIMEOUT);
        let Some(text) = transport.call::<FetchKeys>(peer, &ours, ctx).await? else {
            return Ok(ours.is_some());
        };
        let unusable = |error: AdoptError| {
            tracing::warn!(peer, code = error.code(), %error, "cannot use the gossip keys of a peer");
            CallError::Incompatible {
                cause: error.to_string(),
            }
        };
        let ring = text.ring().map_err(|error| unusable(error.into()))?;
        self.adopt(ring).await.map_err(unusable)?;
        Ok(true)
    }

    /// Offers `ring` to `peer` and returns the version that the peer then holds.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn offer(
        &self,
        transport: &Transport,
        peer: NodeId,
        ring: &KeyRing,
    ) -> Result<RingVersion, CallError> {
        let ctx = CallCtx::timeout(CALL_TIMEOUT);
        transport.call::<OfferKeys>(peer, &RingText::of(ring), ctx).await
    }

    /// Keeps the ring up to date: fetches at the start, after a datagram that no key opens, and once a
    /// minute. Never returns.
    ///
    /// `peers` returns the peers known at that time. A node that never has peers passes `alone` and does not
    /// wait for them at the start.
    pub async fn follow(
        self: Arc<Self>,
        transport: Transport,
        peers: impl Fn() -> Vec<NodeId> + Send + Sync,
        alone: bool,
    ) {
        let mut turn = usize::try_from(transport.local().node).unwrap_or_default();
        let start = Instant::now();
        let mut pauses = START_PAUSES;
        while !alone && self.keys.ring().is_none() && start.elapsed() < START_TIMEOUT {
            if self.ask_some(&transport, &peers(), &mut turn).await {
                break;
            }
            sleep(pauses.advance()).await;
        }
        self.release();
        // Spread by node id, so nodes that start together do not fetch together.
        let refresh =
            REFRESH_INTERVAL + Duration::from_millis(transport.local().node.wrapping_mul(7_919) % 10_000);
        loop {
            tokio::select! {
                biased;
                () = self.keys.missing() => {}
                () = sleep(refresh) => {}
            }
            self.ask_some(&transport, &peers(), &mut turn).await;
            sleep(FETCH_INTERVAL).await;
        }
    }

    /// Fetches from the next few peers. Returns whether one of them answered and this node has keys.
    async fn ask_some(self: &Arc<Self>, transport: &Transport, peers: &[NodeId], turn: &mut usize) -> bool {
        let others = peers.iter().filter(|node| **node != transport.local().node);
        let mut chosen: Vec<NodeId> = others.copied().collect();
        let first = turn.checked_rem(chosen.len()).unwrap_or_default();
        chosen.rotate_left(first);
        if let Some(ahead) = lock(&self.ahead).take() {
            // Stable, so the others keep their turn.
            chosen.sort_by_key(|node| *node != ahead);
        }
        chosen.truncate(FETCH_PEERS);
        *turn = turn.wrapping_add(chosen.len());
        let fetched = join_all(chosen.into_iter().map(|peer| async move {
            let fetched = self.fetch(transport, peer).await;
            if let Err(error) = &fetched {
                tracing::debug!(peer, %error, "gossip keys not fetched");
            }
            fetched.unwrap_or(false)
        }));
        fetched.await.into_iter().any(|has| has)
    }

    /// Puts the stored ring into use, unless a ring is in use already.
    fn release(&self) {
        let held = lock(&self.held);
        if let Some(ring) = held.as_ref().filter(|_| self.keys.ring().is_none()) {
            self.keys.set(Arc::clone(ring));
        }
    }
}
