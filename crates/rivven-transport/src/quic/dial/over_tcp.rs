//! Connects a client to a node over TCP.
//!
//! The client first tries the node's own addresses. A client that can reach the nodes directly therefore needs no
//! relay.
//!
//! The client then tries the *entries*, which are the addresses at which any node has answered before. The node behind
//! an entry relays the connection to the target node. One forwarded port is therefore enough to reach all nodes.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use quinn::VarInt;
use rivven_transport_rpc::internal::Dialler;
use rivven_types::{NodeId, PeerAddr, internal::lock};
use rustls_pki_types::ServerName;
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use crate::{
    close,
    identity::dns_name,
    limits::{BUSY_HANDSHAKE_TIMEOUT, DIAL_STAGGER, DIAL_TIMEOUT},
    quic::{
        carrier::Connection,
        config::{ALPN, SERVER_NAME},
        connect::{expect_node, first_of, resolve},
        guard::Certified,
        hello_exchange::failed,
        peer::Peer,
        route::{DialError, Route},
        shared::{Shared, TcpClient},
        trust::Side,
    },
    tcp::{connection::connection_error, hold::Hanging},
};

/// Extra delay before the client tries the next address, if the current address has accepted the TCP connection but has
/// not finished the handshake.
///
/// The node may just be busy with the handshakes of other clients. A second attempt would add to that load.
pub(super) const QUEUED_STAGGER: Duration = Duration::from_secs(2);

/// Replaces [`QUEUED_STAGGER`] while a client knows only one entry, which is then probably a load balancer.
///
/// A client needs 4 s to notice that its connection leads to a frozen node. The rest of a usual time limit of 10 s must
/// suffice for several attempts, because each may reach that node again.
const BALANCER_STAGGER: Duration = Duration::from_millis(750);

/// Number of further connections to addresses at which an attempt hangs. The addresses take turns.
const MAX_REPEATS: usize = 3;
const MAX_BALANCER_REPEATS: usize = 6;

/// Attempts that follow while others hang.
struct Repeats<A> {
    addrs: Vec<A>,
    /// Time for which an established TCP connection holds back the next attempt.
    stagger: Duration,
}

impl<A: Clone> Repeats<A> {
    fn of_nodes(addrs: Vec<A>) -> Self {
        Self {
            addrs: addrs.into_iter().cycle().take(MAX_REPEATS).collect(),
            stagger: QUEUED_STAGGER,
        }
    }

    fn of_balancer(addr: A) -> Self {
        Self {
            addrs: vec![addr; MAX_BALANCER_REPEATS],
            stagger: BALANCER_STAGGER,
        }
    }
}

/// Connects to `peer`. Sets `is_accepted` once one of its own addresses has accepted a TCP connection.
pub(super) async fn reach_peer(
    shared: &Shared,
    client: &TcpClient,
    peer: &Peer,
    route: &Route,
    is_accepted: &AtomicBool,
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
            .iter()
            .cloned()
            .partition(|entry| peer.addrs().contains(entry));
        addrs.extend(own.into_iter().chain(others));
    }
    let hanging = &Hanging::default();
    let attempt = |addr, is_queued: Arc<AtomicBool>| async move {
        let until = Instant::now() + DIAL_TIMEOUT;
        let remotes = resolve(shared, &addr, until).await?;
        let (socket, remote) = first_of(remotes, until, |remote| async move {
            Ok((connect(remote, until).await?, remote))
        })
        .await?;
        is_queued.store(true, Ordering::Relaxed);
        is_accepted.fetch_or(peer.addrs().contains(&addr), Ordering::Relaxed);
        route.note_answer();
        let target = Target {
            addr: &addr,
            remote,
            node: Some(peer.node),
            hanging,
        };
        target.handshake(shared, client, socket).await
    };
    let repeats = match entries.as_slice() {
        [only] if !peer.addrs().contains(only) => Repeats::of_balancer(only.clone()),
        _ => Repeats::of_nodes(
            addrs
                .iter()
                .filter(|addr| entries.contains(addr))
                .cloned()
                .collect(),
        ),
    };
    let connection = staggered(shared, addrs, repeats, attempt).await?;
    client.held.hold(hanging, &shared.upkeep);
    Ok(connection)
}

/// Connects to whichever node answers at `remote`, to which `addr` resolves. Sets `is_accepted` once a TCP connection is
/// established.
pub(super) async fn reach_any(
    shared: &Shared,
    client: &TcpClient,
    addr: &PeerAddr,
    remote: SocketAddr,
    is_accepted: &AtomicBool,
) -> Result<Connection, DialError> {
    let hanging = &Hanging::default();
    let attempt = |remote, _| async move {
        let socket = connect(remote, Instant::now() + DIAL_TIMEOUT).await?;
        is_accepted.store(true, Ordering::Relaxed);
        let target = Target {
            addr,
            remote,
            node: None,
            hanging,
        };
        target.handshake(shared, client, socket).await
    };
    let connection = staggered(shared, vec![remote], Repeats::of_nodes(vec![remote]), attempt).await?;
    client.held.hold(hanging, &shared.upkeep);
    Ok(connection)
}

