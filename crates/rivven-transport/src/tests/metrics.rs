//! Tests of the recorded values, the number of series, and the documentation of metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit, set_default_local_recorder,
};
use rivven_transport_rpc::{
    CallCtx, CallError, MemoryNetwork, Rejection, Router, TransferCtx, TransferError, Transport,
    internal::MAX_LABELLED_PEERS, methods,
};
use rivven_types::{ClusterId, NodeId};
use tokio::{runtime::Handle, time::Instant};

use super::first_start;
use crate::{
    datagram::{DatagramOpener, DatagramSealer, GossipKey},
    identity::CertificateAuthority,
    tests::{authority, identity, introduce, quic, transfers},
};

/// Recorder that sums the values of each series, by metric name and label values.
#[derive(Clone, Default)]
struct Sums(Arc<Mutex<BTreeMap<String, f64>>>);

struct Sum(Sums, String);

impl Sum {
    fn add(&self, value: f64) {
        *self.0.0.lock().unwrap().entry(self.1.clone()).or_default() += value;
    }
}

impl CounterFn for Sum {
    fn increment(&self, value: u64) {
        self.add(value as f64);
    }
    fn absolute(&self, _: u64) {}
}

impl GaugeFn for Sum {
    fn increment(&self, value: f64) {
        self.add(value);
    }
    fn decrement(&self, value: f64) {
        self.add(-value);
    }
    fn set(&self, _: f64) {}
}

/// Counts the recorded values.
impl HistogramFn for Sum {
    fn record(&self, _: f64) {
        self.add(1.0);
    }
}

impl Sums {
    fn sum(&self, key: &Key) -> Arc<Sum> {
        let labels: String = key.labels().map(|label| format!(" {}", label.value())).collect();
        let name = format!("{}{labels}", key.name());
        self.0.lock().unwrap().entry(name.clone()).or_default();
        Arc::new(Sum(self.clone(), name))
    }

    fn sum_of(&self, name: &str) -> f64 {
        self.0.lock().unwrap().get(name).copied().unwrap_or(0.0)
    }

    fn check(&self, name: &str, expected: f64) {
        let found = self.sum_of(name);
        assert!(
            (found - expected).abs() < f64::EPSILON,
            "{name}: {found}, not {expected}"
        );
    }

    fn names(&self) -> BTreeSet<String> {
        self.0.lock().unwrap().keys().cloned().collect()
    }
}

impl Recorder for Sums {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.sum(key))
    }
    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.sum(key))
    }
    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.sum(key))
    }
}

methods! {
    /// Answers, refuses, or never answers, depending on its request.
    Do = 0x8000, "do", Raft, 64 => 64, String => String;
}

fn join(network: &MemoryNetwork, node: NodeId) -> Transport {
    let router = Router::new();
    router.register::<Do, _, _>(|_, how| async move {
        match how.as_str() {
            "refuse" => Err(Rejection::new("no", "")),
            "wait" => std::future::pending().await,
            _ => Ok(how),
        }
    });
    network.join(first_start(node), router).unwrap()
}

async fn call(from: &Transport, to: NodeId, how: &str) -> Result<String, CallError> {
    let ctx = CallCtx::timeout(Duration::from_millis(100));
    from.call::<Do>(to, &how.to_owned(), ctx).await
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_a_call_are_counted_by_peer_class_and_outcome() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let two = join(&network, 2);
    for _ in 0..3 {
        call(&one, 2, "answer").await.unwrap();
    }
    call(&one, 2, "refuse").await.unwrap_err();
    call(&one, 2, "wait").await.unwrap_err();
    call(&one, 3, "answer").await.unwrap_err();
    // Lets the cancellation reach the handler.
    tokio::time::sleep(Duration::from_millis(1)).await;
    sums.check("rivven_transport_calls_started_total 2 raft", 5.0);
    sums.check("rivven_transport_calls_total 2 raft answered", 3.0);
    sums.check("rivven_transport_calls_total 2 raft rejected", 1.0);
    sums.check("rivven_transport_calls_total 2 raft deadline", 1.0);
    sums.check("rivven_transport_calls_total 3 raft unreachable", 1.0);
    sums.check("rivven_transport_call_seconds 2 raft", 3.0);
    sums.check("rivven_transport_served_started_total 1 raft", 5.0);
    sums.check("rivven_transport_served_total 1 raft answered", 3.0);
    sums.check("rivven_transport_served_total 1 raft rejected", 1.0);
    sums.check("rivven_transport_served_total 1 raft given-up", 1.0);
    sums.check("rivven_transport_served_seconds 1 raft", 3.0);
    // An encoded string has one byte for its length, and a response ends with four bytes of a checksum. Requests and
    // responses are counted at both ends.
    sums.check("rivven_transport_sent_bytes_total 2 raft", 3.0 * 7.0 + 7.0 + 5.0);
    sums.check("rivven_transport_received_bytes_total 2 raft", 3.0 * 11.0);
    sums.check(
        "rivven_transport_received_bytes_total 1 raft",
        3.0 * 7.0 + 7.0 + 5.0,
    );
    sums.check("rivven_transport_sent_bytes_total 1 raft", 3.0 * 11.0);
    drop((one, two));
}

