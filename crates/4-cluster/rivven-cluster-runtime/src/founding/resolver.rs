//! [`Resolver`]: dials the configured addresses and records which nodes answer.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::join_all;
use rivven_transport::{CallCtx, CallError, PeerIdentity, Transport};
use rivven_types::{
    NodeId, PeerAddr,
    internal::{Backoff, lock},
};
use tokio::{
    sync::{Notify, SetOnce},
    time::{Instant, sleep, timeout},
};

use super::{Starts, discovery::Discovery};
use crate::{Problem, ProblemKind};

/// Initial and maximum timeout for all answers from one address; doubles with each attempt. If some of its nodes are
/// down, the answers of the others are processed only after this time.
const ANSWER_TIMEOUT: Backoff = Backoff::new(Duration::from_millis(500), MAX_ANSWER_TIMEOUT);
const MAX_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Initial and maximum delay between two attempts at one address; doubles with each attempt.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));

/// Maximum delay between two attempts once this node belongs to a cluster.
const SLOW_RETRY: Duration = Duration::from_secs(30);

/// Interval of log messages about an address that does not answer.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Time after the start in which absent peers are expected, since nodes start one after the other. Later they cause
/// warnings.
const EXPECTED_WITHIN: Duration = Duration::from_secs(30);

/// Dials the configured peers of this node.
#[derive(Debug)]
pub(crate) struct Resolver {
    transport: Transport,
    addrs: Vec<PeerAddr>,
    discovery: Mutex<Discovery>,
    /// Error of the last attempt at each address that failed.
    failures: Mutex<BTreeMap<PeerAddr, CallError>>,
    /// Set once this node belongs to a cluster; one other node that answers is then enough.
    is_member: SetOnce<()>,
    news: Notify,
}

impl Resolver {
    /// Creates the resolver of `addrs`. It asks nothing before [`Self::run`].
    pub(crate) fn new(transport: Transport, addrs: Vec<PeerAddr>) -> Arc<Self> {
        Arc::new(Self {
            transport,
            discovery: Mutex::new(Discovery::new(addrs.iter().cloned())),
            addrs,
            failures: Mutex::default(),
            is_member: SetOnce::new(),
            news: Notify::new(),
        })
    }

    /// Dials every address until this node belongs to a cluster, the address has answered, and another node was found.
    /// An absent peer is never fatal.
    pub(crate) async fn run(self: Arc<Self>) {
        join_all(self.addrs.iter().map(|addr| self.follow(addr))).await;
    }

    async fn follow(&self, addr: &PeerAddr) {
        let mut backoff = RETRY;
        let mut answer_timeout = ANSWER_TIMEOUT;
        let began = Instant::now();
        let mut reported: Option<Instant> = None;
        loop {
            let answered = self.ask(addr, answer_timeout.advance()).await;
            if !answered {
                self.report(addr, began, &mut reported);
            }
            // One name may resolve to all nodes, and this one may be the first to answer.
            let enough = answered && (addr.as_socket_addr().is_some() || self.has_met());
            match timeout(backoff.pause(), self.is_member.wait()).await {
                Ok(_) if enough => {
                    // The attempts end here, so a later recovery would not clear the failure.
                    lock(&self.failures).remove(addr);
                    return;
                }
                Ok(_) => sleep(backoff.pause()).await,
                Err(_) => {}
            }
            if answered && self.is_member.initialized() {
                backoff.grow_up_to(SLOW_RETRY);
            } else {
                backoff.grow();
            }
        }
    }

    /// Tells the transport which nodes answer at the configured names now.
    pub(crate) async fn look_up_names(&self) {
        let names = self.addrs.iter().filter(|addr| addr.as_socket_addr().is_none());
        let ask = |name: &PeerAddr| {
            self.transport
                .discover_all(name.clone(), CallCtx::timeout(MAX_ANSWER_TIMEOUT))
        };
        // The caller notices by itself whether a node is reached afterwards.
        join_all(names.map(ask)).await;
    }

    /// Whether another node has answered at any address.
    fn has_met(&self) -> bool {
        let local = self.transport.local().node;
        self.found().into_iter().any(|node| node != local)
    }

