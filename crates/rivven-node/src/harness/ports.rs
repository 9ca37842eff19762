//! Reservation of free ports on loopback.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

/// First port of the range that is used. The range lies below the one from which Linux picks ports for outgoing
/// connections, so that no port is taken while its node is down.
const FIRST: u16 = 20_000;
const LAST: u16 = 32_000;
/// Ports per block; the first port of a block is its lock.
const BLOCK: u16 = 64;

/// Blocks of loopback ports, reserved until they are dropped.
///
/// The first port of each stays bound, so that two harnesses on one machine never share a block.
#[derive(Debug)]
pub(crate) struct Ports {
    locks: Vec<TcpListener>,
    next: u16,
    end: u16,
}

impl Ports {
    /// Reserves a free block. The search starts at a block that depends on the process id.
    pub(crate) fn reserve() -> anyhow::Result<Self> {
        let blocks = (LAST - FIRST) / BLOCK;
        let start = std::process::id() % u32::from(blocks);
        let start = u16::try_from(start).unwrap_or(0);
        for offset in 0..blocks {
            let first = FIRST + (start + offset) % blocks * BLOCK;
            if let Ok(lock) = TcpListener::bind((Ipv4Addr::LOCALHOST, first)) {
                return Ok(Self {
                    locks: vec![lock],
                    next: first + 1,
                    end: first + BLOCK,
                });
            }
        }
        anyhow::bail!("no free block of ports between {FIRST} and {LAST} on 127.0.0.1")
    }

    /// Next port that is free for both TCP and UDP. Reserves another block when one is used up.
    pub(crate) fn take(&mut self) -> anyhow::Result<SocketAddr> {
        loop {
            if self.next == self.end {
                let block = Self::reserve()?;
                self.locks.extend(block.locks);
                (self.next, self.end) = (block.next, block.end);
            }
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, self.next));
            self.next += 1;
            if TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok() {
                return Ok(address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_held_at_the_same_time_share_no_port() {
        let mut one = Ports::reserve().unwrap();
        let mut two = Ports::reserve().unwrap();
        let ports: Vec<_> = (0..2 * BLOCK)
            .flat_map(|_| [one.take().unwrap(), two.take().unwrap()])
            .collect();
        let mut distinct = ports.clone();
        distinct.sort();
        distinct.dedup();
        assert_eq!(distinct.len(), ports.len());
    }
}
