//! Queue of frames to be written to a stream, in batches.

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::{
        Mutex, TryLockError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
};

use bytes::{Bytes, BytesMut};
use futures_util::task::AtomicWaker;
use quinn::WriteError;
use rivven_types::internal::lock;

use super::{
    carrier::SendStream,
    frame::{Head, Kind, MAX_HEAD},
    served_limits::ServedPermit,
};
use crate::{
    driver::send_now,
    limits::{COPY_BELOW, MAX_BATCH, MAX_BATCH_BYTES},
};

/// Frame to be written.
#[derive(Debug)]
pub(super) struct Outgoing {
    head: Head,
    body: Bytes,
    /// Permit of the call, held until the frame is written.
    permit: Option<ServedPermit>,
}

impl Outgoing {
    pub(super) fn new(kind: Kind, method: u16, call: u64, body: Bytes) -> Self {
        let len = body.len();
        let head = Head {
            kind,
            method,
            call,
            len,
        };
        Self {
            head,
            body,
            permit: None,
        }
    }

    /// Returns the frame's body.
    pub(super) fn into_body(self) -> Bytes {
        self.body
    }

    /// Holds `permit` until the frame is written.
    pub(super) fn holding(mut self, permit: ServedPermit) -> Self {
        self.permit = Some(permit);
        self
    }
}

/// Write queue of a stream.
///
/// [`Self::push`] queues a frame. Then either [`Self::wake_writer`] wakes the task that runs [`Self::run`], which
/// writes all frames queued until its turn; or [`Self::send`] writes them immediately. A queue that only one task uses
/// needs no writer: that task calls [`Self::poll_write`].
#[derive(Debug)]
pub(super) struct Outbox {
    queue: Mutex<Queue>,
    writing: Mutex<Writing>,
    /// True if the writer was woken and has not checked the queue since.
    woken: AtomicBool,
    writer: AtomicWaker,
}

#[derive(Debug, Default)]
struct Queue {
    frames: VecDeque<Outgoing>,
    closed: bool,
}

/// Batch that is being written.
#[derive(Debug)]
struct Writing {
    /// `None` once closed, because a stream keeps the socket open.
    stream: Option<SendStream>,
    chunks: Vec<Bytes>,
    /// Position of the first unwritten chunk.
    next: usize,
    permits: Vec<ServedPermit>,
    /// Buffer for headers and small bodies.
    small: BytesMut,
    /// Waker of the writer, once it runs.
    waker: Option<Waker>,
    /// True if the writer has yielded to other tasks since it was woken.
    yielded: bool,
}

impl Outbox {
    pub(super) fn new(stream: SendStream) -> Self {
        Self {
            queue: Mutex::default(),
            writing: Mutex::new(Writing {
                stream: Some(stream),
                chunks: Vec::new(),
                next: 0,
                permits: Vec::new(),
                small: BytesMut::new(),
                waker: None,
                yielded: false,
            }),
            woken: AtomicBool::new(false),
            writer: AtomicWaker::new(),
        }
    }

    /// Queues a frame. Returns it if the stream is closed.
    pub(super) fn push(&self, frame: Outgoing) -> Result<(), Box<Outgoing>> {
        let mut queue = lock(&self.queue);
        if queue.closed {
            return Err(Box::new(frame));
        }
        queue.frames.push_back(frame);
        Ok(())
    }

    /// Queues a dispensable frame if fewer than `limit` are queued. Returns whether it did.
    pub(super) fn push_below(&self, limit: usize, frame: Outgoing) -> bool {
        let mut queue = lock(&self.queue);
        let room = !queue.closed && queue.frames.len() < limit;
        if room {
            queue.frames.push_back(frame);
        }
        room
    }

    /// Removes an unsent request from the queue. Returns its body.
    pub(super) fn take_back(&self, call: u64) -> Option<Bytes> {
        let mut queue = lock(&self.queue);
        let is_it =
            |frame: &Outgoing| frame.head.call == call && matches!(frame.head.kind, Kind::Request { .. });
        let at = queue.frames.iter().position(is_it)?;
        queue.frames.remove(at).map(|frame| frame.body)
    }

