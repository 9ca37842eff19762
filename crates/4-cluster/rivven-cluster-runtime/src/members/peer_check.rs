//! [`PeerCheck`]: allows calls only between nodes of the same cluster. It also refuses calls from or to a node that
//! runs on an outdated copy of its data directory.
//!
//! The creation of a cluster is called its *founding*, and has a unique id. Before their first call, two nodes exchange
//! their founding ids in a *greeting*. A running node never changes its founding once it has accepted one. The result
//! of the greeting is therefore cached until one of the two nodes restarts.
//!
//! Both the caller and the callee run the check.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock, Weak},
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use rivven_cluster_client::client::founding::FoundingAnswer;
use rivven_cluster_metadata::published::Published;
use rivven_raft::Consistency;
use rivven_transport::{
    CallCtx, CallError, Caller, PeerIdentity, PeerStatus, PeerVerdict, Rejection, Router, Transport,
    identity::Role, methods,
};
use rivven_transport_rpc::internal::failures;
use rivven_types::{BootEpoch, Explanation, InstanceId, NodeId, codes, internal::lock};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    ProblemKind,
    admission::{JOIN_METHOD, check_named},
    context::Context,
    founding::{
        Founders, FoundingId, MAX_MESSAGE, Starts, View,
        rival::{History, Reported, Summary, TOLD_FOR},
    },
    raft_handle::RaftHandle,
};

/// Methods that are allowed between any two nodes, even nodes of separately founded clusters. These methods change no
/// replicated data. They serve to detect and report a mismatch between the nodes, or to get a certificate.
const UNCHECKED: [&str; 12] = [
    "cluster.greet",
    "cluster.introduce",
    "cluster.found",
    "cluster.compare-founders",
    "cluster.permit",
    "cluster.ping",
    "cluster.clock",
    "cluster.health",
    "cluster.config",
    "cluster.issuer",
    "join",
    "renew",
];

/// If this node has met a node of a separately founded cluster, it compares the two clusters at this interval.
const RIVAL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of two kinds of requests: the calls by which this node compares its cluster with another cluster, and the
/// linearizable read that this node makes before it registers in the partition map.
const TIMEOUT: Duration = Duration::from_secs(2);

// A leader that must give way has to be told again before it resumes, even if one rival does not answer.
const _: () = assert!(RIVAL_INTERVAL.as_millis() + TIMEOUT.as_millis() < TOLD_FOR.as_millis());

methods! {
    /// Call that exchanges [`Greeting`]s.
    Greet = 0x0240, "cluster.greet", Control, MAX_MESSAGE => MAX_MESSAGE, Greeting => Greeting;
    /// Call by which a member tells the leader to refuse requests from applications. The member sends it after meeting
    /// a separately founded cluster that takes precedence. The argument is a message that compares the two clusters.
    GiveWay = 0x0241, "cluster.give-way", Control, 4 << 10 => 0, String => ();
}

/// Message that two nodes exchange before any other call. It says which cluster the sender belongs to. It also carries
/// the receiver's registered boot epoch, from which the receiver can tell whether its own data directory is outdated.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Greeting {
    instance: InstanceId,
    boot_epoch: BootEpoch,
    view: View,
    /// Whether Raft has started on the sender. Until then, the other fields may not reflect the state that the sender
    /// has on disk.
    is_started: bool,
    /// Instance and boot epoch of the receiver, as registered in the sender's partition map.
    registered: Option<(InstanceId, BootEpoch)>,
    /// Size and leader status of the sender's cluster, for comparing two clusters. Set only in the answer to a node of
    /// another cluster.
    summary: Option<Summary>,
}

/// Checks that the two nodes of each call belong to the same cluster. Nodes of separately founded clusters fail the
/// check.
#[derive(Debug)]
pub struct PeerCheck {
    founders: Arc<Founders>,
    starts: Arc<Starts>,
    /// `raft`, `context` and `published` are weak references, to avoid a cycle: the node owns the router, and the
    /// router owns this `PeerCheck`.
    raft: OnceLock<Weak<RaftHandle>>,
    context: OnceLock<Weak<Context>>,
    published: OnceLock<Weak<Published>>,
    /// Cache of the cluster that each peer belongs to, as learned from greetings. An entry holds the identity of the
    /// peer's most recently greeted process, and the founding id of the peer's cluster. Only nodes that have a
    /// certificate get an entry.
    greeted: Mutex<BTreeMap<NodeId, (PeerIdentity, FoundingId)>>,
}

