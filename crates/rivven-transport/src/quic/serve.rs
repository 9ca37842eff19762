//! Call stream, answering side: reads the requests of one class, and runs their handlers.

use std::{
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
    thread,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::Either};
use quinn::VarInt;
use rivven_transport_rpc::{
    Caller, Class, MAX_CALL_TIME, PeerIdentity, Rejection, TaskGroup, TraceContext,
    admission::MemoryPermit,
    internal::{Dispatch as _, NOT_ALLOWED, failures, lock, max_frame, refused},
};
use tokio::{
    task::AbortHandle,
    time::{Instant, timeout_at},
};
use tracing::{debug, error, warn};

use super::{
    carrier::{Connection, RecvStream, SendStream},
    class::priority,
    frame::{Decoder, FrameError, Head, Kind, Part},
    limits::READ_CHUNKS,
    read::StreamError,
    served_limits::{ServedLimits, ServedPermit},
    shared::Shared,
    write::{Outbox, Outgoing},
};
use crate::identity::{Principal, Role};

/// Answering side of a call stream.
pub(super) struct ServedStream {
    shared: Arc<Shared>,
    peer: PeerIdentity,
    role: Role,
    /// The peer's certificate had expired when it connected.
    expired: bool,
    /// The peer as sender of requests, unless it is a member.
    principal: Option<Arc<Principal>>,
    class: Class,
    handlers: TaskGroup,
    running: Arc<Running>,
    limits: Arc<ServedLimits>,
}

/// Handlers that had to wait, by call number.
#[derive(Default)]
struct Running(Mutex<BTreeMap<u64, AbortHandle>>);

/// Request whose body is being read.
struct Begun {
    deadline: Instant,
    trace: Option<TraceContext>,
    permit: ServedPermit,
    /// Memory of a client's request, which is kept until its handler has ended.
    memory: Option<MemoryPermit>,
}