    /// Queries the identity of every node at `addr`. Returns `true` if any has answered, in this attempt or earlier.
    async fn ask(&self, addr: &PeerAddr, answer_timeout: Duration) -> bool {
        let ctx = CallCtx::timeout(answer_timeout);
        let asked = self.transport.discover_all(addr.clone(), ctx).await;
        let mut answers: Vec<(PeerAddr, PeerIdentity)> = Vec::new();
        let mut failure = None;
        for (at, answer) in asked.unwrap_or_else(|error| vec![(addr.clone(), Err(error))]) {
            match answer {
                Ok(identity) => answers.push((at, identity)),
                // A wrong answer is more informative than an unreachable node.
                Err(error) if matches!(failure, None | Some(CallError::Unreachable { .. })) => {
                    failure = Some(error)
                }
                Err(_) => {}
            }
        }
        let mut discovery = lock(&self.discovery);
        let progress = |discovery: &Discovery| (discovery.nodes().len(), discovery.all_tried());
        let before = progress(&discovery);
        discovery.tried(addr, &answers, Instant::now());
        if progress(&discovery) != before {
            self.news.notify_one();
        }
        match failure {
            Some(error) => drop(lock(&self.failures).insert(addr.clone(), error)),
            None => drop(lock(&self.failures).remove(addr)),
        }
        !discovery.missing().contains(addr)
    }

    /// Logs at intervals that an address does not answer.
    fn report(&self, addr: &PeerAddr, began: Instant, reported: &mut Option<Instant>) {
        if reported.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return;
        }
        let Some(error) = lock(&self.failures).get(addr).cloned() else {
            return;
        };
        *reported = Some(Instant::now());
        let node_id = self.transport.local().node;
        let code = error.code();
        if began.elapsed() < EXPECTED_WITHIN && refusal(node_id, &error).is_none() {
            tracing::info!(node_id, peer = %addr, code, %error, "peer not reached yet; trying again");
        } else {
            tracing::warn!(node_id, peer = %addr, code, %error, "peer not reached yet; trying again");
        }
    }

    /// Records that this node belongs to a cluster.
    pub(crate) fn set_member(&self) {
        // `set` fails if called again, which is harmless.
        let _ = self.is_member.set(());
    }

    /// Waits until the number of nodes found has changed since the last call, or the last address was tried.
    pub(crate) async fn news(&self) {
        self.news.notified().await;
    }

    /// Snapshot of the nodes found at each address.
    pub(crate) fn discovery(&self) -> Discovery {
        lock(&self.discovery).clone()
    }

    /// Problem to report if a peer rejects this node permanently.
    pub(crate) fn rejection(&self) -> Option<Problem> {
        let node = self.transport.local().node;
        lock(&self.failures)
            .values()
            .find_map(|error| refusal(node, error))
    }

    /// Whether an attempt has ended at every address.
    pub(crate) fn has_tried(&self) -> bool {
        lock(&self.discovery).all_tried()
    }

    /// Ids of the nodes that have answered.
    pub(crate) fn found(&self) -> Vec<NodeId> {
        lock(&self.discovery).nodes().into_keys().collect()
    }

    /// Addresses that have not answered.
    fn missing(&self) -> Vec<PeerAddr> {
        lock(&self.discovery).missing()
    }

    /// Addresses that have not answered, with their last errors.
    pub(crate) fn failures(&self) -> Vec<(PeerAddr, CallError)> {
        let missing = self.missing();
        let failures = lock(&self.failures);
        let failed = missing.into_iter();
        failed
            .filter_map(|addr| failures.get(&addr).cloned().map(|error| (addr, error)))
            .collect()
    }
}

/// Problem to report if `error` means that a peer rejects this node.
fn refusal(node: NodeId, error: &CallError) -> Option<Problem> {
    match error {
        CallError::DuplicateNode { cause } => {
            let cause = format!("node id {node} is connected with another data directory: {cause}");
            let remedy =
                "if this persists, two processes share the id: give each an id and a certificate of its own";
            Some(Problem::new(ProblemKind::DuplicateNodeId, cause).with_remedy(remedy))
        }
        CallError::Removed { .. } => {
            let cause = format!("node {node} was removed from the cluster");
            let remedy = format!(
                "stop it, or let its id in again with `rivven-node member add {node}` and start it with an empty \
                 data directory; keep the former one"
            );
            Some(Problem::new(ProblemKind::MemberRemoved, cause).with_remedy(remedy))
        }
        CallError::Superseded { cause } => {
            let cause = format!("node {node} runs on an old copy of its data directory: {cause}");
            Some(Problem::new(ProblemKind::Superseded, cause).with_remedy(Starts::remedy(node)))
        }
        _ => None,
    }
}
