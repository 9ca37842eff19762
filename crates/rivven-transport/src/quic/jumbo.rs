//! Jumbo frames between members.
//!
//! Much of the cost of QUIC is that of each packet. So where this host's route allows it, a member searches for larger
//! packets than those of Ethernet. QUIC uses a size only after the peer has acknowledged a probe of that size, and returns
//! to small packets if the large ones stop arriving (RFC 8899).

use std::net::SocketAddr;

/// Largest UDP payload in bytes. QUIC passes up to ten packets to the system at once, which must fit into 64 KiB.
pub(super) const MAX_PACKET: u16 = 6_500;

/// MTU of Ethernet without jumbo frames.
const ETHERNET_MTU: u32 = 1_500;

/// Bytes of the headers of IPv6 and UDP.
const HEADERS: u32 = 48;

/// Largest UDP payload that is worth a probe on the way from `local` to `remote`. `None` without jumbo frames.
pub(super) fn largest_packet(local: SocketAddr, remote: SocketAddr) -> Option<u16> {
    packet_within(route_mtu(local, remote)?)
}

fn packet_within(mtu: u32) -> Option<u16> {
    let payload = (mtu > ETHERNET_MTU).then(|| mtu - HEADERS)?;
    Some(u16::try_from(payload).unwrap_or(u16::MAX).min(MAX_PACKET))
}

/// Asks the system, and sends nothing.
#[cfg(target_os = "linux")]
fn route_mtu(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    use rivven_transport_rpc::{internal::connect_std_udp, plain_addr};
    use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

    let remote = plain_addr(remote);
    let socket = connect_std_udp(local, remote).ok()?;
    match remote {
        SocketAddr::V4(_) => ip_mtu(&socket).ok(),
        SocketAddr::V6(_) => ipv6_mtu(&socket).ok(),
    }
}

#[cfg(not(target_os = "linux"))]
const fn route_mtu(_local: SocketAddr, _remote: SocketAddr) -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_mtu_above_that_of_ethernet_gives_larger_packets() {
        let packets = [576, 1_500, 4_000, 9_001, 65_536].map(packet_within);
        assert_eq!(
            packets,
            [None, None, Some(3_952), Some(MAX_PACKET), Some(MAX_PACKET)]
        );
    }
}
