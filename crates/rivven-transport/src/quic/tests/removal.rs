//! Tests of what a node releases when a peer is removed.

use super::*;
use crate::limits::MAX_PEERS;

#[tokio::test]
async fn a_denied_peer_keeps_no_task_and_no_socket_and_can_return() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let two = Node::start(identity(&ca, 2));
    introduce(&one, &two);
    echo(&one, 2, ctx(30_000)).await.unwrap();
    one.refused(2, Duration::from_millis(1)).await;
    let peer = one.shared.peer(2).unwrap();
    assert!(peer.port.has_socket());
    one.deny(2);
    until("the socket of the probe is closed", || !peer.port.has_socket()).await;
    until("only the table and the test hold the peer", || {
        Arc::strong_count(&peer) == 2
    })
    .await;
    one.allow(2);
    echo(&one, 2, ctx(30_000)).await.unwrap();
}

#[tokio::test]
async fn denied_peers_make_room_in_a_full_table() {
    let one = Node::start(identity(&authority(), 1));
    for node in (10..).take(MAX_PEERS) {
        assert!(one.shared.peer_or_insert(node).is_ok());
    }
    assert!(one.shared.peer_or_insert(2).is_err());
    one.deny(10);
    assert_eq!(one.shared.allowed_peers(), MAX_PEERS - 1);
    assert!(one.shared.peer_or_insert(2).is_ok());
}
