//! Connections and streams that run over either QUIC or TCP, the two *carriers*. The protocol on top of them is the
//! same for both.

use std::{
    fmt,
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    str::FromStr,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use quinn::{ConnectionError, ReadError, VarInt, WriteError};
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, ReadBuf};

use crate::{
    driver::woken_after_poll,
    tcp::connection::{TcpConnection, TcpRecv, TcpSend},
};

/// Protocol that carries the calls of a client: QUIC or TCP. Both protocols use mutual TLS 1.3. Members always use
/// QUIC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Carrier {
    /// QUIC over UDP, which every node serves. The client must be able to reach every node directly. A thread of its own
    /// keeps the connections alive while the program's runtime is blocked.
    Quic,
    /// TCP, which the nodes serve only if they are configured to.
    ///
    /// TCP needs less CPU time than QUIC, and no extra thread. The client needs only one address that leads to any
    /// node, such as the address of a load balancer or a tunnel.
    Tcp,
    /// TCP to each node that takes the client over TCP, and QUIC to any other node. Needs no extra thread.
    ///
    /// Where a firewall drops TCP silently, each new connection takes 100 ms longer than with [`Self::Quic`].
    #[default]
    Auto,
}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quic => "quic",
            Self::Tcp => "tcp",
            Self::Auto => "auto",
        })
    }
}

impl FromStr for Carrier {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        let found = [Self::Auto, Self::Quic, Self::Tcp]
            .into_iter()
            .find(|carrier| text.eq_ignore_ascii_case(&carrier.to_string()));
        found.ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("`{text}` is no carrier; write auto, quic or tcp"),
            )
        })
    }
}

/// Connection after its TLS handshake. The methods are those of [`quinn::Connection`].
#[derive(Clone, Debug)]
pub(super) enum Connection {
    Quic(quinn::Connection),
    Tcp(TcpConnection),
}

impl Connection {
    pub(super) const fn carrier(&self) -> Carrier {
        match self {
            Self::Quic(_) => Carrier::Quic,
            Self::Tcp(_) => Carrier::Tcp,
        }
    }

    pub(super) const fn as_quic(&self) -> Option<&quinn::Connection> {
        match self {
            Self::Quic(quic) => Some(quic),
            Self::Tcp(_) => None,
        }
    }

    pub(super) async fn open_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        match self {
            Self::Quic(quic) => quic.open_bi().await.map(of_quic),
            Self::Tcp(tcp) => tcp.open().map(of_tcp),
        }
    }

    pub(super) async fn accept_bi(&self) -> Result<(SendStream, RecvStream), ConnectionError> {
        match self {
            Self::Quic(quic) => quic.accept_bi().await.map(of_quic),
            Self::Tcp(tcp) => tcp.accept().await.map(of_tcp),
        }
    }

    pub(super) fn close(&self, code: VarInt, reason: &[u8]) {
        match self {
            Self::Quic(quic) => quic.close(code, reason),
            Self::Tcp(tcp) => tcp.close(u32::try_from(code.into_inner()).unwrap_or(u32::MAX), reason),
        }
    }

    pub(super) async fn closed(&self) -> ConnectionError {
        match self {
            Self::Quic(quic) => quic.closed().await,
            Self::Tcp(tcp) => tcp.closed().await,
        }
    }

    pub(super) fn close_reason(&self) -> Option<ConnectionError> {
        match self {
            Self::Quic(quic) => quic.close_reason(),
            Self::Tcp(tcp) => tcp.close_reason(),
        }
    }

    pub(super) fn remote_address(&self) -> SocketAddr {
        match self {
            Self::Quic(quic) => quic.remote_address(),
            Self::Tcp(tcp) => tcp.remote_address(),
        }
    }

    pub(super) fn stable_id(&self) -> usize {
        match self {
            Self::Quic(quic) => quic.stable_id(),
            Self::Tcp(tcp) => tcp.id(),
        }
    }

    pub(super) fn rtt(&self) -> Duration {
        match self {
            Self::Quic(quic) => quic.rtt(),
            Self::Tcp(tcp) => tcp.round_trip(),
        }
    }

    /// Number that rises whenever something arrives from the peer.
    pub(super) fn arrivals(&self) -> u64 {
        match self {
            Self::Quic(quic) => quic.stats().udp_rx.datagrams,
            Self::Tcp(tcp) => tcp.reads(),
        }
    }

    /// Certificates that the peer has proven to own.
    pub(super) fn peer_chain(&self) -> Option<Vec<CertificateDer<'static>>> {
        match self {
            Self::Quic(quic) => quic.peer_identity()?.downcast().ok().map(|chain| *chain),
            Self::Tcp(tcp) => tcp.peer_chain(),
        }
    }
}

