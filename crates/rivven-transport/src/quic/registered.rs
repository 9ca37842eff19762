//! [`Registered`]: a UDP socket that is registered at one runtime.
//!
//! It differs from quinn's own socket for tokio in one point: a batch of packets costs one system call. quinn reads until
//! the system reports an empty queue, which takes a second call before any packet of the batch is processed.

use std::{
    fmt,
    io::{self, IoSliceMut},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState},
};
use tokio::{io::Interest, net::UdpSocket};

/// Whether a batch that is not full has emptied the queue. Linux also announces every later packet anew.
const SHORT_BATCH_IS_LAST: bool = cfg!(target_os = "linux");

#[derive(Debug)]
pub(super) struct Registered {
    io: UdpSocket,
    state: UdpSocketState,
}

impl Registered {
    /// Registers `socket` at the current runtime.
    pub(super) fn new(socket: std::net::UdpSocket) -> io::Result<Arc<Self>> {
        // This also makes the socket non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        let io = UdpSocket::from_std(socket)?;
        Ok(Arc::new(Self { io, state }))
    }
}

impl AsyncUdpSocket for Registered {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Writable {
            socket: self,
            waiting: None,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let send = || self.state.send((&self.io).into(), transmit);
        self.io.try_io(Interest::WRITABLE, send)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let full = bufs.len().min(BATCH_SIZE);
        loop {
            ready!(self.io.poll_recv_ready(cx))?;
            let mut received = None;
            // A failed read concerns one packet, as with quinn's socket.
            let _ = self.io.try_io(Interest::READABLE, || -> io::Result<()> {
                let count = self.state.recv((&self.io).into(), bufs, meta)?;
                received = Some(count);
                match SHORT_BATCH_IS_LAST && count < full {
                    // Makes tokio wait for the next announcement, unless one has come meanwhile.
                    true => Err(io::ErrorKind::WouldBlock.into()),
                    false => Ok(()),
                }
            });
            if let Some(count) = received {
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

type Waiting = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Waits until the socket can send. Each connection has its own, because the socket itself keeps only one waker.
struct Writable {
    socket: Arc<Registered>,
    waiting: Option<Waiting>,
}

impl fmt::Debug for Writable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writable").finish_non_exhaustive()
    }
}

impl UdpPoller for Writable {
    fn poll_writable(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, waiting } = self.get_mut();
        if socket.io.try_io(Interest::WRITABLE, || Ok(())).is_ok() {
            *waiting = None;
            return Poll::Ready(Ok(()));
        }
        let wait = || -> Waiting {
            let socket = Arc::clone(socket);
            Box::pin(async move { socket.io.writable().await })
        };
        let result = ready!(waiting.get_or_insert_with(wait).as_mut().poll(cx));
        *waiting = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn a_short_batch_needs_no_second_read_and_the_next_packet_still_arrives() {
        let [socket, sender] = [(); 2].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").unwrap());
        let socket = Registered::new(socket).unwrap();
        for _ in 0..3 {
            sender.send_to(b"hi", socket.local_addr().unwrap()).unwrap();
            let mut space = [[0_u8; 16]; 2];
            let mut bufs = space
                .each_mut()
                .map(|bytes| IoSliceMut::new(bytes.as_mut_slice()));
            let mut meta = [RecvMeta::default(); 2];
            let count = poll_fn(|cx| socket.poll_recv(cx, &mut bufs, &mut meta)).await;
            assert_eq!((count.unwrap(), meta[0].len), (1, 2));
            let would_read = socket.io.try_io(Interest::READABLE, || Ok(())).is_ok();
            assert!(!would_read);
        }
    }
}
