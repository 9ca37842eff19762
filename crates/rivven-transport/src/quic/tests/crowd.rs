//! Tests of more handshakes at once than a node admits.

use std::assert_matches;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::*;

/// Client that has lost a node with 2,000 connections, and knows node 1 at `addr`.
pub(super) fn client_of_a_crowd(identity: &NodeIdentity, addr: SocketAddr) -> (Transport, Arc<Shared>) {
    let settings = quic(identity.clone()).runtime(Handle::current());
    let network = settings.start_network().unwrap();
    let shared = Arc::clone(&network.shared);
    *lock(&shared.last_queue) = Duration::from_secs(2);
    let client = Transport::new(network);
    client.set_address(1, addr.into());
    (client, shared)
}

/// Takes all permits for handshakes from the address of the tests. None of them can be replaced.
fn occupy(node: &Node) -> Vec<rivven_transport_rpc::FairPermit> {
    let source = node.local_addr().unwrap().ip().into();
    let permits = std::iter::from_fn(|| node.shared.incoming.handshakes.try_acquire(source));
    permits.inspect(|permit| permit.set_idle(false)).collect()
}

#[tokio::test]
async fn each_client_of_a_crowd_needs_one_handshake() {
    const CLIENTS: usize = 32;
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let many = identity_of(&ca, &client("many"));
    let addr = one.local_addr().unwrap();
    let clients: Vec<_> = (0..CLIENTS).map(|_| client_of_a_crowd(&many, addr)).collect();
    let begun = || clients.iter().map(|(_, shared)| *lock(&shared.begun));
    let permits = occupy(&one);
    let calls = join_all(clients.iter().map(|(client, _)| echo(client, 1, ctx(60_000))));
    let releasing = async {
        until("all handshakes", || begun().all(|count| count > 0)).await;
        sleep(Duration::from_secs(1)).await;
        drop(permits);
    };
    let (answers, ()) = tokio::join!(calls, releasing);
    // The node has answered each, although the method is for members.
    for answer in answers {
        assert_eq!(answer.unwrap_err().code(), "role-not-allowed");
    }
    let begun: usize = begun().sum();
    assert!(begun < 2 * CLIENTS, "{begun} handshakes");
}

#[tokio::test]
async fn a_node_that_shuts_down_sends_a_crowd_away_one_after_the_other() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let many = identity_of(&ca, &client("many"));
    let addr = one.local_addr().unwrap();
    let clients: Vec<_> = (0..16).map(|_| client_of_a_crowd(&many, addr).0).collect();
    join_all(clients.iter().map(|client| echo(client, 1, ctx(60_000)))).await;
    one.shared.crowd.count(2_000);
    let began = Instant::now();
    let ends = join_all(clients.iter().map(async |client| {
        until("its end", || client.status(1) != PeerStatus::Up).await;
        began.elapsed()
    }));
    let (mut ends, ()) = tokio::join!(ends, one.shutdown(Duration::from_secs(5)));
    ends.sort();
    assert!(ends[15] - ends[0] > Duration::from_millis(200), "{ends:?}");
}

#[tokio::test]
async fn the_clients_of_one_process_dial_in_turn_and_a_silent_node_does_not_stop_them() {
    use crate::quic::dial_limit::{MAX_DIALS, MAX_HOLD};

    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let many = identity_of(&authority(), &client("many"));
    let start = |_| client_of_a_crowd(&many, silent.local_addr().unwrap());
    let clients: Vec<_> = (0..=2 * MAX_DIALS).map(start).collect();
    let began = Instant::now();
    let calls = join_all(clients.iter().map(|(client, _)| echo(client, 1, ctx(60_000))));
    let have_all_begun = || clients.iter().all(|(_, shared)| *lock(&shared.begun) > 0);
    tokio::select! {
        biased;
        answers = calls => panic!("no node runs: {answers:?}"),
        () = until("all handshakes", have_all_begun) => {}
    }
    assert!(began.elapsed() >= 2 * MAX_HOLD);
}

#[tokio::test]
async fn a_client_connects_while_silent_strangers_hold_all_permits() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let strangers = (0..=u8::MAX).map(|host| std::net::IpAddr::from([127, 1, 0, host]));
    let handshakes = &one.shared.incoming.handshakes;
    let _permits: Vec<_> = strangers
        .map(|ip| handshakes.try_acquire(ip.into()).unwrap())
        .collect();
    let client = start(identity_of(&ca, &client("one")));
    let addr = one.local_addr().unwrap();
    client.set_address(1, addr.into());
    let answer = echo(&client, 1, ctx(30_000)).await;
    assert_eq!(answer.unwrap_err().code(), "role-not-allowed");
}

#[tokio::test]
async fn a_member_connects_while_clients_at_its_address_hold_all_permits() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let two = start(identity(&ca, 2));
    introduce(&one, &two);
    introduce(&two, &one);
    let _permits = occupy(&one);
    echo(&two, 1, ctx(10_000)).await.unwrap();
}

