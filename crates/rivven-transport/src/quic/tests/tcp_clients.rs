//! Clients over TCP: directly, and through a proxy that misbehaves.

use bytes::Bytes;
use futures_util::future::try_join_all;
use rivven_transport_rpc::{Outcome, TransferCtx};
use rivven_types::PeerAddr;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use super::*;
use crate::identity::{Revocations, Roles};

methods! {
    /// Waits for some milliseconds, and returns the id of the node and the bytes.
    Mirror = 0x8100, "mirror", Client, 2 << 20 => 2 << 20, (u64, String) => (NodeId, String), Roles::ANY;
}

transfers! {
    /// Returns the number of received bytes.
    Upload = 0x8100, "upload", 16 => 16, () => u64, Roles::ANY;
}

fn node(ca: &CertificateAuthority, id: NodeId) -> QuicTransportBuilder {
    let router = router(&Events::default());
    router.register::<Mirror, _, _>(move |_, (ms, text)| async move {
        sleep(Duration::from_millis(ms)).await;
        Ok((id, text))
    });
    router.register_transfer::<Upload, _, _>(|_, (), offered| async move {
        let mut incoming = offered.accept_from(0).await;
        while incoming.chunk().await?.is_some() {}
        Ok(incoming.offset())
    });
    quic(identity(ca, id)).router(router).tcp_clients(true)
}

async fn connect_as(identity: NodeIdentity, to: SocketAddr) -> Result<Transport, CallError> {
    let client = quic(identity).carrier(Carrier::Tcp).start().unwrap();
    client.discover(to.into(), ctx(10_000)).await.map(|_| client)
}

async fn connect(ca: &CertificateAuthority, to: SocketAddr) -> Result<Transport, CallError> {
    connect_as(identity_of(ca, &client("app")), to).await
}

async fn mirror(from: &Transport, to: NodeId, wait_ms: u64, bytes: usize) -> Result<(), CallError> {
    let request = (wait_ms, "x".repeat(bytes));
    let answer = from.call::<Mirror>(to, &request, ctx(30_000)).await?;
    assert!(answer == (to, request.1));
    Ok(())
}

#[tokio::test]
async fn a_client_that_has_given_up_in_the_queue_costs_no_handshake() {
    let ca = authority();
    // The node runs on this thread, so it accepts nothing before the test waits.
    let one = node(&ca, 1).runtime(Handle::current()).start().unwrap();
    let tls = quic(identity_of(&ca, &client("app"))).carrier(Carrier::Tcp);
    let tls = tls.start_network().unwrap();
    let config = tls.shared.tcp_client.as_ref().unwrap().tls.config();
    let name = config::SERVER_NAME.try_into().unwrap();
    let mut hello = rustls::ClientConnection::new(Arc::clone(config), name).unwrap();
    let mut socket = std::net::TcpStream::connect(one.local_addr().unwrap()).unwrap();
    hello.write_tls(&mut socket).unwrap();
    socket.shutdown(std::net::Shutdown::Write).unwrap();
    socket.set_nonblocking(true).unwrap();
    let mut answer = Vec::new();
    let mut socket = TcpStream::from_std(socket).unwrap();
    socket.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer.len(), 0);
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The present connections pass no further byte, and stay open.
    Silence,
    /// They pass requests, and read no answers.
    StalledReader,
    /// They are closed.
    Close,
}

/// Port that leads to `to`, and the sender of its faults.
async fn proxy(to: SocketAddr) -> (SocketAddr, watch::Sender<Fault>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let faults = watch::Sender::new(Fault::Close);
    let sender = faults.clone();
    TaskGroup::current().spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut fault = faults.subscribe();
            TaskGroup::current().spawn(async move {
                let mut node = TcpStream::connect(to).await.unwrap();
                tokio::select! {
                    biased;
                    _ = fault.changed() => {}
                    _ = tokio::io::copy_bidirectional(&mut client, &mut node) => return,
                }
                if *fault.borrow() == Fault::StalledReader {
                    drop(tokio::io::copy(&mut client, &mut node).await);
                }
                drop(fault.wait_for(|fault| *fault == Fault::Close).await);
            });
        }
    });
    (addr, sender)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_and_transfers_of_any_size_reach_every_node_through_one_port() {
    let ca = authority();
    let [one, two] = [1, 2].map(|id| node(&ca, id).start().unwrap());
    introduce(&one, &two);
    let client = connect(&ca, one.local_addr().unwrap()).await.unwrap();
    let closed = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    client.set_address(2, closed.into());
    for to in [1, 2] {
        let sizes = [0, 100, 70_000, 1 << 20].repeat(6);
        try_join_all(sizes.into_iter().map(|bytes| mirror(&client, to, 0, bytes)))
            .await
            .unwrap();
        // More transfers than a connection has streams.
        for _ in 0..2 * limits::MAX_STREAMS {
            let source = async |offset| Ok(Bytes::from(vec![7; if offset < 100_000 { 50_000 } else { 0 }]));
            let sent = client.send_stream::<Upload, _, _>(to, &(), source, TransferCtx::new());
            assert_eq!(sent.await.unwrap(), 100_000);
        }
        assert_eq!(
            echo(&client, to, ctx(5_000)).await.unwrap_err().code(),
            "role-not-allowed"
        );
    }
}

