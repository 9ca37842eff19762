//! Peer: its addresses, its latest identity, and the connections with it.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use quinn::VarInt;
use rivven_transport_rpc::{
    LinkEstimate, PathStats, PeerIdentity, PeerStatus, internal::Dialler, plain_addr,
};
use rivven_types::{NodeId, PeerAddr, internal::lock};

use super::{
    addresses::Addresses,
    carrier::Connection,
    hello::{Purpose, Refusal},
    port_probe::PortProbe,
    route::Route,
};
use crate::limits::{MAX_PEER_CONNECTIONS, MAX_ROUND_TRIP};

/// Peer.
pub(super) struct Peer {
    pub(super) node: NodeId,
    /// Detects whether a process listens at the peer's address.
    pub(super) port: PortProbe,
    known: Mutex<Known>,
    main: Route,
    bulk: Route,
}

#[derive(Default)]
struct Known {
    addrs: Addresses,
    identity: Option<PeerIdentity>,
    /// Connections for calls that have not ended, in both directions, oldest first.
    connections: Vec<(Dialler, Connection)>,
}

impl Peer {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            port: PortProbe::default(),
            known: Mutex::default(),
            main: Route::new(),
            bulk: Route::new(),
        }
    }

    /// Route for the calls of `purpose`.
    pub(super) const fn route(&self, purpose: Purpose) -> &Route {
        match purpose {
            Purpose::Bulk => &self.bulk,
            Purpose::Main | Purpose::Discover => &self.main,
        }
    }

    /// Addresses of the peer, the most likely first.
    pub(super) fn addrs(&self) -> Vec<PeerAddr> {
        lock(&self.known).addrs.all().to_vec()
    }

    pub(super) fn has_addr(&self) -> bool {
        !lock(&self.known).addrs.all().is_empty()
    }

    /// See [`Addresses::set`].
    pub(super) fn set_addr(&self, addr: PeerAddr) {
        let moved = lock(&self.known).addrs.set(addr);
        if moved {
            self.retry();
        }
    }

    /// See [`Addresses::add`].
    pub(super) fn add_addr(&self, addr: PeerAddr) {
        lock(&self.known).addrs.add(addr);
    }

    /// Ends the pauses between connection attempts.
    pub(super) fn retry(&self) {
        for route in [&self.main, &self.bulk] {
            if route.has_failed() {
                route.retry.notify_one();
            }
        }
    }

    pub(super) fn identity(&self) -> Option<PeerIdentity> {
        lock(&self.known).identity.clone()
    }

    /// Records an identity that was proven by certificate and hello. See [`Known::admit`].
    pub(super) fn admit(&self, identity: &PeerIdentity) -> Result<(), Refusal> {
        lock(&self.known).admit(identity)
    }

    /// Records the proven identity of the other end of `connection`, and the connection until the returned value is
    /// dropped. A later start of the peer closes it.
    pub(super) fn register(
        self: &Arc<Self>,
        identity: &PeerIdentity,
        dialler: Dialler,
        connection: &Connection,
    ) -> Result<Registration, Refusal> {
        let mut known = lock(&self.known);
        known.admit(identity)?;
        known.make_room(dialler);
        known.connections.push((dialler, connection.clone()));
        drop(known);
        self.port.forget();
        Ok(Registration {
            peer: Arc::clone(self),
            connection: connection.stable_id(),
        })
    }

    /// Address of the peer on the newest connection.
    pub(super) fn remote(&self) -> Option<SocketAddr> {
        let known = lock(&self.known);
        let (_, newest) = known.connections.last()?;
        Some(plain_addr(newest.remote_address()))
    }

    /// Packets on the newest connection.
    pub(super) fn path(&self) -> Option<PathStats> {
        let known = lock(&self.known);
        let path = known.connections.last()?.1.as_quic()?.stats().path;
        Some(PathStats {
            round_trip: path.rtt,
            sent_packets: path.sent_packets,
            lost_packets: path.lost_packets,
        })
    }

    /// Estimate of the connection that carries this node's calls. Without it, the round trip of any other.
    pub(super) fn link(&self) -> Option<LinkEstimate> {
        let Some(connection) = self.main.current() else {
            let round_trip = lock(&self.known).open().last()?.1.rtt();
            return Some(LinkEstimate::new(round_trip.min(MAX_ROUND_TRIP), None));
        };
        let path = connection.as_quic().map(|quic| quic.stats().path);
        let rate = path.map(|path| u128::from(path.cwnd) * 1_000_000 / path.rtt.as_micros().max(1));
        let rate = rate.and_then(|rate| u64::try_from(rate).ok());
        let mut link = LinkEstimate::new(connection.rtt().min(MAX_ROUND_TRIP), rate);
        link.packet_bytes = path.map(|path| path.current_mtu);
        link.queue = *lock(&self.main.queue);
        Some(link)
    }

    pub(super) fn status(&self) -> PeerStatus {
        if self.main.is_leaving() {
            return PeerStatus::Down;
        }
        let connected = lock(&self.known).open().next().is_some();
        match (connected, self.main.has_failed()) {
            (true, _) => PeerStatus::Up,
            (false, true) => PeerStatus::Down,
            (false, false) => PeerStatus::Unknown,
        }
    }

    /// Closes every connection for good, because this node is shut down.
    pub(super) fn close(&self) {
        for (_, connection) in std::mem::take(&mut lock(&self.known).connections) {
            // Dropping the last handle would close the connection without a reason.
            connection.close(VarInt::from_u32(crate::close::SHUTDOWN), b"shutting down");
        }
        for route in [&self.main, &self.bulk] {
            route.close("this node is shut down");
        }
    }

    /// Number of open connections that this node has dialled.
    #[cfg(test)]
    pub(super) fn open_connections(&self) -> usize {
        let known = lock(&self.known);
        known
            .open()
            .filter(|(dialler, _)| *dialler == Dialler::Us)
            .count()
    }

    /// Number of connections that this node has dialled and then used for its calls.
    #[cfg(test)]
    pub(super) fn dialled(&self) -> u64 {
        *lock(&self.main.used) + *lock(&self.bulk.used)
    }

    /// Makes this node replace the connection in use.
    #[cfg(test)]
    pub(super) fn outdate(&self, purpose: Purpose) {
        self.route(purpose).outdate();
    }

    /// Closes the oldest connection.
    #[cfg(test)]
    pub(super) fn close_oldest(&self) {
        lock(&self.known)
            .open()
            .take(1)
            .for_each(|(_, connection)| supersede(connection));
    }
}

