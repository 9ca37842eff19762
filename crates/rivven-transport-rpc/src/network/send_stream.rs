//! Sending side of a transfer: one future that writes chunks and reads the receiver's frames concurrently.

use std::{
    future::{Future, pending},
    io,
    sync::Mutex,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use metrics::Counter;
use rivven_types::{
    NodeId,
    internal::{encoding, lock},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};
use tracing::debug;

use super::{TransferPipe, TransferSpec};
use crate::{
    CallError, Interruption, MAX_CHUNK_BYTES, Rejection, Transfer, TransferCtx, TransferError, Transport,
    call::deadline::{after, later},
    method::FIRST_PROGRAM_ID,
    metrics::{Direction, TransferMetrics},
    stream::{Broken, Frame, FrameReader, FrameWriter, MAX_BODY_BYTES, window::Window},
};

impl Transport {
    /// Sends a bulk transfer of type `T` to another node and waits for the receipt.
    ///
    /// The receiver chooses the start offset: zero, or the point where an earlier transfer of the same
    /// content was interrupted. `source` returns the bytes from a given offset. It may return any number of
    /// bytes, ideally up to [`MAX_CHUNK_BYTES`], and returns an empty buffer at the end of the content.
    ///
    /// Cancel safety: dropping the future ends the transfer on both sides, and drops a handler that waits for
    /// bytes.
    ///
    /// # Errors
    /// [`TransferError`]; its [`outcome`](TransferError::outcome) says whether the peer may have processed
    /// the complete transfer.
    pub async fn send_stream<T, S, F>(
        &self,
        to: NodeId,
        header: &T::Header,
        mut source: S,
        ctx: TransferCtx,
    ) -> Result<T::Receipt, TransferError>
    where
        T: Transfer,
        S: FnMut(u64) -> F + Send,
        F: Future<Output = io::Result<Bytes>> + Send,
    {
        let mut spec = TransferSpec::of::<T>();
        spec.id = spec.id.wrapping_add(self.id_offset);
        let not_sent = |cause| TransferError::NotBegun(CallError::NotSent { cause });
        if to == self.local().node {
            return Err(not_sent(format!(
                "{}: a node cannot send a transfer to itself",
                spec.name
            )));
        }
        let encoded = encoding::to_vec(header)
            .map_err(|error| not_sent(format!("{}: cannot encode: {error}", spec.name)))?;
        if encoded.len() > spec.max_header.min(MAX_BODY_BYTES) {
            let len = encoded.len();
            let limit = spec.max_header;
            let cause = format!("{}: a header of {len} bytes, the limit is {limit}", spec.name);
            return Err(not_sent(cause));
        }
        let mut source = |offset| source(offset).boxed();
        let receipt = match send(self, to, spec, encoded.into(), &mut source, &ctx).await {
            Err(TransferError::Rejected(rejection)) if T::ID >= FIRST_PROGRAM_ID => {
                return Err(TransferError::Rejected(rejection.for_program()));
            }
            receipt => receipt?,
        };
        encoding::from_bytes(&receipt).map_err(|error| TransferError::MaybeExecuted {
            node: to,
            cause: format!("{}: the receipt is not understood: {error}", spec.name),
        })
    }
}

/// Function that returns the bytes from an offset.
type Source<'a> = dyn FnMut(u64) -> BoxFuture<'a, io::Result<Bytes>> + Send + 'a;

/// State shared by the reading and the writing half. Never locked across an await.
struct State {
    window: Window,
    /// Time of the latest progress.
    moved: Instant,
    /// Whether everything was sent.
    complete: bool,
}

struct Sender<'a> {
    to: NodeId,
    ctx: &'a TransferCtx,
    /// Counter of content bytes.
    counter: Counter,
    state: Mutex<State>,
    /// Notified when the window has more space.
    room: Notify,
}

/// Runs a transfer from its announcement to its receipt, and records its metrics.
async fn send(
    transport: &Transport,
    to: NodeId,
    spec: TransferSpec,
    header: Bytes,
    source: &mut Source<'_>,
    ctx: &TransferCtx,
) -> Result<Bytes, TransferError> {
    let mut counted = TransferMetrics::begin(Direction::Sent, spec.name, transport.peer_label(to));
    let result = run(transport, to, spec, header, source, ctx, counted.bytes()).await;
    counted.ended(result.as_ref().map_or_else(TransferError::label, |_| "answered"));
    result
}