#[tokio::test]
async fn wrong_addresses_make_no_loop_of_relays() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let addr = one.local_addr().unwrap();
    let client = connect(&ca, addr).await.unwrap();
    one.set_address(2, addr.into());
    client.set_address(2, addr.into());
    let error = echo(&client, 2, ctx(2_000)).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("node 1 answered where node 2 was expected"),
        "{error}"
    );
}

#[tokio::test]
async fn the_refusals_of_quic_apply_and_are_named() {
    let ca = authority();
    let one = node(&ca, 1).max_client_connections(1).start().unwrap();
    let addr = one.local_addr().unwrap();
    let check = |result: Result<Transport, CallError>, expected: &str| {
        let error = result.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(connect(&authority(), addr).await, "this node refused the peer");
    check(
        connect_as(identity(&ca, 2), addr).await,
        "members connect only over QUIC",
    );
    let first = connect(&ca, addr).await.unwrap();
    check(connect(&ca, addr).await, "max_client_connections");

    let mut revoked = Revocations::default();
    revoked.holders.insert(client("app").into(), u64::MAX);
    one.revoke(revoked.into());
    until("the connection ends", || first.status(1) != PeerStatus::Up).await;
    assert_eq!(
        mirror(&first, 1, 0, 0).await.unwrap_err().code(),
        "certificate-revoked"
    );

    let mut stranger = TcpStream::connect(addr).await.unwrap();
    stranger.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert_eq!(stranger.read(&mut [0; 64]).await.unwrap_or_default(), 0);
}

#[tokio::test]
async fn a_client_replaces_a_connection_that_is_dropped_or_half_open() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let (addr, faults) = proxy(one.local_addr().unwrap()).await;
    let client = connect(&ca, addr).await.unwrap();
    faults.send_replace(Fault::Close);
    until("the connection ends", || client.status(1) != PeerStatus::Up).await;
    mirror(&client, 1, 0, 10).await.unwrap();

    faults.send_replace(Fault::Silence);
    let error = mirror(&client, 1, 0, 10).await.unwrap_err();
    assert!(
        error.outcome() == Outcome::Unknown && error.to_string().contains("fell silent"),
        "{error}"
    );
    mirror(&client, 1, 0, 10).await.unwrap();
}

#[tokio::test]
async fn a_client_that_reads_no_answers_delays_nobody_and_connects_again() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let (addr, faults) = proxy(one.local_addr().unwrap()).await;
    let stalled = connect(&ca, addr).await.unwrap();
    faults.send_replace(Fault::StalledReader);
    let other = connect(&ca, addr).await.unwrap();
    let mut unread = Box::pin(try_join_all((0..8).map(|_| mirror(&stalled, 1, 0, 1 << 20))));
    tokio::select! {
        ended = &mut unread => panic!("the other client has waited for {ended:?}"),
        served = mirror(&other, 1, 1_000, 10) => served.unwrap(),
    }
    assert_eq!(unread.await.unwrap_err().outcome(), Outcome::Unknown);
    mirror(&stalled, 1, 0, 10).await.unwrap();
}

