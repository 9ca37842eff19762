//! [`Appender`]: an idempotent producer of one partition. Appends that arrive while batches are in flight share the next.

use std::{
    collections::VecDeque,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesOrdered};
use rivven_cluster::transport::{CallError, random_bytes};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::yield_now,
    time::{Instant, sleep_until, timeout_at},
};

use super::{
    gather::Gather,
    repeat::{Attempts, SendTime},
    route::{Failed, LONGEST_TIME, Link, stopped},
};
use crate::{
    LogError, NewRecord, Sequence,
    batch::{MAX_BODY_BYTES, handle_id},
    record::{Encoded, LENGTH_BYTES},
};

/// Maximum bytes of the unanswered appends of one producer.
const MAX_QUEUED_BYTES: usize = 8 << 20;

/// Bytes that an append counts besides its records, which bounds the length of the queue.
const APPEND_OVERHEAD: usize = 128;

/// Most batches in flight: as many as a partition recognises when they are repeated.
const MAX_IN_FLIGHT: usize = 5;

/// Size from which a batch follows those in flight at once.
const LARGE_BYTES: usize = 512 << 10;

/// Time after which a smaller one follows. Within it, a further batch would only split the same records, and double their
/// syncs and packets.
const LINGER: Duration = Duration::from_millis(10);

/// Size from which a batch ends the rest of its partition, because its records cost more than the batch itself.
const MAX_RESTING_BYTES: usize = 32 << 10;

/// Records of one append, within the limits of a batch.
#[derive(Debug)]
pub(super) struct Records {
    list: Vec<Encoded>,
    /// Encoded size.
    bytes: usize,
}

impl Records {
    pub(super) fn new<R: Into<NewRecord>>(records: impl IntoIterator<Item = R>) -> Result<Self, LogError> {
        let list: Vec<Encoded> = records.into_iter().map(|record| record.into().into()).collect();
        match list.iter().map(Encoded::size).sum() {
            0 => Err(LogError::InvalidAppend),
            bytes @ ..=MAX_BODY_BYTES => Ok(Self { list, bytes }),
            bytes => Err(LogError::TooLarge {
                bytes: bytes - LENGTH_BYTES,
            }),
        }
    }
}

/// Body of the batch for these appends.
pub(super) fn encode<'a>(appends: impl IntoIterator<Item = &'a Records, IntoIter: Clone>) -> Bytes {
    let appends = appends.into_iter();
    let mut body = BytesMut::with_capacity(appends.clone().map(|records| records.bytes).sum());
    for record in appends.flat_map(|records| &records.list) {
        record.put(&mut body);
    }
    body.freeze()
}

/// Place of a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Appended {
    /// Number of its partition.
    pub partition: u32,
    /// Its offset there.
    pub offset: u64,
}

/// Future of a submitted record, which resolves once all in-sync replicas have synced it.
#[derive(Debug)]
#[must_use = "a record whose receipt is dropped may not be sent"]
pub struct Receipt {
    partition: u32,
    answer: oneshot::Receiver<Result<u64, LogError>>,
}

impl Future for Receipt {
    type Output = Result<Appended, LogError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let partition = self.partition;
        self.answer.poll_unpin(cx).map(|answer| {
            let offset = answer.map_err(|_| LogError::Unknown {
                cause: stopped().to_string(),
            })??;
            Ok(Appended { partition, offset })
        })
    }
}

#[derive(Debug)]
struct Queued {
    records: Records,
    deadline: Instant,
    answer: oneshot::Sender<Result<u64, LogError>>,
    _permit: OwnedSemaphorePermit,
}

/// Handle to the task of a producer, which ends with the last handle.
#[derive(Clone, Debug)]
pub(super) struct Appender {
    link: Arc<Link>,
    /// Bounded by `room`.
    queue: mpsc::UnboundedSender<Queued>,
    room: Arc<Semaphore>,
}

impl Appender {
    pub(super) fn start(link: Arc<Link>, gather: Arc<Gather>) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let task = Task {
            link: Arc::clone(&link),
            gather,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            flights: VecDeque::new(),
            next: None,
            sent: SendTime::now(),
            rests_until: None,
        };
        link.requester.tasks().spawn(task.run(queued));
        let room = Arc::new(Semaphore::new(MAX_QUEUED_BYTES));
        Self { link, queue, room }
    }

    /// Queues an append behind all earlier ones, as soon as there is room.
    pub(super) async fn submit(&self, records: Records) -> Result<Receipt, LogError> {
        let deadline = self.link.deadline();
        let bytes = u32::try_from(records.bytes + APPEND_OVERHEAD).unwrap_or(u32::MAX);
        let permit = match Arc::clone(&self.room).try_acquire_many_owned(bytes) {
            Ok(permit) => permit,
            Err(_) => {
                let permit = timeout_at(deadline, Arc::clone(&self.room).acquire_many_owned(bytes)).await;
                permit.map_err(|_| not_in_time())?.map_err(|_| stopped())?
            }
        };
        let (answer, answered) = oneshot::channel();
        let queued = Queued {
            records,
            deadline,
            answer,
            _permit: permit,
        };
        self.queue.send(queued).map_err(|_| stopped())?;
        Ok(Receipt {
            partition: self.link.target.partition,
            answer: answered,
        })
    }
}