    /// Wakes the writer, which writes all frames queued until its turn.
    pub(super) fn wake_writer(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            self.writer.wake();
        }
    }

    /// Like [`Self::flush`], and also sends the packet from this thread.
    pub(super) fn send(&self) {
        send_now(|| self.flush());
    }

    /// Writes the queued frames immediately, as far as flow control allows. The writer writes the rest.
    fn flush(&self) {
        let mut writing = match self.writing.try_lock() {
            Ok(writing) => writing,
            Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
            // The other thread may have checked the queue before the caller's frame was added.
            Err(TryLockError::WouldBlock) => return self.wake_writer(),
        };
        let Some(waker) = writing.waker.clone() else {
            // The writer has not started yet, and will write the queued frames.
            return;
        };
        let written = writing.write(&self.queue, &mut Context::from_waker(&waker));
        drop(writing);
        if matches!(written, Poll::Ready(Err(_))) {
            self.wake_writer();
        }
    }

    /// Writes the queued frames. If flow control stops that, the task of `cx` is woken later.
    pub(super) fn poll_write(&self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        lock(&self.writing).write(&self.queue, cx)
    }

    /// Writes frames whenever it is woken, until the stream fails or is closed.
    pub(super) async fn run(&self) -> Result<(), WriteError> {
        let result = poll_fn(|cx| self.poll_run(cx)).await;
        self.close();
        result
    }

    fn poll_run(&self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        self.writer.register(cx.waker());
        let mut writing = lock(&self.writing);
        if writing
            .waker
            .as_ref()
            .is_none_or(|known| !known.will_wake(cx.waker()))
        {
            writing.waker = Some(cx.waker().clone());
        }
        if self.woken.load(Ordering::Acquire) && !writing.yielded {
            // Lets all ready tasks run first, so that their frames are part of this write.
            writing.yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        writing.yielded = false;
        // Reset before the queue is checked, so that a later frame wakes the writer again.
        self.woken.store(false, Ordering::Release);
        match writing.write(&self.queue, cx) {
            Poll::Ready(Ok(())) if writing.stream.is_some() => Poll::Pending,
            other => other,
        }
    }

    /// Drops the stream and the queued frames, except for requests, which their calls remove.
    pub(super) fn close(&self) {
        let mut queue = lock(&self.queue);
        queue.closed = true;
        queue
            .frames
            .retain(|frame| matches!(frame.head.kind, Kind::Request { .. }));
        drop(queue);
        let mut writing = lock(&self.writing);
        writing.stream = None;
        writing.chunks = Vec::new();
        writing.permits = Vec::new();
        drop(writing);
        self.woken.store(true, Ordering::Release);
        self.writer.wake();
    }
}

impl Writing {
    /// Writes until the queue is empty or flow control stops the stream. Then the task of `cx` is woken later.
    fn write(&mut self, queue: &Mutex<Queue>, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        let Some(mut stream) = self.stream.take() else {
            return Poll::Ready(Ok(()));
        };
        let result = loop {
            let chunks = self.chunks.get_mut(self.next..).unwrap_or_default();
            if chunks.is_empty() {
                self.chunks.clear();
                self.permits.clear();
                self.next = 0;
                if !self.gather(queue) {
                    break Poll::Ready(Ok(()));
                }
                continue;
            }
            match stream.poll_write_chunks(cx, chunks) {
                Poll::Ready(Ok(written)) => self.next += written,
                Poll::Ready(Err(error)) => break Poll::Ready(Err(error)),
                Poll::Pending => break Poll::Pending,
            }
        };
        self.stream = Some(stream);
        result
    }

    /// Takes a batch from the queue. Copies small bodies into one buffer, but not large ones.
    fn gather(&mut self, queue: &Mutex<Queue>) -> bool {
        let mut queue = lock(queue);
        let mut bytes = 0;
        for _ in 0..MAX_BATCH {
            if bytes >= MAX_BATCH_BYTES {
                break;
            }
            let Some(Outgoing { head, body, permit }) = queue.frames.pop_front() else {
                break;
            };
            bytes += MAX_HEAD + body.len();
            self.permits.extend(permit);
            if !head.encode(&mut self.small) {
                // Cannot happen: the limits of methods and classes are lower.
                continue;
            }
            if body.len() <= COPY_BELOW {
                self.small.extend_from_slice(&body);
            } else {
                self.chunks.push(self.small.split().freeze());
                self.chunks.push(body);
            }
        }
        drop(queue);
        if !self.small.is_empty() {
            self.chunks.push(self.small.split().freeze());
        }
        !self.chunks.is_empty()
    }
}