#[tokio::test]
async fn a_node_frees_the_place_of_a_half_open_connection() {
    let ca = authority();
    let one = node(&ca, 1)
        .runtime(Handle::current())
        .max_client_connections(1)
        .start()
        .unwrap();
    let (addr, faults) = proxy(one.local_addr().unwrap()).await;
    let _lost = connect(&ca, addr).await.unwrap();
    faults.send_replace(Fault::Silence);
    assert_eq!(connect(&ca, addr).await.unwrap_err().code(), "too-many-clients");
    tokio::time::pause();
    sleep(3 * limits::CLIENT_PACE.idle_timeout).await;
    tokio::time::resume();
    connect(&ca, addr).await.unwrap();
}

#[tokio::test]
async fn a_shutdown_answers_the_calls_in_flight_and_frees_the_port() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let addr = one.local_addr().unwrap();
    let client = connect(&ca, addr).await.unwrap();
    let shutdown = async {
        // Calls of one class arrive in their order.
        mirror(&client, 1, 0, 0).await.unwrap();
        one.shutdown(Duration::from_secs(10)).await;
    };
    let (answered, ()) = tokio::join!(mirror(&client, 1, 300, 10), shutdown);
    answered.unwrap();
    let without_tcp = node(&ca, 1).bind(addr).tcp_clients(false).start().unwrap();
    let error = connect(&ca, addr).await.unwrap_err().to_string();
    assert!(error.contains("tcp_clients: true"), "{error}");
    without_tcp.shutdown(Duration::ZERO).await;
    let _again = node(&ca, 1).bind(addr).start().unwrap();
    mirror(&client, 1, 0, 10).await.unwrap();
}

/// Load balancer that passes a connection to `to` if `passes` its number and its first bytes. It closes the others, or
/// keeps them open like a frozen node.
async fn balancer(to: SocketAddr, is_frozen: bool, passes: fn(u32, &[u8]) -> bool) -> PeerAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    TaskGroup::current().spawn(async move {
        let mut frozen = Vec::new();
        for number in 0..100 {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut first = [0; 4_096];
            let size = client.peek(&mut first).await.unwrap();
            if !passes(number, &first[..size]) {
                frozen.extend(is_frozen.then_some(client));
                continue;
            }
            TaskGroup::current().spawn(async move {
                let mut node = TcpStream::connect(to).await.unwrap();
                drop(tokio::io::copy_bidirectional(&mut client, &mut node).await);
            });
        }
    });
    format!("localhost:{port}").parse().unwrap()
}

fn has_host_name(hello: &[u8]) -> bool {
    hello.windows(9).any(|bytes| bytes == b"localhost")
}

