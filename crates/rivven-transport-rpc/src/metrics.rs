//! Metrics of the transport, reported through the `metrics` facade: names, units, labels and cached handles.
//!
//! Handles belong to the recorder that is installed when they are created, at the first call to or from a
//! peer: install the recorder before the transport starts. Without a recorder, handles do nothing.
//! `cargo xtask tidy` compares `docs/operating/metrics.md` with [`METRICS`].
//!
//! The number of series is limited: only [`MAX_LABELLED_PEERS`] peers have their own series, and every other
//! label has a fixed set of values, or names a method of the program.

pub(crate) mod events;
mod names;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock},
};

use arc_swap::ArcSwap;
use metrics::{Counter, Histogram, counter, histogram};
use rivven_types::{NodeId, codes, internal::lock};
use tokio::time::Instant;

use crate::{CallError, Class};
use names::{
    CALL_SECONDS, CALLS, CALLS_STARTED, DROPPED, HANDLER_CALLS, OPENED, OPENED_BYTES, RECEIVED_BYTES, SEALED,
    SEALED_BYTES, SENT_BYTES, SERVED, SERVED_SECONDS, SERVED_STARTED, describe,
};

pub use names::METRICS;

pub(crate) use events::{Direction, TransferMetrics, refused};

/// Number of peers with their own series, for each transport. Further peers, and denied ones, share the label
/// `other`.
pub const MAX_LABELLED_PEERS: usize = 64;

/// Label of peers without their own series.
const OTHER_PEERS: &str = "other";

/// Side of a call that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallSide {
    /// The calling node.
    Caller,
    /// The answering node.
    Handler,
}

/// Metrics of calls on one side, by peer and class.
#[derive(Debug)]
pub struct CallMetrics {
    side: CallSide,
    peers: ArcSwap<BTreeMap<NodeId, Arc<Peer>>>,
    /// Peers that get no series. Locked for every change of `peers`.
    denied: Mutex<BTreeSet<NodeId>>,
    others: Arc<Peer>,
}

/// Handles of a peer; those of a class are created with its first call.
#[derive(Debug)]
struct Peer {
    label: String,
    classes: [OnceLock<Handles>; Class::ALL.len()],
}

/// Metric handles that every call uses. Failures are rare, so their counters are looked up each time.
#[derive(Debug)]
struct Handles {
    started: Counter,
    answered: Counter,
    seconds: Histogram,
    sent: Counter,
    received: Counter,
}

impl CallMetrics {
    /// Creates the metrics of one side of calls.
    pub fn new(side: CallSide) -> Self {
        describe();
        Self {
            side,
            peers: ArcSwap::default(),
            denied: Mutex::default(),
            others: Arc::new(Peer::new(OTHER_PEERS.into())),
        }
    }

    /// Counts the start of a call with `node`, whose request has `len` bytes.
    pub(crate) fn begin(&self, node: NodeId, class: Class, len: usize) -> CallInProgress {
        let known = self.peers.load().get(&node).cloned();
        let peer = known.unwrap_or_else(|| self.register(node));
        let begun = CallInProgress {
            side: self.side,
            peer,
            class,
            start: Instant::now(),
            ended: false,
        };
        let handles = begun.handles();
        handles.started.increment(1);
        match self.side {
            CallSide::Caller => handles.sent.increment(len as u64),
            CallSide::Handler => handles.received.increment(len as u64),
        }
        begun
    }

    /// Label of `node` in metrics.
    pub(crate) fn label(&self, node: NodeId) -> String {
        let known = self.peers.load().get(&node).cloned();
        known.unwrap_or_else(|| self.register(node)).label.clone()
    }

    /// Releases the handles and the label of `node`, so that a recorder can remove its series, and a later peer gets
    /// its own.
    pub fn deny(&self, node: NodeId) {
        let mut denied = lock(&self.denied);
        denied.insert(node);
        let mut peers = BTreeMap::clone(&self.peers.load());
        peers.remove(&node);
        self.peers.store(Arc::new(peers));
    }

    /// Reverts [`Self::deny`].
    pub fn allow(&self, node: NodeId) {
        lock(&self.denied).remove(&node);
    }

    fn register(&self, node: NodeId) -> Arc<Peer> {
        let denied = lock(&self.denied);
        let peers = self.peers.load();
        if let Some(known) = peers.get(&node) {
            return Arc::clone(known);
        }
        if denied.contains(&node) || peers.len() >= MAX_LABELLED_PEERS {
            return Arc::clone(&self.others);
        }
        let new = Arc::new(Peer::new(node.to_string()));
        let mut peers = BTreeMap::clone(&peers);
        peers.insert(node, Arc::clone(&new));
        self.peers.store(Arc::new(peers));
        new
    }
}

impl Peer {
    fn new(label: String) -> Self {
        Self {
            label,
            classes: Default::default(),
        }
    }
}

/// Metrics of a call in progress. Counted as given up if dropped before its end.
#[derive(Debug)]
pub(crate) struct CallInProgress {
    side: CallSide,
    peer: Arc<Peer>,
    class: Class,
    start: Instant,
    ended: bool,
}

impl CallInProgress {
    fn handles(&self) -> &Handles {
        // Never falls back to the first entry, because every class has one.
        let [first, ..] = &self.peer.classes;
        let slot = self.peer.classes.get(self.class.index()).unwrap_or(first);
        slot.get_or_init(|| self.take_handles())
    }

