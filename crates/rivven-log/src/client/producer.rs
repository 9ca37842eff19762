//! [`Producer`]: appends to a whole topic.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use rivven_cluster::{TopicId, hashring::key_partition, transport::random_bytes};

use super::{
    appender::{Appended, Receipt},
    handle::{PartitionLog, Shared},
    route,
};
use crate::{LogError, NewRecord};

/// Records without a key go to the same partition until they add up to this size, so that they share batches. The
/// producer then moves to the next partition.
const STICKY_BYTES: u64 = 16 << 10;

/// When records without a key are counted towards `STICKY_BYTES`, this many bytes are added to the size of each value.
const RECORD_OVERHEAD: u64 = 16;

/// Appends records to the partitions of one topic. Get it from [`LogClient::producer`](crate::LogClient::producer). All
/// clones act as one producer.
///
/// Records with equal keys go to the same partition, which the topic's `partition_for_key` chooses. They therefore stay
/// in order until the topic gets more partitions. Records without a key go to each partition in turn, 16 KiB at a time.
#[derive(Clone, Debug)]
pub struct Producer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: Shared,
    topic: String,
    topic_id: TopicId,
    logs: Mutex<BTreeMap<u32, PartitionLog>>,
    /// Running total of the bytes of all records without a key, starting from a random value. The total determines the
    /// partition of the next record without a key.
    unkeyed_bytes: AtomicU64,
}

impl Producer {
    pub(super) fn new(client: Shared, topic: &str, topic_id: TopicId) -> Self {
        let start = u64::from(u32::from_le_bytes(random_bytes().unwrap_or_default())) * STICKY_BYTES;
        Self(Arc::new(Inner {
            client,
            topic: topic.to_owned(),
            topic_id,
            logs: Mutex::default(),
            unkeyed_bytes: AtomicU64::new(start),
        }))
    }

    /// Appends a record, and returns its partition and offset once all in-sync replicas have synced it. See
    /// [`PartitionLog::append`].
    ///
    /// # Errors
    /// [`LogError`]. After [`LogError::Unknown`] the record may be stored. After any other error it is not stored.
    pub async fn send(&self, record: impl Into<NewRecord>) -> Result<Appended, LogError> {
        self.submit(record).await?.await
    }

    /// Queues a record behind all records that were submitted before. See [`PartitionLog::submit`].
    ///
    /// # Errors
    /// [`LogError`]. The record is not stored.
    pub async fn submit(&self, record: impl Into<NewRecord>) -> Result<Receipt, LogError> {
        let record = record.into();
        self.partition_for(&record).await?.submit(record).await
    }

    /// Number of partitions that the topic has now.
    ///
    /// # Errors
    /// The topic was deleted, or the client has stopped.
    pub async fn partition_count(&self) -> Result<u32, LogError> {
        let Inner {
            client,
            topic,
            topic_id,
            ..
        } = &*self.0;
        route::partition_count(&client.requester, topic, *topic_id).await
    }

    /// Handle to the partition that gets `record`.
    ///
    /// # Errors
    /// As [`Self::partition_count`].
    pub async fn partition_for(&self, record: &NewRecord) -> Result<PartitionLog, LogError> {
        let inner = &*self.0;
        let count = self.partition_count().await?;
        let partition = match &record.key {
            Some(key) => key_partition(key, count),
            None => {
                let before =
                    (inner.unkeyed_bytes).fetch_add(record.value.len() as u64 + RECORD_OVERHEAD, Relaxed);
                u32::try_from(before / STICKY_BYTES % u64::from(count)).unwrap_or(0)
            }
        };
        Ok(self.open(partition))
    }

    /// Returns a handle to one partition. Appends through the handle count as appends of this producer.
    ///
    /// # Errors
    /// As [`Self::partition_count`], or [`LogError::Leader`] if the topic has no such partition.
    pub async fn partition(&self, partition: u32) -> Result<PartitionLog, LogError> {
        if partition >= self.partition_count().await? {
            self.0
                .client
                .requester
                .find_partition(&self.0.topic, partition)
                .await?;
        }
        Ok(self.open(partition))
    }

    fn open(&self, partition: u32) -> PartitionLog {
        let Inner {
            client,
            topic,
            topic_id,
            logs,
            ..
        } = &*self.0;
        let mut logs = logs.lock().unwrap_or_else(PoisonError::into_inner);
        let open = || PartitionLog::new(client, topic, (*topic_id, partition));
        logs.entry(partition).or_insert_with(open).clone()
    }
}
