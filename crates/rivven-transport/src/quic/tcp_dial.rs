//! Connects a client to a node over TCP.
//!
//! The client first tries the node's own addresses. A client that can reach the nodes directly therefore needs no
//! relay.
//!
//! The client then tries the *entries*, which are the addresses at which any node has answered before. The node behind
//! an entry relays the connection to the target node. One forwarded port is therefore enough to reach all nodes.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_transport_rpc::internal::{Dialler, lock};
use rivven_types::{NodeId, PeerAddr};
use rustls_pki_types::ServerName;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    carrier::Connection,
    config::SERVER_NAME,
    connect::{expect_node, first_of, resolve},
    hello_exchange::failed,
    limits::{BUSY_HANDSHAKE_TIMEOUT, DIAL_STAGGER, DIAL_TIMEOUT},
    peer::Peer,
    route::{DialError, Route},
    shared::{Shared, TcpClient},
    tcp::connection::connection_error,
};
use crate::identity::dns_name;

/// Extra delay before the client tries the next address, if the current address has accepted the TCP connection but has
/// not finished the handshake.
///
/// The node may just be busy with the handshakes of other clients. A second attempt would add to that load.
const QUEUED_STAGGER: Duration = Duration::from_secs(2);

pub(super) async fn reach_peer(
    shared: &Shared,
    client: &TcpClient,
    peer: &Peer,
    route: &Route,
) -> Result<Connection, DialError> {
    let entries = lock(&client.entries).all().to_vec();
    let mut addrs = peer.addrs();
    // Add as fallbacks the addresses at which any node has answered before, because those nodes can relay the
    // connection to the target node.
    //
    // Add no fallbacks if the target node has only one address, and this client has reached that address before. A
    // failure of that address then means that the node is down, so a relay would not help.
    if !matches!(addrs.as_slice(), [only] if entries.contains(only)) {
        addrs.retain(|addr| !entries.contains(addr));
        let (own, others): (Vec<_>, Vec<_>) = entries
            .into_iter()
            .partition(|entry| peer.addrs().contains(entry));
        addrs.extend(own.into_iter().chain(others));
    }
    let mut addrs = addrs.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut causes = Vec::new();
    loop {
        let is_queued = Arc::new(AtomicBool::new(false));
        let queued = Arc::clone(&is_queued);
        let on_queued = move || {
            queued.store(true, Ordering::Relaxed);
            route.note_answer();
        };
        let attempt = |addr| reach_node(shared, client, addr, peer.node, on_queued);
        attempts.extend(addrs.next().map(attempt));
        let stagger = async {
            sleep(DIAL_STAGGER).await;
            if is_queued.load(Ordering::Relaxed) {
                let wait = QUEUED_STAGGER + shared.handshake_delay();
                sleep(shared.pause_limit.handshake_wait(wait)).await;
            }
        };
        tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Err(DialError::Unreachable(cause))) => causes.push(cause),
                Some(result) => return result,
                None => return Err(DialError::Unreachable(causes.join(", and "))),
            },
            () = stagger, if addrs.len() > 0 => {}
        }
    }
}

/// Connects to `node` through `addr`. Calls `on_queued` once the TCP connection is established, before the TLS
/// handshake begins.
async fn reach_node(
    shared: &Shared,
    client: &TcpClient,
    addr: PeerAddr,
    node: NodeId,
    on_queued: impl FnOnce(),
) -> Result<Connection, DialError> {
    let until = Instant::now() + DIAL_TIMEOUT;
    let remotes = resolve(shared, &addr, until).await?;
    let (socket, remote) = first_of(remotes, until, |remote| async move {
        Ok((connect(remote, until).await?, remote))
    })
    .await?;
    on_queued();
    expect_node(
        shared,
        handshake(shared, client, socket, remote, dns_name(node)).await?,
        node,
    )
}

/// Connects to whichever node answers at `remote`. `until` is the deadline for the TCP connection, and does not cover
/// the TLS handshake.
pub(super) async fn reach_any(
    shared: &Shared,
    client: &TcpClient,
    remote: SocketAddr,
    until: Instant,
) -> Result<Connection, DialError> {
    handshake(
        shared,
        client,
        connect(remote, until).await?,
        remote,
        SERVER_NAME.to_owned(),
    )
    .await
}

async fn connect(remote: SocketAddr, until: Instant) -> Result<TcpStream, DialError> {
    let connected = timeout_at(until, TcpStream::connect(remote))
        .await
        .map_err(std::io::Error::from)
        .flatten();
    connected.map_err(|error| {
        let kind = error.kind();
        DialError::Unreachable(format!(
            "no node answered at {remote} over TCP: {kind} (none runs there, or it lacks `tcp_clients: true`)"
        ))
    })
}

async fn handshake(
    shared: &Shared,
    client: &TcpClient,
    socket: TcpStream,
    remote: SocketAddr,
    name: String,
) -> Result<Connection, DialError> {
    let handshake = async {
        socket.set_nodelay(true)?;
        let name = ServerName::try_from(name).map_err(std::io::Error::other)?;
        let (socket, tls) = client.tls.connect(name, socket).await?.into_inner();
        shared.tcp.adopt(socket, tls.into(), &shared.streams)
    };
    let time_limit = BUSY_HANDSHAKE_TIMEOUT + shared.handshake_delay();
    match timeout(time_limit, Box::pin(handshake)).await {
        Ok(Ok(connection)) => Ok(Connection::Tcp(connection)),
        Ok(Err(error)) => Err(failed(shared, remote, None, &connection_error(&error).into())),
        Err(_) => {
            Dialler::Us.handshake_failed("timeout");
            Err(DialError::Unreachable(format!(
                "{remote} has taken the TCP connection, but does not answer"
            )))
        }
    }
}
