//! [`TcpConnection`]: moves the bytes of a [`Mux`] through TLS and a socket.
//!
//! A task that writes to a stream also encrypts and sends the bytes itself, on its own thread. One *driver* task per
//! connection reads from the socket. The driver also sends the bytes that did not fit into the socket's buffer at
//! first.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    io::{self, BufRead as _, IoSlice, Write},
    net::SocketAddr,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll, Waker, ready},
    time::Duration,
};

use bytes::Bytes;
use quinn::{ConnectionClose, ConnectionError, ReadError, Side, TransportErrorCode, WriteError};
use quinn_proto::TransportError;
use rivven_transport_rpc::{TaskGroup, internal::when_woken, plain_addr};
use rivven_types::internal::lock;
use rustls::AlertDescription;
use rustls_pki_types::CertificateDer;
use tokio::{
    io::{AsyncRead as _, ReadBuf},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{frame::Kind, mux::Mux};
use crate::{
    close::{DONE, PROTOCOL},
    driver::pass_on,
    limits::CLIENT_PACE,
};

/// Size of the buffer for one read from the socket.
const READ_BYTES: usize = 64 << 10;

thread_local! {
    /// Buffer for reads, so that an idle connection holds none. On the stack, every poll would touch each of its pages.
    static READ_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Time for which the socket is still read after the connection was closed. If unread bytes remained, the operating
/// system would reset the connection, and the peer might miss the reason for the close.
const LINGER: Duration = Duration::from_millis(500);

/// Connections of one endpoint.
#[derive(Default)]
pub(crate) struct TcpConnections(Arc<Mutex<BTreeMap<usize, Weak<Inner>>>>);

impl TcpConnections {
    /// Takes over a socket whose TLS handshake is complete. Spawns a task in `tasks` that reads the socket, on the
    /// runtime of that task group.
    pub(crate) fn adopt(
        &self,
        socket: TcpStream,
        tls: rustls::Connection,
        tasks: &TaskGroup,
    ) -> io::Result<TcpConnection> {
        let side = match tls {
            rustls::Connection::Client(_) => Side::Client,
            rustls::Connection::Server(_) => Side::Server,
        };
        let inner = Arc::new(Inner {
            remote: plain_addr(socket.peer_addr()?),
            closed: CancellationToken::new(),
            state: Mutex::new(State {
                mux: Mux::new(side, Instant::now()),
                tls,
                output: None,
                driver: None,
                reads: 0,
            }),
        });
        let socket = socket.into_std()?;
        lock(&self.0).insert(inner.id(), Arc::downgrade(&inner));
        let driver = Driver {
            inner: Arc::clone(&inner),
            all: Self(Arc::clone(&self.0)),
        };
        tasks.spawn(driver.run(socket));
        Ok(TcpConnection(Arc::new(CloseOnDrop(inner))))
    }

    pub(crate) fn close_all(&self, code: u32, reason: &[u8]) {
        let all: Vec<_> = lock(&self.0).values().filter_map(Weak::upgrade).collect();
        all.iter().for_each(|inner| inner.close(code, reason));
    }
}

/// Handle to a connection. The connection is closed once all its handles and all its streams are dropped.
#[derive(Clone)]
pub(crate) struct TcpConnection(Arc<CloseOnDrop>);

struct CloseOnDrop(Arc<Inner>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close(DONE, b"");
    }
}

impl fmt::Debug for TcpConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TcpConnection")
            .field(&self.remote_address())
            .finish()
    }
}

impl TcpConnection {
    pub(crate) fn open(&self) -> Result<(TcpSend, TcpRecv), ConnectionError> {
        // Do not flush here. The `Open` frame is sent together with the first bytes of the stream.
        let id = lock(&self.inner().state).mux.open()?;
        Ok(self.halves(id))
    }

    pub(crate) async fn accept(&self) -> Result<(TcpSend, TcpRecv), ConnectionError> {
        let id = poll_fn(|cx| self.with(|mux| mux.poll_accept(cx.waker()))).await?;
        Ok(self.halves(id))
    }

    pub(crate) fn close(&self, code: u32, reason: &[u8]) {
        self.inner().close(code, reason);
    }

    pub(crate) async fn closed(&self) -> ConnectionError {
        self.inner().closed.cancelled().await;
        self.close_reason().unwrap_or(ConnectionError::LocallyClosed)
    }

    pub(crate) fn close_reason(&self) -> Option<ConnectionError> {
        lock(&self.inner().state).mux.closed.clone()
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.inner().remote
    }

    pub(crate) fn id(&self) -> usize {
        self.inner().id()
    }

    pub(crate) fn round_trip(&self) -> Duration {
        lock(&self.inner().state).mux.round_trip()
    }

    /// Number of reads that have returned bytes.
    pub(crate) fn reads(&self) -> u64 {
        lock(&self.inner().state).reads
    }

