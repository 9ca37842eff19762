//! Call stream, answering side: one loop reads the requests of a class, polls their handlers, and writes the answers.

mod parts;

use std::{
    future::{pending, poll_fn},
    panic::resume_unwind,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Either},
};
use quinn::{VarInt, WriteError};
use rivven_transport_rpc::{
    Caller, Class, MAX_CALL_TIME, Method as _, PeerIdentity, Rejection, TaskGroup, TraceContext,
    admission::MemoryPermit,
    internal::{CallHeader, Handling, failures, max_frame, runs_program, with_part_sender},
};
use rivven_types::codes;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, warn};

use self::parts::PartFrames;
use super::{
    carrier::{Connection, RecvStream, SendStream},
    class::priority,
    frame::{Decoder, FrameError, Head, Kind, Part},
    handlers::{Ended, Handlers},
    read::StreamError,
    served_limits::{Request, ServedLimits, ServedPermit},
    shared::Shared,
    write::{Outbox, Outgoing},
};
use crate::{
    driver::send_now,
    identity::{CertificateRecord, Rights, Role},
    issuer::Renew,
    limits::READ_CHUNKS,
};

/// Answering side of a call stream.
pub(super) struct ServedStream {
    shared: Arc<Shared>,
    peer: PeerIdentity,
    role: Role,
    /// The peer's certificate had expired when it connected.
    expired: bool,
    /// Permissions in the certificate of the peer.
    rights: Rights,
    /// Certificate of the peer.
    certificate: Arc<CertificateRecord>,
    class: Class,
    /// Tasks for the handlers of a program.
    tasks: TaskGroup,
    limits: Arc<ServedLimits>,
}

/// Request whose body is being read.
struct Begun {
    deadline: Instant,
    trace: Option<TraceContext>,
    call: Call,
}

/// Header and permits of a call, which are kept until its handler has ended.
struct Call {
    head: Head,
    permit: ServedPermit,
    /// Memory of a client's request.
    _memory: Option<MemoryPermit>,
}

type Answer = Result<Bytes, Rejection>;

type Handler = Either<Handling, BoxFuture<'static, Answer>>;

/// Reason why a stream is served no further, other than the end of its connection.
enum Broken {
    Requests(StreamError),
    Answers(WriteError),
}

impl From<FrameError> for Broken {
    fn from(error: FrameError) -> Self {
        Self::Requests(error.into())
    }
}

