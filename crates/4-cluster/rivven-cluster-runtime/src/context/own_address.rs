//! Addresses at which other nodes reach this one: configured, bound, or observed by peers.

use std::{
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use rivven_types::{PeerAddr, internal::with_port};

use crate::context::Context;

/// Interval at which a node checks whether a peer has reported its observed address.
pub(crate) const OBSERVE_INTERVAL: Duration = Duration::from_millis(50);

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
        let at = |ip| SocketAddr::new(ip, self.bound.port()).into();
        let loopback = || at(Ipv4Addr::LOCALHOST.into());
        match observed {
            Some(ip) => Some(at(ip)),
            None if self.founders.is_sole_member() => {
                Some(self.address_at_recovery().unwrap_or_else(loopback))
            }
            None => alone.then(loopback),
        }
    }

    /// QUIC address for a node that is yet to join. `None` in place of the loopback address that a lone node assumes.
    pub fn address_for_joining(&self) -> Option<PeerAddr> {
        let is_assumed = self.config.advertise_address.is_none()
            && self.bound.ip().is_unspecified()
            && self.transport.observed_ip().is_none();
        let is_loopback = |addr: &PeerAddr| addr.as_socket_addr().is_some_and(|addr| addr.ip().is_loopback());
        self.known_quic_address()
            .filter(|addr| !(is_assumed && is_loopback(addr)))
    }

    /// Address that this node had when the cluster was recovered from it.
    fn address_at_recovery(&self) -> Option<PeerAddr> {
        let founding = self.founders.accepted()?;
        let own = founding.founders.get(&self.local.node);
        let own = own.filter(|_| !founding.predecessors.is_empty() && founding.names(&self.local))?;
        with_port(&own.addr, self.bound.port())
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
