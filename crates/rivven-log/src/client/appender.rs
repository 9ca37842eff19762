//! [`Appender`]: an idempotent producer. It has one batch in flight, and appends that arrive meanwhile share the next.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rivven_cluster::transport::{CallError, random_bytes};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    task::yield_now,
    time::{Instant, timeout_at},
};

use super::route::{Link, stopped};
use crate::{
    LogError, Sequence,
    batch::{LENGTH_BYTES, MAX_BODY_BYTES, put_record},
};

/// Maximum bytes of the unanswered appends of one producer.
const MAX_QUEUED_BYTES: usize = 8 << 20;

/// Bytes that an append counts besides its records, which bounds the length of the queue.
const APPEND_OVERHEAD: usize = 128;

/// Records of one append, within the limits of a batch.
#[derive(Debug)]
pub(super) struct Records {
    list: Vec<Bytes>,
    /// Encoded size.
    bytes: usize,
}

impl Records {
    pub(super) fn new<R: Into<Bytes>>(records: impl IntoIterator<Item = R>) -> Result<Self, LogError> {
        let list: Vec<Bytes> = records.into_iter().map(Into::into).collect();
        match list.iter().map(|record| LENGTH_BYTES + record.len()).sum() {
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
        put_record(&mut body, record);
    }
    body.freeze()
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
    pub(super) fn start(link: Arc<Link>) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        link.route.tasks().spawn(run(Arc::clone(&link), queued));
        let room = Arc::new(Semaphore::new(MAX_QUEUED_BYTES));
        Self { link, queue, room }
    }

    pub(super) async fn append(&self, records: Records) -> Result<u64, LogError> {
        let deadline = self.link.deadline();
        let bytes = u32::try_from(records.bytes + APPEND_OVERHEAD).unwrap_or(u32::MAX);
        let permit = timeout_at(deadline, Arc::clone(&self.room).acquire_many_owned(bytes)).await;
        let (answer, answered) = oneshot::channel();
        let queued = Queued {
            records,
            deadline,
            answer,
            _permit: permit.map_err(|_| not_in_time())?.map_err(|_| stopped())?,
        };
        self.queue.send(queued).map_err(|_| stopped())?;
        let cause = || stopped().to_string();
        answered.await.map_err(|_| LogError::Unknown { cause: cause() })?
    }
}

async fn run(link: Arc<Link>, mut queue: mpsc::UnboundedReceiver<Queued>) {
    let (mut next, mut sequence) = (None, None);
    loop {
        if next.is_none() {
            next = queue.recv().await;
        }
        let (mut appends, mut bytes) = (Vec::new(), 0);
        while let Some(append) = next.take_if(|append| bytes + append.records.bytes <= MAX_BODY_BYTES) {
            if append.deadline <= Instant::now() || append.answer.is_closed() {
                let _ = append.answer.send(Err(not_in_time().into()));
            } else {
                bytes += append.records.bytes;
                appends.push(append);
            }
            next = queue.try_recv().ok();
        }
        let Some(deadline) = appends.iter().map(|append| append.deadline).max() else {
            match queue.is_closed() && queue.is_empty() {
                true => return,
                false => continue,
            }
        };
        let body = encode(appends.iter().map(|append| &append.records));
        let count = appends
            .iter()
            .map(|append| append.records.list.len() as u64)
            .sum();
        let mut result = send(&link, &mut sequence, (body, count), deadline).await;
        for append in appends {
            // The caller may have stopped waiting.
            let _ = append.answer.send(result.clone());
            result = result.map(|offset| offset + append.records.list.len() as u64);
        }
        // The callers that were answered can join the next batch, instead of waiting for the one after it.
        yield_now().await;
    }
}

/// Appends a batch of `count` records, and advances `next`. After an unknown outcome it is `None`: the number of the
/// next batch is then unknown too, so that one has a new producer id.
async fn send(
    link: &Link,
    next: &mut Option<Sequence>,
    (body, count): (Bytes, u64),
    deadline: Instant,
) -> Result<u64, LogError> {
    loop {
        let sequence = next.take().map_or_else(new_producer, Ok)?;
        let result = link.append(sequence, body.clone(), deadline).await;
        *next = match &result {
            Ok(_) => Some(Sequence {
                number: sequence.number + count,
                ..sequence
            }),
            // The partition has forgotten this producer, and certainly not stored the batch.
            Err(LogError::OutOfSequence { .. }) if sequence.number > 0 => continue,
            Err(LogError::OutOfSequence { .. } | LogError::Unknown { .. }) => None,
            Err(_) => Some(sequence),
        };
        return result;
    }
}

fn new_producer() -> Result<Sequence, CallError> {
    let random = random_bytes().map_err(|error| CallError::NotSent {
        cause: error.to_string(),
    })?;
    Ok(Sequence {
        producer: u64::from_le_bytes(random).max(1),
        number: 0,
    })
}

fn not_in_time() -> CallError {
    CallError::NotSent {
        cause: "earlier appends to this partition were not answered within the timeout".into(),
    }
}