fn of_quic((send, recv): (quinn::SendStream, quinn::RecvStream)) -> (SendStream, RecvStream) {
    (SendStream::Quic(send), RecvStream::Quic(recv))
}

fn of_tcp((send, recv): (TcpSend, TcpRecv)) -> (SendStream, RecvStream) {
    (SendStream::Tcp(send), RecvStream::Tcp(recv))
}

/// Sending half of a stream. Dropping it finishes the stream.
#[derive(Debug)]
pub(super) enum SendStream {
    Quic(quinn::SendStream),
    Tcp(TcpSend),
}

impl SendStream {
    /// Writes bytes from the front of `chunks`. Returns the number of chunks that were written completely. If the next
    /// chunk was written in part, removes the written bytes from it.
    pub(super) fn poll_write_chunks(
        &mut self,
        cx: &mut Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, WriteError>> {
        match self {
            Self::Quic(quic) => pin!(quic.write_chunks(chunks))
                .poll(cx)
                .map_ok(|written| written.chunks),
            Self::Tcp(tcp) => tcp.poll_write(cx, chunks),
        }
    }

    pub(super) async fn write_all_chunks(&mut self, mut chunks: &mut [Bytes]) -> Result<(), WriteError> {
        while !chunks.is_empty() {
            let written = poll_fn(|cx| self.poll_write_chunks(cx, chunks)).await?;
            chunks = chunks.split_at_mut(written).1;
        }
        Ok(())
    }

    pub(super) async fn write_all(&mut self, bytes: &[u8]) -> Result<(), WriteError> {
        self.write_all_chunks(&mut [Bytes::copy_from_slice(bytes)]).await
    }

    /// Ends the stream after the data that was written. On a stream that has already ended, `finish`, `reset` and
    /// `set_priority` do nothing.
    pub(super) fn finish(&mut self) {
        match self {
            Self::Quic(quic) => _ = quic.finish(),
            Self::Tcp(tcp) => tcp.finish(),
        }
    }

    /// Aborts the sending direction of the stream.
    pub(super) fn reset(&mut self) {
        match self {
            Self::Quic(quic) => _ = quic.reset(VarInt::from_u32(0)),
            Self::Tcp(tcp) => tcp.reset(),
        }
    }

    /// Sets the priority of a QUIC stream. Has no effect on TCP, which sends in the order of the writes.
    pub(super) fn set_priority(&self, priority: i32) {
        if let Self::Quic(quic) = self {
            let _ = quic.set_priority(priority);
        }
    }

    /// Completes when the peer stops reading this stream, or when the connection ends.
    pub(super) fn stopped(&self) -> BoxFuture<'static, ()> {
        match self {
            Self::Quic(quic) => quic.stopped().map(drop).boxed(),
            Self::Tcp(tcp) => tcp.stopped().boxed(),
        }
    }
}

/// Receiving half of a stream. Dropping it stops the stream.
#[derive(Debug)]
pub(super) enum RecvStream {
    Quic(quinn::RecvStream),
    Tcp(TcpRecv),
}

impl RecvStream {
    /// Reads the data that has arrived into the front of `chunks`, and returns the number of chunks filled. Returns
    /// `None` at the end of the stream. Cancel safe.
    pub(super) async fn read_chunks(&mut self, chunks: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        match (self, chunks) {
            (Self::Quic(quic), chunks) => woken_after_poll(quic.read_chunks(chunks)).await,
            (Self::Tcp(_), []) => Ok(Some(0)),
            (Self::Tcp(tcp), [first, ..]) => {
                let Some(bytes) = poll_fn(|cx| tcp.poll_read(cx, usize::MAX)).await? else {
                    return Ok(None);
                };
                *first = bytes;
                Ok(Some(1))
            }
        }
    }
}

impl AsyncRead for RecvStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Quic(quic) => AsyncRead::poll_read(Pin::new(quic), cx, out),
            Self::Tcp(tcp) => {
                let bytes = ready!(tcp.poll_read(cx, out.remaining()))?;
                out.put_slice(&bytes.unwrap_or_default());
                Poll::Ready(Ok(()))
            }
        }
    }
}
