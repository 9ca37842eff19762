//! Queue from callers to the writer thread: ordered, limited in operations and bytes.

use std::{
    num::NonZeroUsize,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, Sender},
    },
    time::Duration,
};

use openraft::{RaftTypeConfig, storage::IOFlushed, type_config::alias::VoteOf};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use super::options::LogOptions;
use crate::error::StoreError;

/// Change to the log file.
#[derive(Debug)]
pub(super) enum Change {
    Append(Records),
    Vote(Vec<u8>),
    /// Removes the entries after `keep`.
    Truncate {
        keep: Option<u64>,
    },
    /// Removes the entries up to `upto` and records the id of the last one.
    Purge {
        upto: u64,
        bytes: Vec<u8>,
    },
    /// Updates the committed id with the next transaction; `None` erases it.
    Committed(Option<Vec<u8>>),
}

/// Notification of the caller once the change is durable.
pub(super) enum Completion<C: RaftTypeConfig> {
    Append {
        /// Number of the append, for [`LogCache::evict`](crate::log_cache::LogCache::evict).
        number: u64,
        callback: IOFlushed<C>,
    },
    Vote {
        vote: VoteOf<C>,
        done: oneshot::Sender<Result<(), StoreError>>,
    },
    None,
}

/// Queued operation: a change and its completion.
pub(super) struct Op<C: RaftTypeConfig> {
    pub(super) change: Change,
    pub(super) completion: Completion<C>,
}

/// Encoded entries of one append, concatenated.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) bytes: Vec<u8>,
    /// Index and length of each entry.
    pub(super) entries: Vec<(u64, usize)>,
}

/// Upper limits for the buffers kept for later appends: their number, and the size of each. 4 MiB in total.
const SPARE: usize = 1024;
const SPARE_BYTES: usize = 4096;

impl Records {
    /// Returns buffers to the appending threads. Buffers that one thread allocates and another frees make both wait for
    /// the allocator's lock, once per append.
    pub(super) fn reuse(spent: Vec<Self>, spare: &mut Vec<Self>) {
        let missing = SPARE.saturating_sub(spare.len());
        let small = spent
            .into_iter()
            .filter(|records| records.bytes.capacity() <= SPARE_BYTES);
        spare.extend(small.take(missing));
    }
}

impl Change {
    /// Bytes and entries to write.
    pub(super) fn size(&self) -> (usize, usize) {
        match self {
            Self::Append(records) => (records.bytes.len(), records.entries.len()),
            Self::Vote(bytes) | Self::Purge { bytes, .. } => (bytes.len(), 1),
            Self::Truncate { .. } => (0, 1),
            Self::Committed(_) => (0, 0),
        }
    }
}

/// Capacity of the queue, limited in operations and in bytes.
///
/// One semaphore enforces both limits: an operation takes one permit per byte, and at least `share` permits, so that
/// `queue_len` small operations fill the queue.
#[derive(Clone, Debug)]
pub(super) struct QueueCapacity {
    permits: Arc<Semaphore>,
    total: u32,
    share: u32,
}

impl QueueCapacity {
    pub(super) fn new(options: &LogOptions) -> Self {
        // If the semaphore cannot hold this many permits, the capacity is reduced.
        let most = u32::try_from(Semaphore::MAX_PERMITS).unwrap_or(u32::MAX);
        let len = NonZeroUsize::new(options.queue_len).unwrap_or(NonZeroUsize::MIN);
        let total = u32::try_from(options.queue_bytes.max(len.get())).map_or(most, |bytes| bytes.min(most));
        let share = usize::try_from(total).map_or(1, |total| total / len);
        Self {
            permits: Arc::new(Semaphore::new(
                usize::try_from(total).unwrap_or(Semaphore::MAX_PERMITS),
            )),
            total,
            share: u32::try_from(share).unwrap_or(total),
        }
    }

    /// Waits for capacity. An operation larger than the total capacity waits for an empty queue.
    pub(super) async fn take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).max(self.share);
        let permit = Arc::clone(&self.permits).acquire_many_owned(bytes.min(self.total));
        permit.await.ok()
    }
}

/// Queued operation with its share of the queue's capacity, which is released on completion.
pub(super) type Queued<C> = (Op<C>, OwnedSemaphorePermit);

/// Sending side of the queue.
pub(super) struct QueueSender<C: RaftTypeConfig> {
    pub(super) capacity: QueueCapacity,
    sender: Sender<Queued<C>>,
    /// Wakes a writer that is a task. Declared after `sender`, so that it is dropped later and the woken writer finds
    /// the queue closed.
    arrived: Option<WakeOnDrop>,
}

/// Wakes the writer task for each operation, and once more when the queue is closed.
struct WakeOnDrop(Arc<Notify>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl<C: RaftTypeConfig> QueueSender<C> {
    pub(super) const fn new(capacity: QueueCapacity, sender: Sender<Queued<C>>) -> Self {
        let arrived = None;
        Self {
            capacity,
            sender,
            arrived,
        }
    }

    /// Creates the sending side for a writer task that waits for `arrived`.
    pub(super) fn of_task(capacity: QueueCapacity, sender: Sender<Queued<C>>, arrived: Arc<Notify>) -> Self {
        let arrived = Some(WakeOnDrop(arrived));
        Self {
            capacity,
            sender,
            arrived,
        }
    }

    /// Queues an operation.
    pub(super) fn send(&self, waiting: Queued<C>) {
        // The writer ends only after all senders are gone. If it panicked, the completion is dropped with the
        // operation, which notifies the caller.
        drop(self.sender.send(waiting));
        if let Some(arrived) = &self.arrived {
            arrived.0.notify_one();
        }
    }
}

/// Result of waiting for the next operation.
pub(super) enum Next<C: RaftTypeConfig> {
    Op(Queued<C>),
    /// No operation arrived within the timeout.
    Idle,
    /// All senders are gone, and the queue is empty.
    Closed,
}

/// Waits for the next operation, for at most `timeout` if given.
pub(super) fn wait<C: RaftTypeConfig>(queue: &Receiver<Queued<C>>, timeout: Option<Duration>) -> Next<C> {
    let received = match timeout {
        Some(timeout) => queue.recv_timeout(timeout),
        None => queue.recv().map_err(|_| RecvTimeoutError::Disconnected),
    };
    match received {
        Ok(waiting) => Next::Op(waiting),
        Err(RecvTimeoutError::Timeout) => Next::Idle,
        Err(RecvTimeoutError::Disconnected) => Next::Closed,
    }
}