impl ServedStream {
    pub(super) fn new(
        shared: &Arc<Shared>,
        (peer, role, expired): (&PeerIdentity, Role, bool),
        class: Class,
        handlers: &TaskGroup,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            peer: peer.clone(),
            role,
            expired,
            principal: None,
            class,
            handlers: handlers.clone(),
            running: Arc::default(),
            limits: Arc::default(),
        }
    }

    /// Names the sender of the requests to their handlers.
    pub(super) fn sent_by(self, principal: Option<Arc<Principal>>) -> Self {
        Self { principal, ..self }
    }

    /// Serves until the stream ends.
    ///
    /// Requests are read on the runtime of the handlers. Each handler is polled once by the reading task, and only one
    /// that has to wait gets a task of its own; the answers of the others are sent in one write.
    pub(super) async fn run(self, connection: Connection, send: SendStream, recv: RecvStream) {
        send.set_priority(priority(self.class));
        let outbox = Arc::new(Outbox::new(send));
        let writer = Arc::clone(&outbox);
        let writing = connection.clone();
        let peer = self.peer.node;
        self.shared.streams.spawn(async move {
            let Err(error) = writer.run().await else {
                return;
            };
            debug!(%error, "stopped writing answers");
            // Otherwise the peer would continue to call, and each call would wait for its deadline.
            if writing.close_reason().is_none() {
                warn!(peer, %error, "closing connection: its peer takes no more answers");
                writing.close(
                    VarInt::from_u32(super::close::PROTOCOL),
                    b"an answer stream ended",
                );
            }
        });
        let _close = CloseOnDrop(&outbox);
        match self.read_loop(recv, &outbox).await {
            // The remaining requests are answered until the connection ends.
            Ok(()) => drop(connection.closed().await),
            Err(error) if connection.close_reason().is_none() => {
                warn!(peer = self.peer.node, %error, "closing connection: its peer breaks the protocol");
                connection.close(VarInt::from_u32(super::close::PROTOCOL), b"protocol error");
            }
            Err(_) => {}
        }
    }

    async fn read_loop(&self, mut stream: RecvStream, outbox: &Arc<Outbox>) -> Result<(), StreamError> {
        let mut decoder = Decoder::new(max_frame(self.class));
        let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
        let mut begun = None;
        while let Some(read) = stream.read_chunks(&mut chunks).await? {
            let now = Instant::now();
            for chunk in chunks.iter_mut().take(read) {
                decoder.push(std::mem::take(chunk));
                self.requests(&mut decoder, now, &mut begun, outbox).await?;
            }
            // After a single packet, its answers are sent from this thread.
            if read == 1 {
                outbox.send();
            } else {
                outbox.flush();
            }
            // Lets other tasks run if the peer sends without a pause.
            tokio::task::coop::consume_budget().await;
        }
        Ok(decoder.finish()?)
    }

    /// Processes the requests that `decoder` contains, received at `now`.
    async fn requests(
        &self,
        decoder: &mut Decoder,
        now: Instant,
        begun: &mut Option<Begun>,
        outbox: &Arc<Outbox>,
    ) -> Result<(), FrameError> {
        while let Some(part) = decoder.next()? {
            match part {
                Part::Head(head) => match head.kind {
                    Kind::Request { deadline_ms, trace } => {
                        let permit = self.acquire(head.len, outbox).await;
                        let remaining = Duration::from_millis(deadline_ms.into()).min(MAX_CALL_TIME);
                        let memory = match self.admit(head.method, head.len) {
                            Ok(memory) => memory,
                            Err(rejection) => {
                                decoder.skip();
                                refused(self.class.name(), &rejection);
                                self.report_refusal(head.method, &rejection);
                                let outcome = Ok(Err(rejection));
                                answer(outbox, head, outcome, permit);
                                continue;
                            }
                        };
                        *begun = Some(Begun {
                            deadline: now + remaining,
                            trace,
                            permit,
                            memory,
                        });
                    }
                    Kind::Cancel => {
                        decoder.skip();
                        self.running.cancel(head.call);
                    }
                    Kind::Response | Kind::Rejection | Kind::Lost => return Err(FrameError::Direction),
                },
                Part::Body(head, body) => {
                    if let Some(begun) = begun.take() {
                        self.start(head, body, begun, outbox)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits until the limits allow a request of `len` bytes. Until then nothing is read, so flow control stops the
    /// peer.
    async fn acquire(&self, len: usize, outbox: &Outbox) -> ServedPermit {
        let token = self.shared.in_flight.token();
        if let Some(permit) = self.limits.try_acquire(len, token.clone()) {
            return permit;
        }
        // Queued answers may hold the permits.
        outbox.flush();
        self.limits.acquire(len, token).await
    }

    /// Checks a request before its body is read, and takes the memory for that of a client.
    fn admit(&self, method: u16, len: usize) -> Result<Option<MemoryPermit>, Rejection> {
        if let Some(rejection) = self.refuse(method, len) {
            return Err(rejection);
        }
        match &self.principal {
            Some(client) => self.shared.router.take_request(method, client, len),
            None => Ok(None),
        }
    }

    /// Reason why a request must be rejected, whatever the load.
    fn refuse(&self, method: u16, len: usize) -> Option<Rejection> {
        if self.shared.is_closing() {
            return Some(failures::shutting_down());
        }
        // The connection of a removed peer is closed by another thread, perhaps after this request.
        if self.shared.is_denied(self.peer.node) {
            let text = "the caller has been removed from the cluster; add it again, or stop it";
            return Some(Rejection::new("node-removed", text));
        }
        let caller = (self.role, self.expired);
        self.shared.router.refuse(method, self.class, caller, len)
    }

    /// Reports that a client or operator may not call a method.
    fn report_refusal(&self, method: u16, rejection: &Rejection) {
        let Some(sender) = self.principal.as_ref().filter(|_| rejection.code == NOT_ALLOWED) else {
            return;
        };
        self.shared.router.report_refusal(
            Some(&sender.name),
            sender.address,
            self.shared.router.spec(method).map(|spec| spec.name),
            &rejection.code,
        );
    }

    /// Starts the handler of a request, and runs it until it has to wait.
    fn start(&self, head: Head, body: Bytes, begun: Begun, outbox: &Arc<Outbox>) -> Result<(), FrameError> {
        if self.running.has(head.call) {
            return Err(FrameError::DuplicateCall);
        }
        let Begun {
            deadline,
            trace,
            permit,
            memory,
        } = begun;
        // The request may have waited for its permit until its deadline.
        if deadline <= Instant::now() {
            return Ok(());
        }
        let caller = Caller {
            peer: self.peer.clone(),
            role: Some(self.role),
            deadline,
            trace,
        };
        let handler = self.shared.router.begin(caller, head.method, body);
        let handler = match &self.principal {
            Some(principal) => Either::Left(Box::pin(Arc::clone(principal).scope(handler))),
            None => Either::Right(handler),
        };
        let mut handler = AssertUnwindSafe(handler).catch_unwind();
        // A handler that has to wait is polled again by its own task, whose waker it then registers.
        match handler.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(outcome) => answer(outbox, head, outcome, permit),
            Poll::Pending => {
                let running = Arc::clone(&self.running);
                let outbox = Arc::clone(outbox);
                let work = async move {
                    let outcome = timeout_at(deadline, handler).await;
                    drop(memory);
                    running.remove(head.call);
                    if let Ok(outcome) = outcome {
                        answer(&outbox, head, outcome, permit);
                        outbox.wake_writer();
                    }
                };
                self.running
                    .insert(head.call, || self.handlers.spawn(work).abort_handle());
            }
        }
        Ok(())
    }
}

impl Running {
    fn has(&self, call: u64) -> bool {
        lock(&self.0).contains_key(&call)
    }

    /// Adds the handler that `spawn` starts. The lock ensures that the handler is removed only afterwards.
    fn insert(&self, call: u64, spawn: impl FnOnce() -> AbortHandle) {
        let mut handlers = lock(&self.0);
        handlers.insert(call, spawn());
    }

    fn remove(&self, call: u64) -> Option<AbortHandle> {
        lock(&self.0).remove(&call)
    }

    fn cancel(&self, call: u64) {
        if let Some(handler) = self.remove(call) {
            handler.abort();
        }
    }
}

/// Closes the stream when dropped.
struct CloseOnDrop<'a>(&'a Outbox);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Result of a handler. An error if it panicked.
type Handled = thread::Result<Result<Bytes, Rejection>>;

/// Queues the answer to the request of `head`.
fn answer(outbox: &Outbox, head: Head, handled: Handled, mut permit: ServedPermit) {
    let (kind, body) = match handled {
        Ok(Ok(response)) => (Kind::Response, response),
        Ok(Err(rejection)) => match failures::encode(rejection) {
            Some(body) => (Kind::Rejection, body),
            None => (Kind::Lost, Bytes::new()),
        },
        Err(_panic) => {
            error!(method = head.method, "handler panicked");
            (Kind::Lost, Bytes::new())
        }
    };
    permit.answered(body.len());
    let frame = Outgoing::new(kind, head.method, head.call, body).holding(permit);
    // Fails only if the stream is closed; then the connection and its calls have ended.
    drop(outbox.push(frame));
}
