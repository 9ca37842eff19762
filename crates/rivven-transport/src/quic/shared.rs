//! State shared by all tasks of an endpoint, and checks of hellos for both sides of a connection.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{self, AtomicBool},
    },
    time::Duration,
};

use quinn::{Endpoint, EndpointConfig, VarInt};
use rivven_transport_pki::internal::WallClock;
use rivven_transport_rpc::{
    LocalIdentity, Rejection, Router, TaskGroup, bind_udp,
    internal::{PauseLimit, Ticks},
    plain_addr,
};
use rivven_types::{AddrScope, ClusterId, NodeId, internal::lock};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use tokio_rustls::TlsConnector;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

use super::{
    addresses::Addresses,
    buffers::enlarge_buffers,
    callers_runtime::CallersRuntime,
    carrier::Connection,
    config::{crowded_client, jumbo_client},
    connection_limits::{ConnectionLimits, ConnectionPermit, IncomingLimits, Kind},
    explain::Explained,
    guard::{Certified, Denied, Refused, Revoked, guard},
    hello::{Hello, Purpose, Refusal, Versions},
    jumbo::largest_packet,
    lookup::Lookups,
    peer::Peer,
    presented::Presented,
    refusals::RefusalLog,
    replaced_key,
    standby::Standby,
    trust::{Side, Trust},
};
use crate::{
    identity::{CertificateName, CertificateRecord, Subject},
    limits::{HELLO_TIMEOUT, MAX_PEERS, Pace},
    tcp::connection::TcpConnections,
};

/// State of an endpoint.
pub(super) struct Shared {
    pub(super) local: LocalIdentity,
    pub(super) local_addr: SocketAddr,
    pub(super) router: Router,
    /// Tasks for connections and packets, on the transport's own thread.
    pub(super) tasks: TaskGroup,
    /// Tasks of handlers, on the runtime that started the transport.
    pub(super) callers: TaskGroup,
    /// Tasks that read and write call streams, on the runtime that started the transport.
    pub(super) streams: TaskGroup,
    /// Queue that a node has last announced to this client. Its other clients lose it at the same time, and each of their
    /// handshakes takes as long as several calls.
    pub(super) last_queue: Mutex<Duration>,
    /// Limit that the leases of this client set for its pauses.
    pub(super) pause_limit: PauseLimit,
    /// Number of QUIC handshakes that this endpoint has begun.
    #[cfg(test)]
    pub(super) begun: Mutex<usize>,
    /// Tasks for certificates and log reports, on the runtime that started the transport.
    pub(super) upkeep: TaskGroup,
    /// Calls and handlers in flight. A shutdown waits for them.
    pub(super) in_flight: TaskTracker,
    pub(super) client: quinn::ClientConfig,
    /// `None` after a shutdown, so that the socket is released. A client that dials over TCP has none until it falls back.
    pub(super) endpoint: Mutex<Option<Endpoint>>,
    /// Runs the tasks of the endpoint and its connections.
    pub(super) drivers: Arc<CallersRuntime>,
    pub(super) tcp: TcpConnections,
    /// `None` unless this endpoint dials over TCP.
    pub(super) tcp_client: Option<TcpClient>,
    /// Cancelled when this node shuts down.
    pub(super) closing: CancellationToken,
    /// Inbound connections whose peer may still wait for answers. A shutdown waits for them.
    pub(super) inbound: TaskTracker,
    pub(super) crowd: super::crowd::Crowd,
    /// Permits for concurrent version probes.
    pub(super) version_probes: Semaphore,
    /// See [`QuicTransportBuilder::tolerate_silence`](super::QuicTransportBuilder::tolerate_silence).
    pub(super) silence: Duration,
    pub(super) pace: Pace,
    pub(super) ticks: Ticks,
    /// Dangling if the transport has no thread of its own.
    pub(super) standby: std::sync::Weak<Standby>,
    pub(super) versions: Versions,
    pub(super) refusals: Mutex<RefusalLog>,
    pub(super) peers: Mutex<BTreeMap<NodeId, Arc<Peer>>>,
    pub(super) observed: Mutex<Option<IpAddr>>,
    /// Limits of connections that do not belong to peers.
    pub(super) connection_limits: ConnectionLimits,
    /// Host name resolution.
    pub(super) lookups: Lookups,
    /// Limits of connections that this node has not accepted yet.
    pub(super) incoming: IncomingLimits,
    pub(super) trust: Arc<Trust>,
    pub(super) denied: Denied,
    /// Whether any node has ever been denied. Until then, a call need not lock `denied`.
    pub(super) has_denied: AtomicBool,
    pub(super) revoked: Revoked,
    pub(super) presented: Mutex<Presented>,
}

