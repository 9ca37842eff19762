//! Network over QUIC with mutual TLS.
//!
//! Each node dials the connections for its own calls: one for the classes Control, Raft and Client, one for Bulk.
//! A connection carries calls once both sides have proven their node id by certificate, and have exchanged instance
//! and boot epoch in a hello. `docs/formats/wire.md` describes frames and hello.
//!
//! | Modules | Task |
//! |---|---|
//! | `network`, `peer`, `route`, `outbound` | choose the connection for a call, and replace it |
//! | `dial`, `connect`, `discover`, `lookup`, `version_probe`, `port_probe` | find a node and connect to it |
//! | `admission`, `source_pace`, `accept`, `hello_exchange`, `hello`, `early_answers` | admit handshakes, and exchange hellos or refuse |
//! | `config`, `trust`, `guard`, `keys` | TLS, and the right of a connection to stay |
//! | `congestion`, `jumbo`, `black_hole`, `mtu_probe` | the rate and the size of packets |
//! | `frame`, `call_stream`, `pending`, `write` | send calls and receive answers |
//! | `inbound`, `serve`, `handlers`, `served_limits`, `read` | receive calls and send answers |
//! | `transfer`, `control`, `ping_check`, `udp_check` | transfers; pings and requests to leave a connection |
//! | `carrier`, `dial::carriers`, `dial::over_tcp`, `accept::over_tcp` | use the streams of [`crate::tcp`] in place of QUIC, for clients |
//! | `accept::for_http` | authenticates the connections of the HTTP API |
//! | `join_client`, `join_server`, `join_attempts` | the single call of a node without a certificate |
//! | `callers_runtime`, `standby`, `socket`, `registered`, `runtime` | threads that run the tasks of quinn |

mod accept;
mod addresses;
mod admission;
mod black_hole;
mod buffers;
mod call_stream;
mod callers_runtime;
mod carrier;
mod class;
pub(crate) mod config;
mod congestion;
mod connect;
mod connection_limits;
mod control;
mod control_message;
mod crowd;
mod dial;
mod dial_limit;
mod discover;
mod early_answers;
mod explain;
mod frame;
mod guard;
mod handlers;
mod hello;
mod hello_exchange;
mod inbound;
mod join_attempts;
mod join_client;
mod join_server;
mod jumbo;
mod keys;
mod lookup;
mod mtu_probe;
mod network;
mod outbound;
mod peer;
mod pending;
mod ping_check;
mod port_probe;
mod presented;
mod read;
mod refusals;
mod registered;
mod replaced_key;
mod route;
mod runtime;
mod serve;
mod served_limits;
mod shared;
mod socket;
mod source_pace;
mod standby;
#[cfg(test)]
mod tests;
mod transfer;
pub(crate) mod trust;
mod udp_check;
#[cfg(feature = "fuzzing")]
mod unfinished;
mod version_probe;
mod write;

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, atomic::AtomicBool},
    time::Duration,
};