    pub(crate) fn peer_chain(&self) -> Option<Vec<CertificateDer<'static>>> {
        lock(&self.inner().state)
            .tls
            .peer_certificates()
            .map(<[_]>::to_vec)
    }

    fn inner(&self) -> &Arc<Inner> {
        &self.0.0
    }

    fn with<T>(&self, change: impl FnOnce(&mut Mux) -> T) -> T {
        self.inner().with(|state| change(&mut state.mux))
    }

    fn halves(&self, id: u32) -> (TcpSend, TcpRecv) {
        (
            TcpSend {
                connection: self.clone(),
                id,
            },
            TcpRecv {
                connection: self.clone(),
                id,
            },
        )
    }
}

/// Sending half of a stream. Dropping it finishes the stream.
#[derive(Debug)]
pub(crate) struct TcpSend {
    connection: TcpConnection,
    id: u32,
}

impl TcpSend {
    pub(crate) fn poll_write(
        &self,
        cx: &Context<'_>,
        chunks: &mut [Bytes],
    ) -> Poll<Result<usize, WriteError>> {
        self.connection
            .with(|mux| mux.poll_write(Instant::now(), self.id, chunks, cx.waker()))
    }

    pub(crate) fn finish(&self) {
        self.connection.with(|mux| mux.end(self.id, Kind::Finish));
    }

    pub(crate) fn reset(&self) {
        self.connection.with(|mux| mux.end(self.id, Kind::Reset));
    }

    pub(crate) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        let connection = self.connection.clone();
        let id = self.id;
        poll_fn(move |cx| connection.with(|mux| mux.poll_stopped(id, cx.waker())))
    }
}

impl Drop for TcpSend {
    fn drop(&mut self) {
        self.finish();
    }
}

/// Receiving half of a stream. Dropping it stops the stream.
#[derive(Debug)]
pub(crate) struct TcpRecv {
    connection: TcpConnection,
    id: u32,
}

impl TcpRecv {
    pub(crate) fn poll_read(&self, cx: &Context<'_>, max: usize) -> Poll<Result<Option<Bytes>, ReadError>> {
        self.connection
            .with(|mux| mux.poll_read(self.id, max, cx.waker()))
    }
}

impl Drop for TcpRecv {
    fn drop(&mut self) {
        self.connection.with(|mux| mux.stop(self.id));
    }
}

struct Inner {
    remote: SocketAddr,
    closed: CancellationToken,
    state: Mutex<State>,
}

struct State {
    mux: Mux,
    tls: rustls::Connection,
    /// Sending half of the socket. `None` before the driver task has started, and after the last write.
    output: Option<Output>,
    /// Waker of the task that drives the socket. A writer uses it when the socket's buffer is full, so that the driver
    /// sends the rest. `None` if no wake-up is needed, because the driver already waits for the socket to become
    /// writable.
    driver: Option<Waker>,
    reads: u64,
}

impl Inner {
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn close(&self, code: u32, reason: &[u8]) {
        self.with(|state| state.mux.close(code, reason, ConnectionError::LocallyClosed));
    }

    /// Runs `change` under the lock, and sends the frames that it has queued. Wakes waiting tasks only after releasing
    /// the lock, because those tasks need the lock next.
    fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        let driver = if state.flush() { None } else { state.driver.take() };
        let woken = std::mem::take(&mut state.mux.woken);
        let is_closed = state.mux.closed.is_some();
        drop(state);
        woken.wake();
        driver.into_iter().for_each(Waker::wake);
        if is_closed {
            self.closed.cancel();
        }
        result
    }
}

impl State {
    /// Writes all queued bytes to the socket. Returns `false` if the socket's buffer is full and bytes remain.
    fn flush(&mut self) -> bool {
        match self.try_flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            // After a write error, stop only the writing. The driver reads on to the end, because the peer may already
            // have sent its reason for closing.
            Err(_) => self.output = None,
            Ok(()) if self.mux.closed.is_some() => self.output = None,
            Ok(()) => {}
        }
        true
    }

    fn try_flush(&mut self) -> io::Result<()> {
        let Some(output) = &mut self.output else {
            return Ok(());
        };
        loop {
            while self.tls.wants_write() {
                self.tls.write_tls(output)?;
            }
            if self.mux.unsent.is_empty() {
                return Ok(());
            }
            self.tls
                .writer()
                .write_all(&std::mem::take(&mut self.mux.unsent))?;
            self.mux.handle_sent();
        }
    }

    /// Writes the queued bytes to the socket. If bytes remain, arranges for the task of `cx` to be woken when the
    /// socket is writable again.
    fn flush_with(&mut self, cx: &mut Context<'_>) {
        while !self.flush() {
            let room = self
                .output
                .as_ref()
                .map(|output| output.0.as_ref().poll_write_ready(cx));
            if !matches!(room, Some(Poll::Ready(Ok(())))) {
                self.driver = None;
                return;
            }
        }
        self.driver.get_or_insert_with(|| cx.waker().clone());
    }

    /// Decrypts `bytes`, and passes the plaintext to the stream multiplexer. Also passes on any data that arrived
    /// together with the end of the TLS handshake.
    fn receive(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let now = Instant::now();
        while self.mux.closed.is_none() {
            self.tls.process_new_packets().map_err(io::Error::other)?;
            let mut reader = self.tls.reader();
            while let Ok(plain) = reader.fill_buf() {
                let len = plain.len();
                if len == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if let Err(rule) = self.mux.handle_received(now, plain) {
                    let error = local_error(TransportErrorCode::PROTOCOL_VIOLATION, rule.to_owned());
                    self.mux.close(PROTOCOL, rule.as_bytes(), error);
                }
                reader.consume(len);
            }
            if bytes.is_empty() {
                break;
            }
            self.tls.read_tls(&mut bytes)?;
        }
        Ok(())
    }
}

