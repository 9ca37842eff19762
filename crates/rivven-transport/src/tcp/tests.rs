//! The multiplexer without sockets.

use std::{
    task::{Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use proptest::{collection::vec, prelude::*};
use quinn::{ConnectionError, Side};
use tokio::time::Instant;

use super::{
    frame::{Head, Kind},
    mux::Mux,
};
use crate::limits::{MAX_STREAMS, STREAM_WINDOW};

/// Client with `streams` open streams, and a node.
fn pair(streams: u32) -> [Mux; 2] {
    let [mut client, node] = [Side::Client, Side::Server].map(|side| Mux::new(side, Instant::now()));
    (0..streams).for_each(|id| assert_eq!(client.open(), Ok(id)));
    [client, node]
}

/// Returns the number of bytes that were taken.
fn write(mux: &mut Mux, id: u32, bytes: &[u8]) -> usize {
    let mut chunks = [Bytes::copy_from_slice(bytes)];
    let _ = mux.poll_write(Instant::now(), id, &mut chunks, Waker::noop());
    bytes.len() - chunks[0].len()
}

fn read(mux: &mut Mux, id: u32) -> Bytes {
    match mux.poll_read(id, usize::MAX, Waker::noop()) {
        Poll::Ready(bytes) => bytes.unwrap().unwrap(),
        Poll::Pending => Bytes::new(),
    }
}

fn deliver(from: &mut Mux, to: &mut Mux, piece: usize) {
    for piece in std::mem::take(&mut from.unsent).chunks(piece) {
        to.handle_received(Instant::now(), piece).unwrap();
    }
}

fn frame(kind: Kind, stream: u32, value: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    Head { kind, stream, value }.put(&mut bytes);
    bytes
}

#[test]
fn golden_vector() {
    let [mut client, mut node] = pair(1);
    write(&mut client, 0, b"hi");
    client.close(10, b"bye", ConnectionError::LocallyClosed);
    let expected: [&[u8]; 4] = [
        b"\0\0\0\0\0\0\0\0\0",
        b"\x07\0\0\0\0\0\0\0\0",
        b"\x01\0\0\0\0\0\0\0\x02hi",
        b"\x06\0\0\0\x0a\0\0\0\x03bye",
    ];
    assert_eq!(client.unsent, expected.concat());
    deliver(&mut client, &mut node, 1);
    assert_eq!(read(&mut node, 0), "hi");
    assert_eq!(node.closed.unwrap().to_string(), "closed by peer: bye (code 10)");
}

#[test]
fn an_unread_stream_takes_one_window_and_holds_up_no_other() {
    let [mut client, mut node] = pair(2);
    let mut sent = 0;
    for _ in 0..100 {
        sent += write(&mut client, 0, &vec![7; 1 << 16]);
        deliver(&mut client, &mut node, usize::MAX);
    }
    assert_eq!(sent, STREAM_WINDOW as usize);
    write(&mut client, 1, b"ping");
    deliver(&mut client, &mut node, usize::MAX);
    assert_eq!(read(&mut node, 1), "ping");
    assert_eq!(read(&mut node, 0).len(), sent);
    deliver(&mut node, &mut client, usize::MAX);
    assert_eq!(write(&mut client, 0, b"more"), 4);
}

#[test]
fn credit_travels_with_the_answer_unless_the_link_is_slow() {
    const PIECE: u32 = 40 << 10;
    let began = Instant::now();
    let [mut client, mut node] = [Side::Client, Side::Server].map(|side| Mux::new(side, began));
    client.open().unwrap();
    // Returns the frames with which the node reacts to a piece that arrives at this time.
    let mut arrive = |node: &mut Mux, ms| {
        write(&mut client, 0, &vec![7; PIECE as usize]);
        let now = began + Duration::from_millis(ms);
        node.handle_received(now, &std::mem::take(&mut client.unsent))
            .unwrap();
        node.unsent.clear();
        assert_eq!(read(node, 0).len(), PIECE as usize);
        std::mem::take(&mut node.unsent)
    };
    assert!(arrive(&mut node, 1).is_empty());
    assert_eq!(arrive(&mut node, 200), frame(Kind::Credit, 0, 2 * PIECE));
    assert!(arrive(&mut node, 201).is_empty());
    write(&mut node, 0, b"!");
    let expected = [
        frame(Kind::Credit, 0, PIECE),
        frame(Kind::Data, 0, 1),
        b"!".to_vec(),
    ];
    assert_eq!(node.unsent, expected.concat());
}

#[test]
fn a_peer_cannot_make_a_node_keep_more_than_its_limits() {
    let violation = |bytes: Vec<u8>| {
        let [mut client, mut node] = pair(1);
        deliver(&mut client, &mut node, usize::MAX);
        node.handle_received(Instant::now(), &bytes).unwrap_err()
    };
    assert_eq!(
        violation(frame(Kind::Data, 0, STREAM_WINDOW + 1)),
        "a stream exceeds its window"
    );
    assert_eq!(
        violation(frame(Kind::Credit, 0, 1)),
        "a credit exceeds the window"
    );
    assert_eq!(
        violation(frame(Kind::Open, 0, 0)),
        "a stream is opened out of turn"
    );
    assert_eq!(violation(frame(Kind::Close, 0, u32::MAX)), "a reason is too long");
    assert_eq!(
        violation(frame(Kind::Probe, 0, 0).repeat(100_000)),
        "the peer reads nothing"
    );

    let [mut client, mut node] = pair(MAX_STREAMS + 1);
    deliver(&mut client, &mut node, usize::MAX);
    deliver(&mut node, &mut client, usize::MAX);
    assert_eq!(
        [MAX_STREAMS - 1, MAX_STREAMS].map(|id| write(&mut client, id, b"x")),
        [1, 0]
    );
}

proptest! {
    #[test]
    fn streams_keep_their_bytes_however_these_are_split(writes in vec((0..3_u32, vec(any::<u8>(), 0..50)), 0..20), piece in 1..40_usize) {
        let [mut client, mut node] = pair(3);
        let mut expected = [const { Vec::new() }; 3];
        for (id, bytes) in writes {
            write(&mut client, id, &bytes);
            expected[id as usize].extend(bytes);
        }
        deliver(&mut client, &mut node, piece);
        prop_assert_eq!([0, 1, 2].map(|id| read(&mut node, id).to_vec()), expected);
    }

    #[test]
    fn any_frames_are_refused_or_yield_no_more_than_was_sent(frames in vec((0..10_u8, 0..3_u8, prop_oneof![Just(0_u8), Just(9), any::<u8>()]), 0..30)) {
        let [mut client, mut node] = pair(2);
        deliver(&mut client, &mut node, usize::MAX);
        let bytes: Vec<u8> = frames.into_iter().flat_map(|(kind, stream, value)| [kind, 0, 0, 0, stream, 0, 0, 0, value]).collect();
        if node.handle_received(Instant::now(), &bytes).is_ok()
            && let Poll::Ready(Ok(Some(read))) = node.poll_read(0, usize::MAX, Waker::noop())
        {
            prop_assert!(read.len() < bytes.len());
        }
    }
}
