//! Socket of a member: UDP, or one of a simulated network.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use rivven_transport_rpc::{MemorySocket, bind_udp};
use rivven_types::PeerAddr;
use tokio::net::UdpSocket;
use tracing::{trace, warn};

use super::StartError;

/// Socket for the datagrams of a member.
#[derive(Debug)]
pub(super) enum Socket {
    Udp(UdpSocket, SocketAddr),
    Memory(MemorySocket),
}

impl Socket {
    /// Binds a UDP socket. `[::]` accepts IPv4 and IPv6, as for calls.
    pub(super) async fn bind(addr: &PeerAddr) -> Result<Self, StartError> {
        let failed = |source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => StartError::PortInUse {
                addr: addr.clone(),
                source,
            },
            _ => StartError::Bind {
                addr: addr.clone(),
                source,
            },
        };
        let socket = match addr.as_socket_addr() {
            Some(addr) => bind_udp(addr).and_then(|socket| {
                socket.set_nonblocking(true)?;
                UdpSocket::from_std(socket)
            }),
            None => UdpSocket::bind((addr.host(), addr.port())).await,
        };
        let socket = socket.map_err(failed)?;
        let local = socket.local_addr().map_err(failed)?;
        Ok(Self::Udp(socket, local))
    }

    pub(super) const fn local_addr(&self) -> SocketAddr {
        match self {
            Self::Udp(_, local) => *local,
            Self::Memory(socket) => socket.local_addr(),
        }
    }

    /// Must be called once before the first datagram is sent: until then tokio refuses to send.
    pub(super) async fn writable(&self) {
        if let Self::Udp(socket, _) = self
            && let Err(error) = socket.writable().await
        {
            warn!(%error, "gossip socket failed; trying again");
        }
    }

    /// Waits until a datagram has arrived.
    pub(super) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Udp(socket, _) => socket.readable().await,
            Self::Memory(socket) => {
                socket.readable().await;
                Ok(())
            }
        }
    }

    pub(super) fn try_recv_from(&self, datagram: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        match self {
            Self::Udp(socket, _) => socket.try_recv_from(datagram),
            Self::Memory(socket) => socket.try_recv_from(datagram),
        }
    }

    /// Sends a datagram. A full send buffer is handled like any other packet loss.
    pub(super) fn send_to(&self, datagram: &[u8], to: SocketAddr) {
        match self {
            Self::Udp(socket, local) => {
                if let Err(error) = socket.try_send_to(datagram, reachable(to, *local)) {
                    trace!(%to, %error, "gossip datagram not sent");
                }
            }
            Self::Memory(socket) => socket.send_to(datagram, to),
        }
    }
}

/// Converts `to` to the address family of the socket: a socket bound to `[::]` reaches IPv4 hosts only by mapped
/// addresses.
fn reachable(to: SocketAddr, local: SocketAddr) -> SocketAddr {
    match (to.ip(), local.ip()) {
        (IpAddr::V4(v4), IpAddr::V6(_)) => SocketAddr::new(v4.to_ipv6_mapped().into(), to.port()),
        (IpAddr::V4(_) | IpAddr::V6(_), IpAddr::V4(_) | IpAddr::V6(_)) => to,
    }
}
