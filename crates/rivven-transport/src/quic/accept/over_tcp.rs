//! Accepts clients over TCP. If a client asks for another node, relays the connection to that node.
//!
//! A client behind a load balancer or a tunnel cannot choose which node it reaches. The client therefore names its
//! target node among its protocols (ALPN), or in the TLS server name (SNI).
//!
//! The relaying node only copies bytes. The TLS session runs between the client and the target node, and the target
//! node applies all checks and limits.

use std::{io, mem::MaybeUninit, net::SocketAddr, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use rivven_transport_rpc::{FairLimit, FairPermit, FairShare, Source, plain_addr};
use rivven_types::NodeId;
use rustls::server::{Accepted, Acceptor, ClientHello};
use socket2::{Domain, SockRef, Socket, Type};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    sync::Semaphore,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::server::StartHandshake;
use tracing::{debug, error, warn};

use super::Arrival;
use crate::{
    identity::dns_name,
    limits::{BUSY_HANDSHAKE_TIMEOUT, CLIENT_PACE, DIAL_TIMEOUT},
    quic::{
        accept,
        carrier::Connection,
        connect::{first_of, resolve},
        route::DialError,
        shared::Shared,
    },
    tcp::{connection::connection_error, options::prepare_for_client},
};

/// Length of the operating system's listen queue. Connections wait in that queue until the node admits their
/// handshakes, in order of arrival.
const BACKLOG: i32 = 8_192;

/// Once a handshake has run for this long, the node may abort it to make room for a waiting connection.
const PROTECTED: Duration = Duration::from_secs(1);

/// Pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Marker byte that a node sends first when it relays a connection to another node. No TLS record begins with this
/// byte. A marked connection is never relayed a second time, which prevents loops.
const RELAYED: u8 = 0;

/// Maximum size of a TLS `ClientHello` in bytes.
const MAX_HELLO_BYTES: usize = 16 << 10;

/// Beginnings of the headers of the PROXY protocol, in its versions 1 and 2.
const PROXY_HEADERS: [&[u8]; 2] = [b"PROXY", b"\r\n\r\n\0"];

#[derive(Debug, thiserror::Error)]
#[error(
    "the connection begins with a PROXY header; turn that off in the load balancer, as by removing `send-proxy`"
)]
struct ProxyHeader;

/// Size of one read of a relay.
const RELAY_BYTES: usize = 64 << 10;

