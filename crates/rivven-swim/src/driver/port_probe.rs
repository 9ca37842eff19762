//! Port probe: detects a closed port. The operating system reports refused datagrams only to connected sockets.

use std::{
    io::{
        self,
        ErrorKind::{ConnectionRefused, ConnectionReset},
    },
    net::SocketAddr,
    sync::Arc,
    time::Duration,
    vec::Vec,
};

use rivven_transport_rpc::{TaskGroup, connect_udp};
use rivven_types::NodeId;
use tokio::sync::Semaphore;
use tracing::debug;

use super::shared::Shared;
use crate::Command;

/// Timeout for a refusal. On the same machine it arrives within 0.1 ms.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(250);

/// Upper limit for simultaneous port probes. Further ones are dropped.
const MAX_PORT_PROBES: usize = 16;

/// Sends port probes, each from its own connected socket.
#[derive(Clone, Debug)]
pub(super) struct PortProbes(Arc<Semaphore>);

impl PortProbes {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(MAX_PORT_PROBES)))
    }

    /// Sends `datagram` from the host address of `local` to `to`. Reports [`Command::Refused`] if the port is closed.
    pub(super) fn send(
        &self,
        tasks: &TaskGroup,
        shared: &Arc<Shared>,
        local: SocketAddr,
        (node, to): (NodeId, SocketAddr),
        datagram: Vec<u8>,
    ) {
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else {
            return;
        };
        let shared = Arc::clone(shared);
        tasks.spawn(async move {
            let refused = tokio::time::timeout(REFUSAL_TIMEOUT, wait_for_refusal(local, to, &datagram)).await;
            if matches!(refused, Ok(Ok(()))) {
                debug!(node, %to, "gossip port refuses datagrams");
                shared.command(Command::Refused(node));
            }
            drop(permit);
        });
    }
}

/// Returns when the operating system reports that the port at `to` is closed; otherwise waits forever.
async fn wait_for_refusal(local: SocketAddr, to: SocketAddr, datagram: &[u8]) -> io::Result<()> {
    let socket = connect_udp(local, to).await?;
    socket.send(datagram).await?;
    loop {
        // Received data is no proof of anything; only a refusal counts.
        match socket.recv(&mut [0; 1]).await {
            // Windows reports a refused datagram as a reset.
            Err(error) if matches!(error.kind(), ConnectionRefused | ConnectionReset) => return Ok(()),
            Err(error) => return Err(error),
            Ok(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::UdpSocket;

    use super::*;

    #[tokio::test]
    async fn a_closed_port_refuses_and_an_open_one_does_not() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let addr = socket.local_addr().unwrap();
        let open =
            tokio::time::timeout(Duration::from_millis(100), wait_for_refusal(addr, addr, b"knock")).await;
        assert!(open.is_err(), "{open:?}");
        drop(socket);
        let closed =
            tokio::time::timeout(Duration::from_secs(30), wait_for_refusal(addr, addr, b"knock")).await;
        assert!(closed.unwrap().is_ok());
    }
}