impl Known {
    fn open(&self) -> impl Iterator<Item = &(Dialler, Connection)> {
        let open = |(_, connection): &&(Dialler, Connection)| connection.close_reason().is_none();
        self.connections.iter().filter(open)
    }

    /// Records `identity`.
    ///
    /// A higher boot epoch closes every connection with the earlier start. A lower one is refused, and so is another
    /// instance while one is connected.
    fn admit(&mut self, identity: &PeerIdentity) -> Result<(), Refusal> {
        match &self.identity {
            // Boot epochs of another data directory are not comparable.
            Some(latest) if latest.instance != identity.instance => {
                if self.open().next().is_some() {
                    return Err(Refusal::DuplicateNode(identity.node));
                }
            }
            Some(latest) if identity.boot_epoch < latest.boot_epoch => {
                return Err(Refusal::StaleEpoch {
                    claimed: identity.boot_epoch,
                    latest: latest.boot_epoch,
                });
            }
            Some(latest) if identity.boot_epoch > latest.boot_epoch => {
                self.open().for_each(|(_, connection)| supersede(connection));
            }
            Some(_) | None => {}
        }
        self.identity = Some(identity.clone());
        Ok(())
    }

    /// Closes the oldest connection of one direction if there are too many for another one.
    fn make_room(&mut self, dialler: Dialler) {
        let mut open = self.open().filter(|(of, _)| *of == dialler);
        let oldest = open.next();
        if let Some((_, oldest)) = oldest
            && open.count() + 1 >= MAX_PEER_CONNECTIONS
        {
            supersede(oldest);
        }
    }
}

fn supersede(connection: &Connection) {
    let code = VarInt::from_u32(crate::close::SUPERSEDED);
    connection.close(code, b"superseded by a newer connection");
}

/// Registration of a connection with its [`Peer`], until it is dropped.
pub(super) struct Registration {
    peer: Arc<Peer>,
    connection: usize,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut known = lock(&self.peer.known);
        known
            .connections
            .retain(|(_, connection)| connection.stable_id() != self.connection);
    }
}