/// Non-blocking writer for the sending half of the socket. A write fails with `WouldBlock` if the socket's buffer is
/// full.
struct Output(OwnedWriteHalf);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match parts {
            [only] => self.write(only),
            _ => self.0.try_write_vectored(parts),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Task that reads and writes the socket of one connection. When the task ends for any reason, the socket is released
/// and all streams fail.
struct Driver {
    inner: Arc<Inner>,
    all: TcpConnections,
}

impl Driver {
    async fn run(self, socket: std::net::TcpStream) {
        let lingered = async {
            self.inner.closed.cancelled().await;
            sleep(LINGER).await;
        };
        let error = tokio::select! {
            biased;
            ended = self.read(socket) => connection_error(&ended.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())),
            () = when_woken(self.silence()) => ConnectionError::TimedOut,
            () = when_woken(lingered) => return,
        };
        self.inner.with(|state| state.mux.fail(error));
    }

    /// Reads from the socket until end of file or an error.
    async fn read(&self, socket: std::net::TcpStream) -> io::Result<()> {
        let (mut input, output) = TcpStream::from_std(socket)?.into_split();
        self.inner.with(|state| {
            // TLS needs no buffer limit of its own, because the mux already limits the unsent bytes.
            state.tls.set_buffer_limit(None);
            state.output = Some(Output(output));
            state.receive(&[])
        })?;
        poll_fn(|cx| {
            self.inner.with(|state| state.flush_with(cx));
            let mut space = READ_BUFFER.take();
            space.resize(READ_BYTES, 0);
            let polled = self.poll_read(cx, &mut input, &mut ReadBuf::new(&mut space));
            READ_BUFFER.set(space);
            polled
        })
        .await
    }

    fn poll_read(
        &self,
        cx: &mut Context<'_>,
        input: &mut OwnedReadHalf,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            ready!(Pin::new(&mut *input).poll_read(cx, buffer))?;
            if buffer.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            let receive = |state: &mut State| {
                state.reads += 1;
                state.receive(buffer.filled())
            };
            pass_on(|| self.inner.with(receive))?;
            if buffer.remaining() == 0 {
                // Yield after a full buffer, so that a peer that sends without a pause cannot starve other tasks.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            buffer.clear();
        }
    }

    /// Completes once no byte has arrived for a whole idle timeout. A live client pings more often than that, so such a
    /// silence means that the connection is half-open.
    async fn silence(&self) {
        loop {
            let before = lock(&self.inner.state).reads;
            sleep(CLIENT_PACE.idle_timeout).await;
            if lock(&self.inner.state).reads == before {
                return;
            }
        }
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.inner.id());
        self.inner.close(DONE, b"");
        let mut state = lock(&self.inner.state);
        state.output = None;
        state.driver = None;
    }
}

/// Converts a TCP or TLS error to the error that QUIC would report in the same case.
pub(crate) fn connection_error(error: &io::Error) -> ConnectionError {
    let of_alert = |alert: AlertDescription| TransportErrorCode::crypto(alert.into());
    let reason = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::AlertReceived(alert)) => {
            return ConnectionError::ConnectionClosed(ConnectionClose {
                error_code: of_alert(*alert),
                frame_type: None,
                reason: Bytes::new(),
            });
        }
        Some(rustls::Error::InvalidCertificate(cause)) => {
            return local_error(of_alert(cause.clone().into()), error.to_string());
        }
        Some(_) => format!("the peer does not speak this protocol over TLS: {error}"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "the TCP connection was closed without a reason".to_owned()
        }
        None => format!("the TCP connection has failed: {error}"),
    };
    local_error(TransportErrorCode::NO_ERROR, reason)
}

const fn local_error(code: TransportErrorCode, reason: String) -> ConnectionError {
    ConnectionError::TransportError(TransportError {
        code,
        frame: None,
        reason,
    })
}
