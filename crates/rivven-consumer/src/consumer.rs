//! [`Consumer`]: joins the claims of a worker with the reads of a [`Reader`].

use std::{
    collections::{BTreeMap, VecDeque},
    future::ready,
    sync::Arc,
    time::Duration,
};

use rivven_cluster::{Position, TopicId, transport::TaskGroup};
use rivven_group::{Claim, Group, GroupError, Groups, Subscription, Worker};
use rivven_log::{LogClient, LogError, PartitionLog, Reader, Record};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Interval, MissedTickBehavior, interval, sleep},
};

use crate::{
    ConsumeError, ConsumerOptions, OutOfRange, StartAt,
    commits::{self, Commit},
    starts::Starts,
};

/// Pause before a partition is tried again after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Shortest interval of commits.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Number of events that wait for the consumer. The tasks of further ones wait.
const MAX_EVENTS: usize = 64;

type Key = (TopicId, u32);

/// Record, and its partition.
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

/// Member of a group that returns the records of its partitions, in the order of each.
///
/// A record counts as processed once [`Self::next`], [`Self::commit`] or [`Self::close`] is called again. Dropping the
/// consumer commits nothing more, so the next owner repeats the records since the last commit.
#[derive(Debug)]
pub struct Consumer {
    worker: Worker,
    logs: LogClient,
    options: ConsumerOptions,
    starts: Starts,
    reader: Reader,
    owned: BTreeMap<Key, Owned>,
    /// Records of one partition that are not returned yet.
    fetched: (Key, VecDeque<Record>),
    /// Position after the record that was returned last, until it is processed.
    returned: Option<(Key, Position)>,
    ticks: Interval,
    commits: mpsc::UnboundedSender<Commit>,
    failures: mpsc::Receiver<GroupError>,
    events: (mpsc::Sender<Event>, mpsc::Receiver<Event>),
    tasks: Tasks,
}

#[derive(Debug)]
struct Owned {
    claim: Arc<Claim>,
    topic: Arc<str>,
    /// Log, and the position after the processed records. `None` until the offset is read.
    progress: Option<(PartitionLog, Position)>,
    /// Position that was last handed to the commits, or is stored.
    committed: Option<Position>,
}

/// News about the claim with this token.
#[derive(Debug)]
struct Event(Key, u64, News);

#[derive(Debug)]
enum News {
    /// The position to begin at, and whether it is the stored offset.
    Opened(PartitionLog, Position, bool),
    NotOpened(ConsumeError),
    ReadAgain,
    Revoked,
}

/// Ends its tasks, which hold claims, when it is dropped.
#[derive(Debug)]
struct Tasks(TaskGroup);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Consumer {
    /// Joins `group` for all partitions of `topics`, also later ones. `cluster` is a `&Client` or a `&Cluster`.
    ///
    /// A restricted client needs to write the keys `rivven/groups/GROUP/`, and to read `rivven/topics/TOPIC/`.
    ///
    /// # Errors
    /// As [`Group::join`]. With a start other than the earliest record, also if the topics cannot
    /// be looked up, or [their partitions](Group::begin) cannot be stored.
    pub async fn join<C: Copy + Into<LogClient> + Into<Groups>>(
        cluster: C,
        group: &str,
        topics: impl IntoIterator<Item = impl Into<String>>,
        options: ConsumerOptions,
    ) -> Result<Self, ConsumeError> {
        let topics = topics.into_iter().map(Into::into).collect();
        let groups: Groups = cluster.into();
        Box::pin(Self::start(cluster.into(), groups.group(group)?, topics, options)).await
    }

