//! [`BatchConsumer`]: joins a consumer group, and reads the records of its assigned partitions with a [`Reader`].

use std::{
    collections::{BTreeMap, VecDeque},
    future::ready,
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt as _;
use rivven_cluster::{TopicId, transport::TaskGroup};
use rivven_group::{Claim, Group, GroupError, Groups, Offset, Subscription, Worker};
use rivven_log::{Fetched, LogClient, LogError, Reader, Record};
use tokio::{
    sync::{mpsc, oneshot},
    task::yield_now,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until},
};

use crate::{
    ConsumeError, ConsumerOptions,
    checkpoint::Checkpoint,
    claims::{News, Notice, RETRY_PAUSE, reported, watch},
    commits::{self, Commit},
    delivery::{Awaited, Delivery, Key, Partition},
    starts::Starts,
};

/// Lower limit of the commit interval.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// Capacity of the queue through which the task of each assigned partition notifies the consumer. A task waits while
/// the queue is full.
const MAX_NOTICES: usize = 64;

/// Time after which a consumer that has records at hand lets the other tasks of its thread run. One of them may send its
/// heartbeats. Tokio's own budget would not do, because it counts calls, however long the program works between them.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// Time for which a consumer that has records at hand does not look for new claims or due commits. A look costs several
/// times as much as the delivery of a record.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);

/// Result of [`BatchConsumer::next`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    /// A partition was assigned to the consumer. None of its records is delivered yet, so the program can
    /// [seek](BatchConsumer::seek) to an offset that it has stored itself.
    Assigned(Partition),
    /// At least one record. The records of each partition are in offset order, except for repeats of failed ones.
    Records(Vec<Delivery>),
    /// The partition is about to move to another member, and delivers no more records.
    ///
    /// Once all its records are acknowledged or dropped, a later call of `next` commits the partition and hands it
    /// over. After 30 s the partition moves anyway.
    Revoked(Partition),
    /// The consumer's session has ended, so another member may own the partition already. Acknowledging its records no
    /// longer has an effect.
    Lost(Partition),
}

/// Member of a group that returns records in batches, and commits only the records that the program has acknowledged.
///
/// Dropping the consumer commits nothing more, so the next owner repeats the records since the last commit.
#[derive(Debug)]
pub struct BatchConsumer {
    worker: Worker,
    logs: LogClient,
    options: ConsumerOptions,
    starts: Starts,
    reader: Reader,
    owned: BTreeMap<Key, Owned>,
    /// Records that were fetched from the partition `fetched_from`, but not yet delivered to the program.
    fetched: VecDeque<Record>,
    fetched_from: Key,
    /// Error that occurred while a batch was gathered. It is returned after that batch.
    deferred: Option<ConsumeError>,
    ticks: Interval,
    commits: mpsc::UnboundedSender<Commit>,
    failures: mpsc::Receiver<GroupError>,
    notify: mpsc::Sender<Notice>,
    notices: mpsc::Receiver<Notice>,
    /// Queue of the partitions to [review](Self::review), because they may be ready for their next phase.
    wake: mpsc::UnboundedSender<Key>,
    woken: mpsc::UnboundedReceiver<Key>,
    /// Time of the next repeat, for each partition with a failed record that waits.
    repeats: BTreeMap<Key, Instant>,
    /// Time of the first event of the current [`TIME_SLICE`].
    slice_start: Option<Instant>,
    /// Last time at which all sources of events had nothing to go before the fetched records.
    looked: Instant,
    tasks: Tasks,
}

#[derive(Debug)]
struct Owned {
    claim: Arc<Claim>,
    /// Handle of the partition; `None` until its start offset has been read.
    partition: Option<Partition>,
    phase: Phase,
    is_paused: bool,
    /// Whether new records wait until the window has shrunk to half of `max_unacknowledged`. Resuming after each
    /// acknowledgement would fetch the same batch repeatedly.
    is_full: bool,
    /// Offset of the next record that `fetched` or the reader can have.
    read_to: u64,
    /// Last progress that was queued for a commit, or that was already stored when the partition was opened.
    committed: Option<Checkpoint>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The partition is not read: it is not open yet, is paused, has too many unacknowledged records, or waits
    /// for a repeat.
    Stopped,
    /// The reader fetches the partition's records.
    Reading,
    /// Reading pauses until [`News::ReadAgain`] arrives.
    BackingOff,
    /// The program was told that the partition is revoked.
    Revoking,
}