    fn take_handles(&self) -> Handles {
        let (started, seconds) = match self.side {
            CallSide::Caller => (CALLS_STARTED, CALL_SECONDS),
            CallSide::Handler => (SERVED_STARTED, SERVED_SECONDS),
        };
        let peer = &self.peer.label;
        let class = self.class.name();
        Handles {
            started: counter!(started, "peer" => peer.clone(), "class" => class),
            answered: self.counter("answered"),
            seconds: histogram!(seconds, "peer" => peer.clone(), "class" => class),
            sent: counter!(SENT_BYTES, "peer" => peer.clone(), "class" => class),
            received: counter!(RECEIVED_BYTES, "peer" => peer.clone(), "class" => class),
        }
    }

    fn counter(&self, outcome: &'static str) -> Counter {
        let name = match self.side {
            CallSide::Caller => CALLS,
            CallSide::Handler => SERVED,
        };
        let peer = self.peer.label.clone();
        counter!(name, "peer" => peer, "class" => self.class.name(), "outcome" => outcome)
    }

    /// Counts an answered call, whose response has `len` bytes.
    pub(crate) fn answered(mut self, len: usize) {
        self.ended = true;
        let handles = self.handles();
        handles.answered.increment(1);
        handles.seconds.record(self.start.elapsed().as_secs_f64());
        match self.side {
            CallSide::Caller => handles.received.increment(len as u64),
            CallSide::Handler => handles.sent.increment(len as u64),
        }
    }

    /// Counts a failed call.
    pub(crate) fn failed(mut self, error: &CallError) {
        self.ended = true;
        self.counter(outcome(error)).increment(1);
    }

    /// Counts a call that the handler refused.
    pub(crate) fn rejected(mut self) {
        self.ended = true;
        self.counter("rejected").increment(1);
    }
}

impl Drop for CallInProgress {
    fn drop(&mut self) {
        if !self.ended {
            self.counter("given-up").increment(1);
        }
    }
}

/// Outcome label of a failed call. Excludes rejection codes, because handlers choose them freely.
const fn outcome(error: &CallError) -> &'static str {
    match error {
        CallError::Unreachable { .. } | CallError::Superseded { .. } | CallError::TooManyClients { .. } => {
            codes::UNREACHABLE.as_str()
        }
        CallError::NotSent { .. } => codes::NOT_SENT.as_str(),
        CallError::MaybeExecuted { .. } => codes::MAYBE_EXECUTED.as_str(),
        CallError::Deadline => codes::DEADLINE.as_str(),
        CallError::Overloaded { .. } => codes::OVERLOADED.as_str(),
        CallError::Rejected(_) => "rejected",
        CallError::DuplicateNode { .. } => codes::DUPLICATE_NODE_ID.as_str(),
        CallError::Removed { .. } => codes::MEMBER_REMOVED.as_str(),
        CallError::Revoked { .. } => codes::CERTIFICATE_REVOKED.as_str(),
        CallError::Incompatible { .. } => codes::INCOMPATIBLE.as_str(),
    }
}

/// Metrics of one method of a program.
#[derive(Debug)]
pub(crate) struct HandlerMetrics {
    method: &'static str,
    /// Created with the first answer. Other outcomes are rare, so their counters are looked up each time.
    answered: OnceLock<Counter>,
}

impl HandlerMetrics {
    pub(crate) const fn new(method: &'static str) -> Self {
        Self {
            method,
            answered: OnceLock::new(),
        }
    }

    pub(crate) fn answered(&self) {
        self.answered
            .get_or_init(|| self.counter("answered"))
            .increment(1);
    }

    pub(crate) fn unanswered(&self, outcome: &'static str) {
        self.counter(outcome).increment(1);
    }

    fn counter(&self, outcome: &'static str) -> Counter {
        let method = self.method;
        counter!(HANDLER_CALLS, "method" => method, "outcome" => outcome)
    }
}

/// Metrics of sealed datagrams.
#[derive(Debug)]
pub struct SealMetrics {
    sealed: Counter,
    bytes: Counter,
}

impl Default for SealMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl SealMetrics {
    /// Registers the metrics.
    pub fn new() -> Self {
        describe();
        Self {
            sealed: counter!(SEALED),
            bytes: counter!(SEALED_BYTES),
        }
    }

    /// Counts a datagram of `len` bytes that was sealed.
    pub fn sealed(&self, len: usize) {
        self.sealed.increment(1);
        self.bytes.increment(len as u64);
    }
}

/// Metrics of opened datagrams. Dropped datagrams may arrive in floods, so their counters are cached too.
#[derive(Debug)]
pub struct OpenMetrics {
    opened: Counter,
    bytes: Counter,
    dropped: BTreeMap<&'static str, Counter>,
}

impl Default for OpenMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl OpenMetrics {
    /// Registers the metrics.
    pub fn new() -> Self {
        describe();
        Self {
            opened: counter!(OPENED),
            bytes: counter!(OPENED_BYTES),
            dropped: BTreeMap::new(),
        }
    }

    /// Counts a datagram of `len` bytes that was opened.
    pub fn opened(&self, len: usize) {
        self.opened.increment(1);
        self.bytes.increment(len as u64);
    }

    /// Counts a dropped datagram. `code` is that of an `OpenError`.
    pub fn dropped(&mut self, code: &'static str) {
        let counter = self.dropped.entry(code);
        counter
            .or_insert_with(|| counter!(DROPPED, "reason" => code))
            .increment(1);
    }
}
