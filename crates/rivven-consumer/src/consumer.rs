//! [`Consumer`]: returns one record at a time, and acknowledges it when the program asks for the next.

use std::sync::Arc;

use rivven_group::Groups;
#[cfg(doc)]
use rivven_group::{Claim, GroupError};
use rivven_log::{LogClient, Record};

use crate::{BatchConsumer, ConsumeError, ConsumerOptions, Event, delivery::Ticket};

/// A record, together with the partition that it comes from.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Message {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// Number of the partition.
    pub partition: u32,
    /// Fencing token of this consumer for the partition. See [`Claim::token`].
    pub token: u64,
    /// The record.
    pub record: Record,
}

/// Member of a consumer group. It returns the records of its partitions, each partition in offset order.
///
/// A returned record counts as processed at the next call of [`Self::next`] or [`Self::commit`].
/// Dropping the consumer commits nothing more, so the next owner of its partitions
/// repeats the records since the last commit.
///
/// A program that buffers records, or works on several at a time, needs a [`BatchConsumer`].
#[derive(Debug)]
pub struct Consumer {
    inner: BatchConsumer,
    /// Handle for acknowledging the record that was returned last. The consumer uses it when the program next calls
    /// `next` or `commit`.
    returned: Option<Ticket>,
}

impl Consumer {
    /// Joins `group` for all partitions of `topics`, like [`BatchConsumer::join`].
    ///
    /// # Errors
    /// As [`BatchConsumer::join`].
    pub async fn join<C: Copy + Into<LogClient> + Into<Groups>>(
        cluster: C,
        group: &str,
        topics: impl IntoIterator<Item = impl Into<String>>,
        options: ConsumerOptions,
    ) -> Result<Self, ConsumeError> {
        let inner = BatchConsumer::join(cluster, group, topics, options).await?;
        Ok(Self {
            inner,
            returned: None,
        })
    }

    /// Marks the last record as processed, and waits for the next record. Partitions are assigned and handed over only
    /// during this call.
    ///
    /// Cancel safety: no record is lost.
    ///
    /// # Errors
    /// [`ConsumeError`]. The call can be repeated.
    pub async fn next(&mut self) -> Result<Message, ConsumeError> {
        self.mark_processed();
        loop {
            if let Event::Records(mut batch) = self.inner.next(1).await?
                && let Some(delivery) = batch.pop()
            {
                let partition = delivery.partition();
                let message = Message {
                    topic: partition.shared_topic(),
                    partition: partition.number(),
                    token: partition.token(),
                    record: delivery.record,
                };
                self.returned = Some(delivery.ticket);
                return Ok(message);
            }
        }
    }

    /// Marks the last record as processed, and waits until all offsets are stored. A commit of unknown outcome is
    /// repeated.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] if the consumer has lost a partition; the next owner of that partition then repeats
    /// records. Any other error is returned only after 30 s of retries.
    pub async fn commit(&mut self) -> Result<(), ConsumeError> {
        self.mark_processed();
        self.inner.commit().await
    }

    /// Commits the processed records, and [leaves](Self::leave) the group.
    ///
    /// The work on the last record may have been interrupted, so the next owner gets that record again. Call
    /// [`Self::commit`] first if it is finished.
    ///
    /// # Errors
    /// As [`Self::commit`] and [`Self::leave`].
    pub async fn close(self) -> Result<(), ConsumeError> {
        let closed = self.inner.close().await;
        // If it were dropped before the commit, the record would count as failed.
        drop(self.returned);
        closed
    }

    /// Leaves the group without a further commit.
    ///
    /// The partitions move at once. If no coordinator answers within two seconds, they move when the session ends.
    ///
    /// # Errors
    /// [`GroupError::NotAllowed`] if the certificate was revoked.
    pub async fn leave(self) -> Result<(), ConsumeError> {
        self.inner.leave().await
    }

    fn mark_processed(&mut self) {
        if let Some(ticket) = self.returned.take() {
            ticket.acknowledge();
        }
    }
}
