//! Port probe: asks a peer's host whether the peer's port is still open.
//!
//! A killed process sends no close frame, and QUIC detects its end only by timeouts: its socket is not
//! connected, so the operating system does not report ICMP errors to it. A connected socket gets an error
//! when the peer's host refuses a packet (ICMP port unreachable; RFC 1122, section 4.1.3.3).
//!
//! Hosts limit the rate of these reports; Linux sends six to one sender, then one per second, and packets of
//! QUIC count too. So a report is cached for a while, and the socket is kept open for late reports.

use std::{
    io::ErrorKind::{ConnectionRefused, ConnectionReset},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use rivven_transport_rpc::connect_udp;
use tokio::{
    net::UdpSocket,
    sync::Mutex,
    time::{Instant, timeout},
};

use crate::limits::PORT_REPORT_TTL;

/// Probe packet. Too short for a QUIC endpoint to answer or to keep state for.
const PACKET: &[u8] = &[0];

/// Probe for the port of one peer.
#[derive(Debug, Default)]
pub(super) struct PortProbe(Mutex<Option<LastProbe>>);

/// Last probe.
#[derive(Debug)]
struct LastProbe {
    remote: SocketAddr,
    /// A late report arrives at this socket.
    socket: UdpSocket,
    /// Time of the last report that the port is closed.
    refused: Option<Instant>,
}

impl PortProbe {
    /// Whether the host of `remote` reports a closed port within `time_limit`, or has reported one recently.
    /// Silence does not count as closed. `local` is the address of this node.
    pub(super) async fn refuses(&self, local: SocketAddr, remote: SocketAddr, time_limit: Duration) -> bool {
        let mut last = self.0.lock().await;
        let is_recent = |last: &LastProbe| last.refused.is_none_or(|at| at.elapsed() < PORT_REPORT_TTL);
        if !last
            .as_ref()
            .is_some_and(|last| last.remote == remote && is_recent(last))
        {
            *last = connect_udp(local, remote).await.ok().map(|socket| LastProbe {
                remote,
                socket,
                refused: None,
            });
        }
        let Some(last) = last.as_mut() else { return false };
        if last.refused.is_none() {
            let refused = is_refused(&last.socket, time_limit).await;
            last.refused = refused.then(Instant::now);
        }
        last.refused.is_some()
    }

    /// Closes the socket, after a probe in progress.
    pub(super) async fn close(&self) {
        *self.0.lock().await = None;
    }

    #[cfg(test)]
    pub(super) fn has_socket(&self) -> bool {
        !self.0.try_lock().is_ok_and(|last| last.is_none())
    }

    /// Clears the cached report, because a process listens at the port again.
    pub(super) fn forget(&self) {
        // A probe in progress will find the current state.
        if let Ok(mut last) = self.0.try_lock() {
            *last = None;
        }
    }
}

/// Whether the host of `remote` reports within `time_limit` that the port is closed.
pub(super) async fn is_port_closed(remote: SocketAddr, time_limit: Duration) -> bool {
    let any = (Ipv4Addr::UNSPECIFIED, 0).into();
    PortProbe::default().refuses(any, remote, time_limit).await
}

async fn is_refused(socket: &UdpSocket, time_limit: Duration) -> bool {
    let told = async {
        socket.send(PACKET).await?;
        // Any received packet means that the port is open.
        socket.recv(&mut [0; 1]).await
    };
    let told = timeout(time_limit, told).await;
    // Windows reports a refused packet as a reset.
    matches!(told, Ok(Err(error)) if matches!(error.kind(), ConnectionRefused | ConnectionReset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_port_without_a_listener_is_reported_as_closed() {
        let probe = PortProbe::default();
        let time_limit = Duration::from_secs(5);
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addr = socket.local_addr().unwrap();
        assert!(!probe.refuses(addr, addr, Duration::from_millis(50)).await);
        drop(socket);
        assert!(probe.refuses(addr, addr, time_limit).await);
        // The report remains valid for a while, even with an open port, until a connection clears it.
        let socket = UdpSocket::bind(addr).await.unwrap();
        assert!(probe.refuses(addr, addr, Duration::ZERO).await);
        probe.forget();
        assert!(!probe.refuses(addr, addr, Duration::from_millis(50)).await);
        drop(socket);
    }
}