#[tokio::test]
async fn a_client_of_a_crowd_waits_for_a_busy_node_but_not_for_a_dead_one() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let _permits = occupy(&one);
    let dead = UdpSocket::bind("127.0.0.1:0").unwrap();
    let many = identity_of(&ca, &client("many"));
    let (of_busy, _) = client_of_a_crowd(&many, one.local_addr().unwrap());
    let (of_dead, _) = client_of_a_crowd(&many, dead.local_addr().unwrap());
    let calls = join_all([&of_busy, &of_dead].map(|client| echo(client, 1, ctx(60_000))));
    timeout(3 * limits::DIAL_TIMEOUT, calls).await.unwrap_err();
    assert_matches!(of_dead.status(1), PeerStatus::Down);
    assert!(!matches!(of_busy.status(1), PeerStatus::Down));
}

#[tokio::test]
async fn a_client_of_a_crowd_stops_waiting_when_the_busy_node_dies() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let _permits = occupy(&one);
    let (path, max_bytes) = path_to(one.local_addr().unwrap()).await;
    let (client, shared) = client_of_a_crowd(&identity_of(&ca, &client("many")), path);
    let dying = async {
        sleep(limits::DIAL_TIMEOUT).await;
        max_bytes.store(0, Ordering::Relaxed);
        until("the node counts as down", || client.status(1) == PeerStatus::Down).await;
    };
    // QUIC itself gives a handshake up only after its idle timeout.
    let time_limit = shared.pace.idle_timeout * 4 / 5;
    tokio::select! {
        biased;
        answer = echo(&client, 1, CallCtx::timeout(time_limit)) => panic!("the client has waited on: {answer:?}"),
        () = dying => {}
    }
}

/// As after a restart: the first attempt finds no process, and the next one waits in the queue of the listener.
#[tokio::test]
async fn a_tcp_client_of_a_crowd_takes_a_node_that_is_back_for_busy_and_not_for_dead() {
    let ca = authority();
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let many = quic(identity_of(&ca, &client("many"))).carrier(Carrier::Tcp);
    let client = many.start().unwrap();
    client.set_address(1, socket.local_addr().unwrap().into());
    let is_down = || matches!(client.status(1), PeerStatus::Down);
    let restart = async {
        until("a failed attempt", is_down).await;
        let _listener = socket.listen(16).unwrap();
        until("an attempt that waits", || !is_down()).await;
    };
    tokio::select! {
        biased;
        answer = echo(&client, 1, ctx(60_000)) => panic!("no node runs: {answer:?}"),
        () = restart => {}
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_for_its_turn_to_dial_only_as_long_as_its_lease_allows() {
    use crate::quic::dial_limit::{DialPermit, MAX_DIALS, PERMITS};

    let _taken = PERMITS.acquire_many(MAX_DIALS.try_into().unwrap()).await.unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let many = identity_of(&authority(), &client("many"));
    let (_client, shared) = client_of_a_crowd(&many, silent.local_addr().unwrap());
    let route = route::Route::new();
    let turn = || timeout(Duration::from_secs(3), DialPermit::acquire(&shared, &route));
    assert!(turn().await.is_err());
    shared.pause_limit.note_lease(Duration::from_secs(10));
    assert!(turn().await.is_ok());
}

/// Client over TCP, and the listener that it takes for node 1.
async fn tcp_client_and_listener() -> (Transport, tokio::net::TcpListener) {
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let settings = quic(identity_of(&authority(), &client("many"))).carrier(Carrier::Tcp);
    let client = settings.runtime(Handle::current()).start().unwrap();
    client.set_address(1, listener.local_addr().unwrap().into());
    (client, listener)
}

#[tokio::test]
async fn a_client_with_a_short_lease_repeats_a_failed_dial_soon() {
    let (client, listener) = tcp_client_and_listener().await;
    client.pause_limit().note_lease(Duration::from_millis(500));
    // These take 0.75 s on average, and 20 s without the lease.
    let failing = async {
        for _ in 0..30 {
            drop(listener.accept().await.unwrap());
        }
    };
    tokio::select! {
        biased;
        answer = echo(&client, 1, ctx(10_000)) => panic!("too few attempts: {answer:?}"),
        () = failing => {}
    }
}

#[tokio::test]
async fn a_node_that_failed_long_ago_is_dialled_without_a_pause() {
    let (client, listener) = tcp_client_and_listener().await;
    let peer_has_failed = || client.status(1) == PeerStatus::Down;
    let mut waited = Duration::ZERO;
    // With a pause before each, these attempts would wait for 10 s on average.
    for _ in 0..16 {
        let began = Instant::now();
        let accepted = tokio::select! {
            biased;
            answer = echo(&client, 1, ctx(10_000)) => panic!("no attempt: {answer:?}"),
            accepted = listener.accept() => accepted.unwrap(),
        };
        waited += began.elapsed();
        drop(accepted);
        until("a failed attempt", peer_has_failed).await;
        tokio::time::pause();
        sleep(limits::MAX_BACKOFF).await;
        tokio::time::resume();
    }
    assert!(waited < Duration::from_secs(4), "{waited:?}");
}
