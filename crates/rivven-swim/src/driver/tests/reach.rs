//! Tests of streams, the peers file, application messages and event batches.

use std::{collections::BTreeSet, sync::Arc};

use rivven_transport_rpc::{MemoryNetwork, Router, TaskGroup};

use super::{super::peers, *};

/// Lets member 2 of three advertise an address with a closed port. Returns whether member 1 suspects it.
async fn is_suspected_although_it_lives(streams: bool, limit: Duration) -> bool {
    let key = GossipKey::from_bytes([3; 32]);
    let network = MemoryNetwork::new();
    let mut nodes: Vec<SwimNode> = Vec::new();
    for node in 1..=3 {
        let seed: Vec<SocketAddr> = nodes.first().map(SwimNode::local_addr).into_iter().collect();
        let router = Router::new();
        let transport = network.join(local(node, 1), router.clone()).unwrap();
        let mut builder = SwimNode::builder(config(any_port(), &seed))
            .identity(local(node, 1))
            .key(key.clone());
        if node == 2 {
            // This socket's port is closed again at once.
            let closed = free_socket().local_addr().unwrap();
            builder = builder.advertise(closed.into());
        }
        if streams {
            builder = builder.streams(transport, router);
        }
        nodes.push(builder.start().await.unwrap());
    }
    let mut events = nodes[0].events();
    let suspicion = async {
        while let Some(event) = events.next().await {
            if matches!(event, MemberEvent::Suspect(view) if view.node == 2) {
                return;
            }
        }
    };
    let suspected = tokio::time::timeout(limit, suspicion).await.is_ok();
    assert!(suspected || sees(&nodes[0], 2, MemberState::Alive));
    for node in nodes {
        node.shutdown().await;
    }
    suspected
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_datagrams_do_not_reach_lives_by_its_streams() {
    assert!(is_suspected_although_it_lives(false, TIMEOUT).await);
    assert!(!is_suspected_although_it_lives(true, Duration::from_secs(4)).await);
}

#[tokio::test]
async fn members_are_found_again_through_the_file_of_peers() {
    let key = GossipKey::from_bytes([3; 32]);
    let one = start(1, 1, any_port(), &[], &key).await;
    let two = start(2, 1, any_port(), &[one.local_addr()], &key).await;
    wait_for("meeting", || {
        sees(&one, 2, MemberState::Alive) && sees(&two, 1, MemberState::Alive)
    })
    .await;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gossip.peers");
    let tasks = TaskGroup::current();
    peers::update(&tasks, &two.inner.shared, &path, &mut BTreeSet::new()).await;
    two.shutdown().await;

    // No known peers are configured this time.
    let builder = SwimNode::builder(config(any_port(), &[]))
        .identity(local(2, 2))
        .key(key.clone());
    let two = builder.peers_file(&path).start().await.unwrap();
    wait_for("return", || {
        let back = one.member(2).is_some_and(|view| view.boot_epoch == BootEpoch(2));
        back && sees(&two, 1, MemberState::Alive)
    })
    .await;
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test]
async fn messages_and_metadata_reach_all_and_changes_come_in_batches() {
    let key = GossipKey::from_bytes([3; 32]);
    let one = start(1, 1, any_port(), &[], &key).await;
    let seed = [one.local_addr()];
    let mut batches = one.batches();
    let two = start(2, 1, any_port(), &seed, &key).await;
    let three = start(3, 1, any_port(), &seed, &key).await;
    let nodes = [&one, &two, &three];
    wait_for("meeting", || {
        nodes
            .iter()
            .all(|node| (1..=3).all(|other| sees(node, other, MemberState::Alive)))
    })
    .await;
    let mut met = BTreeSet::new();
    while met.len() < 2 {
        for event in tokio::time::timeout(TIMEOUT, batches.next())
            .await
            .unwrap()
            .unwrap()
        {
            if let MemberEvent::Alive(view) | MemberEvent::Updated(view) = event {
                met.insert(view.node);
            }
        }
    }

    let mut at_one = one.messages();
    let mut at_three = three.messages();
    two.broadcast(b"hello").unwrap();
    for messages in [&mut at_one, &mut at_three] {
        let message = tokio::time::timeout(TIMEOUT, messages.next())
            .await
            .unwrap()
            .unwrap();
        assert_eq!((message.from, &message.body[..]), (2, &b"hello"[..]));
    }
    let long = two.broadcast(&[0; 513]).unwrap_err();
    assert_eq!(long.code(), "gossip-broadcast-too-long");

    let meta: Vec<u8> = (0..=255).cycle().take(4_096).collect();
    two.set_meta(&meta).unwrap();
    assert_eq!(
        two.set_meta(&[0; 4_097]).unwrap_err().code(),
        "gossip-meta-too-long"
    );
    wait_for("new metadata", || {
        [&one, &three]
            .iter()
            .all(|node| node.member(2).is_some_and(|view| view.meta == meta))
    })
    .await;
    for node in nodes {
        node.shutdown().await;
    }
    assert_eq!(at_one.next().await, None);
    // Changes before the shutdown are still delivered.
    while tokio::time::timeout(TIMEOUT, batches.next())
        .await
        .unwrap()
        .is_some()
    {}
}

/// Forwards datagrams between two members that know each other by these sockets. Silently drops datagrams longer than a
/// path must support (RFC 9000, section 14).
fn narrow_path(tasks: &TaskGroup, ends: [(Arc<UdpSocket>, SocketAddr); 2]) {
    for here in [0, 1] {
        let from = ends[here].clone();
        let to = ends[1 - here].clone();
        tasks.spawn(async move {
            let mut datagram = [0; 2_048];
            loop {
                let (len, _) = from.0.recv_from(&mut datagram).await.unwrap();
                if len <= 1_200 {
                    // Datagrams for one member arrive at its socket, sent from the socket of the other.
                    to.0.send_to(&datagram[..len], from.1).await.unwrap();
                }
            }
        });
    }
}

#[tokio::test]
async fn a_path_that_carries_no_long_datagrams_keeps_nothing_from_members() {
    let key = GossipKey::from_bytes([3; 32]);
    let socket = || async { Arc::new(UdpSocket::bind(any_port()).await.unwrap()) };
    let sockets = [socket().await, socket().await];
    let seen: Vec<SocketAddr> = sockets
        .iter()
        .map(|socket| socket.local_addr().unwrap())
        .collect();
    let mut nodes = Vec::new();
    for (node, at) in [(1, 0), (2, 1)] {
        let builder = SwimNode::builder(config(any_port(), &[seen[1 - at]])).identity(local(node, 1));
        let builder = builder.key(key.clone()).advertise(seen[at].into());
        nodes.push(builder.meta(vec![7; 4_096]).start().await.unwrap());
    }
    let [first, second] = sockets;
    let tasks = TaskGroup::current();
    narrow_path(
        &tasks,
        [(first, nodes[0].local_addr()), (second, nodes[1].local_addr())],
    );
    wait_for("all that one knows of the other", || {
        let known = |at: &SwimNode, node| at.member(node).is_some_and(|view| view.meta.len() == 4_096);
        known(&nodes[0], 2) && known(&nodes[1], 1)
    })
    .await;
    tasks.abort();
    for node in nodes {
        node.shutdown().await;
    }
}