impl ServedStream {
    pub(super) fn new(
        shared: &Arc<Shared>,
        (peer, role, expired): (&PeerIdentity, Role, bool),
        rights: Rights,
        certificate: Arc<CertificateRecord>,
        class: Class,
        tasks: &TaskGroup,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            peer: peer.clone(),
            role,
            expired,
            rights,
            certificate,
            class,
            tasks: tasks.clone(),
            limits: Arc::default(),
        }
    }

    /// Serves until the connection ends. Runs on the runtime of the handlers, and drops them when it is dropped.
    pub(super) async fn run(self, connection: Connection, send: SendStream, recv: RecvStream) {
        send.set_priority(priority(self.class));
        let mut calls = Calls {
            handlers: Handlers::new(),
            outbox: Arc::new(Outbox::new(send)),
            unsent_part_bytes: Arc::default(),
            has_unsent: false,
            is_quiet: true,
        };
        let served = async {
            self.read_loop(recv, &mut calls).await?;
            // The remaining requests are still answered.
            calls.answer_until(connection.closed()).await
        };
        let Err(broken) = served.await else {
            return;
        };
        // A second close would replace the reason of the first one.
        if connection.close_reason().is_some() {
            return;
        }
        let peer = self.peer.node;
        let reason: &[u8] = match broken {
            Broken::Requests(error) => {
                warn!(peer, %error, "closing connection: its peer breaks the protocol");
                b"protocol error"
            }
            // Otherwise the peer would continue to call, and each call would wait for its deadline.
            Broken::Answers(error) => {
                warn!(peer, %error, "closing connection: its peer takes no more answers");
                b"an answer stream ended"
            }
        };
        connection.close(VarInt::from_u32(crate::close::PROTOCOL), reason);
    }

    async fn read_loop(&self, mut stream: RecvStream, calls: &mut Calls) -> Result<(), Broken> {
        let mut decoder = Decoder::new(max_frame(self.class));
        let mut chunks = [const { Bytes::new() }; READ_CHUNKS];
        let mut begun = None;
        loop {
            let read = calls.answer_until(stream.read_chunks(&mut chunks)).await?;
            let Some(read) = read.map_err(|error| Broken::Requests(error.into()))? else {
                return Ok(decoder.finish()?);
            };
            let now = Instant::now();
            calls.is_quiet = read == 1;
            for chunk in chunks.iter_mut().take(read) {
                decoder.push(std::mem::take(chunk));
                self.requests(&mut decoder, now, &mut begun, calls).await?;
            }
            // Lets other tasks run if the peer sends without a pause.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Processes the requests that `decoder` contains, received at `now`.
    async fn requests(
        &self,
        decoder: &mut Decoder,
        now: Instant,
        begun: &mut Option<Begun>,
        calls: &mut Calls,
    ) -> Result<(), Broken> {
        while let Some(part) = decoder.next()? {
            match part {
                Part::Head(head) => match head.kind {
                    Kind::Request {
                        deadline_ms, trace, ..
                    } => {
                        let permit = self.acquire(head, calls).await?;
                        let remaining = Duration::from_millis(deadline_ms.into()).min(MAX_CALL_TIME);
                        let memory = match self.admit(head.call_header(), head.len) {
                            Ok(memory) => memory,
                            Err(rejection) => {
                                decoder.skip();
                                self.record_refusal(head.call_header(), &rejection);
                                calls.queue(answer_frame(head, Ok(Err(rejection)), permit));
                                continue;
                            }
                        };
                        *begun = Some(Begun {
                            deadline: now + remaining,
                            trace,
                            call: Call {
                                head,
                                permit,
                                _memory: memory,
                            },
                        });
                    }
                    Kind::Cancel => {
                        decoder.skip();
                        calls.handlers.cancel(head.call);
                    }
                    Kind::Response | Kind::Rejection | Kind::Lost | Kind::Part => {
                        return Err(FrameError::Direction.into());
                    }
                },
                Part::Body(_, body) => {
                    if let Some(begun) = begun.take() {
                        self.start(body, begun, calls)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits until the limits allow the request of `head`. Until then nothing is read, so flow control stops the peer.
    async fn acquire(&self, head: Head, calls: &mut Calls) -> Result<ServedPermit, Broken> {
        let token = || self.shared.in_flight.token();
        let request = match runs_program(head.method) {
            true => Request::OfProgram(head.len),
            false => Request::OfCore(head.len),
        };
        match self.limits.try_acquire(request, token()) {
            Some(permit) => Ok(permit),
            None => calls.answer_until(self.limits.acquire(request, token())).await,
        }
    }

    /// Checks a request before its body is read, and takes the memory for that of a client.
    fn admit(&self, header: CallHeader, len: usize) -> Result<Option<MemoryPermit>, Rejection> {
        let as_non_leader = || self.shared.router.refuse_as_non_leader(header);
        if let Some(rejection) = self.refuse(header, len).or_else(as_non_leader) {
            return Err(rejection);
        }
        match self.rights.sender() {
            Some(client) => self.shared.router.take_request(header, client, len),
            None => Ok(None),
        }
    }

    /// Reason why a request must be rejected, whatever the load.
    fn refuse(&self, header: CallHeader, len: usize) -> Option<Rejection> {
        if self.shared.is_closing() {
            return Some(failures::shutting_down());
        }
        // The connection of a removed peer is closed by another thread, perhaps after this request.
        if self.shared.is_denied(self.peer.node) {
            let cause = "the caller has been removed from the cluster";
            let remedy = "add it again, or stop it";
            return Some(Rejection::new(codes::NODE_REMOVED, cause).with_remedy(remedy));
        }
        let caller = (self.role, self.expired);
        let refused = self.shared.router.refuse(header, self.class, caller, len);
        if refused.is_none() && header.id == Renew::ID {
            return self.shared.refuse_renewal(&self.certificate);
        }
        refused
    }

    fn record_refusal(&self, header: CallHeader, rejection: &Rejection) {
        let client = self.rights.sender().map(Arc::as_ref);
        let router = &self.shared.router;
        router.record_refused_call(header, self.class.name(), client, rejection);
    }

    /// Starts the handler of a request, and runs it until it has to wait.
    fn start(&self, body: Bytes, begun: Begun, calls: &mut Calls) -> Result<(), FrameError> {
        let Begun {
            deadline,
            trace,
            call,
        } = begun;
        let head = call.head;
        if calls.handlers.contains(head.call) {
            return Err(FrameError::DuplicateCall);
        }
        // The request may have waited for its permit until its deadline.
        if deadline <= Instant::now() {
            return Ok(());
        }
        let caller = Caller {
            peer: self.peer.clone(),
            role: Some(self.role),
            rights: self.rights.clone(),
            deadline,
            trace,
        };
        let handling = self.shared.router.begin(caller, head.call_header(), body);
        let handler = if self.shared.router.may_compute(head.method) {
            Either::Right(on_own_task(handling, self.tasks.clone()).boxed())
        } else if head.takes_parts() {
            let sender = PartFrames {
                request: head,
                outbox: Arc::clone(&calls.outbox),
                unsent_bytes: Arc::clone(&calls.unsent_part_bytes),
            };
            Either::Right(with_part_sender(Arc::new(sender), handling).boxed())
        } else {
            Either::Left(handling)
        };
        if let Some(ended) = calls.handlers.start(head.call, deadline, handler, call) {
            calls.queue(frame_of(ended));
        }
        Ok(())
    }
}

/// Polls the handler of a program once, and moves it to a task if it has to wait.
///
/// Such a handler may compute for long. It must then not hold up the other calls of its stream, and should use all cores.
async fn on_own_task(mut handler: Handling, tasks: TaskGroup) -> Answer {
    // The task polls the handler again, which then registers the waker of that task.
    if let Some(answer) = (&mut handler).now_or_never() {
        return answer;
    }
    match AbortOnDropHandle::new(tasks.spawn(handler)).await {
        Ok(Some(answer)) => answer,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The connection or the runtime has ended.
        Ok(None) | Err(_) => pending().await,
    }
}

/// Calls of a stream whose answers are not written yet.
struct Calls {
    handlers: Handlers<Handler, Call>,
    outbox: Arc<Outbox>,
    unsent_part_bytes: Arc<AtomicUsize>,
    has_unsent: bool,
    /// Whether the last read had a single packet. Answers are then sent from this thread, instead of by the task of the
    /// connection.
    is_quiet: bool,
}

impl Calls {
    /// Awaits `event`, and meanwhile polls the handlers and writes their answers.
    async fn answer_until<T>(&mut self, event: impl Future<Output = T>) -> Result<T, Broken> {
        let mut event = pin!(event);
        poll_fn(|cx| {
            self.advance(cx).map_err(Broken::Answers)?;
            event.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    fn advance(&mut self, cx: &mut Context<'_>) -> Result<(), WriteError> {
        self.handlers.poll(cx, |ended| {
            self.has_unsent |= self.outbox.push(frame_of(ended)).is_ok();
        });
        if !self.has_unsent && self.unsent_part_bytes.load(Ordering::Relaxed) == 0 {
            return Ok(());
        }
        let mut write = || self.outbox.poll_write(cx);
        let written = if self.is_quiet { send_now(write) } else { write() };
        if let Poll::Ready(written) = written {
            self.has_unsent = false;
            self.unsent_part_bytes.store(0, Ordering::Relaxed);
            written?;
        }
        Ok(())
    }

    fn queue(&mut self, frame: Outgoing) {
        self.has_unsent |= self.outbox.push(frame).is_ok();
    }
}

fn frame_of(ended: Ended<Answer, Call>) -> Outgoing {
    answer_frame(ended.kept.head, ended.outcome, ended.kept.permit)
}

/// Answer to the request of `head`. `outcome` is an error if its handler has panicked.
fn answer_frame(head: Head, outcome: std::thread::Result<Answer>, mut permit: ServedPermit) -> Outgoing {
    let (kind, body) = match outcome {
        Ok(Ok(response)) => (Kind::Response, response),
        Ok(Err(rejection)) => match failures::encode(&rejection) {
            Some(body) => (Kind::Rejection, body),
            None => (Kind::Lost, Bytes::new()),
        },
        Err(_panic) => {
            error!(method = head.method, "handler panicked");
            (Kind::Lost, Bytes::new())
        }
    };
    permit.answered(body.len());
    Outgoing::new(kind, head.method, head.call, body).holding(permit)
}