/// Batch that was sent.
struct Flight {
    appends: Vec<Queued>,
    sequence: Sequence,
    body: Bytes,
    attempts: Attempts,
    deadline: Instant,
}

impl Flight {
    /// Number of the batch after this one.
    fn following(&self) -> Sequence {
        let count: usize = self.appends.iter().map(|append| append.records.list.len()).sum();
        Sequence {
            number: self.sequence.number + count as u64,
            ..self.sequence
        }
    }

    fn answer(self, mut result: Result<u64, LogError>) {
        for append in self.appends {
            // The caller may have stopped waiting.
            let _ = append.answer.send(result.clone());
            result = result.map(|offset| offset + append.records.list.len() as u64);
        }
    }
}

type Call = BoxFuture<'static, Result<u64, Failed>>;

/// Time of the next batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Due {
    Now,
    At(Instant),
    /// After an answer or an append.
    AfterNews,
}

impl Due {
    async fn wait(self) {
        match self {
            Self::Now => {}
            Self::At(time) => sleep_until(time).await,
            Self::AfterNews => std::future::pending().await,
        }
    }

    fn at(time: Instant) -> Self {
        if time <= Instant::now() {
            Self::Now
        } else {
            Self::At(time)
        }
    }
}

struct Task {
    link: Arc<Link>,
    gather: Arc<Gather>,
    waiting: VecDeque<Queued>,
    waiting_bytes: usize,
    flights: VecDeque<Flight>,
    /// Number of the next batch; `None` if that needs a new producer id.
    next: Option<Sequence>,
    /// Time at which the last batch was sent.
    sent: SendTime,
    /// End of the [rest](Gather::rest_after) after the last answer, if there is one.
    rests_until: Option<Instant>,
}

