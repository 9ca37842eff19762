//! Tests of transfers and client calls while certificates are replaced.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use rivven_transport_rpc::{MAX_CHUNK_BYTES, TransferCtx};

use super::*;
use crate::identity::{Role, Roles};

methods! {
    /// Method for clients, answered after the given number of milliseconds.
    Ask = 0x8031, "ask", Client, 16 => 16, u64 => (), Roles::of(&[Role::Client]);
}

/// Replaces the certificate of `renewed`, which is `one` or the peer `two`, and waits until `one` has dialled `two`
/// again.
async fn redial(one: &Node, two: NodeId, renewed: &Node, identity: NodeIdentity) {
    let before = one.dialled(two);
    assert!(renewed.watch.replace(identity).unwrap());
    until("a new connection", || one.dialled(two) > before).await;
}

/// Two nodes that know each other's address.
fn nodes(ca: &CertificateAuthority) -> [Node; 2] {
    let [one, two] = [1, 2].map(|node| Node::start(identity(ca, node)));
    introduce(&one, &two);
    introduce(&two, &one);
    [one, two]
}

#[tokio::test]
async fn a_transfer_continues_while_the_certificates_of_both_nodes_are_replaced() {
    const CHUNKS: u64 = 300;
    let ca = authority();
    let [one, two] = nodes(&ca);
    let chunk = MAX_CHUNK_BYTES as u64;
    let source = async |offset: u64| {
        match offset / chunk {
            100 => redial(&one, 2, &one, identity(&ca, 1)).await,
            200 => redial(&one, 2, &two, identity(&ca, 2)).await,
            CHUNKS.. => return Ok(Bytes::new()),
            _ => return Ok(Bytes::from(vec![7; MAX_CHUNK_BYTES])),
        }
        // Long enough for both ends to close an unused connection.
        for _ in 0..20 {
            let echoed = one.call::<BulkEcho>(2, &vec![1], ctx(5_000)).await;
            assert_eq!(echoed.unwrap(), [1]);
        }
        assert!(one.connections(2) >= 2, "the transfer has no connection");
        Ok(Bytes::from(vec![7; MAX_CHUNK_BYTES]))
    };
    let sent = one
        .send_stream::<Count, _, _>(2, &(), source, TransferCtx::new())
        .await;
    assert_eq!(sent.unwrap(), CHUNKS * chunk);
    until("the end of the replaced connection", || one.connections(2) == 1).await;
}

transfers! {
    /// Stores the received bytes, so that a transfer can resume; the receipt is their number.
    Keep = 0x8032, "keep", 16 => 16, () => u64;
}

#[tokio::test]
async fn a_transfer_resumes_on_another_connection_after_its_own_was_closed() {
    const CHUNKS: u64 = 40;
    let ca = authority();
    let [one, two] = nodes(&ca);
    let kept = Arc::<Mutex<Vec<u8>>>::default();
    let begun = Arc::<AtomicU64>::default();
    let keeping = Arc::clone(&kept);
    let beginning = Arc::clone(&begun);
    two.router.register_transfer::<Keep, _, _>(move |_, (), offered| {
        let kept = Arc::clone(&keeping);
        beginning.fetch_add(1, Ordering::SeqCst);
        async move {
            let held = lock(&kept).len() as u64;
            let mut incoming = offered.accept_from(held).await;
            while let Some(chunk) = incoming.chunk().await? {
                lock(&kept).extend_from_slice(&chunk);
            }
            Ok(incoming.offset())
        }
    });
    let rotated = AtomicBool::new(false);
    let source = async |offset: u64| {
        let at = offset / 1_000;
        if at == CHUNKS / 2 && !rotated.swap(true, Ordering::SeqCst) {
            // Without an acknowledgement from the receiver, there would be no offset to resume from.
            until("all bytes sent so far", || lock(&kept).len() as u64 >= offset).await;
            redial(&one, 2, &one, identity(&ca, 1)).await;
            // Simulates the end of the drain time.
            one.shared.peer(2).unwrap().close_oldest();
        }
        let byte = u8::try_from(at).unwrap();
        Ok(Bytes::from(vec![byte; usize::from(at < CHUNKS) * 1_000]))
    };
    let sent = one
        .send_stream::<Keep, _, _>(2, &(), source, TransferCtx::new())
        .await;
    assert_eq!(sent.unwrap(), CHUNKS * 1_000);
    assert!(begun.load(Ordering::SeqCst) > 1, "its connection was not closed");
    let expected: Vec<u8> = (0..CHUNKS * 1_000)
        .map(|at| u8::try_from(at / 1_000).unwrap())
        .collect();
    assert_eq!(*lock(&kept), expected);
}

#[tokio::test]
async fn no_call_of_a_client_fails_while_certificates_are_replaced() {
    const ROTATIONS: u64 = 6;
    let ca = authority();
    let node = Node::start(identity(&ca, 1));
    node.router.register::<Ask, _, _>(|_, ms| async move {
        sleep(Duration::from_millis(ms)).await;
        Ok(())
    });
    let reader = Node::start(identity_of(&ca, &client("reader")));
    introduce(&reader, &node);
    let ask = async |ms: u64| reader.call::<Ask>(1, &ms, ctx(10_000)).await.unwrap();
    ask(0).await;
    let done = AtomicBool::new(false);
    let calls = AtomicU64::new(0);
    let load = async {
        while !done.load(Ordering::SeqCst) {
            ask(0).await;
            calls.fetch_add(1, Ordering::SeqCst);
        }
    };
    let slow = async {
        while !done.load(Ordering::SeqCst) {
            // In flight on the replaced connection.
            ask(50).await;
        }
    };
    let rotate = async {
        for rotation in 1..=ROTATIONS {
            if rotation % 2 == 0 {
                redial(&reader, 1, &reader, identity_of(&ca, &client("reader"))).await;
            } else {
                redial(&reader, 1, &node, identity(&ca, 1)).await;
            }
            let goal = calls.load(Ordering::SeqCst) + 50;
            while calls.load(Ordering::SeqCst) < goal {
                sleep(Duration::from_millis(1)).await;
            }
        }
        done.store(true, Ordering::SeqCst);
    };
    tokio::join!(load, slow, rotate);
    assert_eq!(reader.dialled(1), 1 + ROTATIONS);
}