/// Task group that aborts its tasks when it is dropped. Aborting the tasks releases their claims on partitions.
#[derive(Debug)]
struct Tasks(TaskGroup);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl BatchConsumer {
    /// Joins `group` for all partitions of `topics`, including partitions that are added later. `cluster` is a
    /// `&Client` or a `&Cluster`.
    ///
    /// A restricted client needs permission to write the keys below `rivven/groups/GROUP/`, and to read the keys below
    /// `rivven/topics/TOPIC/`.
    ///
    /// # Errors
    /// The errors of [`Group::join`]. If `options.start` is not the earliest record, the call also fails if the topics
    /// cannot be looked up, or if [their partitions](Group::begin) cannot be stored.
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
        // Look up the topics before joining, because the lookup of a missing topic can be slow. After joining, a member
        // must accept its assigned partitions in time, or it loses them.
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
        let (notify, notices) = mpsc::channel(MAX_NOTICES);
        let (wake, woken) = mpsc::unbounded_channel();
        Ok(Self {
            worker,
            logs,
            options,
            starts,
            reader: Reader::default(),
            owned: BTreeMap::new(),
            fetched: VecDeque::new(),
            fetched_from: (TopicId(0), 0),
            deferred: None,
            ticks,
            commits,
            failures,
            notify,
            notices,
            wake,
            woken,
            repeats: BTreeMap::new(),
            slice_start: None,
            looked: Instant::now(),
            tasks,
        })
    }

    /// Waits for records, or for a change of the assigned partitions. A batch has up to `max_records` records that have
    /// already arrived; the call does not wait to fill it.
    ///
    /// Commits and hand-overs begin only during this call, so keep calling it even while all partitions are paused.
    ///
    /// Cancel safety: no event is lost.
    ///
    /// # Errors
    /// [`ConsumeError`]. The call can be repeated.
    pub async fn next(&mut self, max_records: usize) -> Result<Event, ConsumeError> {
        let now = Instant::now();
        let ended_slice = self.slice_start.take_if(|start| now - *start >= TIME_SLICE);
        if ended_slice.is_some() {
            yield_now().await;
        } else if self.has_only_records(now)
            && let Some(event) = self.gather(max_records.max(1))
        {
            return Ok(event);
        }
        loop {
            if let Some(error) = self.deferred.take() {
                return Err(error);
            }
            let has_records = !self.fetched.is_empty();
            let repeat = self.repeats.iter().map(|(key, due)| (*due, *key)).min();
            let mut event = None;
            tokio::select! {
                biased;
                _ = self.ticks.tick() => self.send_commit(None),
                Some(key) = self.woken.recv() => self.review(key),
                Some(key) = key_at(repeat) => self.review(key),
                Some(notice) = self.notices.recv() => event = self.handle(notice)?,
                Some(error) = self.failures.recv() => return Err(error.into()),
                claim = self.worker.next() => event = self.take(claim?),
                () = ready(()), if has_records => {
                    self.looked = Instant::now();
                    event = self.gather(max_records.max(1));
                }
                (key, read) = self.reader.next(), if !has_records => self.handle_read(key, read)?,
            }
            if let Some(event) = event {
                self.slice_start.get_or_insert_with(Instant::now);
                return Ok(event);
            }
        }
    }

    /// Continues `partition` at `offset`, which is a `u64` or a [`Position`](rivven_cluster::Position). The next commit
    /// stores this offset.
    ///
    /// Acknowledgements of the partition's earlier deliveries are ignored from now on. Returns `false` and does nothing
    /// if the partition has moved.
    pub fn seek(&mut self, partition: &Partition, offset: impl Into<Offset>) -> bool {
        if self.owner_of(partition).is_none() {
            return false;
        }
        partition.progress().window.seek(offset.into().into());
        self.stop_reading(partition.key());
        self.review(partition.key());
        true
    }

    /// Stops delivering the records of `partition`. The pause ends when the partition is [resumed](Self::resume), or
    /// moves to another member.
    pub fn pause(&mut self, partition: &Partition) {
        if let Some(owned) = self.owner_of(partition) {
            owned.is_paused = true;
            self.stop_reading(partition.key());
        }
    }

    /// Ends a [pause](Self::pause).
    pub fn resume(&mut self, partition: &Partition) {
        if let Some(owned) = self.owner_of(partition) {
            owned.is_paused = false;
            self.review(partition.key());
        }
    }

    /// Partitions that are currently assigned to this consumer. A revoked partition is included until it has been
    /// handed over.
    #[must_use]
    pub fn partitions(&self) -> Vec<Partition> {
        self.owned
            .values()
            .filter_map(|owned| owned.partition.clone())
            .collect()
    }

    /// Commits the acknowledged records of all partitions, and waits until the offsets are stored. A commit whose
    /// outcome is unknown is retried.
    ///
    /// # Errors
    /// [`GroupError::Fenced`] if the consumer has lost a partition; the next owner of that partition then repeats
    /// records. Any other error is returned only after 30 s of retries.
    pub async fn commit(&mut self) -> Result<(), ConsumeError> {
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

    /// Leaves the group without a further commit, for example after a record that could not be processed.
    ///
    /// The partitions move at once. If no coordinator answers within two seconds, they move when the session ends.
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

    fn owner_of(&mut self, partition: &Partition) -> Option<&mut Owned> {
        let owned = self.owned.get_mut(&partition.key());
        owned.filter(|owned| owned.partition.as_ref() == Some(partition))
    }

    /// Whether fetched records are at hand, and nothing can have to go before them.
    fn has_only_records(&self, now: Instant) -> bool {
        let has_news = self.deferred.is_some() || !self.woken.is_empty() || !self.notices.is_empty();
        !self.fetched.is_empty() && !has_news && now - self.looked < LOOK_INTERVAL
    }

    /// Builds a batch from the fetched records, and from the results of reads that have already completed.
    fn gather(&mut self, max_records: usize) -> Option<Event> {
        let mut batch = Vec::new();
        loop {
            self.deliver(&mut batch, max_records);
            if batch.len() == max_records || self.deferred.is_some() {
                break;
            }
            let Some((key, read)) = self.reader.next().now_or_never() else {
                break;
            };
            self.deferred = self.handle_read(key, read).err();
        }
        (!batch.is_empty()).then_some(Event::Records(batch))
    }

    /// Moves fetched records into `batch`, until it holds `max_records` records. Records stay in `fetched` only if the
    /// batch has become full.
    fn deliver(&mut self, batch: &mut Vec<Delivery>, max_records: usize) {
        let key = self.fetched_from;
        let limit = self.options.max_unacknowledged.max(1);
        let owned = self.owned.get_mut(&key).filter(|owned| !owned.claim.is_revoked());
        let reads_on = owned.is_some_and(|owned| owned.deliver(&mut self.fetched, batch, max_records, limit));
        if !reads_on {
            self.stop_reading(key);
            self.review(key);
        }
    }

    fn stop_reading(&mut self, key: Key) {
        self.reader.remove(key);
        if self.fetched_from == key {
            self.fetched.clear();
        }
        if let Some(owned) = self
            .owned
            .get_mut(&key)
            .filter(|owned| owned.phase == Phase::Reading)
        {
            owned.phase = Phase::Stopped;
        }
    }

    /// Moves a partition to its next phase, for example to resume reading or to hand the partition over.
    ///
    /// The next phase may have to wait until the program has acknowledged more records. In that case, the consumer is
    /// woken once enough records are acknowledged.
    fn review(&mut self, key: Key) {
        self.repeats.remove(&key);
        let Some(owned) = self.owned.get_mut(&key) else {
            return;
        };
        let Some(partition) = owned.partition.clone() else {
            return;
        };
        let mut progress = partition.progress();
        progress.is_woken = false;
        let resuming_size = self.options.max_unacknowledged / 2;
        owned.is_full &= progress.window.size() > resuming_size;
        progress.awaited = owned.is_full.then_some(Awaited::Size(resuming_size));
        match owned.phase {
            Phase::Revoking if progress.window.is_busy() && owned.claim.check().is_ok() => {
                progress.awaited = Some(Awaited::Idle);
            }
            Phase::Revoking => {
                drop(progress);
                self.give_up(key);
            }
            Phase::BackingOff => {}
            Phase::Reading | Phase::Stopped if owned.is_paused || owned.claim.is_revoked() => {}
            Phase::Reading | Phase::Stopped => {
                let wanted = progress.window.wanted(Instant::now(), !owned.is_full);
                self.repeats
                    .extend(progress.window.failed().next_due().map(|due| (key, due)));
                let is_on_its_way = |from: u64| owned.phase == Phase::Reading && from >= owned.read_to;
                let Some(wanted) = wanted.filter(|wanted| !is_on_its_way(wanted.from.offset)) else {
                    return;
                };
                owned.phase = Phase::Reading;
                owned.read_to = wanted.from.offset;
                if self.fetched_from == key {
                    self.fetched.clear();
                }
                self.reader.remove(key);
                self.reader.insert(partition.log(), wanted.from);
            }
        }
    }

    /// Stops reading a partition for [`RETRY_PAUSE`].
    fn back_off(&mut self, key: Key) {
        self.stop_reading(key);
        let Some(owned) = self.owned.get_mut(&key) else {
            return;
        };
        owned.phase = Phase::BackingOff;
        let notice = Notice {
            key,
            token: owned.claim.token(),
            news: News::ReadAgain,
        };
        let notify = self.notify.clone();
        self.tasks.0.spawn(async move {
            sleep(RETRY_PAUSE).await;
            notify.send(notice).await.ok()
        });
    }

    fn send_commit(&mut self, done: Option<oneshot::Sender<Result<(), GroupError>>>) {
        // Drop the revoked partitions whose deadline for the hand-over has passed. This must be polled here, because no
        // notice is sent at the deadline.
        self.owned
            .retain(|_, owned| owned.phase != Phase::Revoking || owned.claim.check().is_ok());
        let mut offsets = Vec::new();
        for owned in self.owned.values_mut() {
            let offset = owned.uncommitted();
            let mut has_work = false;
            if let Some(partition) = &owned.partition {
                let window = &partition.progress().window;
                has_work = window.is_busy();
                owned
                    .claim
                    .note_failing(window.failed().failing().try_into().unwrap_or(u32::MAX));
            }
            if offset.is_some() || !has_work {
                owned.claim.note_progress();
            }
            offsets.extend(offset);
        }
        if done.is_some() || !offsets.is_empty() {
            // The send cannot fail, because the commit task lives as long as the consumer.
            let _ = self.commits.send(Commit { offsets, done });
        }
    }

    /// Starts to open a newly assigned partition.
    ///
    /// If the consumer still holds an earlier assignment of the same partition, gives that assignment up, and returns
    /// [`Event::Lost`] for it. No event is returned if the program was already told that the assignment is revoked.
    fn take(&mut self, claim: Claim) -> Option<Event> {
        let key = (claim.partition().topic?, claim.partition().number);
        let start = self.starts.of(claim.topic()?, claim.partition());
        let claim = Arc::new(claim);
        let earlier = self
            .give_up(key)
            .filter(|earlier| earlier.phase != Phase::Revoking);
        let task = watch(
            Arc::clone(&claim),
            key,
            (self.logs.clone(), start),
            self.notify.clone(),
        );
        self.tasks.0.spawn(task);
        let owned = Owned {
            claim,
            partition: None,
            phase: Phase::Stopped,
            is_paused: false,
            is_full: false,
            read_to: 0,
            committed: None,
        };
        self.owned.insert(key, owned);
        earlier?.partition.map(Event::Lost)
    }

    /// Stops reading a partition, and commits its processed records.
    fn give_up(&mut self, key: Key) -> Option<Owned> {
        self.stop_reading(key);
        let mut owned = self.owned.remove(&key)?;
        let offsets = Vec::from_iter(owned.uncommitted());
        let _ = self.commits.send(Commit { offsets, done: None });
        Some(owned)
    }

    fn handle(&mut self, Notice { key, token, news }: Notice) -> Result<Option<Event>, ConsumeError> {
        let Some(owned) = self
            .owned
            .get_mut(&key)
            .filter(|owned| owned.claim.token() == token)
        else {
            return Ok(None);
        };
        let event = match news {
            News::Opened {
                log,
                start,
                is_stored,
            } => {
                let topic = owned.claim.topic().unwrap_or_default();
                owned.partition = Some(Partition::new(topic, token, log, &start, self.wake.clone()));
                owned.committed = is_stored.then_some(start);
                owned.partition.clone().map(Event::Assigned)
            }
            News::NotOpened(error) => return Err(error),
            News::ReadAgain => {
                if owned.phase == Phase::BackingOff {
                    owned.phase = Phase::Stopped;
                }
                None
            }
            News::Revoked if owned.partition.is_none() || owned.claim.check().is_err() => self
                .give_up(key)
                .and_then(|owned| owned.partition)
                .map(Event::Lost),
            News::Revoked => {
                owned.phase = Phase::Revoking;
                let event = owned.partition.clone().map(Event::Revoked);
                self.stop_reading(key);
                event
            }
        };
        // Queue the partition for `review` instead of calling `review` now. This way, the program gets `event` before
        // the consumer reads the partition or hands it over.
        let _ = self.wake.send(key);
        Ok(event)
    }

    /// Handles the result of a read. If the result is an error, the reader has already stopped reading that partition.
    fn handle_read(&mut self, key: Key, read: Result<Fetched, LogError>) -> Result<(), ConsumeError> {
        let cause = match read {
            Ok(fetched) => {
                self.fetched = fetched.records.into();
                self.fetched_from = key;
                return Ok(());
            }
            Err(cause) => cause,
        };
        let Some(handle) = self.owned.get(&key).and_then(|owned| owned.partition.clone()) else {
            return Ok(());
        };
        let topic = handle.topic().to_owned();
        let partition = handle.number();
        let now = Instant::now();
        let read_to = self.owned.get(&key).map_or(0, |owned| owned.read_to);
        let mut progress = handle.progress();
        // A read before the cursor was for the repeat of a failed record.
        let is_repeat = read_to < progress.window.cursor().offset;
        let offsets = progress.window.failed().iter().map(|(offset, _)| offset);
        let repeat = offsets.filter(|offset| is_repeat && *offset >= read_to).min();
        let Some(position) = self.options.out_of_range.position_after(&cause) else {
            if let Some(offset) = repeat {
                progress.window.postpone(offset, now);
            }
            drop(progress);
            self.back_off(key);
            return reported(ConsumeError::Partition {
                topic,
                partition,
                cause,
            })
            .map_or(Ok(()), Err);
        };
        if let Some(offset) = repeat {
            tracing::warn!(topic, partition, offset, %cause, "a consumer gives up a failed record that the log no longer has");
            progress.window.forget(offset);
        } else if !is_repeat {
            let offset = position.offset;
            tracing::warn!(topic, partition, offset, %cause, "a consumer continues at another offset");
            progress.window.skip_to(position, now);
        }
        drop(progress);
        self.stop_reading(key);
        self.review(key);
        Ok(())
    }
}