    async fn start(
        logs: LogClient,
        group: Group,
        topics: Vec<String>,
        options: ConsumerOptions,
    ) -> Result<Self, ConsumeError> {
        // Before the join, because a missing topic is awaited for longer than claims may have to rest.
        let mut starts = Starts::now(&logs, &topics, options.start).await?;
        let subscription = Subscription::topics(topics).progress_timeout(options.progress_timeout);
        let worker = match &options.name {
            Some(name) => group.join_as(name, subscription).await?,
            None => group.join(subscription).await?,
        };
        starts.agree_with(&group).await?;
        let (commits, queued) = mpsc::unbounded_channel();
        let (failed, failures) = mpsc::channel(1);
        let tasks = Tasks(TaskGroup::current());
        tasks.0.spawn(commits::run(queued, failed));
        let mut ticks = interval(
            options
                .commit_interval
                .min(options.progress_timeout / 4)
                .max(MIN_INTERVAL),
        );
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            worker,
            logs,
            options,
            starts,
            reader: Reader::default(),
            owned: BTreeMap::new(),
            fetched: ((TopicId(0), 0), VecDeque::new()),
            returned: None,
            ticks,
            commits,
            failures,
            events: mpsc::channel(MAX_EVENTS),
            tasks,
        })
    }

    /// Marks the last record as processed, and waits for the next. Partitions come and go only during this call.
    ///
    /// Cancel safety: no record is lost.
    ///
    /// # Errors
    /// [`ConsumeError`]. The call can be repeated.
    pub async fn next(&mut self) -> Result<Message, ConsumeError> {
        self.mark_processed();
        loop {
            let has_records = !self.fetched.1.is_empty();
            tokio::select! {
                biased;
                _ = self.ticks.tick() => self.send_commit(None),
                Some(event) = self.events.1.recv() => self.handle(event)?,
                Some(error) = self.failures.recv() => return Err(error.into()),
                claim = self.worker.next() => self.take(claim?),
                () = ready(()), if has_records => if let Some(message) = self.pop() {
                    return Ok(message);
                },
                (key, read) = self.reader.next(), if !has_records => match read {
                    Ok(fetched) => self.fetched = (key, fetched.records.into()),
                    Err(error) => self.recover(key, error)?,
                },
            }
        }
    }

    /// Marks the last record as processed, and waits until all offsets are stored. A commit of unknown outcome is
    /// repeated.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] if a partition was lost, whose next owner repeats records; any other after 30 s.
    pub async fn commit(&mut self) -> Result<(), ConsumeError> {
        self.mark_processed();
        let (done, result) = oneshot::channel();
        self.send_commit(Some(done));
        Ok(result.await.unwrap_or(Err(GroupError::Fenced))?)
    }

    /// Commits, and [leaves](Self::leave) the group.
    ///
    /// # Errors
    /// As [`Self::commit`] and [`Self::leave`].
    pub async fn close(mut self) -> Result<(), ConsumeError> {
        let committed = self.commit().await;
        committed.and(self.leave().await)
    }

    /// Leaves the group without a further commit, as after a record that could not be processed. The partitions
    /// move at once or, if no coordinator answers within two seconds, when the session ends.
    ///
    /// # Errors
    /// [`GroupError::NotAllowed`] if the certificate was revoked.
    pub async fn leave(self) -> Result<(), ConsumeError> {
        let Self {
            worker, owned, tasks, ..
        } = self;
        drop((owned, tasks));
        match worker.leave().await {
            Err(error @ GroupError::NoCoordinator { .. }) => {
                tracing::warn!(%error, "the partitions of a consumer move only when its session ends");
                Ok(())
            }
            left => Ok(left?),
        }
    }

    fn mark_processed(&mut self) {
        if let Some((key, position)) = self.returned.take() {
            self.set_position(key, position);
        }
    }

    fn set_position(&mut self, key: Key, position: Position) {
        if let Some((_, known)) = self.owned.get_mut(&key).and_then(|owned| owned.progress.as_mut()) {
            *known = position;
        }
    }

    /// Next fetched record, unless its partition is to move.
    fn pop(&mut self) -> Option<Message> {
        let (key, records) = &mut self.fetched;
        let Some(owned) = self.owned.get(key).filter(|owned| !owned.claim.is_revoked()) else {
            records.clear();
            self.reader.remove(*key);
            return None;
        };
        let record = records.pop_front()?;
        self.returned = Some((*key, record.position_after()));
        let topic = Arc::clone(&owned.topic);
        let token = owned.claim.token();
        Some(Message {
            topic,
            partition: key.1,
            token,
            record,
        })
    }

    fn send_commit(&mut self, done: Option<oneshot::Sender<Result<(), GroupError>>>) {
        self.owned.values().for_each(|owned| owned.claim.note_progress());
        let offsets: Vec<_> = self.owned.values_mut().filter_map(Owned::uncommitted).collect();
        if done.is_some() || !offsets.is_empty() {
            // The task lives as long as the consumer.
            let _ = self.commits.send(Commit { offsets, done });
        }
    }

    fn take(&mut self, claim: Claim) {
        let Some((id, topic)) = claim.partition().topic.zip(claim.topic().map(Arc::<str>::from)) else {
            return;
        };
        let key = (id, claim.partition().number);
        let claim = Arc::new(claim);
        self.give_up(key);
        let logs = self.logs.clone();
        let start = self.starts.of(&topic, claim.partition());
        let events = self.events.0.clone();
        self.tasks
            .0
            .spawn(watch(Arc::clone(&claim), key, (logs, start), events));
        self.owned.insert(
            key,
            Owned {
                claim,
                topic,
                progress: None,
                committed: None,
            },
        );
    }

    /// Stops reading a partition, and commits what is processed of it.
    fn give_up(&mut self, key: Key) {
        self.reader.remove(key);
        if self.fetched.0 == key {
            self.fetched.1.clear();
        }
        let offsets = Vec::from_iter(self.owned.remove(&key).as_mut().and_then(Owned::uncommitted));
        let _ = self.commits.send(Commit { offsets, done: None });
    }

    fn handle(&mut self, Event(key, token, news): Event) -> Result<(), ConsumeError> {
        let Some(owned) = self
            .owned
            .get_mut(&key)
            .filter(|owned| owned.claim.token() == token)
        else {
            return Ok(());
        };
        match news {
            News::Opened(log, position, is_stored) => {
                self.reader.insert(&log, position);
                (owned.progress, owned.committed) = (Some((log, position)), is_stored.then_some(position));
            }
            News::NotOpened(error) => return Err(error),
            News::ReadAgain => owned
                .progress
                .iter()
                .for_each(|(log, position)| self.reader.insert(log, *position)),
            News::Revoked => self.give_up(key),
        }
        Ok(())
    }

    /// Handles the error of a read, after which the reader has dropped the partition.
    fn recover(&mut self, key: Key, cause: LogError) -> Result<(), ConsumeError> {
        let Some((topic, token)) = self
            .owned
            .get(&key)
            .map(|owned| (owned.topic.to_string(), owned.claim.token()))
        else {
            return Ok(());
        };
        let partition = key.1;
        let event = Event(key, token, News::ReadAgain);
        if let Some(position) = OutOfRange::position_after(self.options.out_of_range, &cause) {
            tracing::warn!(topic, partition, offset = position.offset, %cause, "a consumer continues at another offset");
            self.set_position(key, position);
            return self.handle(event);
        }
        let events = self.events.0.clone();
        self.tasks.0.spawn(async move {
            sleep(RETRY_PAUSE).await;
            events.send(event).await.ok()
        });
        reported(ConsumeError::Partition {
            topic,
            partition,
            cause,
        })
        .map_or(Ok(()), Err)
    }
}

