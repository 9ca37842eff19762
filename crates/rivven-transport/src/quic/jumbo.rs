//! Jumbo frames between members.
//!
//! Much of the cost of QUIC is paid per packet, so larger packets are cheaper per byte. If the host's route allows
//! jumbo frames, a member therefore probes for packet sizes above the normal Ethernet MTU.
//!
//! QUIC uses a size only after the peer has acknowledged a probe of that size. If large packets stop arriving, QUIC
//! falls back to small packets (RFC 8899).

use std::net::SocketAddr;

/// Largest UDP payload in bytes that a member probes for. QUIC passes up to ten packets to the operating system in one
/// call, and all ten together must fit into 64 KiB.
pub(super) const MAX_PACKET: u16 = 6_500;

/// MTU of Ethernet without jumbo frames.
const ETHERNET_MTU: u32 = 1_500;

/// Bytes of the headers of IPv6 and UDP.
const HEADERS: u32 = 48;

/// Returns the largest UDP payload to probe for on the route to `remote`. Returns `None` unless the route
/// allows jumbo frames.
pub(super) fn largest_packet(remote: SocketAddr) -> Option<u16> {
    packet_within(route_mtu(remote)?)
}

fn packet_within(mtu: u32) -> Option<u16> {
    let payload = (mtu > ETHERNET_MTU).then(|| mtu - HEADERS)?;
    Some(u16::try_from(payload).unwrap_or(u16::MAX).min(MAX_PACKET))
}

cfg_select! {
    target_os = "linux" => {
        /// Asks the operating system for the MTU of the route to `remote`. Sends no packet.
        fn route_mtu(remote: SocketAddr) -> Option<u32> {
            use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};

            use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

            let remote = rivven_transport_rpc::plain_addr(remote);
            let connect_from = |local: SocketAddr| {
                let socket = UdpSocket::bind(local).ok()?;
                socket.connect(remote).ok().map(|()| socket)
            };
            match remote {
                SocketAddr::V4(_) => ip_mtu(connect_from((Ipv4Addr::UNSPECIFIED, 0).into())?).ok(),
                SocketAddr::V6(_) => ipv6_mtu(connect_from((Ipv6Addr::UNSPECIFIED, 0).into())?).ok(),
            }
        }
    }
    _ => {
        const fn route_mtu(_remote: SocketAddr) -> Option<u32> {
            None
        }
    }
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