impl PeerCheck {
    /// Creates the check, and registers the handlers that answer greetings.
    ///
    /// Call this before the transport starts. Otherwise a peer could find the greeting method unknown, and conclude
    /// that this node has no data directory.
    pub fn serve(router: &Router, founders: &Arc<Founders>, starts: &Arc<Starts>) -> Arc<Self> {
        let check = Arc::new(Self {
            founders: Arc::clone(founders),
            starts: Arc::clone(starts),
            raft: OnceLock::new(),
            context: OnceLock::new(),
            published: OnceLock::new(),
            greeted: Mutex::default(),
        });
        let greeted = Arc::clone(&check);
        router.register::<Greet, _, _>(move |caller, theirs| {
            let mine = greeted.answer(caller.peer, &theirs);
            async move { Ok(mine) }
        });
        let asked = Arc::clone(&check);
        FoundingAnswer::serve(router, move || asked.tell_client());
        check
    }

    /// Applies the check to all later outgoing calls of `transport` and incoming calls of `router`.
    pub(super) fn enforce(self: &Arc<Self>, transport: &Transport, router: &Router) {
        let check = Arc::clone(self);
        transport.check_callees(move |transport, to, method, deadline| {
            check.callee(transport, to, method, deadline)
        });
        let check = Arc::clone(self);
        let transport = transport.clone();
        router.check_callers(move |caller, method| check.caller(&transport, caller, method));
        router.serve(GiveWay, &self.founders, |founders, comparison| async move {
            founders.give_way(comparison);
            Ok(())
        });
    }

    /// Gives this `PeerCheck` access to the node's state, which it needs in order to describe this node to its peers.
    pub fn describe(&self, raft: &Arc<RaftHandle>, context: &Arc<Context>, published: &Arc<Published>) {
        let _ = self.context.set(Arc::downgrade(context));
        let _ = self.published.set(Arc::downgrade(published));
        let _ = self.raft.set(Arc::downgrade(raft));
    }

    /// Periodically compares this cluster with every separately founded cluster that this node has met and that is
    /// still running. Never returns.
    pub async fn follow_rivals(self: Arc<Self>, transport: Transport) {
        loop {
            let rivals = self.founders.rivals();
            join_all(rivals.iter().map(|node| self.compare_with(&transport, *node))).await;
            tokio::select! {
                biased;
                () = self.founders.met_rival.notified() => {}
                () = sleep(RIVAL_INTERVAL), if !rivals.is_empty() => {}
            }
        }
    }

    async fn compare_with(&self, transport: &Transport, node: NodeId) -> Option<()> {
        let theirs = self
            .greet(transport, node, Instant::now() + TIMEOUT)
            .await
            .ok()??;
        let raft = upgrade(&self.raft)?;
        let mine = History {
            id: self.founders.accepted()?.id,
            reported: self.summary().map_or(Reported::Starting, Reported::Summary),
        };
        let comparison = self.founders.compare_histories(mine, node, theirs)?;
        // Tell the leader that the other cluster takes precedence. Only the leader can refuse all writes. It may not
        // know of the other cluster, because this node may be the only member in contact with that cluster.
        let leader = raft.get()?.status().leader?;
        transport
            .call::<GiveWay>(leader, &comparison, CallCtx::timeout(TIMEOUT))
            .await
            .ok()
    }

    fn summary(&self) -> Option<Summary> {
        let status = upgrade(&self.raft)?.get()?.status();
        let is_sole_voter = status.voters.iter().eq([&self.founders.local.node]);
        Some(Summary {
            members: (status.voters.len() + status.learners.len()) as u64,
            // After a restart, Raft reports the leader from its stored vote, even if that leader has no quorum any more.
            // That holds for the former leader too. So believe it only after this process has completed a linearizable
            // read, which needs a quorum. `is_recorded` implies that such a read has succeeded.
            has_leader: status.leader.is_some() && (is_sole_voter || self.starts.is_recorded()),
            entries: status.last_log_index.unwrap_or(0),
            keys: upgrade(&self.published)?.kv_use().keys,
        })
    }

    fn tell_client(&self) -> Option<FoundingAnswer> {
        let founding = self.founders.accepted()?;
        let raft = upgrade(&self.raft);
        let has_leader = raft.and_then(|raft| raft.get()?.status().leader).is_some();
        Some(FoundingAnswer {
            id: founding.id.0,
            predecessors: founding.predecessors.iter().map(|id| id.0).collect(),
            serves: has_leader && self.founders.refusal.borrow().is_none(),
        })
    }