pub(in crate::quic) fn bind(addr: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    if addr.is_ipv6() && addr.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    // Let a restarted node bind the port while connections of the previous process still linger. Windows is excluded,
    // because there the option would let two sockets share the port.
    socket.set_reuse_address(cfg!(unix))?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Accepts connections until the node shuts down. Then closes the port, so that a load balancer sends new clients to
/// other nodes.
pub(in crate::quic) async fn listen(
    shared: Arc<Shared>,
    socket: std::net::TcpListener,
    tls: rustls::ServerConfig,
) {
    let socket = match TcpListener::from_std(socket) {
        Ok(socket) => socket,
        Err(error) => return error!(%error, "cannot accept clients over TCP"),
    };
    let budget = shared.connection_limits.tcp;
    // Set no separate limit per source address, because all clients behind a load balancer share one address.
    let handshakes = FairLimit::new(FairShare {
        permits: budget.handshakes,
        per_source: budget.handshakes,
        protected: PROTECTED,
    });
    let listener = Arc::new(Listener {
        shared: Arc::clone(&shared),
        tls: Arc::new(tls),
        relays: Arc::new(Semaphore::new(budget.relays)),
    });
    let accepting = async {
        loop {
            match socket.accept().await {
                Ok((stream, remote)) => {
                    let permit = handshakes.acquire(Source::from(remote.ip())).await;
                    shared
                        .tasks
                        .spawn(Arc::clone(&listener).begin(stream, plain_addr(remote), permit));
                }
                Err(error) => {
                    debug!(%error, "cannot accept a client over TCP");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    };
    shared.closing.run_until_cancelled(accepting).await;
}

struct Listener {
    shared: Arc<Shared>,
    tls: Arc<rustls::ServerConfig>,
    relays: Arc<Semaphore>,
}

impl Listener {
    async fn begin(self: Arc<Self>, stream: TcpStream, remote: SocketAddr, permit: FairPermit) {
        let routed = tokio::select! {
            biased;
            routed = timeout(BUSY_HANDSHAKE_TIMEOUT, self.route(stream)) => routed.map_err(io::Error::from).flatten(),
            () = permit.revoked() => return,
        };
        let start = match routed {
            Ok(Some(start)) => start,
            Ok(None) => return,
            Err(error) if error.get_ref().is_some_and(|cause| cause.is::<ProxyHeader>()) => {
                if let Some(suppressed) = self.shared.should_log(remote, "proxy-header", 0) {
                    warn!(%remote, reason = %error, suppressed, "refused connection");
                }
                return;
            }
            // Log only at debug level, because the health checks of load balancers also cause this error.
            Err(error) => return debug!(%remote, %error, "no connection over TCP"),
        };
        let shared = Arc::clone(&self.shared);
        let handshake = async move {
            let (socket, tls) = start.into_stream(Arc::clone(&self.tls)).await?.into_inner();
            self.shared
                .tcp
                .adopt(socket, tls.into(), &self.shared.streams)
                .map(Connection::Tcp)
        };
        let handshake = handshake
            .map(|result| result.map_err(|error| connection_error(&error)))
            .boxed();
        let arrival = Arrival {
            remote,
            permit,
            time_limit: BUSY_HANDSHAKE_TIMEOUT,
            handshake,
        };
        shared.tasks.spawn(accept::serve(Arc::clone(&shared), arrival));
    }

    /// Reads the `ClientHello`, and routes the connection. Returns the connection if it is meant for this node and is
    /// still open. If it is meant for another node, starts a relay to that node and returns `None`.
    async fn route(&self, mut stream: TcpStream) -> io::Result<Option<StartHandshake<TcpStream>>> {
        prepare_for_client(&stream)?;
        let (accepted, bytes) = read_client_hello(&mut stream).await?;
        // Skip a client that has hung up while it waited in the listen queue. A handshake for that client would only
        // delay the clients behind it, until they give up too.
        if has_hung_up(&stream) {
            return Ok(None);
        }
        let wanted = wanted_node(&accepted.client_hello());
        let Some(node) =
            wanted.filter(|node| *node != self.shared.local.node && bytes.first() != Some(&RELAYED))
        else {
            return Ok(Some(StartHandshake::from_parts(accepted, stream)));
        };
        let permit = Arc::clone(&self.relays).try_acquire_owned().map_err(|_| {
            let limits = &self.shared.connection_limits;
            let refusal = format!(
                "a connection was not passed on to node {node}: the limit is {} relays; raise the node's limit of open files",
                limits.tcp.relays
            );
            limits.note_refusal(refusal.clone());
            io::Error::other(refusal)
        })?;
        let mut onward = self.connect(node).await.ok_or(io::ErrorKind::HostUnreachable)?;
        prepare_for_client(&onward)?;
        onward.write_all(&[&[RELAYED], bytes.as_slice()].concat()).await?;
        // Wait for the first byte from the target node. Returning earlier would release this node's handshake permit
        // before the target node has counted the connection against its own handshake limit.
        onward.peek(&mut [0]).await?;
        // Run the relay outside the transport's own thread, because that thread must stay free for the pings of
        // members.
        let sockets = [stream.into_std()?, onward.into_std()?];
        self.shared.streams.spawn(async move {
            let _permit = permit;
            relay(sockets).await
        });
        Ok(None)
    }

    /// Connects to the member `node` at one of its known addresses. A client can therefore use the relay only to reach
    /// members.
    async fn connect(&self, node: NodeId) -> Option<TcpStream> {
        let peer = self.shared.peer(node).filter(|_| !self.shared.is_denied(node))?;
        let until = Instant::now() + DIAL_TIMEOUT;
        let connect_to = |remote| async move {
            TcpStream::connect(remote)
                .await
                .map_err(|error| DialError::Unreachable(error.to_string()))
        };
        let connect = |addr| async move {
            first_of(resolve(&self.shared, &addr, until).await?, until, connect_to).await
        };
        // Prefer the address of an existing connection to the member, because that address is proven to belong to the
        // member.
        let addrs = peer
            .remote()
            .map_or_else(|| peer.addrs(), |remote| vec![remote.into()]);
        timeout(DIAL_TIMEOUT, first_of(addrs, until, connect))
            .await
            .ok()?
            .ok()
    }
}

/// Reads the TLS `ClientHello`. Returns the parsed message, and all bytes that were read from the socket.
async fn read_client_hello(stream: &mut TcpStream) -> io::Result<(Accepted, Vec<u8>)> {
    let mut acceptor = Acceptor::default();
    let mut bytes = Vec::with_capacity(2 << 10);
    loop {
        let known = bytes.len();
        if known >= MAX_HELLO_BYTES || stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if PROXY_HEADERS.iter().any(|header| bytes.starts_with(header)) {
            return Err(io::Error::other(ProxyHeader));
        }
        let mut new = bytes
            .split_at(known.max(usize::from(bytes.first() == Some(&RELAYED))))
            .1;
        while !new.is_empty() && acceptor.read_tls(&mut new)? > 0 {}
        if let Some(accepted) = acceptor.accept().map_err(|(error, _)| io::Error::other(error))? {
            return Ok((accepted, bytes));
        }
    }
}

fn has_hung_up(stream: &TcpStream) -> bool {
    // Ask the operating system directly, because Tokio may not have received any readiness event for a new socket yet.
    matches!(SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]), Ok(0))
}

fn wanted_node(hello: &ClientHello<'_>) -> Option<NodeId> {
    let protocols = hello.alpn().into_iter().flatten();
    let names = protocols.filter_map(|name| str::from_utf8(name).ok());
    names.chain(hello.server_name()).find_map(node_named)
}

/// Returns the id of the node whose [`dns_name`] is `name`.
fn node_named(name: &str) -> Option<NodeId> {
    let node = name
        .trim_matches(|sign: char| !sign.is_ascii_digit())
        .parse()
        .ok()?;
    (dns_name(node) == name).then_some(node)
}

/// Copies bytes between the client and the target node, in both directions. Ends when the target node closes its side,
/// or when either side has been idle for too long.
async fn relay([client, node]: [std::net::TcpStream; 2]) -> io::Result<()> {
    let mut client = TcpStream::from_std(client)?;
    let mut node = TcpStream::from_std(node)?;
    let (from_client, to_client) = client.split();
    let (from_node, to_node) = node.split();
    tokio::select! {
        biased;
        ended = copy(from_node, to_client) => ended,
        Err(error) = copy(from_client, to_node) => Err(error),
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    loop {
        let step = async {
            // An idle relay keeps no buffer.
            from.readable().await?;
            let mut bytes = Vec::with_capacity(RELAY_BYTES);
            let len = from.read_buf(&mut bytes).await?;
            to.write_all(&bytes).await.map(|()| len)
        };
        if timeout(2 * CLIENT_PACE.idle_timeout, step).await?? == 0 {
            return to.shutdown().await;
        }
    }
}
