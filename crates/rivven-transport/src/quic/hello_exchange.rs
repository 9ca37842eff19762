//! Exchange of hellos on a dialled connection, and errors of the attempt.

use std::{net::SocketAddr, sync::Arc};

use quinn::{ConnectionError, VarInt};
use rivven_transport_rpc::{LinkFault, PeerIdentity, internal::Dialler, plain_addr};
use tokio::time::{Instant, timeout_at};
use tracing::debug;

use super::{
    carrier::{Connection, RecvStream},
    control,
    early_answers::EarlyAnswers,
    explain::explain,
    hello::{Hello, Purpose, Refusal, read_hello, write_hello},
    peer::Registration,
    route::DialError,
    shared::Shared,
    trust::Side,
};
use crate::identity::{Holder, Subject};

/// Result of the hellos on a dialled connection.
pub(super) struct Dialled {
    pub(super) identity: PeerIdentity,
    pub(super) subject: Subject,
    /// Newest protocol version that both sides support.
    pub(super) version: u16,
    pub(super) control: control::Streams,
    pub(super) early_answers: EarlyAnswers,
    /// `None` for discovery.
    pub(super) registration: Option<Registration>,
}

/// Exchanges hellos on a dialled connection. Closes it if they do not match.
pub(super) async fn greet_until(
    until: Instant,
    shared: &Arc<Shared>,
    connection: &Connection,
    purpose: Purpose,
) -> Result<Dialled, DialError> {
    let remote = plain_addr(connection.remote_address());
    // Dropping the streams before the connection is closed would look like an answer to the peer.
    let mut streams = None;
    let greeting = greet(shared, connection, purpose, &mut streams);
    match timeout_at(until, greeting).await {
        Ok(greeted) => greeted.map_err(|error| failed(shared, remote, Some(connection), &error)),
        Err(_) => {
            // The task that monitors the peer's certificate holds another handle, which would keep it open.
            connection.close(VarInt::from_u32(crate::close::PROTOCOL), b"no hello in time");
            Err(unanswered(shared, remote))
        }
    }
}

/// Reason why no hellos were exchanged.
pub(super) enum HelloError {
    /// This node refuses the connection.
    Refused(Refusal),
    /// The connection has ended.
    Lost(ConnectionError),
}

impl From<Refusal> for HelloError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ConnectionError> for HelloError {
    fn from(error: ConnectionError) -> Self {
        Self::Lost(error)
    }
}

/// Error of a broken stream. If the connection has ended, its error explains more.
pub(super) fn broken(connection: &Connection) -> HelloError {
    match connection.close_reason() {
        Some(reason) => reason.into(),
        None => Refusal::Malformed.into(),
    }
}

/// Sends this node's hello, and checks the answer.
async fn greet(
    shared: &Arc<Shared>,
    connection: &Connection,
    purpose: Purpose,
    streams: &mut Option<control::Streams>,
) -> Result<Dialled, HelloError> {
    let name = shared.certify(connection, Side::Answered)?.name;
    let (send, recv) = streams.insert(connection.open_bi().await?);
    let mut hello = shared.hello(purpose, connection.remote_address());
    if purpose == Purpose::Main && !shared.is_member() {
        hello.early_answers = Some(EarlyAnswers::default());
    }
    write_hello(send, &hello).await.map_err(|_| broken(connection))?;
    let hello = receive_hello(shared, connection, recv).await?;
    shared.check_hello(&hello, &name)?;
    let registration = register(shared, connection, purpose, &hello.identity)?;
    shared.observe(hello.identity.node, hello.observed.ip());
    Ok(Dialled {
        version: hello.versions.1.min(shared.versions.1),
        identity: hello.identity,
        subject: name.subject,
        control: streams.take().ok_or_else(|| broken(connection))?,
        early_answers: hello.early_answers.unwrap_or_default(),
        registration,
    })
}

/// Reads the hello of the peer. The caller compares it with the certificate.
pub(super) async fn receive_hello(
    shared: &Shared,
    connection: &Connection,
    recv: &mut RecvStream,
) -> Result<Hello, HelloError> {
    let bytes = read_hello(recv).await.map_err(|_| broken(connection))?;
    Ok(Hello::decode(&bytes, shared.versions)?)
}