use quinn::{Endpoint, EndpointConfig};
use rivven_crypto::{EntropyError, Provider};
use rivven_transport_pki::internal::spawn_upkeep;
use rivven_transport_rpc::{
    LocalIdentity, Router, TaskGroup, Transport, bind_udp,
    internal::{PauseLimit, Ticks},
};
use rivven_types::{explain, internal::lock};
use tokio::{runtime::Handle, sync::Semaphore, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{info, warn};

use crate::{identity::IdentityWatch, issuer::RENEWABLE_FOR, limits};
use buffers::enlarge_buffers;
use config::Configs;
use network::QuicNetwork;
use runtime::IoRuntime;
use shared::{Shared, TcpClient};

pub use buffers::UdpBuffers;
pub use carrier::Carrier;
#[cfg(feature = "fuzzing")]
pub(crate) use control_message::count_messages;
#[cfg(feature = "fuzzing")]
pub(crate) use frame::count_frames;
#[cfg(feature = "fuzzing")]
pub(crate) use hello::read_hello_again;
pub(crate) use join_client::{JoinCallError, call_issuer};
pub use keys::{QuicKeys, QuicKeysError};
pub(crate) use lookup::Lookups;
#[cfg(feature = "fuzzing")]
pub use unfinished::begin_handshake;

/// Network over QUIC. Start one with [`QuicTransport::builder`], use it through [`Transport`].
#[derive(Debug)]
pub struct QuicTransport;

/// Settings of a [`QuicTransport`].
#[derive(Debug)]
pub struct QuicTransportBuilder {
    identity: IdentityWatch,
    local: LocalIdentity,
    bind: Option<SocketAddr>,
    router: Router,
    keys: Option<QuicKeys>,
    provider: Provider,
    versions: hello::Versions,
    renewable_for: Duration,
    silence: Duration,
    max_client_connections: usize,
    runtime: Option<Handle>,
    lookups: Lookups,
    carrier: Carrier,
    has_tcp_clients: bool,
}

/// Reason why the transport did not start. All resources were released.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Another process, or another node of this process, uses the port.
    PortInUse {
        /// Requested address.
        addr: SocketAddr,
    },
    /// The operating system refuses the address, for instance because no interface has it.
    Socket {
        /// Requested address.
        addr: SocketAddr,
        /// Operating system error.
        source: io::Error,
    },
    /// The certificate names another node or cluster than the data directory or configuration.
    IdentityMismatch {
        /// Node id in the certificate; 0 if it belongs to an operator or client.
        certified: u64,
        /// Node id in use.
        configured: u64,
    },
    /// TLS rejects the certificate or key.
    Tls {
        /// Error of the TLS library.
        cause: String,
    },
    /// No tokio runtime is available. Start the transport inside one.
    NoRuntime,
    /// The operating system refuses to create threads. Raise this user's process limit.
    Threads(#[source] io::Error),
    /// The operating system gave no randomness.
    #[error(transparent)]
    Entropy(#[from] EntropyError),
    /// The port for clients over TCP cannot be opened.
    Tcp {
        /// Requested address.
        addr: SocketAddr,
        /// Operating system error.
        source: io::Error,
    },
}

explain! {
    impl BindError -> &'static str {
        Self::PortInUse { addr } => PORT_IN_USE("UDP port {} at {} is in use", addr.port(), addr.ip())
            remedy("stop what uses it or configure another port"),
        Self::Socket { addr, source } => BIND_FAILED("cannot listen on {addr} (UDP): {source}")
            remedy("use an address of this machine, or [::] for all of them"),
        Self::IdentityMismatch { certified, configured } => IDENTITY_MISMATCH(
                "the certificate is of node {certified} of its cluster, but this is node {configured}, or \
                 its data directory belongs to another cluster",
            )
            remedy("use the certificate made for this node"),
        Self::Tls { cause } =>
            TLS_SETUP_FAILED("TLS does not accept this node's certificate or key: {cause}")
            remedy("make new ones"),
        Self::NoRuntime => NO_RUNTIME("the transport must be started inside a tokio runtime"),
        Self::Threads(error) => NO_THREADS("cannot start the transport's threads: {error}")
            remedy("raise this user's limit of processes"),
        Self::Entropy(error) => from(error),
        Self::Tcp { addr, source } => BIND_FAILED("cannot listen on {addr} (TCP): {source}")
            remedy("stop what uses that port, configure another, or turn `tcp_clients` off"),
    }
}

impl QuicTransport {
    /// Settings for the node of `identity`, which must match the node and cluster of `local`.
    ///
    /// A node listens on a free port of 127.0.0.1 by default, where it can neither reach other machines nor
    /// be reached by them; see [`QuicTransportBuilder::bind`]. By default it serves no methods and keeps no
    /// keys across restarts.
    ///
    /// An operator or client has node id 0 and only makes calls. By default it uses a free port on all
    /// interfaces, with IPv4 and IPv6.
    ///
    /// An identity that was read from files is reloaded when they change; an [`IdentityWatch`] can replace it
    /// at any time.
    #[must_use]
    pub fn builder(identity: impl Into<IdentityWatch>, local: LocalIdentity) -> QuicTransportBuilder {
        let identity = identity.into();
        let provider = identity.current().provider().clone();
        QuicTransportBuilder {
            identity,
            local,
            bind: None,
            router: Router::new(),
            keys: None,
            provider,
            versions: hello::VERSIONS,
            renewable_for: RENEWABLE_FOR,
            silence: Duration::ZERO,
            max_client_connections: limits::MAX_CLIENT_CONNECTIONS,
            runtime: None,
            lookups: Lookups::default(),
            carrier: Carrier::Quic,
            has_tcp_clients: false,
        }
    }
}

impl QuicTransportBuilder {
    /// Listens on `addr` (UDP). Port 0 picks a free one, see [`Transport::local_addr`].
    ///
    /// `[::]` means all interfaces with IPv4 and IPv6, or with IPv4 only on a host without IPv6; `0.0.0.0`
    /// means IPv4 only. Outgoing calls use the same socket, so a node that is bound to loopback reaches its
    /// own machine only.
    #[must_use]
    pub const fn bind(mut self, addr: SocketAddr) -> Self {
        self.bind = Some(addr);
        self
    }

    /// Serves the methods of `router`, including those registered later.
    #[must_use]
    pub fn router(mut self, router: Router) -> Self {
        self.router = router;
        self
    }

    /// Uses persistent keys, so that peers notice a restart immediately.
    #[must_use]
    pub fn keys(mut self, keys: QuicKeys) -> Self {
        self.keys = Some(keys);
        self
    }

    /// Uses the cryptography of `provider`. Default: the provider of the identity.
    #[must_use]
    pub fn provider(mut self, provider: Provider) -> Self {
        self.provider = provider;
        self
    }

    /// Lets members renew their certificates for this time after expiry, if the router serves
    /// [`Renew`](crate::issuer::Renew). Default: [`RENEWABLE_FOR`]. Zero refuses every expired certificate.
    #[must_use]
    pub const fn renewable_for(mut self, renewable_for: Duration) -> Self {
        self.renewable_for = renewable_for;
        self
    }

    /// Keeps a connection while its peer is silent for this long, plus four measured round trips.
    ///
    /// Default and minimum: 600 ms. A connection ends in any case after 4 s without a packet, or 25 s if a client
    /// has dialled it. With a longer time calls survive
    /// short outages, and calls to a dead host fail later.
    #[must_use]
    pub const fn tolerate_silence(mut self, silence: Duration) -> Self {
        self.silence = silence;
        self
    }

    /// Sets the maximum number of connections of clients and operators. One certificate may have three quarters of them.
    /// Default: 8,000.
    #[must_use]
    pub const fn max_client_connections(mut self, connections: usize) -> Self {
        self.max_client_connections = connections;
        self
    }

    /// Also accepts clients and operators over TCP, at the same address and port. Default: `false`.
    ///
    /// A connection that asks for another member is passed on to it, so all members should have this.
    #[must_use]
    pub const fn tcp_clients(mut self, is_enabled: bool) -> Self {
        self.has_tcp_clients = is_enabled;
        self
    }

    /// Sets the carrier of a client or operator. Default: QUIC. With TCP, the transport opens no port and starts no thread.
    /// With [`Carrier::Auto`] it starts no thread either, and opens a UDP port only once it needs one. A member, and a
    /// transport that [listens](Self::bind), take `Auto` for QUIC.
    #[must_use]
    pub const fn carrier(mut self, carrier: Carrier) -> Self {
        self.carrier = carrier;
        self
    }

    /// Runs everything on the runtime of `handle`, which must have I/O and time enabled, and starts no
    /// threads.
    ///
    /// For programs that manage all threads themselves. Blocking that runtime also delays packets and pings:
    /// peers close a connection whose pings are unanswered for 600 ms. After a shutdown, the port is free
    /// once the runtime has dropped all tasks that held the socket.
    #[must_use]
    pub fn runtime(mut self, handle: Handle) -> Self {
        self.runtime = Some(handle);
        self
    }

    /// Resolves host names with `lookups`.
    #[cfg(test)]
    fn lookups(mut self, lookups: Lookups) -> Self {
        self.lookups = lookups;
        self
    }

    /// Binds the socket and starts the transport.
    ///
    /// Packets, calls and handlers run on the runtime of the calling task, which must have I/O and time
    /// enabled. A handler starts on the task that read its request, and moves to its own task when it first
    /// waits.
    ///
    /// Unless [`Self::runtime`] is set, the transport starts one thread, `rivven-quic`, for handshakes and
    /// pings. It also takes over the packets while the runtime is blocked or after it has ended. So a handler
    /// that blocks its thread delays packets by 20 to 120 ms, and the requests behind it in its class, but no
    /// pings and no other peers. Up to four more threads resolve host names, and exist only while they have
    /// work. Clients without an address of their own share these threads if the same thread has started them.
    ///
    /// # Panics
    /// If I/O or time of the calling task's runtime is not enabled.
    ///
    /// # Errors
    /// [`BindError`]: the port is in use, the address does not belong to this machine, or the certificate
    /// belongs to another node.
    pub fn start(self) -> Result<Transport, BindError> {
        let network = self.start_network()?;
        let pause_limit = network.shared.pause_limit.clone();
        Ok(Transport::new(network).with_pause_limit(pause_limit))
    }

    fn start_network(self) -> Result<QuicNetwork, BindError> {
        let identity = self.identity.current();
        if (identity.cluster(), identity.node()) != (self.local.cluster, self.local.node) {
            return Err(BindError::IdentityMismatch {
                certified: identity.node(),
                configured: self.local.node,
            });
        }
        let callers = Handle::try_current().map_err(|_| BindError::NoRuntime)?;
        let keys = self.keys.map_or_else(QuicKeys::generate, Ok)?;
        let is_member = identity.name().subject.is_member();
        let pace = limits::Pace::of(is_member);
        let served = (&self.router, self.renewable_for, pace);
        // Between the ticks of the callers, whose calls have ended by then.
        let ticks = Ticks::starting_at(Instant::now() + Ticks::INTERVAL / 2);
        let configs = config::build(self.identity, served, &keys, &self.provider);
        let Configs {
            endpoint,
            server,
            client,
            trust,
        } = configs.map_err(|cause| BindError::Tls { cause })?;
        let addr = self.bind.unwrap_or_else(|| default_bind(is_member));
        // An operator or client accepts connections only if it was given an address.
        let accepts = is_member || self.bind.is_some();
        let tcp_client = tcp_client_of(self.carrier, accepts, &trust, &endpoint)?;
        let given = self
            .runtime
            .or_else(|| tcp_client.is_some().then(|| callers.clone()));
        let runtime = match given {
            Some(handle) => IoRuntime::borrowed(handle),
            None if accepts => IoRuntime::start().map_err(BindError::Threads)?,
            None => IoRuntime::of_clients().map_err(BindError::Threads)?,
        };
        let node = self.router.lifecycle();
        let drivers = Arc::new(runtime.drivers(&callers, &node, ticks, pace.standby));
        let crowded = config::crowded_server(&server);
        let server = accepts.then_some(server);
        let sockets = match tcp_client {
            Some(_) => None,
            None => Some(Sockets::bind(addr, self.has_tcp_clients)?),
        };
        let local_addr = sockets.as_ref().map_or(addr, |sockets| sockets.local_addr);
        let (udp, tcp) = sockets.map(|sockets| (sockets.udp, sockets.tcp)).unzip();
        let tcp = tcp
            .flatten()
            .map(|socket| tcp_server(&trust).map(|tls| (socket, tls)))
            .transpose()?;
        let endpoint = udp.map(|socket| Endpoint::new(endpoint, server, socket, drivers.clone()));
        let endpoint = endpoint
            .transpose()
            .map_err(|source| BindError::Socket { addr, source })?;
        if endpoint.is_some() {
            info!(node_id = self.local.node, %local_addr, tcp_clients = tcp.is_some(), "transport listening");
        }
        let shared = Arc::new(Shared {
            local: self.local,
            local_addr,
            router: self.router,
            tasks: runtime.new_group().supervised_by(&node),
            upkeep: TaskGroup::new(callers.clone()).supervised_by(&node),
            streams: TaskGroup::new(callers.clone()),
            last_queue: Mutex::default(),
            pause_limit: PauseLimit::default(),
            #[cfg(test)]
            begun: Mutex::default(),
            callers: TaskGroup::new(callers),
            in_flight: TaskTracker::new(),
            client,
            endpoint: Mutex::new(endpoint.clone()),
            tcp: crate::tcp::connection::TcpConnections::default(),
            tcp_client,
            closing: CancellationToken::new(),
            inbound: TaskTracker::new(),
            crowd: crowd::Crowd::default(),
            version_probes: Semaphore::new(limits::MAX_VERSION_PROBES),
            silence: self.silence,
            pace,
            ticks,
            standby: drivers.standby(),
            drivers,
            versions: self.versions,
            refusals: Mutex::default(),
            peers: Mutex::new(BTreeMap::new()),
            observed: Mutex::new(None),
            connection_limits: connection_limits::ConnectionLimits::new(self.max_client_connections),
            lookups: self.lookups,
            incoming: connection_limits::IncomingLimits::default(),
            trust,
            denied: guard::Denied::new(Arc::default()),
            has_denied: AtomicBool::new(false),
            revoked: guard::Revoked::new(Arc::default()),
            presented: Mutex::default(),
        });
        spawn_tasks(&shared, endpoint, crowded);
        if let Some((socket, tls)) = tcp {
            let listening = accept::over_tcp::listen(Arc::clone(&shared), socket, tls);
            spawn_listener(&shared, "tcp-listener", listening);
        }
        Ok(QuicNetwork { shared, runtime })
    }
}

/// Sockets of an endpoint, which have the same port.
struct Sockets {
    local_addr: SocketAddr,
    udp: std::net::UdpSocket,
    tcp: Option<std::net::TcpListener>,
}

impl Sockets {
    fn bind(addr: SocketAddr, has_tcp: bool) -> Result<Self, BindError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => BindError::PortInUse { addr },
            _ => BindError::Socket { addr, source },
        };
        // A port that the system picks for UDP may be in use for TCP.
        let mut further_attempts = if addr.port() == 0 { 16 } else { 0 };
        loop {
            let udp = bind_udp(addr).map_err(failed)?;
            enlarge_buffers(&udp);
            let local_addr = udp.local_addr().map_err(failed)?;
            match has_tcp.then(|| accept::over_tcp::bind(local_addr)).transpose() {
                Ok(tcp) => return Ok(Self { local_addr, udp, tcp }),
                Err(source) if further_attempts == 0 => return Err(BindError::Tcp { addr, source }),
                Err(_) => further_attempts -= 1,
            }
        }
    }
}