/// State of a client that dials over TCP.
pub(super) struct TcpClient {
    pub(super) tls: TlsConnector,
    /// Addresses at which a node was discovered, the latest first.
    pub(super) entries: Mutex<Addresses>,
    pub(super) held: crate::tcp::hold::Held,
    /// Settings of the endpoint for QUIC, which is opened when TCP first fails. `None` if the client uses only TCP.
    pub(super) fallback: Option<EndpointConfig>,
    /// Whether a TLS handshake over TCP has ever succeeded.
    pub(super) has_connected: AtomicBool,
}

impl Shared {
    /// Likely causes of a handshake without an answer, as the end of a message.
    pub(super) fn silence_hint(&self) -> &'static str {
        match self.has_only_tcp() {
            true => " (over TCP)",
            false => " (none runs there, or UDP is blocked)",
        }
    }

    /// Whether this is a client that never uses QUIC.
    pub(super) fn has_only_tcp(&self) -> bool {
        self.tcp_client
            .as_ref()
            .is_some_and(|client| client.fallback.is_none())
    }

    /// Whether this is a client whose next connection is likely to use TCP.
    pub(super) fn uses_tcp(&self) -> bool {
        let has_connected = |client: &TcpClient| client.has_connected.load(atomic::Ordering::Relaxed);
        self.has_only_tcp() || self.tcp_client.as_ref().is_some_and(has_connected)
    }

    /// Closes all connections, and returns the endpoint that sends the last packets of QUIC.
    pub(super) fn close_connections(&self) -> Option<Endpoint> {
        let reason = b"shutting down";
        self.tcp.close_all(crate::close::SHUTDOWN, reason);
        let endpoint = lock(&self.endpoint).take()?;
        endpoint.close(VarInt::from_u32(crate::close::SHUTDOWN), reason);
        Some(endpoint)
    }

    /// Whether this endpoint is that of a member, and not of a client or operator.
    pub(super) fn is_member(&self) -> bool {
        self.trust.watch().current().name().subject.is_member()
    }

    /// Time for which the handshakes of the other clients of a lost node may delay one of this client.
    pub(super) fn handshake_delay(&self) -> Duration {
        PauseLimit::handshake_delay(*lock(&self.last_queue))
    }

    /// Begins the shutdown: no further call is started or served.
    pub(super) fn begin_closing(&self) {
        self.in_flight.close();
        self.closing.cancel();
    }

    /// Whether the shutdown has begun. Every call asks this, so it does not take the lock of `closing`.
    pub(super) fn is_closing(&self) -> bool {
        self.in_flight.is_closed()
    }

    pub(super) fn connect(&self, remote: SocketAddr, name: &str) -> Result<quinn::Connecting, String> {
        #[cfg(test)]
        {
            *lock(&self.begun) += 1;
        }
        let queue = *lock(&self.last_queue);
        let largest_packet = self.is_member().then(|| largest_packet(remote));
        let config = match largest_packet.flatten() {
            Some(bytes) => jumbo_client(&self.client, bytes),
            None if queue.is_zero() => self.client.clone(),
            None => crowded_client(&self.client, queue),
        };
        let mut endpoint = lock(&self.endpoint);
        let fallback = self
            .tcp_client
            .as_ref()
            .and_then(|client| client.fallback.as_ref());
        // A shutdown begins before it takes the endpoint.
        if let Some(settings) = fallback.filter(|_| endpoint.is_none() && !self.is_closing()) {
            let opened = self.open_endpoint(settings.clone());
            *endpoint = Some(opened.map_err(|error| format!("cannot open a UDP socket: {error}"))?);
        }
        let endpoint = endpoint.as_ref().ok_or("this node is shut down")?;
        endpoint
            .connect_with(config, remote, name)
            .map_err(|error| format!("cannot dial {remote}: {error}"))
    }

    fn open_endpoint(&self, settings: EndpointConfig) -> std::io::Result<Endpoint> {
        let socket = bind_udp(self.local_addr)?;
        enlarge_buffers(&socket);
        Endpoint::new(settings, None, socket, Arc::clone(&self.drivers) as _)
    }

    pub(super) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        lock(&self.peers).get(&node).cloned()
    }

    pub(super) fn peer_or_insert(&self, node: NodeId) -> Result<Arc<Peer>, Refusal> {
        let mut peers = lock(&self.peers);
        if !peers.contains_key(&node) && peers.len() >= MAX_PEERS {
            peers.retain(|known, _| !self.is_denied(*known));
            if peers.len() >= MAX_PEERS {
                return Err(Refusal::TooManyPeers);
            }
        }
        let peer = peers.entry(node).or_insert_with(|| Arc::new(Peer::new(node)));
        Ok(Arc::clone(peer))
    }

    /// Number of peers that are not denied.
    pub(super) fn allowed_peers(&self) -> usize {
        lock(&self.peers)
            .keys()
            .filter(|node| !self.is_denied(**node))
            .count()
    }

    /// Drops all connections, so that none outlives the socket.
    pub(super) fn close_peers(&self) {
        let peers = std::mem::take(&mut *lock(&self.peers));
        for peer in peers.values() {
            peer.close();
        }
    }

    /// Whether `node` must not have a connection.
    pub(super) fn is_denied(&self, node: NodeId) -> bool {
        self.has_denied.load(atomic::Ordering::SeqCst) && self.denied.borrow().contains(&node)
    }

    /// Authenticates the peer of `connection` and checks that it is authorised. Monitors the connection from
    /// now on.
    pub(super) fn certify(&self, connection: &Connection, side: Side) -> Result<Certified, Refusal> {
        let certified = Certified::of(connection, side, &self.trust)?;
        self.authorise(&certified, side)?;
        let trust = Arc::clone(&self.trust);
        self.tasks.spawn(guard(
            connection.clone(),
            certified.clone(),
            trust,
            self.refused(),
        ));
        Ok(certified)
    }

    /// Lists of refused nodes and certificates, which may change at any time.
    pub(super) fn refused(&self) -> Refused {
        (self.denied.subscribe(), self.revoked.subscribe())
    }

    /// Reason why the member with `certificate` may not renew it.
    pub(super) fn refuse_renewal(&self, certificate: &CertificateRecord) -> Option<Rejection> {
        let now_s = WallClock::now().as_secs();
        // The cluster lists a certificate some seconds after its first use, and only with a quorum.
        let presented = lock(&self.presented).list(now_s);
        let presented = presented.iter().map(|presented| &presented.record);
        let listed = Arc::clone(&self.revoked.borrow());
        replaced_key::refusal(certificate, presented.chain(&listed.members), now_s)
    }

    /// Checks that an authenticated peer may connect.
    pub(super) fn authorise(&self, certified: &Certified, side: Side) -> Result<(), Refusal> {
        let name = &certified.name;
        self.check_cluster(name.cluster)?;
        let now_s = WallClock::now().as_secs();
        // Also a refused one, so that the cluster learns the key of a revoked certificate.
        lock(&self.presented).add(&certified.record, now_s);
        if self.is_denied(name.subject.node()) {
            return Err(Refusal::Removed(name.subject.clone()));
        }
        if let Some(by) = self.revoked.borrow().find(&certified.record, now_s) {
            return Err(Refusal::Revoked(name.subject.clone(), by));
        }
        if side == Side::Answered && !name.subject.is_member() {
            return Err(Refusal::NotANode(name.subject.clone()));
        }
        Ok(())
    }

    /// Permit for a connection of `subject` that does not belong to a peer.
    pub(super) fn connection_permit(
        &self,
        kind: Kind,
        subject: &Subject,
    ) -> Result<ConnectionPermit, Refusal> {
        let permit = self.connection_limits.try_acquire(kind, subject);
        permit.map_err(|limit| Refusal::TooManyConnections(subject.clone(), limit))
    }

    /// Permit for a discovery connection of `subject`, which is closed after [`HELLO_TIMEOUT`].
    pub(super) fn discovery_permit(
        &self,
        connection: &Connection,
        subject: &Subject,
    ) -> Result<ConnectionPermit, Refusal> {
        let permit = self.connection_permit(Kind::Discovery, subject)?;
        let connection = connection.clone();
        self.tasks.spawn(async move {
            sleep(HELLO_TIMEOUT).await;
            connection.close(VarInt::from_u32(crate::close::DONE), b"discovered");
        });
        Ok(permit)
    }

    /// Records the IP address `ip`, under which `node` sees this one. The known address stays while this host
    /// still has it, so that peers on different networks do not alternate it, unless the new one has a wider
    /// scope.
    pub(super) fn observe(&self, node: NodeId, ip: IpAddr) {
        if node == self.local.node {
            return;
        }
        let ip = ip.to_canonical();
        let mut observed = lock(&self.observed);
        let stays = observed.is_some_and(|known| match AddrScope::of(ip).cmp(&AddrScope::of(known)) {
            Ordering::Less => true,
            Ordering::Equal => bind_udp(SocketAddr::new(known, 0)).is_ok(),
            Ordering::Greater => false,
        });
        if !stays {
            *observed = Some(ip);
        }
    }

    /// Hello for the peer at `remote`.
    pub(super) fn hello(&self, purpose: Purpose, remote: SocketAddr) -> Hello {
        Hello {
            versions: self.versions,
            purpose,
            cluster: self.local.cluster,
            identity: self.local.as_peer(),
            observed: plain_addr(remote),
            early_answers: None,
        }
    }

    /// Logs that this node refused a connection, unless an equal message was logged recently.
    pub(super) fn warn_refused(&self, remote: SocketAddr, refusal: &Refusal) {
        if refusal.is_expected() {
            debug!(%remote, reason = %refusal, "refused connection");
            return;
        }
        let code = refusal.close_code().into_inner();
        if let Some(suppressed) = self.should_log(remote, refusal.reason(), code) {
            warn!(%remote, reason = %refusal, suppressed, "refused connection");
        }
    }

    /// Logs that TLS or the peer refused a connection, unless an equal message was logged recently.
    pub(super) fn warn_explained(&self, remote: SocketAddr, reason: &Explained) {
        if let Some(suppressed) = self.should_log(remote, reason.label, reason.code) {
            warn!(%remote, %reason, suppressed, "connection refused");
        }
    }

    /// Number of equal messages that were suppressed, if this one is to be logged.
    pub(super) fn should_log(&self, remote: SocketAddr, reason: &'static str, code: u64) -> Option<u64> {
        let key = (remote.ip().to_canonical(), reason, code);
        lock(&self.refusals).note(key, Instant::now())
    }

    pub(super) fn check_cluster(&self, theirs: ClusterId) -> Result<(), Refusal> {
        let ours = self.local.cluster;
        if theirs == ours {
            Ok(())
        } else {
            Err(Refusal::OtherCluster { ours, theirs })
        }
    }

    /// Checks that a hello matches the peer's certificate, and does not come from a duplicate of this node.
    pub(super) fn check_hello(&self, hello: &Hello, certified: &CertificateName) -> Result<(), Refusal> {
        self.check_cluster(hello.cluster)?;
        let certified = certified.subject.node();
        if hello.identity.node != certified {
            return Err(Refusal::WrongNode {
                claimed: hello.identity.node,
                certified,
            });
        }
        if certified != 0 && certified == self.local.node && hello.identity != self.local.as_peer() {
            return Err(Refusal::DuplicateNode(self.local.node));
        }
        Ok(())
    }
}
