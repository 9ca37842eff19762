//! [`LogClient`]: appends and reads, on a node or in another program.

mod ahead;
mod appender;
mod backup;
mod gather;
mod handle;
mod many;
mod producer;
mod reader;
mod repeat;
mod route;

use std::{sync::Arc, time::Duration};

use rivven_cluster::{Client, Cluster, TopicId, WriteError, calls::Requester};

use self::handle::Shared;
use crate::{LogError, wire::SAVED_RECORDS};

pub use self::{
    appender::{Appended, Receipt},
    backup::RestoredEpochs,
    handle::PartitionLog,
    many::Reader,
    producer::Producer,
    reader::{Fetched, Record, Tail},
};

/// Default of [`LogClient::with_timeout`].
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Access to the partitions of a cluster whose nodes run a [`Log`](crate::Log). Made from a `&Client` or a `&Cluster`.
///
/// Keep it and clone it: while many batches of its handles are in flight, those for one leader share a call.
///
/// A client whose certificate is restricted to some keys needs the prefix `rivven/topics/NAME/` for a topic.
#[derive(Clone, Debug)]
pub struct LogClient(Shared);

impl From<&Client> for LogClient {
    fn from(client: &Client) -> Self {
        Self::over(client.into())
    }
}

/// The client does not keep its node running.
impl From<&Cluster> for LogClient {
    fn from(cluster: &Cluster) -> Self {
        Self::over(cluster.into())
    }
}

impl LogClient {
    fn over(requester: Requester) -> Self {
        Self(Shared {
            requester,
            gather: Arc::default(),
            timeout: DEFAULT_TIMEOUT,
        })
    }

    /// Sets the time for which an append or a read is repeated while no leader serves it. Default: 30 s; at most a day.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.0.timeout = timeout.min(route::LONGEST_TIME);
        self
    }

    /// Handle to one partition. Keep it and clone it: each call makes a new producer.
    ///
    /// # Errors
    /// [`LogError::Leader`] if the topic or the partition does not exist, or no node answers.
    pub async fn partition(&self, topic: &str, partition: u32) -> Result<PartitionLog, LogError> {
        let topic_id = self.0.requester.find_partition(topic, partition).await?;
        Ok(PartitionLog::new(&self.0, topic, (topic_id, partition)))
    }

    /// Handles to all partitions that a topic has now, in their order.
    ///
    /// # Errors
    /// As [`Self::partition`].
    pub async fn partitions(&self, topic: &str) -> Result<Vec<PartitionLog>, LogError> {
        let topic_id = self.0.requester.find_partition(topic, 0).await?;
        let numbers = 0..route::partition_count(&self.0.requester, topic, topic_id).await?;
        Ok(numbers
            .map(|number| PartitionLog::new(&self.0, topic, (topic_id, number)))
            .collect())
    }

    /// Notes for the status that the records of a topic were saved at `time_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// The write has failed. A restricted client needs the permission to write `rivven/saved-records/`.
    #[doc(hidden)]
    pub async fn note_backup(&self, topic: TopicId, time_ms: u64) -> Result<(), WriteError> {
        let key = format!("{SAVED_RECORDS}{}", topic.0);
        self.0
            .requester
            .kv()
            .put(key, time_ms.to_string())
            .await
            .map(drop)
    }

    /// Producer for a whole topic, which chooses the partition of each record. Keep it and clone it.
    ///
    /// # Errors
    /// As [`Self::partition`].
    pub async fn producer(&self, topic: &str) -> Result<Producer, LogError> {
        let topic_id = self.0.requester.find_partition(topic, 0).await?;
        Ok(Producer::new(self.0.clone(), topic, topic_id))
    }
}
