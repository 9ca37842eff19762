//! Tests of the join server with real endpoints.

use std::assert_matches;

use bytes::BufMut;
use futures_util::FutureExt;
use quinn::{Connection, ConnectionError};
use rivven_transport_rpc::MethodSpec;
use rivven_types::PeerAddr;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::{
    names::{addresses, named},
    *,
};
use crate::{
    quic::{
        config,
        hello::{self, write_hello},
        join_client::JoinCallError,
        lookup::Lookups,
        trust::tls13_signatures,
    },
    tests::first_start,
};

/// Method for callers without a certificate.
struct Uncertified;

impl Method for Uncertified {
    const ID: u16 = 0x8020;
    const NAME: &'static str = "uncertified";
    const CLASS: Class = Class::Control;
    const MAX_REQUEST: usize = 16;
    const MAX_RESPONSE: usize = 16;
    const WITHOUT_CERTIFICATE: bool = true;
    type Request = bool;
    type Response = NodeId;
}

/// Starts a node with a join server. The request `true` makes its handler panic.
fn open(ca: &CertificateAuthority) -> Transport {
    let router = router(&Events::default());
    router.register::<Uncertified, _, _>(|caller, panic| async move {
        assert!(!panic);
        Ok(caller.peer.node)
    });
    quic(identity(ca, 1)).router(router).start().unwrap()
}

/// Verifier that accepts every server.
#[derive(Debug, Default)]
struct AcceptAny {
    provider: Provider,
}

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures!();
}

/// Connects without a certificate, for `protocol`.
async fn dial(to: &Transport, protocol: &[u8]) -> (Endpoint, Result<Connection, ConnectionError>) {
    dial_from(Ipv4Addr::LOCALHOST, to, protocol).await
}

async fn dial_from(
    source: Ipv4Addr,
    to: &Transport,
    protocol: &[u8],
) -> (Endpoint, Result<Connection, ConnectionError>) {
    let provider = Provider::default();
    let socket = UdpSocket::bind((source, 0)).unwrap();
    let endpoint = provider.quic_endpoint(&[7; 32]);
    let endpoint = Endpoint::new(endpoint, None, socket, Arc::new(quinn::TokioRuntime)).unwrap();
    let client = config::client_config(
        Arc::new(AcceptAny::default()),
        None,
        &provider,
        (protocol, limits::MEMBER_PACE),
    )
    .unwrap();
    let connecting = endpoint.connect_with(client, to.local_addr().unwrap(), config::SERVER_NAME);
    let connection = connecting.unwrap().await;
    (endpoint, connection)
}

fn close_code(error: &ConnectionError) -> Option<u64> {
    match error {
        ConnectionError::ApplicationClosed(frame) => Some(frame.error_code.into_inner()),
        _ => None,
    }
}

async fn call(to: &Transport, ca: &CertificateAuthority, panic: bool) -> Result<Vec<u8>, JoinCallError> {
    let addr: PeerAddr = to.local_addr().unwrap().into();
    call_by(&Lookups::default(), &addr, ca, panic).await
}

/// Timeout of [`call_by`].
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

async fn call_by(
    lookups: &Lookups,
    addr: &PeerAddr,
    ca: &CertificateAuthority,
    panic: bool,
) -> Result<Vec<u8>, JoinCallError> {
    let until = Instant::now() + CALL_TIMEOUT;
    let pin = ca.fingerprint();
    let spec = MethodSpec::of::<Uncertified>();
    let body = postcard::to_vec(&panic).unwrap();
    let answer = call_issuer((addr, lookups), &pin, spec, &body, until).await;
    answer.map(|bytes| bytes.to_vec())
}

#[tokio::test]
async fn a_joining_node_has_id_0_and_learns_that_its_handler_panicked() {
    let ca = authority();
    let one = open(&ca);
    assert_eq!(call(&one, &ca, false).await.unwrap(), [0]);
    let error = call(&one, &ca, true).await.unwrap_err();
    assert_matches!(error, JoinCallError::Interrupted(_));
    assert_eq!(call(&one, &ca, false).await.unwrap(), [0]);
}

#[tokio::test]
async fn join_calls_try_every_address_of_a_name_and_do_not_wait_for_a_blocked_resolver() {
    let ca = authority();
    let one = open(&ca);
    let addr = named("issuer.example", &one);
    // The first address has no listener, like an address family that the issuer does not use.
    let absent_first = addresses(&["::1", "127.0.0.1"]);
    let absent_last = addresses(&["127.0.0.1", "::1"]);
    let found = addresses(&["127.0.0.1"]);
    let silent = Lookups::by(|_| std::future::pending().boxed());
    let other = authority();
    let began = Instant::now();
    let (answered, untrusted_and_absent, untrusted, unresolved) = tokio::join!(
        call_by(&absent_first, &addr, &ca, false),
        // An untrusted server at one address does not prevent the attempt at the next one.
        call_by(&absent_last, &addr, &other, false),
        call_by(&found, &addr, &other, false),
        call_by(&silent, &addr, &ca, false),
    );
    assert!(began.elapsed() < CALL_TIMEOUT * 2, "{:?}", began.elapsed());
    assert_eq!(answered.unwrap(), [0]);
    let error = untrusted_and_absent.unwrap_err();
    assert_matches!(error, JoinCallError::Unreachable(_));
    assert_matches!(untrusted, Err(JoinCallError::Untrusted(_)));
    let error = unresolved.unwrap_err();
    assert!(format!("{error:?}").contains("resolver"), "{error:?}");
}

