//! Second listener of the admin API, for the commands on the node's own machine.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use rivven_admin::{BindError, bind_health};
use tokio::net::TcpListener;
use tracing::warn;

/// Opens the port of `admin` at 127.0.0.1 too, where commands look for the node. `None` if that is not needed or fails.
pub(super) async fn bind_beside(admin: &TcpListener) -> Option<TcpListener> {
    let configured = admin.local_addr().ok()?;
    match bind_health(address_beside(configured)?).await {
        Ok(listener) => Some(listener),
        // On most systems, `[::]` includes the addresses of IPv4.
        Err(BindError::InUse(_)) if configured.ip().is_unspecified() => None,
        // Several nodes may share a machine and a port.
        Err(error) => {
            warn!(%error, "commands on this machine reach this node only with a certificate");
            None
        }
    }
}

/// Nodes at other addresses of 127.0.0.0/8 share a machine on purpose, so none of them takes 127.0.0.1.
fn address_beside(configured: SocketAddr) -> Option<SocketAddr> {
    match configured.ip().to_canonical() {
        IpAddr::V4(ip) if ip.is_loopback() || ip.is_unspecified() => None,
        IpAddr::V4(_) | IpAddr::V6(_) => Some((Ipv4Addr::LOCALHOST, configured.port()).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_without_the_loopback_of_ipv4_gets_a_second_listener() {
        for (configured, expected) in [
            ("127.0.0.1:9640", None),
            ("127.0.0.2:9640", None),
            ("0.0.0.0:9640", None),
            ("192.0.2.1:9640", Some("127.0.0.1:9640")),
            ("[2001:db8::1]:7", Some("127.0.0.1:7")),
            ("[::1]:9640", Some("127.0.0.1:9640")),
            ("[::]:9640", Some("127.0.0.1:9640")),
        ] {
            let address = address_beside(configured.parse().unwrap());
            assert_eq!(address.map(|address| address.to_string()).as_deref(), expected);
        }
    }
}