/// Returns the key at its time, or `None` at once.
async fn key_at(due: Option<(Instant, Key)>) -> Option<Key> {
    let (time, key) = due?;
    sleep_until(time).await;
    Some(key)
}

impl Owned {
    /// Moves `fetched` records into `batch`, until it holds `max_records`. `limit` is `max_unacknowledged`. Returns whether
    /// the reader should go on where it is.
    fn deliver(
        &mut self,
        fetched: &mut VecDeque<Record>,
        batch: &mut Vec<Delivery>,
        max_records: usize,
        limit: usize,
    ) -> bool {
        let Some(partition) = &self.partition else {
            return false;
        };
        let window = &mut partition.progress().window;
        let now = Instant::now();
        // A full batch keeps the other records. By its next call, the program may have acknowledged enough for them.
        while batch.len() < max_records {
            self.is_full |= window.size() >= limit;
            let wanted = window.wanted(now, !self.is_full);
            let Some(wanted) = wanted.filter(|wanted| wanted.from.offset >= self.read_to) else {
                return false;
            };
            let Some(record) = fetched.pop_front() else {
                return wanted.from.offset == self.read_to;
            };
            let attempt = match wanted.repeat {
                _ if record.offset < wanted.repeat.unwrap_or(wanted.from.offset) => None,
                // Compaction has removed the failed record.
                Some(offset) if record.offset > offset => {
                    window.forget(offset);
                    fetched.push_front(record);
                    continue;
                }
                Some(_) => window.repeat(now),
                None => Some(window.deliver(record.offset, record.position_after(), now)),
            };
            self.read_to = record.position_after().offset;
            batch.extend(attempt.map(|attempt| Delivery::new(partition, attempt, record)));
        }
        // After a repeat, the reader may be far before the next new record.
        !fetched.is_empty() || self.read_to == window.cursor().offset
    }

    /// Returns the offset to commit, and remembers it in `committed`. Returns `None` if the progress has not changed
    /// since the last commit.
    fn uncommitted(&mut self) -> Option<(Arc<Claim>, Offset)> {
        let checkpoint = self.partition.as_ref()?.progress().window.checkpoint();
        if self.committed.as_ref() == Some(&checkpoint) {
            return None;
        }
        let offset = self.committed.insert(checkpoint).to_offset(Instant::now());
        Some((Arc::clone(&self.claim), offset))
    }
}