/// Sends a transfer and returns its receipt. If the connection is replaced by another one, the transfer continues there
/// from the receiver's offset, provided that it has progressed since the last change.
async fn run(
    transport: &Transport,
    to: NodeId,
    spec: TransferSpec,
    header: Bytes,
    source: &mut Source<'_>,
    ctx: &TransferCtx,
    counter: Counter,
) -> Result<Bytes, TransferError> {
    let begin_by = ctx.until(after(ctx.idle));
    let checked = transport.check_callee(to, spec.name, begin_by).await;
    checked.map_err(TransferError::NotBegun)?;
    let permit = transport.transfer_permits().acquire(to, begin_by).await;
    let _permit = permit.map_err(TransferError::NotBegun)?;
    let mut reached = 0;
    loop {
        let begin_by = ctx.until(after(ctx.idle));
        let mut pipe = match transport.network().open_transfer(to, spec, begin_by).await {
            Ok(pipe) => pipe,
            Err(error) if reached == 0 => return Err(TransferError::NotBegun(error)),
            Err(error) => {
                let node = to;
                let held = reached;
                let cause = Interruption::Lost(error.to_string());
                return Err(TransferError::Interrupted { node, held, cause });
            }
        };
        let sender = Sender::new(to, ctx, counter.clone());
        let sent = sender.attempt(&mut pipe, (spec, header.clone()), source, begin_by);
        match sent.await {
            Err(TransferError::Interrupted {
                held,
                cause: Interruption::Lost(cause),
                ..
            }) if (pipe.moved)() && held > reached => {
                debug!(
                    peer = to,
                    held, cause, "a transfer goes on over another connection"
                );
                reached = held;
            }
            sent => return sent,
        }
    }
}

impl<'a> Sender<'a> {
    fn new(to: NodeId, ctx: &'a TransferCtx, counter: Counter) -> Self {
        Self {
            to,
            ctx,
            counter,
            state: Mutex::new(State {
                window: Window::new(0),
                moved: Instant::now(),
                complete: false,
            }),
            room: Notify::new(),
        }
    }

