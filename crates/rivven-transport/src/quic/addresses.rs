//! Known addresses of a peer.

use rivven_types::PeerAddr;

use crate::limits::MAX_PEER_ADDRESSES;

/// Known addresses of a peer, the most likely first, at most [`MAX_PEER_ADDRESSES`]. Each may be a host name
/// with several IP addresses.
#[derive(Debug, Default)]
pub(super) struct Addresses(Vec<PeerAddr>);

impl Addresses {
    pub(super) fn all(&self) -> &[PeerAddr] {
        &self.0
    }

    /// Puts the latest announced address first. Earlier addresses stay, because the announcement may be
    /// outdated. Returns whether the peer had another first address before.
    pub(super) fn set(&mut self, addr: PeerAddr) -> bool {
        let before = self.0.first();
        if before == Some(&addr) {
            return false;
        }
        let moved = before.is_some();
        self.0.retain(|other| *other != addr);
        self.0.insert(0, addr);
        self.0.truncate(MAX_PEER_ADDRESSES);
        moved
    }

    /// Adds an address from which the peer has connected, after the announced one.
    pub(super) fn add(&mut self, addr: PeerAddr) {
        if !self.0.contains(&addr) {
            let behind = self.0.len().min(1);
            self.0.insert(behind, addr);
            self.0.truncate(MAX_PEER_ADDRESSES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_address_comes_first_and_the_oldest_is_removed() {
        let addr = |port: u16| PeerAddr::from(std::net::SocketAddr::from(([10, 0, 0, 1], port)));
        let mut known = Addresses::default();
        known.add(addr(1));
        assert!(known.set(addr(2)) && !known.set(addr(2)));
        known.add(addr(3));
        known.add(addr(2));
        assert_eq!(known.all(), [2, 3, 1].map(addr));
        assert!(known.set(addr(1)) && known.set(addr(4)) && known.set(addr(5)));
        assert_eq!(known.all(), [5, 4, 1, 2].map(addr));
        assert!(!Addresses::default().set(addr(1)));
    }
}
