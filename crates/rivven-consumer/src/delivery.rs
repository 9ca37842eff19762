//! [`Delivery`] and [`Partition`]: the handles that a program gets from a [`BatchConsumer`](crate::BatchConsumer).

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use rivven_cluster::TopicId;
use rivven_log::{PartitionLog, Record};
use tokio::{sync::mpsc, time::Instant};

use crate::{
    checkpoint::Checkpoint,
    window::{Answer, Attempt, Window},
};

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
    /// Whether the consumer was woken, and has not looked at the partition since.
    pub(crate) is_woken: bool,
    /// Condition at which the consumer is woken, besides a failure.
    pub(crate) awaited: Option<Awaited>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited {
    /// The window has shrunk to this size.
    Size(usize),
    /// The program has no delivery any more.
    Idle,
}

impl Partition {
    pub(crate) fn new(
        topic: &str,
        token: u64,
        log: PartitionLog,
        start: &Checkpoint,
        wake: mpsc::UnboundedSender<Key>,
    ) -> Self {
        let progress = Mutex::new(Progress {
            window: Window::new(start, Instant::now()),
            is_woken: false,
            awaited: None,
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
/// A record whose delivery is [postponed](Self::postpone) or dropped, as after an error or a panic, has failed. Only that
/// record is delivered again, after a pause that doubles from 1 s to 30 s. To give up on it, store it elsewhere and
/// acknowledge it.
///
/// Later records wait behind a dropped one until the program has acknowledged or postponed any of them. So a program that
/// drops the rest of its batch after an error never sees a gap.
#[derive(Debug)]
#[must_use = "a record that is not acknowledged is delivered again"]
pub struct Delivery {
    /// The record.
    pub record: Record,
    pub(crate) ticket: Ticket,
}

impl Delivery {
    pub(crate) fn new(partition: &Partition, attempt: Attempt, record: Record) -> Self {
        let ticket = Ticket {
            partition: partition.clone(),
            attempt,
            answer: Answer::Dropped,
        };
        Self { record, ticket }
    }

    /// Number of this attempt at the record, from 1. It survives a move of the partition; a crash loses the attempts since
    /// the last commit.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.ticket.attempt.failures.saturating_add(1)
    }

    /// Time since the first attempt.
    #[must_use]
    pub fn age(&self) -> Duration {
        self.ticket.attempt.since.elapsed()
    }

    /// Partition of the record.
    #[must_use]
    pub const fn partition(&self) -> &Partition {
        &self.ticket.partition
    }

    /// Marks the record as processed. It is committed once the program has answered all earlier deliveries of its partition.
    pub fn ack(self) {
        self.ticket.acknowledge();
    }

    /// Marks the record as failed. It is delivered again after a pause, and later records do not wait for it.
    pub fn postpone(mut self) {
        self.ticket.answer = Answer::Postponed;
    }
}

/// Identifies a delivery in the window of its partition. Dropping the ticket without an acknowledgement makes the
/// consumer deliver the record again.
#[derive(Debug)]
pub(crate) struct Ticket {
    partition: Partition,
    attempt: Attempt,
    answer: Answer,
}

impl Ticket {
    pub(crate) fn acknowledge(mut self) {
        self.answer = Answer::Acknowledged;
        drop(self);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut progress = self.partition.progress();
        let has_news = progress.window.answer(self.attempt, self.answer, Instant::now);
        let ends_wait = match progress.awaited {
            Some(Awaited::Size(size)) => progress.window.size() <= size,
            Some(Awaited::Idle) => !progress.window.is_busy(),
            None => false,
        };
        if (has_news || ends_wait) && !std::mem::replace(&mut progress.is_woken, true) {
            // The send fails only if the consumer has been dropped, which can be ignored.
            let _ = self.partition.0.wake.send(self.partition.key());
        }
    }
}