/// State for dialling over TCP, if an endpoint with this `carrier` does that. `accepts` is whether it listens itself.
fn tcp_client_of(
    carrier: Carrier,
    accepts: bool,
    trust: &Arc<trust::Trust>,
    endpoint: &EndpointConfig,
) -> Result<Option<TcpClient>, BindError> {
    match carrier {
        Carrier::Tcp => tcp_client(trust, None).map(Some),
        Carrier::Auto if !accepts => tcp_client(trust, Some(endpoint.clone())).map(Some),
        Carrier::Auto | Carrier::Quic => Ok(None),
    }
}

fn tcp_client(trust: &Arc<trust::Trust>, fallback: Option<EndpointConfig>) -> Result<TcpClient, BindError> {
    let tls = config::client_tls(
        Arc::clone(trust) as _,
        Some(Arc::clone(trust) as _),
        trust.provider(),
        config::ALPN,
    );
    let mut tls = tls.map_err(|error| BindError::Tls {
        cause: error.to_string(),
    })?;
    // An ingress may route by the server name.
    tls.enable_sni = true;
    Ok(TcpClient {
        tls: Arc::new(tls).into(),
        entries: Mutex::default(),
        held: crate::tcp::hold::Held::default(),
        fallback,
        has_connected: AtomicBool::new(false),
    })
}