/// Calls two nodes through a balancer in front of the first.
async fn call_through(is_frozen: bool, passes: fn(u32, &[u8]) -> bool) -> Result<(), CallError> {
    let ca = authority();
    let [one, two] = [1, 2].map(|id| node(&ca, id).start().unwrap());
    introduce(&one, &two);
    let addr = balancer(one.local_addr().unwrap(), is_frozen, passes).await;
    let client = quic(identity_of(&ca, &client("app"))).carrier(Carrier::Tcp);
    let client = client.start().unwrap();
    client.discover(addr.clone(), ctx(8_000)).await?;
    client.set_address(2, addr);
    for to in [1, 2] {
        client.call::<Mirror>(to, &(0, String::new()), ctx(8_000)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_frozen_node_behind_a_balancer_costs_a_second_attempt() {
    call_through(true, |number, _| number % 2 == 1).await.unwrap();
}

#[tokio::test]
async fn a_connection_to_a_frozen_node_stays_open_until_that_node_answers() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let to = one.local_addr().unwrap();
    let tasks = TaskGroup::current();
    let relays = tasks.clone();
    let balancing = tasks.spawn(async move {
        let (frozen, _) = listener.accept().await.unwrap();
        let (mut passed, _) = listener.accept().await.unwrap();
        let mut node = TcpStream::connect(to).await.unwrap();
        relays.spawn(async move {
            drop(tokio::io::copy_bidirectional(&mut passed, &mut node).await);
        });
        frozen
    });
    let client = quic(identity_of(&ca, &client("app"))).carrier(Carrier::Tcp);
    let client = client.start().unwrap();
    client.discover(addr.into(), ctx(8_000)).await.unwrap();

    let mut frozen = balancing.await.unwrap().unwrap();
    let mut hello = Vec::new();
    let closing = tokio::time::timeout(Duration::from_millis(300), frozen.read_to_end(&mut hello));
    assert!(closing.await.is_err(), "the client has closed it");
    frozen.write_u8(0).await.unwrap();
    let closing = tokio::time::timeout(Duration::from_secs(10), frozen.read_to_end(&mut hello));
    assert!(closing.await.is_ok(), "the client still holds it");
}

#[tokio::test]
async fn an_ingress_can_route_by_the_dialled_name_or_by_the_internal_one() {
    call_through(false, |_, hello| has_host_name(hello))
        .await
        .unwrap();
    call_through(false, |_, hello| !has_host_name(hello))
        .await
        .unwrap();
    let error = call_through(false, |_, _| false).await.unwrap_err();
    assert!(error.to_string().contains("PROXY header"), "{error}");
}

/// Client that chooses its carrier, with its inner state.
fn choosing(ca: &CertificateAuthority) -> (Transport, Arc<Shared>) {
    let settings = quic(identity_of(ca, &client("app"))).carrier(Carrier::Auto);
    let network = settings.start_network().unwrap();
    let shared = Arc::clone(&network.shared);
    (Transport::new(network), shared)
}

fn carrier_to(shared: &Shared, node: NodeId) -> Carrier {
    let peer = shared.peer(node).unwrap();
    peer.route(hello::Purpose::Main).current().unwrap().carrier()
}

#[tokio::test]
async fn a_client_that_chooses_takes_tcp_and_reaches_a_node_without_it_over_quic() {
    let ca = authority();
    let [one, two] = [(1, true), (2, false)].map(|(id, has_tcp)| {
        let settings = node(&ca, id).runtime(Handle::current());
        settings.tcp_clients(has_tcp).start().unwrap()
    });
    for order in [[&one, &two], [&two, &one]] {
        let (client, shared) = choosing(&ca);
        for node in order {
            let id = node.local().node;
            client.set_address(id, node.local_addr().unwrap().into());
            mirror(&client, id, 0, 10).await.unwrap();
        }
        assert_eq!(
            [1, 2].map(|id| carrier_to(&shared, id)),
            [Carrier::Tcp, Carrier::Quic]
        );
    }
    let (client, _) = choosing(&ca);
    let found = client.discover(two.local_addr().unwrap().into(), ctx(30_000));
    assert_eq!(found.await.unwrap().node, 2);
}

#[tokio::test]
async fn a_client_that_chooses_counts_a_stopped_node_as_down_and_begins_no_quic_handshake() {
    let ca = authority();
    let one = node(&ca, 1).start().unwrap();
    let addr = one.local_addr().unwrap();
    let (client, shared) = choosing(&ca);
    client.set_address(1, addr.into());
    mirror(&client, 1, 0, 10).await.unwrap();
    one.shutdown(Duration::ZERO).await;
    let peer = shared.peer(1).unwrap();
    let route = peer.route(hello::Purpose::Main);
    until("the connection ends", || !route.is_up() && !route.is_leaving()).await;

    let begun = *lock(&shared.begun);
    let restart = async {
        until("the node counts as down", || client.status(1) == PeerStatus::Down).await;
        assert_eq!(*lock(&shared.begun), begun);
        node(&ca, 1).bind(addr).start().unwrap()
    };
    let (answered, _again) = tokio::join!(mirror(&client, 1, 0, 10), restart);
    answered.unwrap();
}

#[tokio::test]
async fn a_client_over_quic_has_sent_its_close_frame_when_its_shutdown_returns() {
    let ca = authority();
    let one = node(&ca, 1).start_network().unwrap();
    let served = Arc::clone(&one.shared);
    let settings = quic(identity_of(&ca, &client("app"))).runtime(Handle::current());
    let network = settings.start_network().unwrap();
    let shared = Arc::clone(&network.shared);
    let client = Transport::new(network);
    client.set_address(1, served.local_addr.into());
    mirror(&client, 1, 0, 10).await.unwrap();
    let peer = shared.peer(1).unwrap();
    let connection = peer.route(hello::Purpose::Main).current().unwrap();
    let sent = || connection.as_quic().unwrap().stats().udp_tx.datagrams;
    let before = sent();

    // No other task runs on this thread meanwhile, so the first poll of the shutdown has sent the frame itself.
    let mut shutdown = std::pin::pin!(client.shutdown(Duration::ZERO));
    let _ = futures_util::poll!(shutdown.as_mut());
    assert!(sent() > before);
    until("the node has no client", || served.inbound.is_empty()).await;
}
