//! [`Delivery`] and [`Partition`]: the handles that a program gets from a [`BatchConsumer`](crate::BatchConsumer).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rivven_cluster::{Position, TopicId};
use rivven_log::{PartitionLog, Record};
use tokio::sync::mpsc;

use crate::window::Window;

/// Topic and number of a partition.
pub(crate) type Key = (TopicId, u32);

/// One assignment of a partition to a consumer. Cheap to clone. If the partition is assigned again later, it gets a new
/// handle.
#[derive(Clone, Debug)]
pub struct Partition(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    topic: Arc<str>,
    token: u64,
    log: PartitionLog,
    progress: Mutex<Progress>,
    /// Wakes the consumer. The channel is unbounded but stays small, because a message is sent only when a flag in
    /// `progress` changes.
    wake: mpsc::UnboundedSender<Key>,
}

/// State that the deliveries of a partition share with the consumer.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) window: Window,
    /// Whether the read position has moved back, because the program dropped a delivery without acknowledging it. The
    /// records that were already fetched must then be discarded.
    pub(crate) is_rewound: bool,
    /// If set, the consumer is woken as soon as the window of unacknowledged records has shrunk to this size.
    pub(crate) awaited_size: Option<usize>,
}

impl Partition {
    pub(crate) fn new(
        topic: &str,
        token: u64,
        log: PartitionLog,
        start: Position,
        wake: mpsc::UnboundedSender<Key>,
    ) -> Self {
        let progress = Mutex::new(Progress {
            window: Window::new(start),
            is_rewound: false,
            awaited_size: None,
        });
        Self(Arc::new(Shared {
            topic: topic.into(),
            token,
            log,
            progress,
            wake,
        }))
    }

    /// Name of the topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.0.topic
    }

    /// Number of the partition.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.0.log.partition()
    }

    /// Fencing token of this assignment. See [`Claim::token`](rivven_group::Claim::token).
    #[must_use]
    pub fn token(&self) -> u64 {
        self.0.token
    }

    /// Log of the partition. Use it to get the topic id, the range of offsets, and the offset at a given time.
    #[must_use]
    pub fn log(&self) -> &PartitionLog {
        &self.0.log
    }

    pub(crate) fn shared_topic(&self) -> Arc<str> {
        Arc::clone(&self.0.topic)
    }

    pub(crate) fn key(&self) -> Key {
        (self.0.log.topic_id(), self.number())
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Two handles are equal if they refer to the same assignment of the partition.
impl PartialEq for Partition {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Partition {}

/// Record that the program has to [acknowledge](Self::ack), in any order and from any task.
///
/// A delivery may be dropped without an acknowledgement, for example after an error or a panic. The consumer then waits
/// a second, and reads the partition again from this record on. A program that handles one batch at a time therefore
/// never sees a gap in the records.
#[derive(Debug)]
#[must_use = "a record that is not acknowledged is delivered again"]
pub struct Delivery {
    /// The record.
    pub record: Record,
    pub(crate) ticket: Ticket,
}

impl Delivery {
    pub(crate) fn new(partition: &Partition, window: &mut Window, record: Record) -> Self {
        let ticket = Ticket {
            partition: partition.clone(),
            serial: window.deliver(record.position_after()),
            is_acknowledged: false,
        };
        Self { record, ticket }
    }

    /// Partition of the record.
    #[must_use]
    pub const fn partition(&self) -> &Partition {
        &self.ticket.partition
    }

    /// Marks the record as processed. It is committed once all earlier records of its partition are acknowledged too.
    pub fn ack(self) {
        self.ticket.acknowledge();
    }
}

/// Identifies a delivery in the window of its partition. Dropping the ticket without an acknowledgement makes the
/// consumer deliver the record again.
#[derive(Debug)]
pub(crate) struct Ticket {
    partition: Partition,
    serial: u64,
    is_acknowledged: bool,
}

impl Ticket {
    pub(crate) fn acknowledge(mut self) {
        self.is_acknowledged = true;
        drop(self);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut progress = self.partition.progress();
        let was_rewound = progress.is_rewound;
        match self.is_acknowledged {
            true => progress.window.acknowledge(self.serial),
            false => progress.is_rewound |= progress.window.rewind(self.serial),
        }
        let size = progress.window.size();
        let ends_wait = progress
            .awaited_size
            .take_if(|awaited| size <= *awaited)
            .is_some();
        if ends_wait || progress.is_rewound != was_rewound {
            // The send fails only if the consumer has been dropped, which can be ignored.
            let _ = self.partition.0.wake.send(self.partition.key());
        }
    }
}
