//! Call stream, calling side: one stream of an outbound connection carries all calls of a class.

use std::{
    future::poll_fn,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use quinn::VarInt;
use rivven_transport_rpc::{
    CallCtx, CallError, Class, MethodSpec, TaskGroup,
    internal::{CallLimits, Load, PartReceiver, Ticks, failures, max_frame},
};
use rivven_types::{NodeId, internal::lock};
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tracing::{debug, warn};

use super::{
    carrier::{Connection, RecvStream, SendStream},
    frame::{Decoder, FrameError, Head, Kind, Part, RequestFields},
    hello::PROGRAM_CALLS,
    pending::{Answer, Entered, Pending},
    read::StreamError,
    write::{Outbox, Outgoing},
};
use crate::{
    driver::Driver,
    limits::{MAX_QUEUED, MAX_REJECTION, Pace, READ_CHUNKS},
};

/// Call streams of a connection, one per class.
pub(super) type CallStreams = Vec<(Class, Arc<CallStream>)>;

/// Calls to one peer in one class on one connection.
pub(super) struct CallStream {
    class: Class,
    node: NodeId,
    /// Protocol version of the connection.
    version: u16,
    outbox: Outbox,
    pending: Mutex<Pending>,
    /// Notified when the earliest deadline of `pending` changes, or when it is closed.
    alarm: Notify,
    started: AtomicU64,
    limits: CallLimits,
    /// True if no further calls are accepted. Written under the lock of `pending`.
    retired: AtomicBool,
    /// Number of calls in flight.
    active: AtomicUsize,
    /// Notified when a retired stream has ended its last call.
    emptied: Notify,
}

/// Reason why a call got no response.
pub(super) enum StreamCallError {
    /// The connection ended before the request was sent. Contains the request, for another connection.
    Gone(Bytes),
    /// The call has failed.
    Final(CallError),
}

impl CallStream {
    /// Starts the tasks of a new stream.
    ///
    /// Frames are written and read on the callers' runtime, so that a batch of calls or answers changes threads
    /// only once. The task that reads the socket polls the reader in place. Deadlines are monitored on the transport's own thread, so they also apply while the callers'
    /// runtime is blocked.
    pub(super) fn start(
        (tasks, own_tasks): (&TaskGroup, &TaskGroup),
        (ticks, pace): (Ticks, Pace),
        (class, node, version): (Class, NodeId, u16),
        connection: &Connection,
        (send, recv): (SendStream, RecvStream),
    ) -> Arc<Self> {
        let stream = Arc::new(Self::new(class, node, version, send));
        let writer = Arc::clone(&stream);
        let writing = connection.clone();
        tasks.spawn(async move {
            if let Err(error) = writer.outbox.run().await {
                debug!(%error, "stopped writing calls");
                // A second close would replace the reason of the first one.
                if writing.close_reason().is_none() {
                    writing.close(VarInt::from_u32(crate::close::PROTOCOL), b"a call stream ended");
                }
            }
        });
        let reader = Arc::clone(&stream);
        let reading = connection.clone();
        tasks.spawn(Driver::run(Box::pin(async move {
            let ended = reader.read_loop(recv).await;
            if reading.close_reason().is_none() {
                warn!(peer = node, ?ended, "closing connection: its call stream ended");
                reading.close(VarInt::from_u32(crate::close::PROTOCOL), b"a call stream ended");
            }
        })));
        let monitored = Arc::clone(&stream);
        own_tasks.spawn(async move { monitored.monitor_deadlines(ticks, pace).await });
        stream
    }

    fn new(class: Class, node: NodeId, version: u16, send: SendStream) -> Self {
        Self {
            class,
            node,
            version,
            outbox: Outbox::new(send),
            pending: Mutex::default(),
            alarm: Notify::new(),
            started: AtomicU64::new(0),
            limits: match version >= PROGRAM_CALLS {
                true => CallLimits::new(node),
                false => CallLimits::of_version_2(node),
            },
            retired: AtomicBool::new(false),
            active: AtomicUsize::new(0),
            emptied: Notify::new(),
        }
    }

    /// Sends a request and waits for its answer. Cancel safety: dropping the future cancels the call.
    ///
    /// `served` is the load of the program's handlers that run on this node.
    pub(super) async fn call(
        &self,
        method: &MethodSpec,
        body: Bytes,
        ctx: &CallCtx,
        served: Load,
        parts: Option<&PartReceiver>,
    ) -> Result<Bytes, StreamCallError> {
        let permit = self
            .limits
            .acquire(method, body.len(), served, ctx.deadline)
            .await;
        let Some(_permit) = permit.map_err(StreamCallError::Final)? else {
            return Err(StreamCallError::Gone(body));
        };
        let remaining = ctx.remaining().as_millis();
        let kind = Kind::Request {
            deadline_ms: u32::try_from(remaining).unwrap_or(u32::MAX).max(1),
            fields: self.fields(method, parts.is_some()),
            trace: ctx.trace,
        };
        let Some(entered) = self.enter(method, ctx.deadline, parts) else {
            return Err(StreamCallError::Gone(body));
        };
        if entered.alarm {
            self.alarm.notify_one();
        }
        let call = entered.call;
        let mut in_flight = InFlight {
            stream: self,
            call,
            method: method.id,
            answered: false,
        };
        self.started.fetch_add(1, Ordering::Relaxed);
        if let Err(frame) = self.outbox.push(Outgoing::new(kind, method.id, call, body)) {
            return Err(StreamCallError::Gone(frame.into_body()));
        }
        if entered.alone {
            self.outbox.send();
        } else {
            self.outbox.wake_writer();
        }
        let answer = poll_fn(|cx| lock(&self.pending).poll(call, cx.waker())).await;
        in_flight.answered = true;
        self.outcome(&in_flight, answer)
    }

    /// Fields of a call of `method` that the peer understands.
    fn fields(&self, method: &MethodSpec, takes_parts: bool) -> RequestFields {
        let name_hash = method.name_hash();
        match self.version >= PROGRAM_CALLS {
            true => RequestFields {
                name_hash,
                partition: method.partition,
                key: method.key,
                depth: method.depth,
                shape: method.shape,
                takes_parts,
            },
            false => RequestFields {
                name_hash,
                ..RequestFields::default()
            },
        }
    }

    /// Adds a call to the table of pending calls. `None` if the stream accepts no further calls.
    fn enter(&self, method: &MethodSpec, deadline: Instant, parts: Option<&PartReceiver>) -> Option<Entered> {
        let mut pending = lock(&self.pending);
        if self.retired.load(Ordering::SeqCst) {
            return None;
        }
        let entered = pending.enter(method.max_response, deadline)?;
        if let Some(receiver) = parts {
            *pending.parts(entered.call)? = Some(receiver.clone());
        }
        self.active.fetch_add(1, Ordering::SeqCst);
        Some(entered)
    }

    fn outcome(&self, in_flight: &InFlight<'_>, answer: Answer) -> Result<Bytes, StreamCallError> {
        let node = self.node;
        Err(StreamCallError::Final(match answer {
            Answer::Response(body) => return Ok(body),
            Answer::Rejected(rejection) => CallError::Rejected(rejection),
            Answer::Lost => CallError::MaybeExecuted {
                node,
                cause: "the handler ended without an answer, for a cause that the peer's log has".into(),
            },
            Answer::Expired if self.outbox.take_back(in_flight.call).is_some() => failures::unsent_in_time(),
            Answer::Expired => {
                in_flight.cancel();
                CallError::Deadline
            }
            Answer::Closed => {
                if let Some(body) = self.outbox.take_back(in_flight.call) {
                    return Err(StreamCallError::Gone(body));
                }
                let cause = lock(&self.pending)
                    .closed()
                    .unwrap_or("the connection is closing")
                    .to_owned();
                CallError::MaybeExecuted { node, cause }
            }
        }))
    }

    /// Accepts no further calls. Calls in flight continue, and waiting ones use another connection.
    pub(super) fn retire(&self) {
        let pending = lock(&self.pending);
        self.retired.store(true, Ordering::SeqCst);
        drop(pending);
        self.limits.close();
    }

    /// Waits until a retired stream has ended its last call. Cancel safe. Only one task may wait.
    pub(super) async fn drained(&self) {
        // A retired stream starts no calls, so the number only decreases.
        while self.active.load(Ordering::SeqCst) > 0 {
            self.emptied.notified().await;
        }
    }

    /// Fails all calls in flight, which may have been executed. The first cause counts.
    pub(super) fn close(&self, cause: &str) {
        let mut wakers = Vec::new();
        lock(&self.pending).close(cause, &mut wakers);
        self.limits.close();
        self.alarm.notify_one();
        self.outbox.close();
        for waker in wakers {
            waker.wake();
        }
    }

    /// Number of calls started so far.
    pub(super) fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }

    /// Number of calls that wait for their answers.
    pub(super) fn waiting(&self) -> usize {
        lock(&self.pending).waiting()
    }

    /// Ends calls at their deadline, until the stream is closed.
    ///
    /// All calls share one timer, set to the earliest deadline, so calls that are answered in time do not change it.
    /// While the calls of a member start, it is set to the next tick, so that a heartbeat does not wake this thread.
    async fn monitor_deadlines(&self, ticks: Ticks, pace: Pace) {
        let mut wakers = Vec::new();
        let mut started = 0;
        loop {
            let rung = self.alarm.notified();
            let next = {
                let mut pending = lock(&self.pending);
                if pending.closed().is_some() {
                    return;
                }
                let earliest = pending.expire(Instant::now(), &mut wakers);
                let is_used = std::mem::replace(&mut started, self.started()) != started;
                let is_ticking = is_used && pace.checks_deadlines_at_ticks;
                let soon = is_ticking.then(|| pending.expire_by(ticks.next(Ticks::INTERVAL)));
                soon.or(earliest)
            };
            for waker in wakers.drain(..) {
                waker.wake();
            }
            match next {
                // Either end triggers a check.
                Some(next) => drop(timeout_at(next, rung).await),
                None => rung.await,
            }
        }
    }

    /// Passes answers to their calls until the stream ends.
    async fn read_loop(&self, mut stream: RecvStream) -> Result<(), StreamError> {
        let mut decoder = Decoder::new(max_frame(self.class));
        let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
        let mut wakers = Vec::new();
        while let Some(read) = stream.read_chunks(&mut chunks).await? {
            let result = self.answers(&mut decoder, chunks.iter_mut().take(read), &mut wakers);
            if result.is_err() {
                // Must happen before callers are notified, because they may call again immediately.
                self.retire();
            }
            for waker in wakers.drain(..) {
                waker.wake();
            }
            result?;
            // Lets other tasks run if the peer sends without a pause.
            tokio::task::coop::consume_budget().await;
        }
        Ok(decoder.finish()?)
    }

    /// Processes the chunks of one read. Adds the wakers of the answered calls.
    fn answers<'a>(
        &self,
        decoder: &mut Decoder,
        chunks: impl Iterator<Item = &'a mut Bytes>,
        wakers: &mut Vec<std::task::Waker>,
    ) -> Result<(), FrameError> {
        let mut pending = lock(&self.pending);
        for chunk in chunks {
            decoder.push(std::mem::take(chunk));
            while let Some(part) = decoder.next()? {
                match part {
                    Part::Head(head) => match limit(&mut pending, head)? {
                        Some(limit) if head.len > limit => {
                            let len = head.len;
                            return Err(FrameError::TooLong { len, limit });
                        }
                        Some(_) => {}
                        // The call has expired or was dropped.
                        None => decoder.skip(),
                    },
                    Part::Body(head, body) if head.kind == Kind::Part => {
                        if let Some(Some(receiver)) = pending.parts(head.call) {
                            receiver.receive(body);
                        }
                    }
                    Part::Body(head, body) => wakers.extend(pending.end(head.call, answer(head, body))),
                }
            }
        }
        Ok(())
    }
}

