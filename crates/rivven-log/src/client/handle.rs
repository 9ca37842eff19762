//! [`PartitionLog`]: appends to one partition, and reads it.

use std::{ops::Range, sync::Arc, time::Duration};

use rivven_cluster::{InstanceId, Position, TopicId, calls::Requester};

use super::{
    appender::{self, Appender, Receipt, Records},
    gather::Gather,
    reader::{self, Fetched, Tail},
    repeat::Attempts,
    route::{Failed, Link},
};
use crate::{
    LogError, NewRecord, Sequence,
    wire::{DeleteBefore, KnowsDirectory, Target},
};

/// State that all handles of a client share.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    pub(super) requester: Requester,
    pub(super) gather: Arc<Gather>,
    pub(super) timeout: Duration,
}

/// Log of one partition, wherever its leader is. Clones are one producer, whose concurrent appends share batches.
#[derive(Clone, Debug)]
pub struct PartitionLog {
    pub(super) link: Arc<Link>,
    gather: Arc<Gather>,
    appender: Appender,
}

impl PartitionLog {
    pub(super) fn new(client: &Shared, topic: &str, (topic_id, partition): (TopicId, u32)) -> Self {
        let link = Arc::new(Link {
            requester: client.requester.clone(),
            target: Target {
                topic: topic.to_owned(),
                topic_id,
                partition,
            },
            timeout: client.timeout,
        });
        let gather = Arc::clone(&client.gather);
        let appender = Appender::start(Arc::clone(&link), Arc::clone(&gather));
        Self {
            link,
            gather,
            appender,
        }
    }

    /// Appends a record, and returns its offset once all in-sync replicas have synced it.
    ///
    /// The record is stored once, also if the call is repeated at another leader. For throughput, append from many
    /// tasks, or use [`Self::submit`] or [`Self::append_all`]. Calls wait while 8 MiB of earlier ones are unanswered.
    ///
    /// Cancel safety: the record of a dropped future may be stored.
    ///
    /// # Errors
    /// [`LogError`]. The record is not stored, unless it is [`LogError::Unknown`].
    pub async fn append(&self, record: impl Into<NewRecord>) -> Result<u64, LogError> {
        self.append_all([record]).await
    }

    /// Appends all of the records or none, in order and without others between them. Returns the offset of the first.
    ///
    /// # Errors
    /// As [`Self::append`]. Together the records have the limit of one, with 4 bytes between two of them.
    pub async fn append_all<R: Into<NewRecord>>(
        &self,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, LogError> {
        Ok(self.appender.submit(Records::new(records)?).await?.await?.offset)
    }

    /// Queues a record behind all that were submitted before, and returns without waiting for the leader. So one task
    /// can keep many records in flight, in their order. Await each receipt.
    ///
    /// # Errors
    /// [`LogError`]. The record is not stored.
    pub async fn submit(&self, record: impl Into<NewRecord>) -> Result<Receipt, LogError> {
        self.appender.submit(Records::new([record])?).await
    }

    /// Appends records as a batch of a producer that numbers its batches itself, such as the client of your protocol.
    ///
    /// If it is one of the last five batches of that producer, nothing is appended, and its offset is returned again.
    /// Five batches may be in flight: one that overtakes another waits half a second for it.
    ///
    /// A partition forgets a producer when 4,096 others have appended after it, or when its records are gone and it has
    /// been silent for [`producer_expiry`](crate::LogOptions::producer_expiry). It then refuses all its batches but
    /// number 0, which begins a new producer. So use [`Self::repeat_numbered`] for a batch whose outcome is unknown.
    ///
    /// # Errors
    /// As [`Self::append_all`], or [`LogError::OutOfSequence`].
    pub async fn append_numbered<R: Into<NewRecord>>(
        &self,
        sequence: Sequence,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, LogError> {
        let appended = self.send_numbered(sequence, Records::new(records)?, Attempts::none());
        appended.await.map_err(Failed::into_error)
    }

    /// Repeats a call of [`Self::append_numbered`] whose outcome is unknown, also in a later process. `first_sent_ms` is
    /// the time of that call, in milliseconds since 1970. The batch is never stored twice, even if it is number 0.
    ///
    /// # Errors
    /// [`LogError::ProducerForgotten`] if the partition can no longer tell whether it has the batch. Otherwise as
    /// [`Self::append_numbered`], and the outcome stays unknown.
    pub async fn repeat_numbered<R: Into<NewRecord>>(
        &self,
        sequence: Sequence,
        records: impl IntoIterator<Item = R>,
        first_sent_ms: u64,
    ) -> Result<u64, LogError> {
        let appended = self.send_numbered(sequence, Records::new(records)?, Attempts::since(first_sent_ms));
        appended.await.map_err(|failed| match failed.error {
            LogError::ProducerForgotten | LogError::OutOfSequence { .. } => LogError::ProducerForgotten,
            _ => failed.into_error(),
        })
    }

    /// Like [`Self::repeat_numbered`], but returns the leader's last answer as it is.
    pub(crate) async fn replay_numbered(
        &self,
        sequence: Sequence,
        records: impl IntoIterator<Item = NewRecord>,
        first_sent_ms: u64,
    ) -> Result<u64, LogError> {
        let appended = self.send_numbered(sequence, Records::new(records)?, Attempts::since(first_sent_ms));
        appended.await.map_err(|failed| failed.error)
    }

    async fn send_numbered(
        &self,
        sequence: Sequence,
        records: Records,
        earlier: Attempts,
    ) -> Result<u64, Failed> {
        let batch = (sequence, appender::encode([&records]));
        drop(records);
        self.gather
            .append(&self.link, batch, earlier, self.link.deadline())
            .await
    }

    /// Id of the topic. A topic that is created again has another, and needs another handle.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.link.target.topic_id
    }

    /// Number of the partition.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.link.target.partition
    }

