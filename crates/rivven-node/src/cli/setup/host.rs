//! Checks of `--host`. A wrong name would end up in the certificate, in tokens and in the list of members.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs as _, UdpSocket},
};

use rivven_cluster::PeerAddr;
use rivven_types::codes;

use crate::cli::failure::Failure;

/// Refuses an address that does not lead to this machine.
pub(super) fn check_is_own(address: &PeerAddr) -> Result<(), Failure> {
    judge(address, resolve(address), is_local)
}

/// IP addresses of a host, from the resolver of the system.
pub(super) fn resolve(address: &PeerAddr) -> io::Result<Vec<SocketAddr>> {
    Ok((address.host(), 0).to_socket_addrs()?.collect())
}

fn judge(
    address: &PeerAddr,
    resolved: io::Result<Vec<SocketAddr>>,
    is_local: impl Fn(SocketAddr) -> bool,
) -> Result<(), Failure> {
    let host = address.host();
    let cause = match resolved {
        Ok(found) if found.iter().copied().any(is_local) => return Ok(()),
        Ok(_) => format!("--host {host} is no address of this machine"),
        Err(error) => format!("--host {host} does not resolve on this machine ({error})"),
    };
    let remedy = format!(
        "name this host. If the others do reach it at that address, as behind NAT, add `--set advertise_address={address}`"
    );
    Err(Failure::new(codes::WRONG_USAGE, cause).with_remedy(remedy))
}

/// Only an address of this machine can be bound. Nothing is sent.
fn is_local(address: SocketAddr) -> bool {
    !UdpSocket::bind(address).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_must_resolve_to_this_machine() {
        let address: PeerAddr = "node3:9093".parse().unwrap();
        let check = |resolved| judge(&address, resolved, |found| found.ip().is_loopback());
        let at = |ips: &[&str]| {
            Ok(ips
                .iter()
                .map(|ip| SocketAddr::new(ip.parse().unwrap(), 0))
                .collect())
        };
        check(at(&["192.0.2.1", "127.0.1.1"])).unwrap();
        let other = check(at(&["192.0.2.1"])).unwrap_err().to_string();
        assert!(other.contains("no address of this machine"), "{other}");
        assert!(other.contains("advertise_address=node3:9093"), "{other}");
        let unknown = check(Err(io::Error::other("unknown"))).unwrap_err().to_string();
        assert!(unknown.contains("does not resolve"), "{unknown}");
        check_is_own(&"127.0.0.1:9093".parse().unwrap()).unwrap();
    }
}
