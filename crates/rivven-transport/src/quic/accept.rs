//! Accepting connections: authenticates and checks the dialling node.

pub(super) mod for_http;
pub(super) mod over_tcp;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use quinn::{ConnectionError, VarInt};
use rivven_transport_pki::internal::{operator_on_host, rights_on_host};
use rivven_transport_rpc::{FairPermit, internal::Dialler, plain_addr};
use tokio::time::timeout;
use tracing::debug;

use super::{
    carrier::{Carrier, Connection},
    config::bound_bulk,
    connection_limits::Kind,
    control,
    early_answers::EarlyAnswers,
    hello::{Hello, Purpose, Refusal, write_hello},
    hello_exchange::{HelloError, broken, receive_hello, report},
    inbound::{self, Admitted, Inbound},
    join_server,
    shared::Shared,
    trust::Side,
};
use crate::identity::Subject;

/// Connection of either carrier, before its handshake.
pub(super) struct Arrival {
    pub(super) remote: SocketAddr,
    pub(super) permit: FairPermit,
    /// Time for the handshake and the hello.
    pub(super) time_limit: Duration,
    pub(super) handshake: Handshake,
}

type Handshake = BoxFuture<'static, Result<Connection, ConnectionError>>;

/// Checks the peer, and serves it until the connection ends.
pub(super) async fn serve(shared: Arc<Shared>, arrival: Arrival) {
    // Boxed, so that a connection does not keep the memory of its handshake.
    match Box::pin(accept(&shared, arrival)).await {
        Some(Accepted::Certified(inbound)) => inbound::run(shared, *inbound).await,
        Some(Accepted::Joining(connection)) => join_server::serve(shared, connection).await,
        None => {}
    }
}

/// Accepted connection.
enum Accepted {
    Certified(Box<Inbound>),
    /// The dialling node has no certificate yet, and sends no hello.
    Joining(quinn::Connection),
}

async fn accept(shared: &Arc<Shared>, arrival: Arrival) -> Option<Accepted> {
    let Arrival {
        remote,
        permit,
        time_limit,
        handshake,
    } = arrival;
    // Dropping the streams before the connection is closed would look like an answer to the peer.
    let mut begun = Begun::default();
    let greeting = timeout(time_limit, greet(shared, handshake, &permit, &mut begun));
    let greeted = tokio::select! {
        biased;
        greeted = greeting => greeted.map_err(|_| ("timeout", "no hello in time")),
        () = permit.revoked() => Err(("replaced", "no hello yet, and others wait")),
    };
    match greeted {
        Ok(Ok(accepted)) => return Some(accepted),
        Ok(Err(error)) => {
            report(shared, (Dialler::Peer, remote), begun.connection.as_ref(), &error);
        }
        Err((reason, text)) => {
            Dialler::Peer.handshake_failed(reason);
            debug!(%remote, text, "closed a connection");
            // The task that monitors the peer's certificate holds another handle, which would keep it open.
            if let Some(connection) = &begun.connection {
                connection.close(VarInt::from_u32(crate::close::PROTOCOL), text.as_bytes());
            }
        }
    }
    None
}

/// Handles of a connection during the exchange of hellos.
#[derive(Default)]
struct Begun {
    connection: Option<Connection>,
    streams: Option<control::Streams>,
}

/// Authenticates the dialling node, checks its hello, and answers with this node's.
async fn greet(
    shared: &Arc<Shared>,
    handshake: Handshake,
    permit: &FairPermit,
    begun: &mut Begun,
) -> Result<Accepted, HelloError> {
    let own = shared.trust.watch().current();
    let connection = handshake.await?;
    begun.connection = Some(connection.clone());
    if let Some(quic) = connection.as_quic().filter(|quic| join_server::is_join(quic)) {
        return Ok(Accepted::Joining(quic.clone()));
    }
    let certified = shared.certify(&connection, Side::Dialled)?;
    // Without a permit there, the connection can still be replaced, like that of a stranger.
    permit.move_to(&shared.incoming.hellos, certified.name.subject.clone());
    let mut name = certified.name;
    let expired = certified.expired;
    let mut rights = certified.rights;
    let (send, recv) = begun.streams.insert(connection.accept_bi().await?);
    let hello = receive_hello(shared, &connection, recv).await?;
    // A command on a node's host has that node's certificate, and greets like an operator. The guard of the connection
    // still ends it if the node is removed or revoked.
    if hello.identity.node == 0
        && !expired
        && let Some(operator) = operator_on_host(&name.subject)
    {
        rights = rights_on_host(&operator, plain_addr(connection.remote_address()));
        name.subject = operator;
    }
    shared.check_hello(&hello, &name)?;
    let admitted = admit(shared, &connection, &hello, (&name.subject, expired))?;
    if shared.is_closing() {
        return Err(Refusal::ShuttingDown.into());
    }
    // Only members report the address of this node, because it is announced to all others.
    if !expired && name.subject.is_member() {
        shared.observe(name.subject.node(), hello.observed.ip());
    }
    let mut answer = shared.hello(hello.purpose, connection.remote_address());
    if let Some(client) = rights.sender()
        && hello.early_answers.is_some()
        && !expired
    {
        let early = EarlyAnswers::for_client(&shared.router, &shared.callers, &hello.identity, client);
        answer.early_answers = Some(early.await);
    }
    write_hello(send, &answer)
        .await
        .map_err(|_| broken(&connection))?;
    let control = begun.streams.take().ok_or_else(|| broken(&connection))?;
    if hello.purpose == Purpose::Bulk {
        bound_bulk(&connection);
    }
    Ok(Accepted::Certified(Box::new(Inbound {
        connection,
        purpose: hello.purpose,
        caller: hello.identity,
        subject: name.subject,
        expired,
        rights,
        certificate: Arc::new(certified.record),
        own,
        control,
        admitted,
    })))
}

/// Compares `hello` with the known state of its node.
fn admit(
    shared: &Arc<Shared>,
    connection: &Connection,
    hello: &Hello,
    (subject, expired): (&Subject, bool),
) -> Result<Admitted, Refusal> {
    if connection.carrier() == Carrier::Tcp {
        if subject.is_member() {
            return Err(Refusal::MemberOverTcp(subject.clone()));
        }
        let of_clients = shared.connection_permit(Kind::Client, subject)?;
        return Ok(Box::new([
            of_clients,
            shared.connection_permit(Kind::Tcp, subject)?,
        ]));
    }
    // A member with an expired certificate may only renew it. It must not affect its other connections.
    if expired || !subject.is_member() {
        let kind = if expired { Kind::Expired } else { Kind::Client };
        return Ok(Box::new(shared.connection_permit(kind, subject)?));
    }
    let discovers = hello.purpose == Purpose::Discover;
    if hello.identity.node == shared.local.node {
        return if discovers {
            Ok(Box::new(shared.discovery_permit(connection, subject)?))
        } else {
            Err(Refusal::DuplicateNode(shared.local.node))
        };
    }
    let peer = shared.peer_or_insert(hello.identity.node)?;
    let admitted: Admitted = if discovers {
        peer.admit(&hello.identity)?;
        Box::new(shared.discovery_permit(connection, subject)?)
    } else {
        Box::new(peer.register(&hello.identity, Dialler::Peer, connection)?)
    };
    // Peers dial from the socket on which they listen.
    peer.add_addr(plain_addr(connection.remote_address()).into());
    peer.retry();
    Ok(admitted)
}