    /// Offset of the first record that was appended at `time_ms` or later, in milliseconds since 1970; the end of the
    /// log if there is none. It takes one read for each doubling of the number of batches.
    ///
    /// The clocks of two leaders may differ by a second, and so may the result around a change of the leader.
    ///
    /// # Errors
    /// As [`Self::offsets`].
    pub async fn offset_at_time(&self, time_ms: u64) -> Result<u64, LogError> {
        self.offset_at_time_within(self.offsets().await?, time_ms).await
    }

    /// Like [`Self::offset_at_time`], among the records of `offsets`; their end if none is as late.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn offset_at_time_within(&self, offsets: Range<u64>, time_ms: u64) -> Result<u64, LogError> {
        reader::offset_at_time(&self.link, offsets, time_ms).await
    }

    /// Offsets of the records that [`Self::delete_before`] can delete now.
    ///
    /// They are [`Self::offsets`], but need no follower in sync: a new leader without enough of them tells the records
    /// that it knows to be committed, which may lack those of the last seconds before its start.
    ///
    /// # Errors
    /// As [`Self::offsets`].
    pub async fn deletable_offsets(&self) -> Result<Range<u64>, LogError> {
        match self.delete_before(u64::MAX).await {
            Err(LogError::OffsetOutOfRange { available, .. }) => Ok(available),
            Ok(_) | Err(LogError::DeletionNotGranted { .. } | LogError::LevelNotFinalized) => {
                self.offsets().await
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the records below `offset` for all readers, and returns the new start of the log. Replicas free the space
    /// of whole segments at their next upkeep. Needs feature level 7, and for a restricted client the permission to
    /// write `rivven/deleted-records/NAME/`.
    ///
    /// # Errors
    /// [`LogError`], such as [`LogError::OffsetOutOfRange`] beyond the end. The call can be repeated.
    pub async fn delete_before(&self, offset: u64) -> Result<u64, LogError> {
        let link = &self.link;
        let request = (self.link.target.clone(), offset);
        match link
            .call::<DeleteBefore, _>(&request, link.deadline())
            .await
            .map_err(|failed| failed.error)
        {
            // A leader of an earlier release has only the other methods.
            Err(LogError::NotStored) => self.offsets().await.and(Err(LogError::LevelNotFinalized)),
            result => result,
        }
    }

    /// Offsets of the committed records: the first that retention has kept, and the one after the last.
    ///
    /// # Errors
    /// [`LogError`]. A new leader knows the end only once `min-in-sync-replicas` are in sync.
    pub async fn offsets(&self) -> Result<Range<u64>, LogError> {
        reader::offsets(&self.link).await
    }

    /// Reads committed records from `offset` on: whole batches of about `max_bytes`, at least one, and at most 1 MiB.
    /// At the end of the log it waits up to `wait` for further ones.
    ///
    /// An offset alone cannot show that an unclean election has replaced earlier records. To continue a read, use
    /// [`Self::read_after`].
    ///
    /// # Errors
    /// [`LogError`], such as [`LogError::OffsetOutOfRange`].
    pub async fn read(&self, offset: u64, max_bytes: usize, wait: Duration) -> Result<Fetched, LogError> {
        reader::read(&self.link, offset, max_bytes, wait).await
    }

    /// Reads like [`Self::read`] from the offset of `position` on, and checks that the log still has the record before
    /// it. Take `position` from [`position_after`](crate::Record::position_after); one with the epoch 0 is not checked.
    ///
    /// # Errors
    /// As [`Self::read`], or [`LogError::Truncated`].
    pub async fn read_after(
        &self,
        position: Position,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Fetched, LogError> {
        reader::read_after(&self.link, position, max_bytes, wait).await
    }

    /// Follows the log from `offset` on, through changes of the leader.
    #[must_use]
    pub fn follow(&self, offset: u64) -> Tail {
        self.resume(Position::new(Position::EMPTY.epoch, offset))
    }

    /// Follows the log from the [`Tail::position`] of an earlier reader on, with the check of [`Self::read_after`].
    #[must_use]
    pub fn resume(&self, position: Position) -> Tail {
        Tail::new(Arc::clone(&self.link), position)
    }

    /// Whether the cluster has ever had one of these data directories.
    pub(crate) async fn knows_any(&self, directories: &[InstanceId]) -> Result<bool, LogError> {
        let request = (self.link.target.clone(), directories.to_vec());
        let known = self
            .link
            .call::<KnowsDirectory, _>(&request, self.link.deadline());
        known.await.map_err(|failed| failed.error)
    }
}