#[tokio::test]
async fn the_members_protocol_refuses_callers_without_a_certificate() {
    let ca = authority();
    let one = open(&ca);
    let (_endpoint, connection) = dial(&one, b"rivven/0").await;
    let connection = connection.unwrap();
    // Valid hello, but without a certificate.
    let hello = hello::Hello {
        versions: hello::VERSIONS,
        purpose: hello::Purpose::Main,
        cluster: ca.cluster(),
        identity: first_start(2).as_peer(),
        observed: "127.0.0.1:1".parse().unwrap(),
        early_answers: None,
    };
    if let Ok((send, _recv)) = connection.open_bi().await {
        // The node may have closed the connection already.
        let mut send = carrier::SendStream::Quic(send);
        let _ = write_hello(&mut send, &hello).await;
    }
    assert_eq!(close_code(&connection.closed().await), Some(5));
    assert_eq!((one.peer(2), one.status(2)), (None, PeerStatus::Unknown));
    // Without a join server, TLS requires a certificate.
    let closed = start(identity(&ca, 3));
    for protocol in [&b"rivven/0"[..], b"rivven-join/0"] {
        let (_endpoint, connection) = dial(&closed, protocol).await;
        let error = match connection {
            Ok(connection) => connection.closed().await,
            Err(error) => error,
        };
        let ConnectionError::ConnectionClosed(frame) = error else {
            panic!("{error}")
        };
        assert_eq!(u64::from(frame.error_code), 0x100 + 116);
    }
}

#[tokio::test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no loopback address but 127.0.0.1")]
async fn idle_join_connections_do_not_exclude_a_joining_node() {
    let ca = authority();
    let one = open(&ca);
    let mut idle = Vec::new();
    // Connects from several addresses, because the attempts per address are limited.
    let sources = [2, 3, 4, 5].map(|host| Ipv4Addr::new(127, 0, 0, host));
    for source in sources.into_iter().cycle().take(limits::JOINS.permits) {
        let (endpoint, connection) = dial_from(source, &one, b"rivven-join/0").await;
        idle.push((endpoint, connection.unwrap()));
    }
    let two = start(identity(&ca, 2));
    introduce(&two, &one);
    assert_eq!(echo(&two, 1, ctx(5_000)).await.unwrap().0, 2);
    // The idle connections are protected for a second.
    let end = Instant::now() + Duration::from_secs(5);
    while let Err(error) = call(&one, &ca, false).await {
        assert!(
            format!("{error:?}").contains("too many nodes are joining"),
            "{error:?}"
        );
        assert!(Instant::now() < end, "{error:?}");
    }
    let replaced = idle
        .iter()
        .filter(|(_, connection)| connection.close_reason().is_some());
    assert!(replaced.count() > 0);
}

#[tokio::test]
#[cfg_attr(target_os = "macos", ignore = "macOS has no loopback address but 127.0.0.1")]
async fn violations_of_the_join_protocol_end_the_connection() {
    let ca = authority();
    let one = open(&ca);
    let frame = |len: u32, kind: u8, rest: usize| {
        let mut bytes = Vec::new();
        bytes.put_u32(len);
        bytes.put_slice(&[kind, 0, 0x80, 0x20]);
        bytes.put_u64(0);
        bytes.put_bytes(0, rest);
        bytes
    };
    let source = Ipv4Addr::new(127, 0, 0, 2);
    for bytes in [
        frame(u32::MAX, 0, 0),
        frame(12, 0, 0),
        frame(16, 1, 4),
        frame(16, 9, 4),
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
    ] {
        let (_endpoint, connection) = dial_from(source, &one, b"rivven-join/0").await;
        let connection = connection.unwrap();
        let (mut send, _recv) = connection.open_bi().await.unwrap();
        send.write_all(&bytes).await.unwrap();
        let _ = send.finish();
        let error = connection.closed().await;
        assert_eq!(close_code(&error), Some(1), "{bytes:?}: {error}");
    }
    // The source has used all of its attempts; other sources are not affected.
    let (_endpoint, connection) = dial_from(source, &one, b"rivven-join/0").await;
    let closed = connection.unwrap().closed().await;
    assert!(closed.to_string().contains("too many attempts"), "{closed}");
    assert_eq!(call(&one, &ca, false).await.unwrap(), [0]);
}