    /// Returns the id of this node's cluster, if a call of `method` to or from `peer` is allowed only within that
    /// cluster. Returns `None` if the call needs no such check.
    fn founding_for(&self, peer: NodeId, method: &str) -> Option<FoundingId> {
        if peer == self.founders.local.node || UNCHECKED.contains(&method) {
            return None;
        }
        Some(self.founders.accepted()?.id)
    }

    fn known(&self, peer: &PeerIdentity) -> Option<FoundingId> {
        let greeted = lock(&self.greeted);
        let (identity, founding) = greeted.get(&peer.node)?;
        (identity == peer).then_some(*founding)
    }

    /// Decides whether a call between this node and `peer` is allowed. `mine` and `theirs` identify the clusters of the
    /// two nodes. `theirs` is `None` if the peer does not belong to a cluster yet.
    fn judge(&self, mine: FoundingId, peer: NodeId, theirs: Option<FoundingId>) -> Result<(), Rejection> {
        let me = self.founders.local.node;
        if let Some(cause) = self.starts.cause() {
            return Err(Rejection::new(
                ProblemKind::Superseded.code(),
                format!("node {me} {cause}"),
            ));
        }
        match theirs.filter(|theirs| *theirs != mine) {
            None => Ok(()),
            Some(theirs) => Err(Rejection::from(
                Explanation::new(
                    codes::OTHER_FOUNDING,
                    format!("node {me} has founding {mine}, node {peer} has {theirs}"),
                )
                .with_remedy("see `rivven-node status`"),
            )),
        }
    }

    /// Checks the cluster of a calling node, and whether the node may ask to join.
    fn caller(
        self: &Arc<Self>,
        transport: &Transport,
        caller: &Caller,
        method: &str,
    ) -> PeerVerdict<Rejection> {
        let founding = self.founding_of_caller(transport, caller, method);
        let node = caller.peer.node;
        if method != JOIN_METHOD || self.is_member(node) {
            return founding;
        }
        let this = Arc::clone(self);
        let verdict = async move {
            if let Some(founding) = founding {
                founding.await?;
            }
            let raft = upgrade(&this.raft);
            let raft =
                raft.ok_or_else(|| Rejection::new(codes::NO_LEADER, "this node is not a member yet"))?;
            check_named(node, &this.founders, &raft).await
        };
        Some(verdict.boxed())
    }

    fn is_member(&self, node: NodeId) -> bool {
        let status = upgrade(&self.raft).and_then(|raft| Some(raft.get()?.status()));
        status.is_some_and(|status| status.voters.contains(&node) || status.learners.contains(&node))
    }

    fn founding_of_caller(
        self: &Arc<Self>,
        transport: &Transport,
        caller: &Caller,
        method: &str,
    ) -> PeerVerdict<Rejection> {
        let peer = caller.peer.clone();
        let deadline = caller.deadline;
        let mine = self
            .founding_for(peer.node, method)
            .filter(|_| caller.role == Some(Role::Node))?;
        if let Some(theirs) = self.known(&peer) {
            let refusal = self.judge(mine, peer.node, Some(theirs)).err()?;
            return Some(async { Err(refusal) }.boxed());
        }
        let this = Arc::clone(self);
        let transport = transport.clone();
        let verdict = async move {
            let unknown = |cause: String| {
                let cause = format!("the founding of the caller is not known yet: {cause}");
                let remedy = "call again";
                Rejection::from(Explanation::new(codes::FOUNDING_UNKNOWN, cause).with_remedy(remedy))
            };
            let theirs = this.greet(&transport, peer.node, deadline).await;
            let theirs = theirs.map_err(|error| unknown(error.to_string()))?;
            if transport.peer(peer.node).as_ref() != Some(&peer) {
                return Err(unknown("another process has answered under its id".into()));
            }
            this.judge(mine, peer.node, theirs.map(|theirs| theirs.id))
        };
        Some(verdict.boxed())
    }

