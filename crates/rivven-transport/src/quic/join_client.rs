//! Join client: makes one call without a certificate, to a member that proves its identity.

use std::{
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::{BufMut, Bytes, BytesMut};
use quinn::{Connection, ConnectionError, Endpoint, VarInt};
use rivven_crypto::{Provider, random_bytes, sha256};
use rivven_transport_rpc::{MethodSpec, Rejection, TaskGroup};
use rivven_types::{PeerAddr, internal::encoding};
use rustls::{
    CertificateError, RootCertStore,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor,
    },
    server::ParsedCertificate,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    config::{SERVER_NAME, client_config},
    explain::explain,
    frame::{Head, Kind, PREFIX_LEN, Part, RequestFields},
    lookup::Lookups,
    read::Frames,
    trust::{JOIN_ALPN, tls13_signatures},
};
use crate::limits::{CLOSE_TIME, JOIN_CALL_TIMEOUT, MAX_REJECTION};

/// Handshake timeout for one address.
const DIAL_TIME: Duration = Duration::from_secs(3);

/// Number of the only call on the connection.
const CALL: u64 = 0;

/// Reason why a join call has no answer.
#[derive(Debug)]
pub(crate) enum JoinCallError {
    /// The server is not certified by the expected authority. The request was not sent.
    Untrusted(String),
    /// No member accepted the connection. The request was not executed.
    Unreachable(String),
    /// The member refused the request.
    Rejected(Rejection),
    /// The request was sent and no answer arrived. It may have been executed.
    Interrupted(String),
}

/// Calls `method` of the member at `addr`, which must be certified by the authority with the fingerprint
/// `authority`, the SHA-256 of its certificate. Sends nothing of `body` before that is verified.
///
/// Tries the addresses of a host name in turn until one accepts the connection, within `deadline`.
pub(crate) async fn call_issuer(
    (addr, lookups): (&PeerAddr, &Lookups),
    authority: &[u8; 32],
    method: MethodSpec,
    body: &[u8],
    deadline: Instant,
) -> Result<Bytes, JoinCallError> {
    let tasks = TaskGroup::current();
    // Accepts IPv4 and IPv6, because each address gets its own socket.
    let found = lookups.addresses(addr, &tasks, Ipv6Addr::UNSPECIFIED.into());
    let found = timeout_at(share_of_time(deadline, 1, DIAL_TIME), found).await;
    let remotes = found
        .unwrap_or_else(|_| Err(format!("the resolver did not answer for {addr}")))
        .map_err(JoinCallError::Unreachable)?;
    let mut failure = None;
    for (at, remote) in remotes.iter().enumerate() {
        let until = share_of_time(deadline, remotes.len() - at, DIAL_TIME);
        let failed = match call_at(*remote, authority, (method, body), (until, deadline)).await {
            Err(failed @ (JoinCallError::Unreachable(_) | JoinCallError::Untrusted(_))) => failed,
            answered => return answered,
        };
        // An unreachable address may be a temporary failure, so it takes precedence over an untrusted server.
        if !matches!(failure, Some(JoinCallError::Unreachable(_))) {
            failure = Some(failed);
        }
    }
    Err(failure.unwrap_or_else(|| JoinCallError::Unreachable(format!("{addr} has no address"))))
}

/// Deadline for the first of `left` addresses: an equal share of the time until `deadline`, at most
/// `longest`.
fn share_of_time(deadline: Instant, left: usize, longest: Duration) -> Instant {
    let now = Instant::now();
    let left = u32::try_from(left).unwrap_or(u32::MAX).max(1);
    now + (deadline.saturating_duration_since(now) / left).min(longest)
}

/// Calls the member at one address. `until` limits the handshake, `deadline` the whole call.
async fn call_at(
    remote: SocketAddr,
    authority: &[u8; 32],
    (method, body): (MethodSpec, &[u8]),
    (until, deadline): (Instant, Instant),
) -> Result<Bytes, JoinCallError> {
    let pinned = Arc::new(PinnedAuthority::new(*authority));
    let endpoint = endpoint(remote, &pinned).map_err(JoinCallError::Unreachable)?;
    let deadline = deadline.min(Instant::now() + JOIN_CALL_TIMEOUT);
    match connect(&endpoint, remote, &pinned, until.min(deadline)).await {
        Ok(connection) => {
            let answer = timeout_at(deadline, exchange(&connection, method, body)).await;
            close(&connection).await;
            answer.unwrap_or_else(|_| Err(JoinCallError::Interrupted("no answer in time".into())))
        }
        Err(error) => {
            // Sends the close frame, so the member need not wait for a timeout.
            let _ = timeout(CLOSE_TIME, endpoint.wait_idle()).await;
            Err(error)
        }
    }
}

