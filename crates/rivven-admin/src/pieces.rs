//! Long answers in pieces, each of which is written only when the previous one was taken.

use std::{
    fmt::Display,
    io::{self, Write as _},
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
};

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::{FutureExt as _, Stream, future::BoxFuture};
use hyper::{
    HeaderMap,
    body::{Body as HttpBody, Frame, SizeHint},
};
use serde::Serialize;
use tokio::task::yield_now;

use crate::error::Body;

/// Size from which the written bytes leave as a piece: 32 KiB. Another piece follows each such piece without a wait.
pub(crate) const PIECE_BYTES: usize = 32 << 10;

/// Last frame of an answer that was cut off. Bodies have no errors, and the API sends trailers for nothing else.
pub(crate) fn cut_off() -> Frame<Bytes> {
    Frame::trailers(HeaderMap::new())
}

/// Body that fails if the answer is [cut off](cut_off), so that the connection ends without the last chunk and the
/// client sees an error.
pub(crate) struct FailIfCutOff(pub(crate) Body);

impl HttpBody for FailIfCutOff {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = std::task::ready!(Pin::new(&mut self.0).poll_frame(cx));
        Poll::Ready(frame.map(|Ok(frame)| match frame.is_data() {
            true => Ok(frame),
            false => Err(io::Error::other("the answer was cut off")),
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// Item of [`Pieces`].
#[derive(Debug)]
pub(crate) enum Step<T> {
    /// At least [`PIECE_BYTES`].
    Piece(Bytes),
    /// Result of the function that writes, which has the last bytes.
    Done(T),
}

/// Stream of the bytes that an async function writes. The function runs only while the stream is polled, so it can
/// iterate over a snapshot that it owns.
pub(crate) struct Pieces<T> {
    writing: Option<BoxFuture<'static, T>>,
    slot: Slot,
}

impl<T> Pieces<T> {
    pub(crate) fn new<F>(write: impl FnOnce(Writer) -> F) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let slot = Slot::default();
        let writer = Writer {
            buffer: Vec::new(),
            slot: Some(slot.clone()),
        };
        let writing = Some(write(writer).boxed());
        Self { writing, slot }
    }
}

impl<T> Stream for Pieces<T> {
    type Item = Step<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Step<T>>> {
        // The function has yielded after it filled the slot, so other tasks run between any two pieces.
        if let Some(piece) = self.slot.replace(None) {
            return Poll::Ready(Some(Step::Piece(piece)));
        }
        let Some(writing) = &mut self.writing else {
            return Poll::Ready(None);
        };
        let result = std::task::ready!(writing.poll_unpin(cx));
        self.writing = None;
        Poll::Ready(Some(Step::Done(result)))
    }
}

/// Piece that was written and not taken yet.
#[derive(Clone, Default)]
struct Slot(Arc<Mutex<Option<Bytes>>>);

impl Slot {
    fn replace(&self, piece: Option<Bytes>) -> Option<Bytes> {
        let mut slot = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut slot, piece)
    }
}

/// Buffer of the next piece.
pub(crate) struct Writer {
    buffer: Vec<u8>,
    /// `None` if the answer is written whole.
    slot: Option<Slot>,
}

impl Writer {
    /// Writer that sends no pieces, for an answer of about `bytes`.
    pub(crate) fn whole(bytes: usize) -> Self {
        Self {
            buffer: Vec::with_capacity(bytes),
            slot: None,
        }
    }

    /// Like [`Self::text`], without the cost of formatting.
    pub(crate) fn raw(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }

    /// Writes `text` as a JSON string. Most texts need no escapes, and are copied at once.
    pub(crate) fn string(&mut self, text: &str) {
        // Without an early exit, the compiler checks many bytes at a time.
        let is_escaped = |byte: &u8| (*byte < b' ') | (*byte == b'"') | (*byte == b'\\');
        let has_escapes = |part: &[u8]| part.iter().fold(false, |found, byte| found | is_escaped(byte));
        if text.as_bytes().chunks(256).any(has_escapes) {
            return self.json(text);
        }
        self.raw("\"");
        self.raw(text);
        self.raw("\"");
    }

    /// Writes `bytes` in base64, without quotes.
    pub(crate) fn base64(&mut self, bytes: &[u8]) {
        let start = self.buffer.len();
        self.buffer.resize(start + BASE64.encode_len(bytes.len()), 0);
        BASE64.encode_mut(bytes, self.buffer.split_at_mut(start).1);
    }

    /// Writes `label`, such as `,"offset":`, and then `value`.
    pub(crate) fn field(&mut self, label: &str, value: &impl Serialize) {
        self.raw(label);
        self.json(value);
    }

    pub(crate) fn text(&mut self, text: impl Display) {
        // A vector accepts every write.
        let _ = write!(self.buffer, "{text}");
    }

    pub(crate) fn json(&mut self, value: &(impl Serialize + ?Sized)) {
        // Serialization fails only for maps whose keys are not text, and no body has one.
        let _ = serde_json::to_writer(&mut self.buffer, value);
    }

    /// Writes a text that may fill several pieces.
    pub(crate) async fn long_text(&mut self, text: &str) {
        for chunk in text.as_bytes().chunks(PIECE_BYTES / 8) {
            self.buffer.extend_from_slice(chunk);
            self.send_if_full().await;
        }
    }

    /// Sends the buffer if it is full, and waits until the next piece is needed.
    pub(crate) async fn send_if_full(&mut self) {
        if self.buffer.len() >= PIECE_BYTES
            && let Some(slot) = &self.slot
        {
            // The entry that fills a piece ends a little beyond it.
            let next = Vec::with_capacity(PIECE_BYTES + PIECE_BYTES / 8);
            let piece = std::mem::replace(&mut self.buffer, next);
            slot.replace(Some(piece.into()));
            yield_now().await;
        }
    }

    /// Bytes that were not sent yet.
    pub(crate) fn finish(self) -> Bytes {
        self.buffer.into()
    }
}