fn tcp_server(trust: &Arc<trust::Trust>) -> Result<rustls::ServerConfig, BindError> {
    let tls = config::server_tls(trust, trust.provider());
    let mut tls = tls.map_err(|error| BindError::Tls {
        cause: error.to_string(),
    })?;
    // Nodes join only over QUIC.
    tls.alpn_protocols = vec![config::ALPN.to_vec()];
    Ok(tls)
}

/// Starts the tasks that last as long as the endpoint.
fn spawn_tasks(shared: &Arc<Shared>, endpoint: Option<Endpoint>, crowded: Arc<quinn::ServerConfig>) {
    spawn_upkeep(shared.trust.watch(), &shared.upkeep);
    if let Some(endpoint) = endpoint {
        let accepting = admission::accept_loop(Arc::clone(shared), endpoint, crowded);
        spawn_listener(shared, "quic-listener", accepting);
    }
    shared
        .upkeep
        .spawn_loop("refusal-report", report_refusals(Arc::clone(shared)));
}

/// Starts a loop that may end only once the transport closes.
fn spawn_listener(shared: &Shared, name: &'static str, listening: impl Future<Output = ()> + Send + 'static) {
    let closing = shared.closing.clone();
    shared.tasks.spawn_loop(name, async move {
        listening.await;
        if closing.is_cancelled() {
            std::future::pending::<()>().await;
        }
    });
}

/// Logs the number of suppressed refusals for each address, once it makes no further attempts.
async fn report_refusals(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(limits::REFUSAL_LOG_INTERVAL).await;
        let unreported = lock(&shared.refusals).sweep(Instant::now());
        for (remote, suppressed) in unreported {
            match remote {
                Some(remote) => warn!(%remote, suppressed, "refused more connections"),
                None => warn!(suppressed, "refused more connections of many addresses"),
            }
        }
    }
}

/// Default address to listen on.
fn default_bind(is_member: bool) -> SocketAddr {
    if is_member {
        (Ipv4Addr::LOCALHOST, 0).into()
    } else {
        (Ipv6Addr::UNSPECIFIED, 0).into()
    }
}
