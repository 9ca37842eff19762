//! UDP sockets for IPv4 and IPv6, and the display form of their addresses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
};

use socket2::{Domain, Protocol, Socket, Type};
use tracing::info;

/// Binds a UDP socket to `addr`.
///
/// `[::]` accepts IPv4 as well, whatever the system's default. On a host without IPv6, the socket is bound to
/// `0.0.0.0` instead.
///
/// # Errors
/// Operating system error: the port is in use, or no interface has the address.
pub fn bind_udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    bind_with(addr, |addr| {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, Some(Protocol::UDP))?;
        if addr.is_ipv6() && addr.ip().is_unspecified() {
            socket.set_only_v6(false)?;
        }
        socket.bind(&addr.into())?;
        Ok(socket.into())
    })
}

fn bind_with<S>(addr: SocketAddr, bind: impl Fn(SocketAddr) -> io::Result<S>) -> io::Result<S> {
    let error = match bind(addr) {
        Err(error) if addr.is_ipv6() && addr.ip().is_unspecified() => error,
        bound => return bound,
    };
    if error.kind() == io::ErrorKind::AddrInUse {
        return Err(error);
    }
    // If IPv4 can be bound, the error is specific to IPv6.
    let Ok(socket) = bind((Ipv4Addr::UNSPECIFIED, addr.port()).into()) else {
        return Err(error);
    };
    info!(%addr, %error, "this host has no IPv6; using IPv4 alone");
    Ok(socket)
}

/// Connects a UDP socket with a port chosen by the system to `remote`. Only a connected socket reports that
/// the host of `remote` refuses a datagram (RFC 1122, section 4.1.3.3).
///
/// It sends from the IP address of `local`, so that routes and firewalls treat the packets like those of
/// the socket that is bound there. The system chooses the address if that of `local` is unspecified or of another
/// family.
///
/// # Errors
/// Operating system error, for instance that there is no route.
///
/// # Panics
/// Outside a tokio runtime with I/O.
pub async fn connect_udp(local: SocketAddr, remote: SocketAddr) -> io::Result<tokio::net::UdpSocket> {
    let mut from = plain_addr(local);
    match (from, remote) {
        (SocketAddr::V6(_), SocketAddr::V4(_)) => from.set_ip(Ipv4Addr::UNSPECIFIED.into()),
        (SocketAddr::V4(_), SocketAddr::V6(_)) => from.set_ip(Ipv6Addr::UNSPECIFIED.into()),
        (SocketAddr::V4(_), SocketAddr::V4(_)) | (SocketAddr::V6(_), SocketAddr::V6(_)) => {}
    }
    from.set_port(0);
    let socket = tokio::net::UdpSocket::bind(from).await?;
    socket.connect(remote).await?;
    Ok(socket)
}

/// Converts an IPv4-mapped IPv6 address (RFC 4291, section 2.5.5.2), as a dual-stack socket reports it, to
/// IPv4. Leaves all other addresses unchanged, including the interface of a link-local address.
#[must_use]
pub const fn plain_addr(addr: SocketAddr) -> SocketAddr {
    match addr.ip().to_canonical() {
        IpAddr::V4(ip) => SocketAddr::new(IpAddr::V4(ip), addr.port()),
        IpAddr::V6(_) => addr,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unspecified_address_receives_ipv4_and_ipv6() {
        let socket = bind_udp("[::]:0".parse().unwrap()).unwrap();
        let port = socket.local_addr().unwrap().port();
        let mut buffer = [0; 8];
        for host in ["127.0.0.1", "::1"] {
            let ip: IpAddr = host.parse().unwrap();
            let Ok(from) = bind_udp(SocketAddr::new(ip, 0)) else {
                eprintln!("skipped: this host has no {ip}");
                continue;
            };
            from.send_to(b"hello", SocketAddr::new(ip, port)).unwrap();
            let (len, seen) = socket.recv_from(&mut buffer).unwrap();
            assert_eq!((len, plain_addr(seen)), (5, from.local_addr().unwrap()));
        }
        let taken = bind_udp(SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port)).unwrap_err();
        assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_host_without_ipv6_serves_ipv4_and_no_other_failure_is_covered_up() {
        let any: SocketAddr = "[::]:7".parse().unwrap();
        let without_ipv6 = |addr: SocketAddr| match addr {
            SocketAddr::V4(_) => Ok(addr),
            SocketAddr::V6(_) => Err(io::Error::from(io::ErrorKind::Unsupported)),
        };
        assert_eq!(
            bind_with(any, without_ipv6).unwrap(),
            "0.0.0.0:7".parse().unwrap()
        );
        assert!(bind_with("[::1]:7".parse().unwrap(), without_ipv6).is_err());
        for kind in [io::ErrorKind::AddrInUse, io::ErrorKind::PermissionDenied] {
            let failing = |_| Err::<(), _>(io::Error::from(kind));
            assert_eq!(bind_with(any, failing).unwrap_err().kind(), kind);
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: further loopback addresses")]
    async fn a_connected_socket_sends_from_the_given_address_where_it_can() {
        let remote = bind_udp("127.0.0.1:0".parse().unwrap()).unwrap();
        let remote = remote.local_addr().unwrap();
        for (local, expected) in [
            ("127.0.0.7:9093", "127.0.0.7"),
            ("0.0.0.0:9093", "127.0.0.1"),
            ("[::]:9093", "127.0.0.1"),
        ] {
            let socket = connect_udp(local.parse().unwrap(), remote).await.unwrap();
            assert_eq!(socket.local_addr().unwrap().ip().to_string(), expected, "{local}");
        }
    }

    #[test]
    fn ipv4_mapped_addresses_are_shown_as_ipv4() {
        let check = |text: &str, expected: &str| {
            assert_eq!(plain_addr(text.parse().unwrap()).to_string(), expected);
        };
        check("[::ffff:10.0.0.1]:7", "10.0.0.1:7");
        check("[2001:db8::1]:7", "[2001:db8::1]:7");
        check("[fe80::1%3]:7", "[fe80::1%3]:7");
        check("10.0.0.1:7", "10.0.0.1:7");
    }
}
