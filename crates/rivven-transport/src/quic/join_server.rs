//! Join server: handles the single call of a node that has no certificate yet.
//!
//! A joining node uses its own application protocol, sends no hello, is not registered as a peer, and can
//! call only methods with [`crate::Method::WITHOUT_CERTIFICATE`]. While no such method is registered, TLS refuses
//! connections without a certificate.

use std::{net::SocketAddr, sync::Arc};

use bytes::{Bytes, BytesMut};
use quinn::{Connection, SendStream, VarInt};
use rivven_crypto::Negotiated;
use rivven_transport_rpc::{
    Caller, FairPermit, PeerIdentity, Rejection,
    identity::Rights,
    internal::{CallHeader, Dialler, failures},
    plain_addr,
};
use rivven_types::{BootEpoch, InstanceId, codes, internal::lock};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

use super::{
    frame::{FrameError, Head, Kind, Part, max_join_frame},
    hello::Refusal,
    inbound::AbortOnDrop,
    read::{Frames, StreamError},
    shared::Shared,
    trust::JOIN_ALPN,
};
use crate::limits::JOIN_CALL_TIMEOUT;

/// Whether the connection uses the application protocol for joining nodes.
pub(super) fn is_join(connection: &Connection) -> bool {
    let negotiated = connection
        .handshake_data()
        .and_then(|any| any.downcast::<Negotiated>().ok());
    negotiated.is_some_and(|negotiated| negotiated.protocol.as_deref() == Some(JOIN_ALPN))
}

/// Handles the call of a joining node.
pub(super) async fn serve(shared: Arc<Shared>, connection: Connection) {
    let remote = plain_addr(connection.remote_address());
    let refuse = |refusal: Refusal| {
        shared.warn_refused(remote, &refusal);
        Dialler::Peer.handshake_failed(refusal.reason());
        connection.close(refusal.close_code(), refusal.to_string().as_bytes());
    };
    if !lock(&shared.incoming.join_attempts).try_begin(remote.ip(), Instant::now()) {
        return refuse(Refusal::Throttled);
    }
    let Some(permit) = shared.incoming.joins.try_acquire(remote.ip().into()) else {
        lock(&shared.incoming.join_attempts).refund(remote.ip(), Instant::now());
        return refuse(Refusal::TooManyJoins);
    };
    let calling = tokio::select! {
        biased;
        calling = timeout(JOIN_CALL_TIMEOUT, one_call(&shared, &connection, &permit)) => calling,
        () = permit.revoked() => return refuse(Refusal::TooManyJoins),
    };
    match calling {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            debug!(%remote, %error, "a joining node disconnected or violated the protocol");
            connection.close(VarInt::from_u32(crate::close::PROTOCOL), b"protocol error");
        }
        Err(_) => debug!(%remote, "a join call timed out"),
    }
    connection.close(VarInt::from_u32(crate::close::DONE), b"done");
}

async fn one_call(
    shared: &Arc<Shared>,
    connection: &Connection,
    permit: &FairPermit,
) -> Result<(), StreamError> {
    let remote = plain_addr(connection.remote_address());
    let (mut send, recv) = connection.accept_bi().await.map_err(std::io::Error::other)?;
    let mut frames = Frames::new(recv, max_join_frame());
    let Some(Part::Head(head)) = frames.next().await? else {
        return Err(FrameError::TooShort.into());
    };
    // Ignores the caller's deadline and trace context, because the caller is not authenticated.
    if !matches!(head.kind, Kind::Request { .. }) {
        return Err(FrameError::Direction.into());
    }
    let answer = match refuse(shared, head.call_header(), head.len) {
        Some(rejection) => {
            shared
                .router
                .record_refused_call(head.call_header(), "stranger", None, &rejection);
            Some(Err(rejection))
        }
        None => match frames.next().await? {
            Some(Part::Body(_, body)) => {
                permit.set_idle(false);
                call(shared, remote, head.call_header(), body).await
            }
            Some(Part::Head(_)) | None => return Err(FrameError::TooShort.into()),
        },
    };
    match &answer {
        Some(Ok(_)) => info!(%remote, "let a node join"),
        Some(Err(rejection)) => {
            info!(%remote, code = rejection.code, "refused to let a node join");
        }
        None => warn!(%remote, "a join call ended without an answer"),
    }
    let is_callers_fault =
        matches!(&answer, Some(Err(rejection)) if rejection.code != codes::JOIN_UNAVAILABLE);
    if !is_callers_fault {
        lock(&shared.incoming.join_attempts).refund(remote.ip(), Instant::now());
    }
    write_answer(&mut send, head, answer).await?;
    permit.set_idle(true);
    // The caller closes the connection after it has read the answer. Closing it here could discard the
    // answer.
    connection.closed().await;
    Ok(())
}

/// Reason to refuse a request before its body is read.
fn refuse(shared: &Shared, header: CallHeader, len: usize) -> Option<Rejection> {
    if shared.is_closing() {
        return Some(failures::shutting_down());
    }
    let spec = shared.router.spec_of(header).filter(|spec| spec.strangers);
    let Some(spec) = spec else {
        let method = header.id;
        let cause = format!("method {method:#06x} is not for callers without a certificate");
        let remedy = "join first";
        return Some(Rejection::new(codes::CERTIFICATE_REQUIRED, cause).with_remedy(remedy));
    };
    failures::refuse_len(&spec, len)
}

/// Runs the handler on the runtime for handlers. `None` if it ended without an answer; it may have acted.
async fn call(
    shared: &Shared,
    remote: SocketAddr,
    header: CallHeader,
    body: Bytes,
) -> Option<Result<Bytes, Rejection>> {
    let caller = Caller {
        peer: PeerIdentity {
            node: 0,
            instance: InstanceId::from_bytes([0; 16]),
            boot_epoch: BootEpoch(0),
        },
        role: None,
        rights: Rights::without_certificate(remote),
        deadline: Instant::now() + JOIN_CALL_TIMEOUT,
        trace: None,
    };
    let router = shared.router.clone();
    let in_flight = shared.in_flight.token();
    let work = async move {
        let answer = router.begin(caller, header, body).await;
        drop(in_flight);
        answer
    };
    let handlers = AbortOnDrop(shared.callers.sibling());
    handlers.0.spawn(work).await.ok().flatten()
}

async fn write_answer(
    send: &mut SendStream,
    request: Head,
    answer: Option<Result<Bytes, Rejection>>,
) -> Result<(), StreamError> {
    let (kind, body) = match answer {
        Some(Ok(body)) => (Kind::Response, body),
        Some(Err(rejection)) => (Kind::Rejection, failures::encode(&rejection).unwrap_or_default()),
        None => (Kind::Lost, Bytes::new()),
    };
    let len = body.len();
    let mut head = BytesMut::new();
    // The length fits the length field, because the answer fits the limit of its method.
    Head { kind, len, ..request }.encode(&mut head);
    send.write_all(&head).await.map_err(std::io::Error::other)?;
    send.write_all(&body).await.map_err(std::io::Error::other)?;
    // Cannot fail, because the stream is open.
    let _ = send.finish();
    Ok(())
}