    fn callee(
        self: &Arc<Self>,
        transport: &Transport,
        to: NodeId,
        method: &str,
        deadline: Instant,
    ) -> PeerVerdict<CallError> {
        let mine = self.founding_for(to, method)?;
        // Use the result of an earlier greeting only while the connection is up. After a reconnect, another process may
        // answer under the same node id.
        let connected = transport
            .peer(to)
            .filter(|_| transport.status(to) == PeerStatus::Up);
        if let Some(theirs) = connected.and_then(|peer| self.known(&peer)) {
            let refusal = self.judge(mine, to, Some(theirs)).err()?;
            return Some(async { Err(CallError::Rejected(refusal)) }.boxed());
        }
        let this = Arc::clone(self);
        let transport = transport.clone();
        let verdict = async move {
            let theirs = this.greet(&transport, to, deadline).await;
            let theirs = theirs.map_err(|error| failures::check_failed(to, error))?;
            this.judge(mine, to, theirs.map(|theirs| theirs.id))
                .map_err(CallError::Rejected)
        };
        Some(verdict.boxed())
    }

    /// Exchanges greetings with `node`, and returns the cluster that `node` belongs to. Returns `None` if `node` does
    /// not belong to a cluster yet.
    async fn greet(
        &self,
        transport: &Transport,
        node: NodeId,
        deadline: Instant,
    ) -> Result<Option<History>, CallError> {
        let mine = self.greeting(node);
        let ctx = CallCtx::until(deadline);
        let theirs = match transport.call::<Greet>(node, &mine, ctx).await {
            // A node answers greetings before it opens its port. So this peer is a program that merely uses a node's
            // certificate, and has no data directory.
            Err(error) if error.code() == codes::UNKNOWN_METHOD => return Ok(None),
            answer => answer?,
        };
        let peer = PeerIdentity {
            node,
            instance: theirs.instance,
            boot_epoch: theirs.boot_epoch,
        };
        let id = self.learn(peer, &theirs);
        Ok(id.map(|id| History {
            id,
            reported: theirs.summary.map_or(Reported::Starting, Reported::Summary),
        }))
    }

    fn answer(&self, peer: PeerIdentity, theirs: &Greeting) -> Greeting {
        let mut mine = self.greeting(peer.node);
        if self.learn(peer, theirs) != self.founders.accepted().map(|founding| founding.id) {
            mine.summary = self.summary();
        }
        mine
    }

    fn greeting(&self, peer: NodeId) -> Greeting {
        let local = &self.founders.local;
        let raft = upgrade(&self.raft);
        Greeting {
            instance: local.instance,
            boot_epoch: local.boot_epoch,
            view: self.founders.view(),
            is_started: raft.as_ref().is_some_and(|raft| raft.get().is_some()),
            registered: upgrade(&self.published).and_then(|published| registered(&published, peer)),
            summary: None,
        }
    }

    /// Processes the greeting of `peer`. Returns the founding id that identifies the cluster of `peer`, or `None` if
    /// `peer` does not belong to a cluster yet.
    fn learn(&self, peer: PeerIdentity, theirs: &Greeting) -> Option<FoundingId> {
        let mine = self.founders.view();
        if let (View::Accepted(mine), View::Accepted(founding)) = (&mine, &theirs.view) {
            if mine.id == founding.id {
                self.starts.compare(theirs.registered);
            } else if let Some(context) = upgrade(&self.context).filter(|_| mine.is_rival_of(founding)) {
                context.swim.ignore(peer.node, peer.instance);
            }
        }
        // `founders.compare` makes the node decide again whether it may serve requests. That decision must see the
        // results of the checks above, so this call comes after them.
        self.founders.compare(&mine, peer.node, &theirs.view);
        let View::Accepted(founding) = &theirs.view else {
            return None;
        };
        if theirs.is_started {
            lock(&self.greeted).insert(peer.node, (peer, founding.id));
        }
        Some(founding.id)
    }
}

fn registered(published: &Published, node: NodeId) -> Option<(InstanceId, BootEpoch)> {
    published.read(|state| {
        let registration = &state.map().node(node)?.registration;
        Some((registration.instance, registration.boot_epoch))
    })
}

/// Whether this process may register in the partition map. It may not if its data directory is an outdated copy.
///
/// To find out, the node looks up its last registration with a linearizable read. The directory is outdated if that
/// registration has a higher boot epoch (start counter) than the directory has recorded.
pub async fn may_register(raft: &RaftHandle, context: &Context, published: &Published) -> bool {
    let starts = &context.starts;
    if starts.is_recorded() {
        return true;
    }
    let is_current = raft
        .read(Consistency::Linearizable, TIMEOUT, |_| ())
        .await
        .is_ok();
    if starts.compare(registered(published, context.local.node)) {
        context.founders.compared.notify_one();
        return false;
    }
    is_current && starts.record().await
}

fn upgrade<T>(part: &OnceLock<Weak<T>>) -> Option<Arc<T>> {
    part.get()?.upgrade()
}
