//! [`Mux`]: multiplexes several streams over one sequence of bytes. It does no I/O itself.
//!
//! Each stream has its own flow-control window, as in QUIC. The peer can send only what fits into these windows, so
//! this side never has to stop reading the connection. A stream with a slow reader therefore blocks neither the other
//! streams nor the pings.

use std::{
    collections::{BTreeMap, VecDeque},
    task::{Poll, Waker},
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use quinn::{ApplicationClose, ConnectionError, ReadError, Side, VarInt, WriteError};
use tokio::time::Instant;

use super::frame::{HEAD_LEN, Head, Kind};
use crate::limits::{INITIAL_RTT, MAX_STREAMS, STREAM_WINDOW};

/// A write to a stream waits while the connection has at least this many unsent bytes.
const MAX_UNSENT: usize = 64 << 10;

/// Writes of at most this many bytes, such as pings, may fill the send buffer up to twice `MAX_UNSENT`. Larger writes
/// wait once it holds `MAX_UNSENT` bytes. Large answers therefore cannot keep a ping out of the buffer.
const SMALL_WRITE: usize = 64;

/// The connection is closed if it has more unsent bytes than this. That happens only if the peer keeps sending frames
/// that require a reply, and reads nothing.
const MAX_BACKLOG: usize = 4 * MAX_UNSENT;

/// Once this many bytes of a stream have been read, the next write to that stream carries a `Credit` frame.
const CREDIT_STEP: u32 = 32 << 10;

/// A `Credit` frame of its own costs both sides a system call. So it is sent only for this many bytes, or after
/// `CREDIT_SILENCE`.
const MAX_OWED_CREDIT: u32 = STREAM_WINDOW / 8;

/// Time without a write after which `CREDIT_STEP` bytes get a frame of their own. On a slow link, these frames are the
/// only sign to the peer that this side is alive.
const CREDIT_SILENCE: Duration = Duration::from_millis(100);

const MAX_REASON: u32 = 1_024;

/// Interval at which a client measures the round-trip time. A probe is sent only along with a write, so an idle client
/// sends no probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Description of a protocol rule that the peer has broken.
pub(super) type Violation = &'static str;

pub(super) struct Mux {
    side: Side,
    streams: BTreeMap<u32, Stream>,
    next_stream: u32,
    /// Streams that the peer has opened, and nobody has accepted yet.
    opened: VecDeque<u32>,
    acceptor: Option<Waker>,
    /// Bytes received so far of an incomplete frame header, or of the reason in a `Close` frame.
    partial: Vec<u8>,
    /// Header of the frame whose body is being received. Its field `value` counts down the bytes that are still
    /// missing.
    arriving: Option<Head>,
    /// Bytes for the peer. The driver removes them, and then calls [`Self::handle_sent`].
    pub(super) unsent: Vec<u8>,
    /// Tasks that the driver has to wake.
    pub(super) woken: Woken,
    /// Whether a write has had to wait since `unsent` was last emptied.
    is_backlogged: bool,
    received_at: Instant,
    /// Time of the last write to a stream, or of the last credit.
    sent_at: Instant,
    pub(super) closed: Option<ConnectionError>,
    round_trip: Option<Duration>,
    probe: Probe,
}

/// Tasks to wake. There is mostly one, which needs no allocation.
#[derive(Default)]
pub(super) struct Woken {
    first: Option<Waker>,
    others: Vec<Waker>,
}

impl Woken {
    pub(super) fn wake(self) {
        self.first.into_iter().chain(self.others).for_each(Waker::wake);
    }

    fn extend(&mut self, wakers: impl IntoIterator<Item = Waker>) {
        for waker in wakers {
            match self.first {
                None => self.first = Some(waker),
                Some(_) => self.others.push(waker),
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Probe {
    Due(Instant),
    Sent(Instant),
}

#[derive(Default)]
struct Stream {
    received: BytesMut,
    /// Bytes that were read from the stream, but for which the peer has not been sent flow-control credit yet.
    consumed: u32,
    incoming: Incoming,
    /// Bytes that were sent, and for which the peer has given no credit yet.
    in_flight: u32,
    /// `is_stopped` is set once the peer has stopped reading the stream. `is_ended`, below, is set once this side has
    /// finished or reset its sending direction.
    is_stopped: bool,
    is_ended: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
    stop_watcher: Option<Waker>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Incoming {
    #[default]
    Open,
    Finished,
    Reset,
    /// This side has stopped reading the stream.
    Stopped,
}

impl Stream {
    fn take_wakers(&mut self) -> impl Iterator<Item = Waker> + use<> {
        [self.reader.take(), self.writer.take(), self.stop_watcher.take()]
            .into_iter()
            .flatten()
    }
}

impl Mux {
    pub(super) const fn new(side: Side, now: Instant) -> Self {
        Self {
            side,
            streams: BTreeMap::new(),
            next_stream: 0,
            opened: VecDeque::new(),
            acceptor: None,
            partial: Vec::new(),
            arriving: None,
            unsent: Vec::new(),
            woken: Woken {
                first: None,
                others: Vec::new(),
            },
            is_backlogged: false,
            received_at: now,
            sent_at: now,
            closed: None,
            round_trip: None,
            probe: Probe::Due(now),
        }
    }

    /// Processes the next bytes received from the peer. The bytes need not end at a frame boundary.
    pub(super) fn handle_received(&mut self, now: Instant, mut bytes: &[u8]) -> Result<(), Violation> {
        self.received_at = now;
        while !bytes.is_empty() && self.closed.is_none() {
            let missing = self
                .arriving
                .map_or_else(|| HEAD_LEN - self.partial.len(), |head| head.value as usize);
            let (part, rest) = bytes.split_at(missing.min(bytes.len()));
            bytes = rest;
            if let Some(head) = self.arriving.take() {
                self.handle_body(head, part);
                continue;
            }
            self.partial.extend_from_slice(part);
            if let Ok(head) = self.partial.as_slice().try_into() {
                self.partial.clear();
                self.handle_head(now, Head::decode(head).ok_or("a frame is of an unknown kind")?)?;
            }
            if self.unsent.len() > MAX_BACKLOG {
                return Err("the peer reads nothing");
            }
        }
        Ok(())
    }

    /// Wakes the tasks that wait to write to a stream, if their stream has flow-control credit. Call this after
    /// removing bytes from [`Self::unsent`], which frees room in the send buffer.
    pub(super) fn handle_sent(&mut self) {
        if !std::mem::take(&mut self.is_backlogged) {
            return;
        }
        let with_credit = self
            .streams
            .values_mut()
            .filter(|stream| stream.in_flight < STREAM_WINDOW);
        self.woken
            .extend(with_credit.filter_map(|stream| stream.writer.take()));
    }

    pub(super) fn open(&mut self) -> Result<u32, ConnectionError> {
        self.check_open()?;
        let id = self.next_stream;
        self.next_stream = id.checked_add(1).ok_or(ConnectionError::CidsExhausted)?;
        self.streams.insert(id, Stream::default());
        self.send(Kind::Open, id, 0);
        Ok(id)
    }

    pub(super) fn poll_accept(&mut self, waker: &Waker) -> Poll<Result<u32, ConnectionError>> {
        self.check_open()?;
        self.acceptor = Some(waker.clone());
        self.opened
            .pop_front()
            .map_or(Poll::Pending, |id| Poll::Ready(Ok(id)))
    }

    /// Reads up to `max` bytes of a stream. Returns `None` at the end of the stream.
    pub(super) fn poll_read(
        &mut self,
        id: u32,
        max: usize,
        waker: &Waker,
    ) -> Poll<Result<Option<Bytes>, ReadError>> {
        // After this side has closed the connection, return no buffered data. The reason for closing may be that the
        // peer was refused, and the buffered requests of a refused peer must not be served.
        if self.closed == Some(ConnectionError::LocallyClosed) {
            self.check_open()?;
        }
        let stream = self.streams.get_mut(&id).ok_or(ReadError::ClosedStream)?;
        if stream.received.is_empty() {
            return match stream.incoming {
                Incoming::Finished => Poll::Ready(Ok(None)),
                Incoming::Reset | Incoming::Stopped => Poll::Ready(Err(ReadError::Reset(VarInt::default()))),
                Incoming::Open => {
                    stream.reader = Some(waker.clone());
                    self.check_open()?;
                    Poll::Pending
                }
            };
        }
        let bytes = match max < stream.received.len() {
            true => stream.received.split_to(max),
            // Hand over the whole buffer, so that an idle stream holds no memory.
            false => std::mem::take(&mut stream.received),
        };
        stream.consumed += narrow(bytes.len());
        let is_silent = self.received_at >= self.sent_at + CREDIT_SILENCE;
        if stream.consumed >= if is_silent { CREDIT_STEP } else { MAX_OWED_CREDIT } {
            let credit = std::mem::take(&mut stream.consumed);
            self.sent_at = self.sent_at.max(self.received_at);
            self.send(Kind::Credit, id, credit);
        }
        Poll::Ready(Ok(Some(bytes.freeze())))
    }

    /// Queues bytes from the front of `chunks` for sending. Returns the number of chunks that were queued completely.
    pub(super) fn poll_write(
        &mut self,
        now: Instant,
        id: u32,
        chunks: &mut [Bytes],
        waker: &Waker,
    ) -> Poll<Result<usize, WriteError>> {
        self.check_open()?;
        let stream = self
            .streams
            .get_mut(&id)
            .filter(|stream| !stream.is_ended)
            .ok_or(WriteError::ClosedStream)?;
        if stream.is_stopped {
            return Poll::Ready(Err(WriteError::Stopped(VarInt::default())));
        }
        let offered: usize = chunks.iter().map(Bytes::len).sum();
        let limit = if offered <= SMALL_WRITE {
            2 * MAX_UNSENT
        } else {
            MAX_UNSENT
        };
        let credit = (STREAM_WINDOW - stream.in_flight) as usize;
        let mut len = offered.min(credit).min(limit.saturating_sub(self.unsent.len()));
        if len == 0 && offered > 0 {
            stream.writer = Some(waker.clone());
            self.is_backlogged = true;
            return Poll::Pending;
        }
        stream.in_flight += narrow(len);
        let owed = (stream.consumed >= CREDIT_STEP).then(|| std::mem::take(&mut stream.consumed));
        self.sent_at = now;
        self.unsent.reserve(3 * HEAD_LEN + len);
        if let Some(owed) = owed {
            self.send(Kind::Credit, id, owed);
        }
        if self.side == Side::Client && matches!(self.probe, Probe::Due(due) if due <= now) {
            self.probe = Probe::Sent(now);
            self.send(Kind::Probe, 0, 0);
        }
        self.send(Kind::Data, id, narrow(len));
        for chunk in chunks.iter_mut() {
            let taken = len.min(chunk.len());
            self.unsent.extend_from_slice(chunk.split_at(taken).0);
            chunk.advance(taken);
            len -= taken;
        }
        Poll::Ready(Ok(chunks.iter().take_while(|chunk| chunk.is_empty()).count()))
    }

    /// Returns `Ready` once the peer has stopped reading the stream, or the connection has closed.
    pub(super) fn poll_stopped(&mut self, id: u32, waker: &Waker) -> Poll<()> {
        match self
            .streams
            .get_mut(&id)
            .filter(|stream| !stream.is_stopped && self.closed.is_none())
        {
            Some(stream) => {
                stream.stop_watcher = Some(waker.clone());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }

    /// Ends this side's sending direction of a stream with [`Kind::Finish`] or [`Kind::Reset`]. Only the first call for
    /// a stream has an effect.
    pub(super) fn end(&mut self, id: u32, kind: Kind) {
        if let Some(stream) = self.streams.get_mut(&id).filter(|stream| !stream.is_ended) {
            stream.is_ended = true;
            self.send(kind, id, 0);
            self.forget_if_unused(id);
        }
    }

    /// Discards all further bytes of a stream.
    pub(super) fn stop(&mut self, id: u32) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.incoming = Incoming::Stopped;
            stream.received = BytesMut::new();
            self.send(Kind::Stop, id, 0);
            self.forget_if_unused(id);
        }
    }

    /// Tells the peer why the connection ends, and then [fails](Self::fail) with `error`.
    pub(super) fn close(&mut self, code: u32, reason: &[u8], error: ConnectionError) {
        if self.closed.is_none() {
            let reason = reason.get(..MAX_REASON as usize).unwrap_or(reason);
            self.send(Kind::Close, code, narrow(reason.len()));
            self.unsent.extend_from_slice(reason);
            self.fail(error);
        }
    }

    /// Ends all streams with `error`. If the connection has already failed, the earlier error is kept.
    pub(super) fn fail(&mut self, error: ConnectionError) {
        self.closed.get_or_insert(error);
        self.woken.extend(self.acceptor.take());
        self.woken
            .extend(self.streams.values_mut().flat_map(Stream::take_wakers));
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.round_trip.unwrap_or(INITIAL_RTT)
    }

    fn check_open(&self) -> Result<(), ConnectionError> {
        self.closed.clone().map_or(Ok(()), Err)
    }

    fn send(&mut self, kind: Kind, stream: u32, value: u32) {
        if self.closed.is_none() {
            Head { kind, stream, value }.put(&mut self.unsent);
        }
    }

    fn forget_if_unused(&mut self, id: u32) {
        if self
            .streams
            .get(&id)
            .is_some_and(|stream| stream.is_ended && stream.incoming == Incoming::Stopped)
        {
            self.woken
                .extend(self.streams.remove(&id).and_then(|stream| stream.stop_watcher));
        }
    }

    fn handle_head(&mut self, now: Instant, head: Head) -> Result<(), Violation> {
        // Frames may still arrive for a stream that this side has already closed and removed from `streams`. Such
        // frames are ignored.
        match (head.kind, self.streams.get_mut(&head.stream)) {
            (Kind::Open, _) => self.handle_open(head.stream)?,
            (Kind::Probe, _) => self.send(Kind::Echo, 0, 0),
            (Kind::Echo, _) => self.handle_echo(now),
            (Kind::Close, _) if head.value > MAX_REASON => return Err("a reason is too long"),
            (Kind::Data, Some(stream))
                if head.value > STREAM_WINDOW - stream.consumed - narrow(stream.received.len()) =>
            {
                return Err("a stream exceeds its window");
            }
            (Kind::Data | Kind::Close, _) => self.handle_body(head, &[]),
            (Kind::Credit, Some(stream)) => {
                stream.in_flight = stream
                    .in_flight
                    .checked_sub(head.value)
                    .ok_or("a credit exceeds the window")?;
                self.woken.extend(stream.writer.take());
            }
            (Kind::Finish | Kind::Reset, Some(stream)) if stream.incoming == Incoming::Open => {
                stream.incoming = if head.kind == Kind::Finish {
                    Incoming::Finished
                } else {
                    Incoming::Reset
                };
                self.woken.extend(stream.reader.take());
            }
            (Kind::Stop, Some(stream)) => {
                stream.is_stopped = true;
                self.woken.extend(stream.take_wakers());
            }
            (Kind::Credit | Kind::Finish | Kind::Reset | Kind::Stop, _) => {}
        }
        Ok(())
    }

    fn handle_open(&mut self, id: u32) -> Result<(), Violation> {
        if self.side == Side::Client || id != self.next_stream || id == u32::MAX {
            return Err("a stream is opened out of turn");
        }
        self.next_stream += 1;
        if self.streams.len() >= MAX_STREAMS as usize {
            self.send(Kind::Reset, id, 0);
            self.send(Kind::Stop, id, 0);
        } else {
            self.streams.insert(id, Stream::default());
            self.opened.push_back(id);
            self.woken.extend(self.acceptor.take());
        }
        Ok(())
    }

    /// Updates the estimate of the round-trip time from the answer to a probe.
    ///
    /// A sample above the estimate gets a weight of only one eighth, because the probe may have waited behind data. A
    /// sample below the estimate is reliable, and replaces the estimate.
    fn handle_echo(&mut self, now: Instant) {
        if let Probe::Sent(sent) = self.probe {
            let sample = now - sent;
            self.round_trip = Some(
                self.round_trip
                    .map_or(sample, |known| sample.min((7 * known + sample) / 8)),
            );
            self.probe = Probe::Due(now + PROBE_INTERVAL);
        }
    }

    fn handle_body(&mut self, mut head: Head, part: &[u8]) {
        head.value -= narrow(part.len());
        self.arriving = Some(head).filter(|head| head.value > 0);
        if head.kind == Kind::Close {
            self.partial.extend_from_slice(part);
            if self.arriving.is_none() {
                let reason = std::mem::take(&mut self.partial).into();
                self.fail(ConnectionError::ApplicationClosed(ApplicationClose {
                    error_code: head.stream.into(),
                    reason,
                }));
            }
        } else if let Some(stream) = self
            .streams
            .get_mut(&head.stream)
            .filter(|stream| stream.incoming == Incoming::Open && !part.is_empty())
        {
            // Room for the rest of the frame too, so that the buffer need not grow for each TLS record.
            stream
                .received
                .reserve(part.len() + MAX_UNSENT.min(head.value as usize));
            stream.received.extend_from_slice(part);
            self.woken.extend(stream.reader.take());
        }
    }
}

/// Converts a length to `u32`. The length always fits, because a flow-control window or a frame header bounds it.
fn narrow(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}
