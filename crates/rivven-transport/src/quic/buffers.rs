//! Sizes of socket buffers.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
};

use socket2::SockRef;
use tracing::warn;

use crate::limits;

/// Socket buffers that this machine grants to a QUIC endpoint, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UdpBuffers {
    /// Requested size of each buffer.
    pub wanted: usize,
    /// Size of the receive buffer.
    pub receive: usize,
    /// Size of the send buffer.
    pub send: usize,
}

impl UdpBuffers {
    /// Measures what the system grants, with a socket that is closed again.
    ///
    /// # Errors
    /// Operating system error: no socket can be opened.
    pub fn measure() -> io::Result<Self> {
        Ok(Self::enlarge(&UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?))
    }

    /// Requests buffers for `socket` that are large enough for a burst, and returns what it got.
    fn enlarge(socket: &UdpSocket) -> Self {
        let socket = SockRef::from(socket);
        let wanted = limits::SOCKET_BUFFER;
        // A failure shows in the sizes read back.
        let _ = socket.set_recv_buffer_size(wanted);
        let _ = socket.set_send_buffer_size(wanted);
        Self {
            wanted,
            receive: socket.recv_buffer_size().unwrap_or(0),
            send: socket.send_buffer_size().unwrap_or(0),
        }
    }

    /// Whether the system grants less than requested.
    #[must_use]
    const fn are_small(&self) -> bool {
        self.receive < self.wanted || self.send < self.wanted
    }
}

/// Requests socket buffers large enough for a burst. With smaller ones, packets are lost while this process
/// is not scheduled.
pub(super) fn enlarge_buffers(socket: &UdpSocket) {
    let buffers = UdpBuffers::enlarge(socket);
    if buffers.are_small() {
        let UdpBuffers {
            wanted,
            receive,
            send,
        } = buffers;
        warn!(
            wanted,
            receive,
            send,
            "socket buffers are smaller than asked for; raise net.core.rmem_max and net.core.wmem_max"
        );
    }
}
