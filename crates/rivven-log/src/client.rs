//! [`LogClient`]: appends and reads, on a node or in another program.

mod appender;
mod reader;
mod route;
mod truncation;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_cluster::{Client, Cluster, InstanceId, Position, TopicId};

use self::{
    appender::{Appender, Records},
    route::{Link, Route},
};
use crate::{
    LogError, Sequence,
    wire::{KnowsDirectory, Target},
};

pub use self::reader::{Fetched, Record, Tail};

/// Default of [`LogClient::with_timeout`].
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// Access to the partitions of a cluster whose nodes run a [`Log`](crate::Log). Made from a `&Client` or a `&Cluster`.
///
/// A client whose certificate is restricted to some keys needs the prefix `rivven/topics/NAME/` for a topic.
#[derive(Clone, Debug)]
pub struct LogClient {
    route: Route,
    timeout: Duration,
}

impl From<&Client> for LogClient {
    fn from(client: &Client) -> Self {
        Self::over(Route::Client(client.clone()))
    }
}

/// The client keeps its node running only during a call.
impl From<&Cluster> for LogClient {
    fn from(cluster: &Cluster) -> Self {
        Self::over(Route::Node(cluster.downgrade()))
    }
}

impl LogClient {
    const fn over(route: Route) -> Self {
        Self {
            route,
            timeout: DEFAULT_TIMEOUT,
        }
    }

    /// Sets the time for which an append or a read is repeated while no leader serves it. Default: 30 s; at most a day.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout.min(route::LONGEST_TIME);
        self
    }

    /// Handle to one partition. Keep it and clone it: each call makes a new producer.
    ///
    /// # Errors
    /// [`LogError::Leader`] if the topic or the partition does not exist, or no node answers.
    pub async fn partition(&self, topic: &str, partition: u32) -> Result<PartitionLog, LogError> {
        let target = Target {
            topic: topic.to_owned(),
            topic_id: self.route.topic_id(topic, partition).await?,
            partition,
        };
        let link = Arc::new(Link {
            route: self.route.clone(),
            target,
            timeout: self.timeout,
        });
        let appender = Appender::start(Arc::clone(&link));
        Ok(PartitionLog { link, appender })
    }
}

/// Log of one partition, wherever its leader is. Clones are one producer, whose concurrent appends share batches.
#[derive(Clone, Debug)]
pub struct PartitionLog {
    link: Arc<Link>,
    appender: Appender,
}

impl PartitionLog {
    /// Appends a record, and returns its offset once all in-sync replicas have synced it.
    ///
    /// The record is stored once, also if the call is repeated at another leader. For throughput, append from many
    /// tasks, or use [`Self::append_all`]. Calls wait while 8 MiB of earlier ones are unanswered.
    ///
    /// Cancel safety: the record of a dropped future may be stored.
    ///
    /// # Errors
    /// [`LogError`]. The record is not stored, unless it is [`LogError::Unknown`].
    pub async fn append(&self, record: impl Into<Bytes>) -> Result<u64, LogError> {
        self.append_all([record]).await
    }

    /// Appends all of the records or none, in order and without others between them. Returns the offset of the first.
    ///
    /// # Errors
    /// As [`Self::append`]. Together the records have the limit of one, with 4 bytes between two of them.
    pub async fn append_all<R: Into<Bytes>>(
        &self,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, LogError> {
        self.appender.append(Records::new(records)?).await
    }

    /// Appends records as a batch of a producer that numbers its batches itself, such as the client of your protocol.
    ///
    /// If it is one of the last five batches of that producer, nothing is appended, and its offset is returned again. A
    /// partition remembers the 4,096 producers that have appended last.
    ///
    /// # Errors
    /// As [`Self::append_all`], or [`LogError::OutOfSequence`].
    pub async fn append_numbered<R: Into<Bytes>>(
        &self,
        sequence: Sequence,
        records: impl IntoIterator<Item = R>,
    ) -> Result<u64, LogError> {
        let body = appender::encode([&Records::new(records)?]);
        self.link.append(sequence, body, self.link.deadline()).await
    }

    /// Id of the topic. A topic that is created again has another, and needs another handle.
    #[must_use]
    pub fn topic_id(&self) -> TopicId {
        self.link.target.topic_id
    }

    /// Offsets of the committed records: the first that retention has kept, and the one after the last.
    ///
    /// # Errors
    /// [`LogError`]. A new leader knows the end only once `min-in-sync-replicas` are in sync.
    pub async fn offsets(&self) -> Result<std::ops::Range<u64>, LogError> {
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
    /// it. Take `position` from [`Record::position_after`]; one with the epoch 0 is not checked.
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
