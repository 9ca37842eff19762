//! Tests with a misbehaving member: valid handshake, followed by protocol violations.

use quinn::{ConnectionError, VarInt};
use tokio::io::AsyncReadExt as _;

use super::*;
use crate::{
    close::PROTOCOL,
    quic::{
        carrier::Connection,
        frame::{Head, Kind},
        hello::{Hello, Purpose, read_hello, write_hello},
    },
};

/// QUIC endpoint of a member without the transport.
struct Raw {
    identity: NodeIdentity,
    endpoint: Endpoint,
    connection: Connection,
}

/// Creates an endpoint with the certificate of `identity`, on whose inbound connections `streams` streams are allowed,
/// and its client configuration.
fn endpoint(identity: &NodeIdentity, streams: u32) -> (Endpoint, quinn::ClientConfig) {
    let keys = QuicKeys::generate().unwrap();
    let watch = IdentityWatch::from(identity.clone());
    let mut configs = config::build(
        watch,
        (&Router::new(), Duration::ZERO, limits::MEMBER_PACE),
        &keys,
        &Provider::default(),
    )
    .unwrap();
    let mut transport = quinn::TransportConfig::default();
    transport.max_concurrent_bidi_streams(VarInt::from_u32(streams));
    configs.server.transport_config(Arc::new(transport));
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let runtime = Arc::new(quinn::TokioRuntime);
    let endpoint = Endpoint::new(configs.endpoint, Some(configs.server), socket, runtime).unwrap();
    (endpoint, configs.client)
}

impl Raw {
    async fn dial(identity: NodeIdentity, to: &Transport) -> Self {
        let (endpoint, client) = endpoint(&identity, limits::MAX_STREAMS);
        let addr = to.local_addr().unwrap();
        let connecting = endpoint.connect_with(client, addr, config::SERVER_NAME);
        let connection = Connection::Quic(connecting.unwrap().await.unwrap());
        Self {
            identity,
            endpoint,
            connection,
        }
    }

    fn hello(&self) -> Hello {
        let local = local(&self.identity, 1);
        Hello {
            versions: hello::VERSIONS,
            purpose: Purpose::Main,
            cluster: local.cluster,
            identity: local.as_peer(),
            observed: self.connection.remote_address(),
            early_answers: None,
        }
    }

    /// Exchanges hellos on the main connection. Keep the returned control stream to keep the connection open.
    async fn greet(&self) -> control::Streams {
        let hello = self.hello();
        let (mut send, mut recv) = self.connection.open_bi().await.unwrap();
        write_hello(&mut send, &hello).await.unwrap();
        read_hello(&mut recv).await.unwrap();
        (send, recv)
    }

    /// Waits for the peer to close the connection, and returns the code.
    async fn closed(&self, within: Duration) -> u64 {
        match tokio::time::timeout(within, self.connection.closed()).await {
            Ok(ConnectionError::ApplicationClosed(frame)) => frame.error_code.into_inner(),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_connection_without_a_hello_is_closed_when_its_time_is_over() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let raw = Raw::dial(identity(&ca, 2), &one).await;
    let began = Instant::now();
    assert_eq!(raw.closed(limits::HELLO_TIMEOUT * 5).await, u64::from(PROTOCOL));
    assert!(began.elapsed() > limits::HELLO_TIMEOUT / 2);
    drop(raw.endpoint);
}

/// Accepts a connection, and the stream with the hello of the dialling node.
async fn accept(identity: NodeIdentity, endpoint: &Endpoint) -> (Raw, control::Streams) {
    let connection = Connection::Quic(endpoint.accept().await.unwrap().await.unwrap());
    let streams = connection.accept_bi().await.unwrap();
    let raw = Raw {
        identity,
        endpoint: endpoint.clone(),
        connection,
    };
    (raw, streams)
}

#[tokio::test]
async fn a_peer_that_allows_too_few_streams_for_calls_loses_the_connection_and_leaves_no_task() {
    let ca = authority();
    let one = Node::start(identity(&ca, 1));
    let two = identity(&ca, 2);
    let (endpoint, _) = endpoint(&two, 2);
    one.set_address(2, endpoint.local_addr().unwrap().into());
    let answering = async {
        let (raw, (mut send, mut recv)) = accept(two, &endpoint).await;
        read_hello(&mut recv).await.unwrap();
        write_hello(&mut send, &raw.hello()).await.unwrap();
        // The stream of the hello stays open, so there is only one for all classes of calls.
        raw.closed(limits::HELLO_TIMEOUT * 5).await
    };
    let called = echo(&one, 2, ctx(60_000));
    tokio::select! {
        biased;
        code = answering => assert_eq!(code, u64::from(PROTOCOL)),
        result = called => panic!("{result:?}"),
    }
    assert!(one.shared.streams.join(Duration::from_secs(10)).await);
}

#[tokio::test]
async fn a_peer_may_answer_the_hello_later_than_the_dial_timeout() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let two = identity(&ca, 2);
    let (endpoint, _) = endpoint(&two, limits::MAX_STREAMS);
    one.set_address(2, endpoint.local_addr().unwrap().into());
    let answering = async {
        let (raw, (mut send, mut recv)) = accept(two, &endpoint).await;
        let heard = Hello::decode(&read_hello(&mut recv).await.unwrap(), hello::VERSIONS).unwrap();
        // Longer than the timeout for a connection attempt without any answer.
        sleep(limits::DIAL_TIMEOUT).await;
        assert_eq!(heard.identity.node, 1);
        write_hello(&mut send, &raw.hello()).await.unwrap();
        // Its calls use this connection.
        let (_answers, mut calls) = raw.connection.accept_bi().await.unwrap();
        assert!(calls.read_u8().await.unwrap() <= class::class_byte(Class::Client));
        (raw, send, recv)
    };
    let called = echo(&one, 2, ctx(10_000));
    tokio::select! {
        biased;
        _ = answering => {}
        result = called => panic!("{result:?}"),
    }
}

#[tokio::test]
async fn a_peer_that_stops_the_stream_of_answers_loses_the_connection() {
    let ca = authority();
    let one = start(identity(&ca, 1));
    let raw = Raw::dial(identity(&ca, 2), &one).await;
    let _control = raw.greet().await;
    let (mut send, mut recv) = raw.connection.as_quic().unwrap().open_bi().await.unwrap();
    recv.stop(VarInt::from_u32(0)).unwrap();
    let body = postcard::to_vec("hi").unwrap();
    let head = Head {
        kind: Kind::Request {
            deadline_ms: 60_000,
            fields: frame::RequestFields::default(),
            trace: None,
        },
        method: Echo::ID,
        call: 1,
        len: body.len(),
    };
    let mut request = bytes::BytesMut::from(&[class::class_byte(Class::Client)][..]);
    assert!(head.encode(&mut request));
    request.extend_from_slice(&body);
    send.write_all(&request).await.unwrap();
    assert_eq!(raw.closed(Duration::from_secs(10)).await, u64::from(PROTOCOL));
}
