//! Addresses at which other nodes reach this one: configured, bound, or observed by peers.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use rivven_cluster_config::validate::with_port;
use rivven_types::PeerAddr;

use crate::context::Context;

/// Interval at which a node checks whether a peer has reported its observed address.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(50);

impl Context {
    /// QUIC address. Waits for a peer to report the observed one if necessary.
    pub async fn quic_address(&self) -> PeerAddr {
        loop {
            if let Some(addr) = self.known_quic_address() {
                return addr;
            }
            tokio::time::sleep(OBSERVE_INTERVAL).await;
        }
    }

    /// QUIC address, if it is known yet.
    pub fn known_quic_address(&self) -> Option<PeerAddr> {
        if let Some(addr) = &self.config.advertise_address {
            return Some(addr.clone());
        }
        if !self.bound.ip().is_unspecified() {
            return Some(self.bound.into());
        }
        let observed = self.transport.observed_ip();
        // In a cluster of one, no peer observes the address and none needs it.
        let alone = self.config.founds_alone() && self.resolver.has_tried();
        let ip = observed.or(alone.then_some(Ipv4Addr::LOCALHOST.into()))?;
        Some(SocketAddr::new(ip, self.bound.port()).into())
    }

    /// Gossip address of a node with the QUIC address `quic`.
    pub fn gossip_address(&self, quic: &PeerAddr) -> PeerAddr {
        if let Some(addr) = &self.config.gossip_advertise {
            return addr.clone();
        }
        let own = self.swim.member(self.local.node).map(|view| view.addr);
        match own.filter(|addr| !addr.ip().is_unspecified()) {
            Some(addr) => addr.into(),
            None => with_port(quic, self.swim.local_addr().port()).unwrap_or_else(|| quic.clone()),
        }
    }
}
