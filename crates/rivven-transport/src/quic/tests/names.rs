//! Tests of host names with several addresses, some of which do not answer.

use std::net::IpAddr;

use futures_util::FutureExt;
use rivven_types::PeerAddr;

use super::*;
use crate::quic::lookup::Lookups;

/// Resolver that returns these addresses for every name.
pub(super) fn addresses(texts: &[&str]) -> Lookups {
    let ips = texts.iter().map(|text| text.parse::<IpAddr>().unwrap());
    let found: Vec<SocketAddr> = ips.map(|ip| SocketAddr::new(ip, 0)).collect();
    Lookups::by(move |_| std::future::ready(Ok(found.clone())).boxed())
}

/// Address of `to` with a host name.
pub(super) fn named(host: &str, to: &Transport) -> PeerAddr {
    format!("{host}:{}", to.local_addr().unwrap().port())
        .parse()
        .unwrap()
}

fn start_by(ca: &CertificateAuthority, node: NodeId, lookups: Lookups) -> Transport {
    quic(identity(ca, node))
        .bind(([0, 0, 0, 0], 0).into())
        .lookups(lookups)
        .start()
        .unwrap()
}

#[tokio::test]
async fn discovery_and_calls_try_every_address_of_a_name() {
    let ca = authority();
    let two = start(identity(&ca, 2));
    // The first two have no listener, and this node's socket cannot reach the last one.
    let known = ["127.0.0.3", "127.0.0.2", "127.0.0.1", "::1"];
    let one = start_by(&ca, 1, addresses(&known));
    let addr = named("two.example", &two);
    let three = start_by(&ca, 3, addresses(&known));
    three.set_address(2, addr.clone());
    let (unhurried, hurried, called) = tokio::join!(
        one.discover(addr.clone(), ctx(10_000)),
        // The last address is also reached if less time than for a full attempt is left.
        one.discover(addr, ctx(1_200)),
        echo(&three, 2, ctx(30_000)),
    );
    assert_eq!((unhurried.unwrap().node, hurried.unwrap().node), (2, 2));
    assert_eq!(called.unwrap().0, 3);
}

#[tokio::test]
async fn discovery_with_a_blocked_resolver_ends_at_its_deadline() {
    let ca = authority();
    let one = start_by(&ca, 1, Lookups::by(|_| std::future::pending().boxed()));
    let two = start(identity(&ca, 2));
    let error = one
        .discover(named("two.example", &two), ctx(300))
        .await
        .unwrap_err();
    assert_eq!(error.code(), "unreachable");
    one.set_address(2, named("two.example", &two));
    let error = echo(&one, 2, ctx(2_000)).await.unwrap_err();
    assert!(error.to_string().contains("resolver"), "{error}");
}

/// Simulates a service name that resolves to every pod, one of which does not answer.
#[tokio::test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no loopback address but 127.0.0.1")]
async fn each_node_behind_a_shared_name_is_found_and_can_be_called() {
    let ca = authority();
    let at = |ip: &str, port| -> SocketAddr { SocketAddr::new(ip.parse().unwrap(), port) };
    let start_at = |node, addr| quic(identity(&ca, node)).bind(addr).start();
    let two = start_at(2, at("127.0.0.2", 0)).unwrap();
    let port = two.local_addr().unwrap().port();
    let three = start_at(3, at("127.0.0.3", port)).unwrap();
    let one = start_by(&ca, 1, addresses(&["127.0.0.4", "127.0.0.2", "127.0.0.3"]));
    let name = named("nodes.example", &two);
    let found = one.discover_all(name.clone(), ctx(5_000)).await.unwrap();
    let answers: Vec<_> = found
        .iter()
        .map(|(addr, answer)| (addr.to_string(), answer.as_ref().ok().map(|peer| peer.node)))
        .collect();
    let expected = [
        ("127.0.0.4", None),
        ("127.0.0.2", Some(2)),
        ("127.0.0.3", Some(3)),
    ];
    assert_eq!(answers, expected.map(|(ip, node)| (format!("{ip}:{port}"), node)));

    // A node that knows only the name finds each node behind it, whichever answers first.
    let four = start_by(&ca, 4, addresses(&["127.0.0.4", "127.0.0.2", "127.0.0.3"]));
    for peer in [&two, &three] {
        let node = peer.local().node;
        four.set_address(node, name.clone());
        assert_eq!(echo(&four, node, ctx(10_000)).await.unwrap().0, 4);
    }
    // A name with a single address is returned unchanged.
    let five = start_by(&ca, 5, addresses(&["127.0.0.3"]));
    let found = five.discover_all(name.clone(), ctx(5_000)).await.unwrap();
    let [(addr, Ok(peer))] = &found[..] else {
        panic!("{found:?}")
    };
    assert_eq!((addr, peer.node), (&name, 3));
}

#[tokio::test]
async fn a_peer_is_reached_at_an_earlier_address_if_the_latest_one_is_wrong() {
    let (one, two) = pair();
    let ca = authority();
    let three = start(identity(&ca, 3));
    // Addresses of another cluster, of no node, and of this node itself.
    for addr in [
        three.local_addr(),
        Some(([127, 0, 0, 9], 9).into()),
        one.local_addr(),
    ] {
        one.set_address(2, addr.unwrap().into());
    }
    assert_eq!(echo(&one, 2, ctx(10_000)).await.unwrap().0, 1);
    assert_eq!(echo(&two, 1, ctx(10_000)).await.unwrap().0, 2);
}

/// Without a bind address, like `rivven_cluster::Client`.
#[tokio::test]
async fn a_client_without_a_bind_address_reaches_nodes_over_ipv4_and_ipv6() {
    let ca = authority();
    let client = start(identity_of(&ca, &client("shell")));
    assert!(client.local_addr().unwrap().ip().is_unspecified());
    for (node, ip) in [(1, "127.0.0.1"), (2, "::1")] {
        let addr = SocketAddr::new(ip.parse().unwrap(), 0);
        let Ok(peer) = quic(identity(&ca, node)).bind(addr).start() else {
            eprintln!("skipped: this host has no {ip}");
            continue;
        };
        let found = client
            .discover(peer.local_addr().unwrap().into(), ctx(5_000))
            .await;
        assert_eq!(found.unwrap().node, node);
        assert_eq!(
            peer.observed_ip(),
            None,
            "a client does not determine the observed address"
        );
    }
}

/// A node listens on IPv4 alone by default, so trying IPv6 first would delay each new connection.
#[tokio::test]
async fn a_client_tries_the_ipv4_addresses_of_a_name_first() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let port = one.local_addr().unwrap().port();
    let client = quic(identity_of(&ca, &client("shell")));
    let client = client.lookups(addresses(&["::1", "127.0.0.2", "127.0.0.1"]));
    let client = client.start().unwrap();
    let tried = client.discover_all(named("one.example", &one), ctx(10_000)).await;
    let tried: Vec<_> = tried.unwrap().iter().map(|(addr, _)| addr.to_string()).collect();
    assert_eq!(
        tried[..2],
        [format!("127.0.0.2:{port}"), format!("127.0.0.1:{port}")]
    );
}