    /// Runs one attempt over `pipe`, from announcement to receipt. The first answer must arrive by
    /// `begin_by`.
    async fn attempt(
        &self,
        pipe: &mut TransferPipe,
        (spec, header): (TransferSpec, Bytes),
        source: &mut Source<'_>,
        begin_by: Instant,
    ) -> Result<Bytes, TransferError> {
        let opening = async {
            pipe.writer.write(Frame::Open { id: spec.id, header }).await?;
            pipe.reader.read().await
        };
        let Ok(answer) = timeout_at(begin_by, opening).await else {
            return Err(self.out_of_time(Instant::now()));
        };
        let start = match answer.map_err(|broken| self.lost(&broken))? {
            Frame::Start(offset) => offset,
            last => return self.outcome(last),
        };
        self.with(|state| {
            state.window = Window::new(start);
            state.moved = Instant::now();
        });
        self.report_progress(start);
        tokio::select! {
            biased;
            receipt = self.read_frames(&mut *pipe.reader, spec.max_receipt) => receipt,
            error = self.write(&mut *pipe.writer, source) => Err(error),
            error = self.watch_progress() => Err(error),
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        work(&mut lock(&self.state))
    }

    fn report_progress(&self, held: u64) {
        if let Some(progress) = &self.ctx.progress {
            progress.send_replace(held);
        }
    }

    /// Reads the receiver's frames until its final one.
    async fn read_frames(
        &self,
        reader: &mut dyn FrameReader,
        max_receipt: usize,
    ) -> Result<Bytes, TransferError> {
        loop {
            match reader.read().await.map_err(|broken| self.lost(&broken))? {
                Frame::Held(offset) => {
                    let now = Instant::now();
                    let claimed = self.with(|state| {
                        state.moved = now;
                        state.window.on_held(now, offset)
                    });
                    claimed.map_err(|claim| self.lost(&Broken(claim.to_string())))?;
                    self.report_progress(offset);
                    self.room.notify_one();
                }
                Frame::Receipt(receipt) if receipt.len() > max_receipt => {
                    let cause = format!("a receipt of {} bytes, the limit is {max_receipt}", receipt.len());
                    return Err(TransferError::MaybeExecuted { node: self.to, cause });
                }
                last => return self.outcome(last),
            }
        }
    }

    /// Sends the bytes of `source` as the window allows. Returns only on failure.
    async fn write(&self, writer: &mut dyn FrameWriter, source: &mut Source<'_>) -> TransferError {
        loop {
            let offset = self.with(|state| state.window.sent());
            let mut chunk = match source(offset).await {
                Ok(chunk) if chunk.is_empty() => break,
                Ok(chunk) => chunk,
                Err(error) => return self.interrupted(Interruption::Source(error)),
            };
            while !chunk.is_empty() {
                let piece = chunk.split_to(chunk.len().min(MAX_CHUNK_BYTES));
                let len = piece.len() as u64;
                while self.with(|state| state.window.room()) < len {
                    self.room.notified().await;
                }
                self.with(|state| state.window.on_sent(Instant::now(), len));
                if let Err(broken) = writer.write(Frame::Data(piece)).await {
                    return self.delayed_error(&broken).await;
                }
                self.counter.increment(len);
            }
        }
        // Set before the frame is sent: from then on, the receiver may process the transfer.
        self.with(|state| state.complete = true);
        if let Err(broken) = writer.write(Frame::End).await {
            return self.delayed_error(&broken).await;
        }
        writer.finish();
        pending().await
    }

    /// Delays the error of a failed write: a receiver stops reading after its final frame, which may arrive
    /// later than the write error.
    async fn delayed_error(&self, broken: &Broken) -> TransferError {
        tokio::time::sleep(FINAL_FRAME_TIMEOUT).await;
        self.lost(broken)
    }

    /// Returns when the transfer has made no progress for too long, or its deadline has passed.
    async fn watch_progress(&self) -> TransferError {
        loop {
            let (moved, all_held) = self.with(|state| {
                let all_held = state.complete && state.window.held() == state.window.sent();
                (state.moved, all_held)
            });
            let idle_timeout = if all_held {
                self.ctx.finish.max(self.ctx.idle)
            } else {
                self.ctx.idle
            };
            let until = self.ctx.until(later(moved, idle_timeout));
            sleep_until(until).await;
            let now = Instant::now();
            let late = self.ctx.deadline.is_some_and(|deadline| deadline <= now);
            if late || self.with(|state| state.moved) == moved {
                return self.out_of_time(now);
            }
        }
    }

    /// Result of the transfer according to the receiver's final frame.
    fn outcome(&self, frame: Frame) -> Result<Bytes, TransferError> {
        match frame {
            Frame::Receipt(receipt) => Ok(receipt),
            Frame::Rejected(body) => Err(TransferError::Rejected(Rejection::decode(&body))),
            Frame::Lost => Err(TransferError::MaybeExecuted {
                node: self.to,
                cause: "the handler ended without an answer, for a cause that the peer's log has".into(),
            }),
            Frame::Open { .. } | Frame::Data(_) | Frame::End | Frame::Start(_) | Frame::Held(_) => {
                Err(self.lost(&Broken("the peer broke the protocol of transfers".into())))
            }
        }
    }

    fn out_of_time(&self, now: Instant) -> TransferError {
        if self.ctx.deadline.is_some_and(|deadline| deadline <= now) {
            return self.interrupted(Interruption::Deadline);
        }
        self.interrupted(Interruption::Stalled(self.ctx.idle))
    }

    fn lost(&self, broken: &Broken) -> TransferError {
        self.interrupted(Interruption::Lost(broken.0.clone()))
    }

    /// Error for an interruption. The receiver cannot have processed the transfer before all of it was sent;
    /// afterwards the outcome is unknown.
    fn interrupted(&self, cause: Interruption) -> TransferError {
        let (held, complete) = self.with(|state| (state.window.held(), state.complete));
        let node = self.to;
        if complete {
            let cause = cause.to_string();
            return TransferError::MaybeExecuted { node, cause };
        }
        TransferError::Interrupted { node, held, cause }
    }
}

/// Time to wait for the receiver's final frame after it has stopped reading.
const FINAL_FRAME_TIMEOUT: Duration = Duration::from_secs(1);