/// Tries `addrs` in their order, until one answers. An attempt sets its flag once its TCP connection is established.
///
/// While an attempt hangs, the addresses of `repeats` are tried again. Each may be a load balancer, which has passed the
/// first connection to a frozen node.
async fn staggered<A: Clone, F: Future<Output = Result<Connection, DialError>>>(
    shared: &Shared,
    addrs: Vec<A>,
    repeats: Repeats<A>,
    attempt: impl Fn(A, Arc<AtomicBool>) -> F,
) -> Result<Connection, DialError> {
    let mut addrs = addrs.into_iter();
    let queued_stagger = repeats.stagger;
    let mut repeats = repeats.addrs.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut causes = Vec::new();
    let mut next = addrs.next();
    loop {
        let is_queued = Arc::new(AtomicBool::new(false));
        attempts.extend(next.map(|addr| attempt(addr, Arc::clone(&is_queued))));
        let is_repeat = addrs.len() == 0;
        let stagger = async {
            sleep(DIAL_STAGGER).await;
            if is_repeat || is_queued.load(Ordering::Relaxed) {
                let wait = queued_stagger + shared.handshake_delay();
                sleep(shared.pause_limit.handshake_wait(wait)).await;
            }
        };
        next = tokio::select! {
            biased;
            ended = attempts.next() => match ended {
                Some(Err(DialError::Unreachable(cause) | DialError::Faulty(_, cause))) => {
                    if !causes.contains(&cause) {
                        causes.push(cause);
                    }
                    addrs.next()
                }
                Some(result) => return result,
                None => return Err(DialError::Unreachable(causes.join(", and "))),
            },
            () = stagger, if addrs.len() + repeats.len() > 0 => addrs.next().or_else(|| repeats.next()),
        };
    }
}

async fn connect(remote: SocketAddr, until: Instant) -> Result<TcpStream, DialError> {
    let connected = timeout_at(until, TcpStream::connect(remote))
        .await
        .map_err(io::Error::from)
        .flatten();
    connected.map_err(|error| {
        let kind = error.kind();
        DialError::Unreachable(format!(
            "no node answered at {remote} over TCP: {kind} (none runs there, or it lacks `tcp_clients: true`)"
        ))
    })
}

/// Address that a client has dialled, and the node that it wants there; `None` for any.
struct Target<'a> {
    addr: &'a PeerAddr,
    remote: SocketAddr,
    node: Option<NodeId>,
    hanging: &'a Hanging,
}

impl Target<'_> {
    /// Performs the TLS handshake. Its server name (SNI) is the host name that was dialled, by which an ingress may route.
    ///
    /// If that fails, a second connection has the internal name, for an ingress that routes only that one.
    async fn handshake(
        &self,
        shared: &Shared,
        client: &TcpClient,
        socket: TcpStream,
    ) -> Result<Connection, DialError> {
        let internal = self.node.map_or_else(|| SERVER_NAME.to_owned(), dns_name);
        let host = self.addr.host();
        if !matches!(ServerName::try_from(host), Ok(ServerName::DnsName(_))) {
            let connection = self.handshake_as(internal, shared, client, socket).await;
            return self.accept(shared, connection);
        }
        match self.handshake_as(host.to_owned(), shared, client, socket).await {
            Some(Ok(connection)) if self.is_wanted(shared, &connection) => return Ok(connection),
            Some(Ok(connection)) => connection.close(VarInt::from_u32(close::DONE), b"other node"),
            Some(Err(_)) => {}
            None => return self.accept(shared, None),
        }
        let socket = connect(self.remote, Instant::now() + DIAL_TIMEOUT).await?;
        let connection = self.handshake_as(internal, shared, client, socket).await;
        self.accept(shared, connection)
    }

    /// `None` if the handshake has timed out.
    async fn handshake_as(
        &self,
        name: String,
        shared: &Shared,
        client: &TcpClient,
        socket: TcpStream,
    ) -> Option<io::Result<Connection>> {
        let handshake = async |socket: TcpStream| {
            socket.set_nodelay(true)?;
            let name = ServerName::try_from(name).map_err(io::Error::other)?;
            // A relay finds the wanted node among the protocols. No node selects that one.
            let mut protocols = vec![ALPN.to_vec()];
            protocols.extend(self.node.map(|node| dns_name(node).into_bytes()));
            let connected = client.tls.with_alpn(protocols).connect(name, socket);
            let (socket, tls) = connected.await?.into_inner();
            shared
                .tcp
                .adopt(socket, tls.into(), &shared.streams)
                .map(Connection::Tcp)
        };
        let time_limit = BUSY_HANDSHAKE_TIMEOUT + shared.handshake_delay();
        let handshake = self.hanging.during(socket, handshake);
        timeout(time_limit, Box::pin(handshake)).await.ok()
    }

    fn is_wanted(&self, shared: &Shared, connection: &Connection) -> bool {
        let certified = Certified::of(connection, Side::Answered, &shared.trust);
        certified.is_ok_and(|certified| self.node.is_none_or(|node| certified.name.subject.node() == node))
    }

    /// Returns the connection if it leads to the wanted node, and otherwise reports why not.
    fn accept(
        &self,
        shared: &Shared,
        handshake: Option<io::Result<Connection>>,
    ) -> Result<Connection, DialError> {
        let remote = self.remote;
        let error = match (handshake, self.node) {
            (Some(Ok(connection)), Some(node)) => return expect_node(shared, connection, node),
            (Some(Ok(connection)), None) => return Ok(connection),
            (Some(Err(error)), _) => error,
            (None, _) => {
                Dialler::Us.handshake_failed("timeout");
                let cause = format!("{remote} has taken the TCP connection, but does not answer");
                return Err(DialError::Unreachable(cause));
            }
        };
        let is_closed = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset
        );
        // After any node has answered there, the balancer is set up, and a relay has not reached the wanted node.
        let is_first = self.node.is_none();
        Err(
            match failed(shared, remote, None, &connection_error(&error).into()) {
                DialError::Unreachable(cause) if is_closed && is_first => DialError::Unreachable(format!(
                    "{cause} (a load balancer there must reach a node, add no PROXY header, and route the server name that was dialled)"
                )),
                error => error,
            },
        )
    }
}
