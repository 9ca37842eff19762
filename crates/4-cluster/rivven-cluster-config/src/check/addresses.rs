//! Checks of addresses: peers can dial them, and sockets do not collide.

use std::net::IpAddr;

use rivven_types::PeerAddr;

use super::{Check, MAX_FOUNDERS};
use crate::ConfigError;

/// Maximum number of `gossip.known_peers`.
const MAX_KNOWN_PEERS: usize = 64;

impl Check<'_> {
    pub(crate) fn addresses(&self) -> Result<(), ConfigError> {
        let config = self.0;
        let advertised = [
            ("cluster.advertise_address", &config.advertise_address),
            (
                "cluster.gossip.advertise_address",
                &config.gossip.advertise_address,
            ),
        ];
        for (path, addr) in advertised {
            if let Some(addr) = addr {
                self.dialable(path, addr)?;
            }
        }
        self.dialables("cluster.raft.peers", &config.raft.peers, MAX_FOUNDERS)?;
        self.dialables(
            "cluster.gossip.known_peers",
            &config.gossip.known_peers,
            MAX_KNOWN_PEERS,
        )?;
        let gossip_ip = config.gossip.bind_address.unwrap_or(config.bind_address.ip());
        let port = config.bind_address.port();
        if port != 0 && port == config.gossip.bind_port && overlap(gossip_ip, config.bind_address.ip()) {
            let problem = format!("port {port} is taken by `cluster.bind_address`, which is UDP as well");
            return Err(self.invalid(
                "cluster.gossip.bind_port",
                problem,
                "give gossip a port of its own",
            ));
        }
        Ok(())
    }

    pub(crate) fn dialable(&self, path: &str, addr: &PeerAddr) -> Result<(), ConfigError> {
        if addr.is_unspecified() {
            let problem = format!("{addr} can be bound, but nobody can dial it");
            return Err(self.invalid(path, problem, "name the host or address that peers use"));
        }
        if addr.port() == 0 {
            let problem = format!("{addr} has port 0, which nobody can dial");
            return Err(self.invalid(path, problem, "name the port the peer listens on"));
        }
        Ok(())
    }

    fn dialables(&self, path: &str, addrs: &[PeerAddr], limit: usize) -> Result<(), ConfigError> {
        if addrs.len() > limit {
            let problem = format!("{} addresses", addrs.len());
            return Err(self.invalid(path, problem, format!("name at most {limit}")));
        }
        for (at, addr) in addrs.iter().enumerate() {
            let path = format!("{path}[{at}]");
            self.dialable(&path, addr)?;
            if addrs.iter().take(at).any(|earlier| earlier == addr) {
                return Err(self.invalid(&path, format!("{addr} is named twice"), "name each peer once"));
            }
        }
        Ok(())
    }
}

/// Whether two sockets on the same port would collide.
fn overlap(a: IpAddr, b: IpAddr) -> bool {
    a == b || a.is_unspecified() || b.is_unspecified()
}
