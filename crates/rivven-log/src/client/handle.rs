//! [`PartitionLog`]: appends to one partition, and reads it.

use std::{ops::Range, sync::Arc, time::Duration};

use rivven_cluster::{Position, TopicId, calls::Requester, membership::InstanceId};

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

/// Handle to the log of one partition. Its calls go to the current leader. All clones act as one producer, and their
/// concurrent appends share batches.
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
    /// The record is stored only once, even if the client retries the call at another leader. For throughput, append
    /// from many tasks, or use [`Self::submit`] or [`Self::append_all`]. A call waits while 8 MiB of earlier appends
    /// are unanswered.
    ///
    /// Cancel safety: if the future is dropped, the record may still be stored.
    ///
    /// # Errors
    /// [`LogError`]. After [`LogError::Unknown`] the record may be stored. After any other error it is not stored.
    pub async fn append(&self, record: impl Into<NewRecord>) -> Result<u64, LogError> {
        self.append_all([record]).await
    }

    /// Appends the records atomically, in order and at consecutive offsets. Returns the offset of the first record.
    ///
    /// # Errors
    /// As [`Self::append`]. All the records together must fit within the size limit of a single record. For this limit,
    /// 4 bytes are added for each record after the first.
    pub async fn append_all<R: Into<NewRecord>>(
        &self,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, LogError> {
        Ok(self.appender.submit(Records::new(records)?).await?.await?.offset)
    }

    /// Queues a record behind all records that were submitted before, and returns without waiting for the leader. This
    /// lets one task keep many records in flight, in order. Await each receipt to learn the result.
    ///
    /// # Errors
    /// [`LogError`]. The record is not stored.
    pub async fn submit(&self, record: impl Into<NewRecord>) -> Result<Receipt, LogError> {
        self.appender.submit(Records::new([record])?).await
    }

    /// Appends records as one batch with a sequence number that you supply. Use this for a producer that numbers its
    /// own batches, such as a client of your protocol.
    ///
    /// If the batch repeats one of the producer's last five batches, nothing is appended, and the original offset is
    /// returned. Five batches may be in flight. A batch that arrives before its predecessor waits up to half a second
    /// for the predecessor.
    ///
    /// A partition forgets a producer once 4,096 other producers have appended after it. It also forgets a producer
    /// that has no records left in the log and has been silent for
    /// [`producer_expiry`](crate::LogOptions::producer_expiry).
    ///
    /// The partition refuses the batches of a forgotten producer. The exception is sequence number 0, which looks like
    /// the first batch of a new producer. Retrying batch 0 with this method could therefore store the batch twice. To
    /// retry a batch whose outcome is unknown, use [`Self::repeat_numbered`].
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

    /// Retries a call of [`Self::append_numbered`] whose outcome is unknown. The batch is never stored twice, even if
    /// its sequence number is 0.
    ///
    /// `first_sent_ms` is the time of the original call, in milliseconds since 1970. The original call may have been
    /// made by an earlier process.
    ///
    /// # Errors
    /// [`LogError::ProducerForgotten`] if the partition can no longer tell whether it has the batch. Other errors are
    /// as for [`Self::append_numbered`], and leave the outcome of the original call unknown.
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

    /// Like [`Self::repeat_numbered`], but returns the leader's last error unchanged.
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

    /// Id of the topic. A topic that is deleted and created again gets a new id, and needs a new handle.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.link.target.topic_id
    }

    /// Number of the partition.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.link.target.partition
    }

    /// Returns the offset of the first record that was appended at or after `time_ms` (milliseconds since 1970). If
    /// there is no such record, returns the end of the log. This is a binary search, so the number of reads is
    /// logarithmic in the number of batches.
    ///
    /// The clocks of two leaders may differ by a second. Around a change of the leader, the result may therefore be off
    /// by a second too.
    ///
    /// # Errors
    /// As [`Self::offsets`].
    pub async fn offset_at_time(&self, time_ms: u64) -> Result<u64, LogError> {
        self.offset_at_time_within(self.offsets().await?, time_ms).await
    }

    /// Like [`Self::offset_at_time`], but searches only the range `offsets`. Returns the end of that range if all its
    /// records are older than `time_ms`.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub async fn offset_at_time_within(&self, offsets: Range<u64>, time_ms: u64) -> Result<u64, LogError> {
        reader::offset_at_time(&self.link, offsets, time_ms).await
    }

    /// Offsets of the records that [`Self::delete_before`] can delete now.
    ///
    /// The result is normally the same as that of [`Self::offsets`]. The difference is a new leader with too few
    /// in-sync followers: there, `offsets` fails, but this call returns the range that the leader knows to be
    /// committed. That range may omit records that were committed in the last seconds before the leader started.
    ///
    /// # Errors
    /// As [`Self::offsets`].
    #[doc(hidden)]
    pub async fn deletable_offsets(&self) -> Result<Range<u64>, LogError> {
        match self.delete_before(u64::MAX).await {
            Err(LogError::OffsetOutOfRange { available, .. }) => Ok(available),
            Ok(_) | Err(LogError::DeletionNotGranted { .. } | LogError::LevelNotFinalized) => {
                self.offsets().await
            }
            Err(error) => Err(error),
        }
    }

    /// Deletes the records below `offset` for all readers, and returns the new start of the log. Replicas free the
    /// space of whole segments at their next periodic upkeep.
    ///
    /// Every caller but a member or an admin needs a grant to write
    /// `rivven/deleted-records/NAME/`, also a client that may use all other keys.
    ///
    /// # Errors
    /// [`LogError`], such as [`LogError::OffsetOutOfRange`] if `offset` is beyond the end of the log. It is safe to
    /// repeat the call.
    pub async fn delete_before(&self, offset: u64) -> Result<u64, LogError> {
        let link = &self.link;
        let request = (self.link.target.clone(), offset);
        let deleted = link.call::<DeleteBefore, _>(&request, link.deadline()).await;
        deleted.map_err(Failed::into_deletion_error)
    }

    /// Range of the offsets of the committed records. It starts at the first record that retention has kept, and ends
    /// after the last committed record.
    ///
    /// # Errors
    /// [`LogError`]. A new leader knows the end of the log only once `min-in-sync-replicas` replicas are in sync.
    pub async fn offsets(&self) -> Result<Range<u64>, LogError> {
        reader::offsets(&self.link).await
    }

    /// Reads committed records from `offset` on. Returns whole batches of about `max_bytes` in total: at least one
    /// batch, and at most 1 MiB. At the end of the log, the call waits up to `wait` for new records.
    ///
    /// A read by offset cannot detect that an unclean election has replaced records that you have already read. To
    /// continue an earlier read, use [`Self::read_after`].
    ///
    /// # Errors
    /// [`LogError`], such as [`LogError::OffsetOutOfRange`].
    pub async fn read(&self, offset: u64, max_bytes: usize, wait: Duration) -> Result<Fetched, LogError> {
        reader::read(&self.link, offset, max_bytes, wait).await
    }

    /// Reads like [`Self::read`] from the offset of `position` on, and checks that the log still has the record before
    /// that offset. Take `position` from [`position_after`](crate::Record::position_after). If the epoch of `position`
    /// is 0, the check is skipped.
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

    /// Follows the log from `position` on, which is the [`Tail::position`] of an earlier reader. Detects a truncated
    /// log in the same way as [`Self::read_after`].
    #[must_use]
    pub fn resume(&self, position: Position) -> Tail {
        Tail::new(Arc::clone(&self.link), position)
    }

    /// Whether any id in `directories` identifies a current or former data directory of a node in this cluster. A restore
    /// and a recovery keep these ids, and no other founding has any of them.
    ///
    /// # Errors
    /// As [`Self::offsets`]. The caller needs the permission to append.
    #[doc(hidden)]
    pub async fn knows_any(&self, directories: &[InstanceId]) -> Result<bool, LogError> {
        let request = (self.link.target.clone(), directories.to_vec());
        let known = self
            .link
            .call::<KnowsDirectory, _>(&request, self.link.deadline());
        known.await.map_err(|failed| failed.error)
    }
}