/// Records the identity of the answering node, and its connection if that is for calls.
fn register(
    shared: &Shared,
    connection: &Connection,
    purpose: Purpose,
    identity: &PeerIdentity,
) -> Result<Option<Registration>, Refusal> {
    if identity.node == shared.local.node {
        return Ok(None);
    }
    let peer = shared.peer_or_insert(identity.node)?;
    if purpose == Purpose::Discover {
        peer.admit(identity)?;
        return Ok(None);
    }
    peer.register(identity, Dialler::Us, connection).map(Some)
}

/// Counts and logs a failed exchange of hellos with `remote`. Tells the peer if this node refuses it.
pub(super) fn report(
    shared: &Shared,
    (dialler, remote): (Dialler, SocketAddr),
    connection: Option<&Connection>,
    error: &HelloError,
) {
    match error {
        HelloError::Refused(refusal) => {
            dialler.handshake_failed(refusal.reason());
            shared.warn_refused(remote, refusal);
            if dialler == Dialler::Peer {
                report_refused(shared, remote, refusal);
            }
            if let Some(connection) = connection {
                connection.close(refusal.close_code(), refusal.to_string().as_bytes());
            }
        }
        HelloError::Lost(error) => {
            let reason = explain(error);
            dialler.handshake_failed(reason.label);
            if reason.is_refusal {
                shared.warn_explained(remote, &reason);
                if dialler == Dialler::Peer {
                    shared
                        .router
                        .report_refusal(None, Some(remote), None, reason.label);
                }
            } else {
                debug!(%remote, %reason, "no connection");
            }
        }
    }
}

/// Reports to the observer of refusals that this node has refused a peer, whose certificate may name it.
pub(super) fn report_refused(shared: &Shared, remote: SocketAddr, refusal: &Refusal) {
    if refusal.is_expected() {
        return;
    }
    let who = refusal
        .subject()
        .map(|subject| Holder::from(subject.clone()).to_string());
    shared
        .router
        .report_refusal(who.as_deref(), Some(remote), None, refusal.reason());
}

/// [`report`] for a connection that this node has dialled. Returns the error for its calls.
pub(super) fn failed(
    shared: &Shared,
    remote: SocketAddr,
    connection: Option<&Connection>,
    error: &HelloError,
) -> DialError {
    report(shared, (Dialler::Us, remote), connection, error);
    let (code, explained) = match error {
        HelloError::Refused(refusal) => {
            let text = refusal.to_string();
            return match refusal {
                Refusal::Version { .. } | Refusal::OtherCluster { .. } => DialError::Incompatible(text),
                Refusal::DuplicateNode(_) => DialError::Duplicate(text),
                Refusal::StaleEpoch { .. } => DialError::Faulty(LinkFault::PeerRolledBack, text),
                Refusal::Expired(_) => DialError::Faulty(LinkFault::CertificateExpired, text),
                _ => DialError::Unreachable(text),
            };
        }
        HelloError::Lost(error @ ConnectionError::ApplicationClosed(frame)) => {
            (u32::try_from(frame.error_code.into_inner()).ok(), explain(error))
        }
        HelloError::Lost(error) => (None, explain(error)),
    };
    let text = format!("{remote}: {explained}");
    let is_member = shared.is_member();
    match code {
        Some(crate::close::DUPLICATE_NODE) => DialError::Duplicate(text),
        Some(crate::close::STALE_EPOCH) => DialError::Superseded(text),
        Some(crate::close::SHUTDOWN) => DialError::Leaving,
        Some(crate::close::TOO_MANY_PEERS) if is_member => DialError::Full(text),
        Some(crate::close::TOO_MANY_PEERS) => DialError::TooManyClients(text),
        Some(crate::close::REMOVED) => DialError::Removed(text),
        Some(crate::close::REVOKED) => DialError::Revoked(text),
        Some(code) if Refusal::is_incompatible(code) => DialError::Incompatible(text),
        Some(_) | None => DialError::unreachable(explained.fault, text),
    }
}

pub(super) fn unanswered(shared: &Shared, remote: SocketAddr) -> DialError {
    Dialler::Us.handshake_failed("timeout");
    let local = shared.local_addr.ip();
    let hint = if local.is_loopback() && !remote.ip().is_loopback() {
        "; this node is bound to loopback, from where it reaches its own machine alone"
    } else {
        shared.silence_hint()
    };
    DialError::Unreachable(format!("no node answered at {remote}{hint}"))
}