/// Sends the close frame once, so the member need not wait for a timeout.
///
/// quinn reports only the end of the time in which it repeats the frame, which takes longer than the whole call.
async fn close(connection: &Connection) {
    let sent = || connection.stats().udp_tx.datagrams;
    let before = sent();
    let was_open = connection.close_reason().is_none();
    connection.close(VarInt::from_u32(crate::close::DONE), b"done");
    let leaving = async {
        while was_open && sent() == before {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let _ = timeout(CLOSE_TIME, leaving).await;
}

/// Creates an endpoint with its own socket for one call.
fn endpoint(remote: SocketAddr, pinned: &Arc<PinnedAuthority>) -> Result<Endpoint, String> {
    let reset = random_bytes().map_err(|error| error.to_string())?;
    let any = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = std::net::UdpSocket::bind(SocketAddr::new(any, 0)).map_err(|error| error.to_string())?;
    let config = pinned.provider.quic_endpoint(&reset);
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut endpoint = Endpoint::new(config, None, socket, runtime).map_err(|error| error.to_string())?;
    let client = client_config(
        Arc::clone(pinned) as _,
        None,
        &pinned.provider,
        (JOIN_ALPN, crate::limits::MEMBER_PACE),
    )?;
    endpoint.set_default_client_config(client);
    Ok(endpoint)
}

async fn connect(
    endpoint: &Endpoint,
    remote: SocketAddr,
    pinned: &PinnedAuthority,
    until: Instant,
) -> Result<Connection, JoinCallError> {
    let connecting = endpoint
        .connect(remote, SERVER_NAME)
        .map_err(|error| JoinCallError::Unreachable(error.to_string()))?;
    match timeout_at(until, connecting).await {
        Ok(Ok(connection)) => Ok(connection),
        Ok(Err(error)) => Err(match pinned.refused.get() {
            Some(cause) => JoinCallError::Untrusted(cause.clone()),
            None => JoinCallError::Unreachable(describe(&error)),
        }),
        Err(_) => Err(JoinCallError::Unreachable("no node answered".into())),
    }
}

async fn exchange(connection: &Connection, method: MethodSpec, body: &[u8]) -> Result<Bytes, JoinCallError> {
    let lost = |error: &dyn std::fmt::Display| match connection.close_reason() {
        // The join server refuses with a close frame, which may arrive before or after the request was sent.
        Some(reason) if was_refused(&reason) => JoinCallError::Unreachable(describe(&reason)),
        Some(reason) => JoinCallError::Interrupted(describe(&reason)),
        None => JoinCallError::Interrupted(error.to_string()),
    };
    let head = Head {
        kind: Kind::Request {
            deadline_ms: u32::try_from(JOIN_CALL_TIMEOUT.as_millis()).unwrap_or(u32::MAX),
            fields: RequestFields::default(),
            trace: None,
        },
        method: method.id,
        call: CALL,
        len: body.len(),
    };
    let mut start = BytesMut::new();
    if !head.encode(&mut start) {
        return Err(JoinCallError::Unreachable("the request is too long".into()));
    }
    let mut request = zeroize::Zeroizing::new(Vec::with_capacity(start.len() + body.len()));
    request.put_slice(&start);
    request.put_slice(body);
    let (mut send, recv) = connection.open_bi().await.map_err(|error| lost(&error))?;
    send.write_all(&request).await.map_err(|error| lost(&error))?;
    // Cannot fail, because the stream is open.
    let _ = send.finish();
    let limit = PREFIX_LEN + method.max_response.max(MAX_REJECTION);
    let mut frames = Frames::new(recv, limit);
    let (head, body) = loop {
        match frames.next().await.map_err(|error| lost(&error))? {
            Some(Part::Head(_)) => {}
            Some(Part::Body(head, body)) => break (head, body),
            None => return Err(lost(&"the answer is empty")),
        }
    };
    match head.kind {
        Kind::Response => Ok(body),
        Kind::Rejection => Err(match encoding::from_bytes(&body) {
            Ok(rejection) => JoinCallError::Rejected(rejection),
            Err(_) => JoinCallError::Interrupted("its refusal cannot be read".into()),
        }),
        Kind::Lost | Kind::Part | Kind::Request { .. } | Kind::Cancel => {
            Err(JoinCallError::Interrupted("it ended without an answer".into()))
        }
    }
}

/// Whether the member refused the connection, by TLS or by its join server, without executing the request.
fn was_refused(reason: &ConnectionError) -> bool {
    match reason {
        ConnectionError::ConnectionClosed(_) | ConnectionError::TransportError(_) => true,
        ConnectionError::ApplicationClosed(frame) => {
            let code = u32::try_from(frame.error_code.into_inner());
            matches!(
                code,
                Ok(crate::close::TOO_MANY_PEERS | crate::close::THROTTLED | crate::close::SHUTDOWN)
            )
        }
        _ => false,
    }
}

/// TLS alert for a missing certificate (RFC 8446, section 6.2): this member's join server is not active.
const CERTIFICATE_REQUIRED: u64 = 0x100 + 116;

fn describe(reason: &ConnectionError) -> String {
    match reason {
        ConnectionError::ConnectionClosed(frame) if u64::from(frame.error_code) == CERTIFICATE_REQUIRED => {
            "it issues no certificates at the moment; name a member that does".into()
        }
        other => explain(other).to_string(),
    }
}

/// Certificate verifier that trusts members of one authority, identified by its fingerprint.
#[derive(Debug)]
pub(super) struct PinnedAuthority {
    authority: [u8; 32],
    provider: Provider,
    /// Reason why the server's certificate was refused.
    refused: OnceLock<String>,
}

impl PinnedAuthority {
    fn new(authority: [u8; 32]) -> Self {
        Self {
            authority,
            provider: Provider::default(),
            refused: OnceLock::new(),
        }
    }

    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let pinned = chain.iter().find(|found| sha256(found) == self.authority);
        let Some(authority) = pinned else {
            return Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer));
        };
        let mut roots = RootCertStore::empty();
        roots.add(authority.clone().into_owned())?;
        let algorithms = self.provider.tls().signature_verification_algorithms.all;
        let leaf = ParsedCertificate::try_from(leaf)?;
        verify_server_cert_signed_by_trust_anchor(&leaf, &roots, chain, now, algorithms)
    }
}

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        match self.verify(end_entity, intermediates, now) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(error) => {
                // A verifier is used for one handshake only, so the value is not set yet.
                let _ = self.refused.set(error.to_string());
                Err(error)
            }
        }
    }

    tls13_signatures!();
}