/// Maximum length of the answer's body. `None` if the call is no longer pending.
fn limit(pending: &mut Pending, head: Head) -> Result<Option<usize>, FrameError> {
    let max_response = pending.max_response(head.call);
    match head.kind {
        Kind::Response | Kind::Part => Ok(max_response),
        Kind::Rejection => Ok(max_response.map(|_| MAX_REJECTION)),
        Kind::Lost => Ok(max_response.map(|_| 0)),
        Kind::Request { .. } | Kind::Cancel => Err(FrameError::Direction),
    }
}

fn answer(head: Head, body: Bytes) -> Answer {
    match head.kind {
        Kind::Response => Answer::Response(body),
        Kind::Rejection => Answer::Rejected(failures::decode(&body)),
        Kind::Lost | Kind::Part | Kind::Request { .. } | Kind::Cancel => Answer::Lost,
    }
}

/// Call in flight. Cancelled if dropped before it was answered.
struct InFlight<'a> {
    stream: &'a CallStream,
    call: u64,
    method: u16,
    answered: bool,
}

impl InFlight<'_> {
    /// Asks the peer to cancel the handler.
    fn cancel(&self) {
        let cancel = Outgoing::new(Kind::Cancel, self.method, self.call, Bytes::new());
        // If the queue is full, the peer is stalled, and the handler ends at its deadline.
        if self.stream.outbox.push_below(MAX_QUEUED, cancel) {
            self.stream.outbox.wake_writer();
        }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let unanswered = !self.answered && lock(&self.stream.pending).remove(self.call);
        // An unsent request is removed from the queue instead.
        if unanswered && self.stream.outbox.take_back(self.call).is_none() {
            self.cancel();
        }
        // Sequentially consistent: either this sees the stream as retired, or `drained` sees that it is empty.
        if self.stream.active.fetch_sub(1, Ordering::SeqCst) == 1
            && self.stream.retired.load(Ordering::SeqCst)
        {
            self.stream.emptied.notify_one();
        }
    }
}