#[tokio::test(start_paused = true)]
async fn a_dropped_call_counts_as_given_up() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    let _two = join(&network, 2);
    let given_up = tokio::time::timeout(Duration::from_millis(5), call(&one, 2, "wait")).await;
    assert!(given_up.is_err());
    sums.check("rivven_transport_calls_total 2 raft given-up", 1.0);
}

#[tokio::test(start_paused = true)]
async fn peers_beyond_the_bound_share_one_label() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let network = MemoryNetwork::new();
    let many = 3 * MAX_LABELLED_PEERS as u64;
    let caller = join(&network, many + 1);
    let _peers = Vec::from_iter((1..=many).map(|node| join(&network, node)));
    for node in (1..=many).chain(1..=many) {
        call(&caller, node, "answer").await.unwrap();
    }
    let rest = 2.0 * (many as f64 - MAX_LABELLED_PEERS as f64);
    sums.check("rivven_transport_calls_total other raft answered", rest);
    sums.check("rivven_transport_calls_total 1 raft answered", 2.0);
    let labels = sums.names();
    let labels = labels
        .iter()
        .filter(|name| name.starts_with("rivven_transport_calls_total"))
        .count();
    assert_eq!(labels, MAX_LABELLED_PEERS + 1);
}

#[tokio::test(start_paused = true)]
async fn removed_peers_leave_their_labels_to_later_ones() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let network = MemoryNetwork::new();
    let one = join(&network, 1);
    for node in (2..).take(2 * MAX_LABELLED_PEERS) {
        let peer = join(&network, node);
        call(&one, node, "answer").await.unwrap();
        call(&peer, 1, "answer").await.unwrap();
        one.deny(node);
        call(&one, node, "answer").await.unwrap_err();
        sums.check(&format!("rivven_transport_calls_started_total {node} raft"), 1.0);
        sums.check(&format!("rivven_transport_served_started_total {node} raft"), 1.0);
    }
    one.allow(2);
    call(&one, 2, "answer").await.unwrap_err();
    sums.check("rivven_transport_calls_started_total 2 raft", 2.0);
}

#[test]
fn datagrams_are_counted_and_those_dropped_by_reason() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let key = GossipKey::from_bytes([7; 32]);
    let mut sealer = DatagramSealer::new(&key, &first_start(1));
    let mut opener = DatagramOpener::new(&key, ClusterId::from_bytes([1; 16]));
    let mut sealed = Vec::new();
    let mut out = Vec::new();
    sealer.seal(b"text", &mut sealed).unwrap();
    opener.open(&sealed, &mut out).unwrap();
    for _ in 0..2 {
        opener.open(&sealed, &mut out).unwrap_err();
    }
    opener.open(b"", &mut out).unwrap_err();
    sums.check("rivven_transport_datagrams_sealed_total", 1.0);
    sums.check(
        "rivven_transport_datagram_sealed_bytes_total",
        sealed.len() as f64,
    );
    sums.check("rivven_transport_datagrams_opened_total", 1.0);
    sums.check(
        "rivven_transport_datagram_opened_bytes_total",
        sealed.len() as f64,
    );
    sums.check("rivven_transport_datagrams_dropped_total datagram-replayed", 2.0);
    sums.check("rivven_transport_datagrams_dropped_total datagram-too-short", 1.0);
}

transfers! {
    /// Transfer of a text; the header `"no"` is refused.
    Text = 0x8000, "text", 8 => 16, String => u64;
}