impl Owned {
    /// Takes the offset to commit, if it has changed.
    fn uncommitted(&mut self) -> Option<(Arc<Claim>, Position)> {
        let (_, position) = self.progress.as_ref()?;
        (self.committed.replace(*position) != Some(*position)).then(|| (Arc::clone(&self.claim), *position))
    }
}

/// Returns `error`, unless it ends without the program: an outage, or a deleted topic, whose claims are revoked.
fn reported(error: ConsumeError) -> Option<ConsumeError> {
    let passes = match &error {
        ConsumeError::Group(error) => matches!(error, GroupError::Read(rivven_cluster::ReadError::Raft(_))),
        ConsumeError::Partition { cause, .. } => {
            matches!(
                cause,
                LogError::Unavailable(_) | LogError::Leader(_) | LogError::TopicDeleted { .. }
            )
        }
    };
    if passes {
        tracing::warn!(%error, "a consumer tries again");
    }
    (!passes).then_some(error)
}

/// Finds the position at which a claim begins, and waits for its end.
async fn watch(
    claim: Arc<Claim>,
    key: Key,
    (logs, start): (LogClient, StartAt),
    events: mpsc::Sender<Event>,
) {
    let token = claim.token();
    let tell = async |news| events.send(Event(key, token, news)).await.ok();
    let opening = async {
        loop {
            match open(&claim, key, (&logs, start)).await.map_err(reported) {
                Ok(opened) => break tell(opened).await,
                Err(Some(error)) => tell(News::NotOpened(error)).await?,
                Err(None) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    tokio::select! {
        biased;
        () = claim.revoked() => {}
        _ = Box::pin(opening) => claim.revoked().await,
    }
    drop(claim);
    tell(News::Revoked).await;
}

async fn open(
    claim: &Claim,
    (id, partition): Key,
    (logs, start): (&LogClient, StartAt),
) -> Result<News, ConsumeError> {
    let topic = claim.topic().unwrap_or_default();
    let failed = |cause| ConsumeError::Partition {
        topic: topic.to_owned(),
        partition,
        cause,
    };
    let log = logs.partition(topic, partition).await.map_err(failed)?;
    if log.topic_id() != id {
        return Err(failed(LogError::TopicDeleted {
            topic: topic.to_owned(),
        }));
    }
    Ok(match claim.offset().await? {
        Some(offset) => News::Opened(log, offset.into(), true),
        None => {
            let offset = start.offset_in(&log).await.map_err(failed)?;
            News::Opened(log, Position::new(Position::EMPTY.epoch, offset), false)
        }
    })
}
