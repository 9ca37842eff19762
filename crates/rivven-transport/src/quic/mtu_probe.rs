//! MTU probe: finds out whether a handshake fails because the path's MTU is too small for QUIC.
//!
//! QUIC's handshake packets have 1,200 bytes, and must not be fragmented (RFC 9000, section 14). The probe sends
//! packets of that size from two sockets, of which only one allows fragmentation. If only that socket gets answers, the
//! MTU is too small.
//!
//! The probe cannot detect a path that drops large packets silently. The sender's host then never learns that it must
//! fragment the packets, so neither socket gets an answer.

use std::{net::SocketAddr, time::Duration};

use quinn::udp::UdpSocketState;
use rivven_transport_rpc::connect_udp;
use tokio::time::sleep;

use super::version_probe::count_answers;

/// The probe starts if a handshake has not completed within this time.
const DELAY: Duration = Duration::from_millis(400);

/// Number of probe packets that each of the two sockets sends. One socket allows fragmentation, and the other forbids
/// it.
///
/// With this many packets, random loss is unlikely to drop all packets of one socket and none of the other.
const PACKETS: u16 = 6;

/// Interval between two probe packets.
const INTERVAL: Duration = Duration::from_millis(100);

/// Waits for `DELAY`, and then probes the path to `remote`. Returns `true` if large packets get an answer only when
/// they may be fragmented. Takes 1.2 s.
pub(super) async fn is_too_small(local: SocketAddr, remote: SocketAddr) -> bool {
    sleep(DELAY).await;
    let sockets = tokio::try_join!(connect_udp(local, remote), connect_udp(local, remote));
    let Ok((fragmenting, whole)) = sockets else {
        return false;
    };
    // Give the socket `whole` the options of a QUIC socket, which forbid fragmentation.
    if UdpSocketState::new((&whole).into()).is_err() {
        return false;
    }
    let count = |socket| count_answers(socket, PACKETS, INTERVAL);
    tokio::join!(count(&fragmenting), count(&whole)) == (PACKETS, 0)
}

/// Returns the error message for a failed handshake with `remote`, for use when [`is_too_small`] has returned `true`.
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
