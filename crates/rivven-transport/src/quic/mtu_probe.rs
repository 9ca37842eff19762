//! MTU probe: finds out whether a handshake fails because the path does not carry packets of QUIC's smallest size.
//!
//! QUIC forbids the fragmentation of its packets, and those of a handshake have 1,200 bytes (RFC 9000, section 14). The
//! probe sends packets of that size with and without this ban. It learns nothing about a path that drops large packets
//! without telling the sender, since the sender's host fragments none then.

use std::{net::SocketAddr, time::Duration};

use quinn::udp::UdpSocketState;
use rivven_transport_rpc::connect_udp_from;
use tokio::time::sleep;

use super::version_probe::count_answers;

/// Time after which a handshake is late enough for a probe.
const DELAY: Duration = Duration::from_millis(400);

/// Number of packets of each kind. Random loss is unlikely to drop all of one kind and none of the other.
const PACKETS: u16 = 6;

/// Interval of the packets.
const INTERVAL: Duration = Duration::from_millis(100);

/// Waits a moment, and returns whether `remote` answers large packets only if they may be fragmented. Takes 1.2 s.
pub(super) async fn is_too_small(local: SocketAddr, remote: SocketAddr) -> bool {
    sleep(DELAY).await;
    let sockets = tokio::try_join!(connect_udp_from(local, remote), connect_udp_from(local, remote));
    let Ok((fragmenting, whole)) = sockets else {
        return false;
    };
    // Sets the options of a QUIC socket.
    if UdpSocketState::new((&whole).into()).is_err() {
        return false;
    }
    let count = |socket| count_answers(socket, PACKETS, INTERVAL);
    tokio::join!(count(&fragmenting), count(&whole)) == (PACKETS, 0)
}

/// Cause and remedy of a failed handshake with `remote`, if [`is_too_small`].
pub(super) fn cause(remote: SocketAddr) -> String {
    let needed = if remote.ip().to_canonical().is_ipv4() {
        "1,228"
    } else {
        "1,280"
    };
    format!(
        "the MTU of the path to {remote} is too small: a node runs there, but QUIC needs an MTU of {needed} bytes"
    )
}