fn take_text(router: &Router) {
    router.register_transfer::<Text, _, _>(|_, how, offered| async move {
        if how == "no" {
            return Err(Rejection::new("any-code", ""));
        }
        let mut incoming = offered.accept_from(0).await;
        while incoming.chunk().await?.is_some() {}
        Ok(incoming.offset())
    });
}

async fn send_text(from: &Transport, to: NodeId, how: &str) -> Result<u64, TransferError> {
    let text = b"0123456789";
    let source = |offset: u64| {
        let rest = text.get(usize::try_from(offset).unwrap()..).unwrap();
        std::future::ready(Ok(rest.into()))
    };
    from.send_stream::<Text, _, _>(to, &how.to_owned(), source, TransferCtx::new())
        .await
}

#[tokio::test(start_paused = true)]
async fn both_ends_of_a_transfer_are_counted_and_refusals_before_a_handler_by_their_code() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let network = MemoryNetwork::new();
    let router = Router::new();
    take_text(&router);
    let one = join(&network, 1);
    let two = network.join(first_start(2), router.clone()).unwrap();
    assert_eq!(send_text(&one, 2, "yes").await.unwrap(), 10);
    send_text(&one, 2, "no").await.unwrap_err();
    sums.check("rivven_transport_transfers_total sent text answered", 1.0);
    sums.check("rivven_transport_transfers_total received text answered", 1.0);
    sums.check("rivven_transport_transfer_bytes_total 2 sent text", 10.0);
    sums.check("rivven_transport_transfer_bytes_total 1 received text", 10.0);
    sums.check("rivven_transport_transfers_total sent text rejected", 1.0);
    sums.check("rivven_transport_transfers_total received text rejected", 1.0);
    router.clear();
    send_text(&one, 2, "yes").await.unwrap_err();
    call(&one, 2, "answer").await.unwrap_err();
    sums.check("rivven_transport_transfers_total received unknown refused", 1.0);
    sums.check("rivven_transport_refused_total bulk unknown-transfer", 1.0);
    sums.check("rivven_transport_refused_total raft unknown-method", 1.0);
    drop(two);
    send_text(&one, 3, "yes").await.unwrap_err();
    sums.check("rivven_transport_transfers_total sent text not-begun", 1.0);
}

/// Starts a node without handlers, whose tasks all run on the calling thread, where the test's recorder is
/// installed.
fn start(ca: &CertificateAuthority, node: NodeId) -> Transport {
    quic(identity(ca, node))
        .router(Router::new())
        .runtime(Handle::current())
        .start()
        .unwrap()
}

#[tokio::test]
async fn connections_are_counted_while_they_last_and_those_that_came_to_nothing_by_reason() {
    let sums = Sums::default();
    let _installed = set_default_local_recorder(&sums);
    let ours = authority();
    let theirs = authority();
    let one = start(&ours, 1);
    let two = start(&ours, 2);
    let three = start(&theirs, 3);
    for to in [&two, &three] {
        introduce(&one, to);
    }
    let ctx = || CallCtx::timeout(Duration::from_secs(2));
    let refused = one.call::<Do>(2, &"answer".into(), ctx()).await.unwrap_err();
    assert_eq!(refused.code(), "unknown-method");
    sums.check("rivven_transport_refused_total raft unknown-method", 1.0);
    sums.check("rivven_transport_connections dialled main", 1.0);
    sums.check("rivven_transport_connections accepted main", 1.0);
    one.call::<Do>(3, &"answer".into(), ctx()).await.unwrap_err();
    // Each node trusts its own authority only. The first to see the other's certificate reports the error.
    let failures = |what: &str| sums.sum_of(&format!("rivven_transport_handshake_failures_total {what}"));
    assert!(failures("dialled tls") > 0.0, "{:?}", sums.names());
    let end = Instant::now() + Duration::from_secs(10);
    while failures("accepted tls-by-peer") == 0.0 {
        assert!(Instant::now() < end, "{:?}", sums.names());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for other in ["dialled tls-by-peer", "accepted tls", "accepted timeout"] {
        assert_eq!(failures(other), 0.0, "{other} in {:?}", sums.names());
    }
    two.shutdown(Duration::from_millis(100)).await;
    while sums.sum_of("rivven_transport_connections dialled main")
        + sums.sum_of("rivven_transport_connections accepted main")
        > 0.0
    {
        assert!(Instant::now() < end, "the connection is still counted");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
