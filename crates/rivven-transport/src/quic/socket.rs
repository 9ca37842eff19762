//! Socket of the endpoint, which the callers' runtime and the transport's own runtime can use in turn.

use std::{
    io::{self, IoSliceMut},
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

use arc_swap::ArcSwapOption;
use quinn::{
    AsyncUdpSocket, UdpPoller,
    udp::{RecvMeta, Transmit},
};
use tokio::runtime::Handle;

use super::registered::Registered;

/// Socket registered at the callers' runtime, and while that is blocked also at another one.
#[derive(Debug)]
pub(super) struct Socket {
    /// Registration at the callers' runtime.
    callers: Arc<Registered>,
    /// Second handle of the socket, to look for unread packets and for further registrations.
    duplicate: UdpSocket,
    /// Registration at the other runtime. Used if present.
    replacement: ArcSwapOption<Registered>,
    /// Bytes sent and received.
    traffic: AtomicU64,
}

impl Socket {
    /// Registers `socket` at the current runtime, which must be that of the callers.
    pub(super) fn new(socket: UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let duplicate = socket.try_clone()?;
        Ok(Self {
            callers: Registered::new(socket)?,
            duplicate,
            replacement: ArcSwapOption::empty(),
            traffic: AtomicU64::new(0),
        })
    }

    /// Bytes sent and received.
    pub(super) fn traffic(&self) -> u64 {
        self.traffic.load(Ordering::Relaxed)
    }

    /// Whether a received packet has not been read yet.
    pub(super) fn has_unread(&self) -> bool {
        match self.duplicate.peek(&mut [0]) {
            Ok(_) => true,
            // Some systems report an error for a packet that is longer than the buffer.
            Err(error) => error.kind() != io::ErrorKind::WouldBlock,
        }
    }

    /// Registers the socket at the runtime of `handle`, which is notified of packets from the next poll on.
    pub(super) fn take_over(&self, handle: &Handle) -> io::Result<()> {
        let _entered = handle.enter();
        let registered = Registered::new(self.duplicate.try_clone()?)?;
        self.replacement.store(Some(registered));
        Ok(())
    }

    /// Undoes [`Self::take_over`]: the callers' runtime is notified of packets from the next poll on.
    pub(super) fn give_back(&self) {
        self.replacement.store(None);
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller {
            callers: Arc::clone(&self.callers).create_io_poller(),
            replacement: None,
            socket: self,
        })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        match &*self.replacement.load() {
            Some(replacement) => replacement.try_send(transmit),
            None => self.callers.try_send(transmit),
        }?;
        self.traffic
            .fetch_add(transmit.contents.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(match &*self.replacement.load() {
            Some(replacement) => replacement.poll_recv(cx, bufs, meta),
            None => self.callers.poll_recv(cx, bufs, meta),
        })?;
        let bytes = meta.iter().take(count).map(|meta| meta.len as u64);
        self.traffic.fetch_add(bytes.sum(), Ordering::Relaxed);
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.callers.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.callers.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.callers.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.callers.may_fragment()
    }
}

/// Waits until the socket can send, on the runtime that reads it.
#[derive(Debug)]
struct Poller {
    socket: Arc<Socket>,
    callers: BoxPoller,
    replacement: Option<(Arc<Registered>, BoxPoller)>,
}

type BoxPoller = Pin<Box<dyn UdpPoller>>;

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let replacement = this.socket.replacement.load();
        let Some(current) = &*replacement else {
            this.replacement = None;
            return this.callers.as_mut().poll_writable(cx);
        };
        let known = this
            .replacement
            .take()
            .filter(|(known, _)| Arc::ptr_eq(known, current));
        let (_, poller) = this.replacement.insert(known.unwrap_or_else(|| {
            let poller = Arc::clone(current).create_io_poller();
            (Arc::clone(current), poller)
        }));
        poller.as_mut().poll_writable(cx)
    }
}