impl Task {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Queued>) {
        let mut calls = FuturesOrdered::<Call>::new();
        let mut is_open = true;
        while is_open || !self.flights.is_empty() || !self.waiting.is_empty() {
            let due = self.due();
            tokio::select! {
                biased;
                Some(result) = calls.next() => match result {
                    Ok(offset) => {
                        let Some(flight) = self.flights.pop_front() else { continue };
                        let answered = flight.appends.len();
                        let rest = self.gather.rest_after(flight.attempts.first.at.elapsed());
                        self.rests_until = (!rest.is_zero()).then(|| Instant::now() + rest);
                        flight.answer(Ok(offset));
                        if self.rests_until.is_none() {
                            self.await_callers(&mut queue, answered).await;
                        }
                    }
                    Err(failed) => {
                        calls = FuturesOrdered::new();
                        self.recover(failed).boxed().await;
                    }
                },
                append = queue.recv(), if is_open && self.waiting_bytes < LARGE_BYTES => match append {
                    Some(append) => self.add(append),
                    None => is_open = false,
                },
                () = due.wait() => {}
            }
            self.take_all(&mut queue);
            while self.due() == Due::Now {
                calls.extend(self.send());
            }
        }
    }

    /// Lets the callers that were just answered join the next batch, instead of the one after it. A yield may run only one
    /// of them.
    async fn await_callers(&mut self, queue: &mut mpsc::UnboundedReceiver<Queued>, answered: usize) {
        let expected = self.waiting.len() + answered;
        loop {
            let before = self.waiting.len();
            yield_now().await;
            self.take_all(queue);
            if !(before + 1..expected).contains(&self.waiting.len()) || self.waiting_bytes >= LARGE_BYTES {
                return;
            }
        }
    }

    fn take_all(&mut self, queue: &mut mpsc::UnboundedReceiver<Queued>) {
        while let Ok(append) = queue.try_recv() {
            self.add(append);
        }
    }

    fn add(&mut self, append: Queued) {
        self.waiting_bytes += append.records.bytes;
        self.waiting.push_back(append);
    }

    /// A client with many partitions has enough in flight without a second small batch for each.
    fn due(&self) -> Due {
        match self.flights.len() {
            _ if self.waiting.is_empty() => Due::AfterNews,
            0 if self.waiting_bytes < MAX_RESTING_BYTES => self.rests_until.map_or(Due::Now, Due::at),
            0 => Due::Now,
            MAX_IN_FLIGHT.. => Due::AfterNews,
            _ if self.waiting_bytes >= LARGE_BYTES => Due::Now,
            _ if self.gather.is_busy() => Due::AfterNews,
            _ => Due::at(self.sent.at + LINGER),
        }
    }

    /// Makes a batch of the first waiting appends, unless they are all given up.
    fn send(&mut self) -> Option<Call> {
        let mut appends = Vec::new();
        let mut bytes = 0;
        let now = Instant::now();
        while self
            .waiting
            .front()
            .is_some_and(|append| bytes + append.records.bytes <= MAX_BODY_BYTES)
        {
            let append = self.waiting.pop_front()?;
            self.waiting_bytes -= append.records.bytes;
            if append.deadline <= now || append.answer.is_closed() {
                let _ = append.answer.send(Err(not_in_time().into()));
            } else {
                bytes += append.records.bytes;
                appends.push(append);
            }
        }
        let mut flight = Flight {
            deadline: appends.iter().map(|append| append.deadline).max()?,
            body: encode(appends.iter().map(|append| &append.records)),
            sequence: Sequence {
                producer: 0,
                number: 0,
            },
            appends,
            attempts: Attempts::none(),
        };
        // The partition may have forgotten the producer, which would take a second to find out.
        if self.flights.is_empty() && self.sent.age() >= LONGEST_TIME {
            self.next = None;
        }
        if let Err(error) = self.number(&mut flight) {
            flight.answer(Err(error.into()));
            return None;
        }
        let call = self.call(&flight);
        self.sent = flight.attempts.first;
        self.flights.push_back(flight);
        Some(call)
    }

    fn number(&mut self, flight: &mut Flight) -> Result<(), CallError> {
        flight.sequence = self.next.map_or_else(new_producer, Ok)?;
        self.next = Some(flight.following());
        Ok(())
    }

    fn call(&self, flight: &Flight) -> Call {
        let link = Arc::clone(&self.link);
        let gather = Arc::clone(&self.gather);
        let batch = (flight.sequence, flight.body.clone());
        let deadline = flight.deadline;
        let attempts = flight.attempts;
        async move { gather.append(&link, batch, attempts, deadline).await }.boxed()
    }

    /// Settles the batches in flight one after the other, after the first has `failed` and the calls of the others have
    /// ended.
    ///
    /// A leader stores no batch of a producer behind a gap. So if one is certainly not stored, neither are the later
    /// ones, and they are sent under a new id. Otherwise they may be stored, and keep their numbers.
    async fn recover(&mut self, failed: Failed) {
        let is_out_of_sequence = |failed: &Failed| matches!(failed.error, LogError::OutOfSequence { .. });
        let mut first = Some(failed);
        let mut has_gap = false;
        while let Some(mut flight) = self.flights.pop_front() {
            let mut result = match first.take() {
                // Unless it has only overtaken a batch that is stored by now.
                Some(failed) if !is_out_of_sequence(&failed) => Some(Err(failed)),
                _ if has_gap => None,
                earlier => {
                    flight.attempts.may_be_stored = earlier.is_none_or(|failed| failed.is_unknown);
                    Some(self.call(&flight).await)
                }
            };
            if let Some(Err(failed)) = &result {
                (self.next, has_gap) = (None, !failed.is_unknown);
                // The partition has forgotten the producer.
                result.take_if(|result| has_gap && result.as_ref().is_err_and(is_out_of_sequence));
            }
            let result = match result {
                Some(result) => result,
                None => self.send_anew(&mut flight).await,
            };
            flight.answer(result.map_err(Failed::into_error));
        }
    }

    /// Sends a batch that is not stored under the next number, and waits for its result.
    async fn send_anew(&mut self, flight: &mut Flight) -> Result<u64, Failed> {
        let not_sent = |error: CallError| Failed {
            error: error.into(),
            is_unknown: false,
        };
        self.number(flight).map_err(not_sent)?;
        self.call(flight).await.inspect_err(|_| self.next = None)
    }
}

fn new_producer() -> Result<Sequence, CallError> {
    let random = random_bytes().map_err(|error| CallError::NotSent {
        cause: error.to_string(),
    })?;
    Ok(Sequence {
        producer: handle_id(u64::from_le_bytes(random)),
        number: 0,
    })
}

fn not_in_time() -> CallError {
    CallError::NotSent {
        cause: "earlier appends to this partition were not answered within the timeout".into(),
    }
}
