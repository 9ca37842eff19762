//! [`RedbLogStore`]: Raft log on disk with group commit.

mod activity;
mod batch;
mod batch_bytes;
mod batch_store;
mod checkpoint;
mod custom_backend;
mod early_purge;
mod file;
pub(super) mod inspect;
mod journal;
pub(crate) mod metrics;
mod monitor;
mod open;
mod options;
mod overlay;
mod paths;
mod progress;
mod queue;
mod reader;
mod remains;
mod replay;
pub(super) mod salvage;
mod shared;
mod simulate;
mod tables;
mod writer;

use std::{
    fmt, io,
    marker::PhantomData,
    path::Path,
    sync::{Arc, Mutex, PoisonError, mpsc},
};

use futures_util::future::BoxFuture;
use openraft::{
    LogState, OptionalSend, RaftTypeConfig,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogStorage},
    type_config::alias::{LogIdOf, VoteOf},
};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};

use self::{
    queue::{Change, Completion, Op, QueueCapacity, QueueSender, Records},
    shared::Shared,
    writer::Writer,
};
use crate::{
    codec::EntryCodec,
    error::StoreError,
    record::{self, Record},
    simulated::SimulatedDisk,
};

pub use self::{
    activity::LogActivity,
    inspect::{LogCondition, LogReport, inspect, verify, verify_each, verify_salvage},
    monitor::LogMonitor,
    options::{LogOptions, LogOwner, WriterMode},
    reader::RedbLogReader,
    salvage::{is_refillable, salvage},
};
pub(crate) use self::{
    journal::{SMALL_JOURNAL_BYTES, max_journal_bytes},
    paths::{LOG_FILE, journal_path},
    progress::progress_path,
};

/// Raft log in one redb file.
///
/// All changes pass through one ordered, bounded queue to one writer thread. The writer takes all queued operations,
/// writes them in one transaction, syncs once, and then completes all of them (group commit). This keeps votes and
/// entries in order and shares the cost of an fsync. [`RaftLogStorage::append`] returns as soon as its entries are
/// queued: readers find them in memory.
///
/// Dropping the store writes the queued operations, ends the thread and closes the file, which blocks for about one
/// fsync. Readers of a dropped store return [`StoreError::Closed`].
pub struct RedbLogStore<C: RaftTypeConfig, K: EntryCodec<C>> {
    shared: Arc<Shared<C>>,
    driver: Driver<C>,
    options: LogOptions,
    /// Mean encoded size of the entries of the last append.
    entry_bytes: usize,
    codec: PhantomData<fn() -> K>,
}

enum Driver<C: RaftTypeConfig> {
    Thread {
        /// `None` while the store is being dropped: closing the queue ends the thread.
        queue: Option<QueueSender<C>>,
        thread: Option<std::thread::JoinHandle<()>>,
    },
    Inline(Box<Mutex<Writer<C>>>),
    /// The writer is a task that the caller runs.
    Task(QueueSender<C>),
}

impl<C, K> RedbLogStore<C, K>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    /// Opens the log at `path`, or creates it.
    ///
    /// Blocks while it verifies every page of the file, about 0.3 s per million entries. A log that was not closed
    /// cleanly is rewritten first with the same content: a sync may have failed, in which case reads return content
    /// that is not on the disk.
    ///
    /// # Errors
    /// The file is damaged, locked, inaccessible, of another node or of a newer release; see [`StoreError`].
    pub fn open(path: impl AsRef<Path>, options: LogOptions) -> Result<Self, StoreError> {
        let path = path.as_ref();
        Self::start(open::from_path::<C, K>(path, &options)?, options)
    }

    /// Opens the log on a simulated disk, in the file with the name of `name`. Returns the store and its writer task,
    /// which the caller must run.
    ///
    /// Only the task writes, whatever [`LogOptions::writer`] says. Operations that it has not written when it is
    /// dropped are lost.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_simulated(
        disk: &SimulatedDisk,
        name: impl AsRef<Path>,
        options: LogOptions,
    ) -> Result<(Self, BoxFuture<'static, ()>), StoreError> {
        let path = disk.path().join(name.as_ref().file_name().unwrap_or_default());
        disk.attach()
            .map_err(|error| StoreError::not_opened(&path, error))?;
        // The task writes.
        let inline = LogOptions {
            writer: WriterMode::Inline,
            ..options.clone()
        };
        let opened = open::from_path::<C, K>(&path, &inline);
        disk.notice_power_cut();
        let shared = Arc::new(opened?);
        let writer = Writer::new(Arc::clone(&shared), &inline);
        let (sender, waiting) = mpsc::channel();
        let arrived = Arc::new(Notify::new());
        let sender = QueueSender::of_task(QueueCapacity::new(&options), sender, Arc::clone(&arrived));
        let log = Self {
            shared,
            driver: Driver::Task(sender),
            options,
            entry_bytes: 0,
            codec: PhantomData,
        };
        Ok((
            log,
            Box::pin(simulate::run(writer, waiting, arrived, disk.clone())),
        ))
    }

    /// Handle that reports why the store has stopped, even after the store has been handed to openraft.
    #[must_use]
    pub fn monitor(&self) -> LogMonitor<C> {
        LogMonitor::new(Arc::clone(&self.shared))
    }

    /// Creates a reader of entries and vote. Readers are independent of each other.
    #[must_use]
    pub fn reader(&self) -> RedbLogReader<C, K> {
        RedbLogReader::new(Arc::clone(&self.shared))
    }

    fn start(shared: Shared<C>, options: LogOptions) -> Result<Self, StoreError> {
        let shared = Arc::new(shared);
        let writer = Writer::new(Arc::clone(&shared), &options);
        let driver = match options.writer {
            WriterMode::Inline => Driver::Inline(Box::new(Mutex::new(writer))),
            WriterMode::Thread => {
                let (sender, waiting) = mpsc::channel();
                let thread = std::thread::Builder::new()
                    .name("rivven-raft-log".into())
                    .spawn(move || writer.run(&waiting))
                    .map_err(|error| StoreError::not_opened(&shared.path, error))?;
                let capacity = QueueCapacity::new(&options);
                Driver::Thread {
                    queue: Some(QueueSender::new(capacity, sender)),
                    thread: Some(thread),
                }
            }
        };
        Ok(Self {
            shared,
            driver,
            options,
            entry_bytes: 0,
            codec: PhantomData,
        })
    }

    /// Waits for space in the queue for an operation of `bytes`.
    async fn reserve(&self, bytes: usize) -> Result<WritePermit<'_, C>, StoreError> {
        self.shared.check()?;
        let sender = match &self.driver {
            Driver::Inline(writer) => return Ok(WritePermit::Inline(writer)),
            Driver::Thread { queue, .. } => queue.as_ref().ok_or_else(|| self.shared.closed())?,
            Driver::Task(sender) => sender,
        };
        let permit = sender.capacity.take(bytes).await;
        let permit = permit.ok_or_else(|| self.shared.closed())?;
        Ok(WritePermit::Queue(&self.shared, sender, permit))
    }

    /// Encodes the entries of an append and checks the size limit of each.
    fn encode(&mut self, entries: &[C::Entry]) -> Result<Records, StoreError> {
        // Entries tend to be as large as the previous ones: a good estimate avoids most reallocations.
        let guess = self.entry_bytes.saturating_mul(entries.len());
        let mut records = self.shared.state().spare.pop().unwrap_or_default();
        records.bytes.clear();
        records.entries.clear();
        records.bytes.reserve(guess.min(self.options.batch_bytes));
        records.entries.reserve(entries.len());
        for entry in entries {
            let index = entry.index();
            let start = records.bytes.len();
            record::seal_entry::<C, K>(entry, &mut records.bytes)
                .map_err(|source| StoreError::Encode { index, source })?;
            let bytes = records.bytes.len().saturating_sub(start);
            let limit = self.options.max_entry_bytes;
            if bytes > limit {
                return Err(StoreError::TooLarge { index, bytes, limit });
            }
            records.entries.push((index, bytes));
        }
        self.entry_bytes = records.bytes.len().checked_div(entries.len()).unwrap_or_default();
        Ok(records)
    }

    fn log_id_record(record: Record, id: &LogIdOf<C>) -> Vec<u8> {
        record::sealed(record, |out| K::encode_log_id(id, out))
    }
}

/// Permission to submit one operation: to the queue, or directly to the writer.
enum WritePermit<'a, C: RaftTypeConfig> {
    Queue(&'a Shared<C>, &'a QueueSender<C>, OwnedSemaphorePermit),
    Inline(&'a Mutex<Writer<C>>),
}

impl<C: RaftTypeConfig> WritePermit<'_, C> {
    fn submit(self, change: Change, completion: Completion<C>) {
        let op = Op { change, completion };
        match self {
            Self::Queue(shared, sender, permit) => {
                shared.metrics.queued();
                sender.send((op, permit));
            }
            Self::Inline(writer) => {
                let mut writer = writer.lock().unwrap_or_else(PoisonError::into_inner);
                writer.commit(op, None);
            }
        }
    }
}

impl<C, K> RaftLogStorage<C> for RedbLogStore<C, K>
where
    C: RaftTypeConfig,
    C::Entry: Clone,
    K: EntryCodec<C>,
{
    type LogReader = RedbLogReader<C, K>;

    async fn get_log_state(&mut self) -> Result<LogState<C>, io::Error> {
        self.shared.check()?;
        Ok(self.shared.state().cache.log_state())
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> Result<(), io::Error> {
        if rivven_types::internal::is_planted("forgotten-vote") {
            return Ok(());
        }
        let bytes = record::sealed(Record::Vote, |out| K::encode_vote(vote, out));
        let (done, outcome) = oneshot::channel();
        let vote = vote.clone();
        self.reserve(bytes.len())
            .await?
            .submit(Change::Vote(bytes), Completion::Vote { vote, done });
        let outcome = outcome.await.map_err(|_| self.shared.closed())?;
        Ok(outcome?)
    }

    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        let bytes = committed
            .as_ref()
            .map(|id| Self::log_id_record(Record::Committed, id));
        self.shared.check()?;
        let offered = {
            let mut state = self.shared.state();
            state.committed = committed;
            state.pending_committed.offer(bytes)
        };
        if let Err(bytes) = offered {
            let permit = self.reserve(bytes.as_ref().map_or(0, Vec::len)).await?;
            permit.submit(Change::Committed(bytes), Completion::None);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogIdOf<C>>, io::Error> {
        self.shared.check()?;
        Ok(self.shared.state().committed.clone())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let records = self.encode(&entries)?;
        let permit = self.reserve(records.bytes.len()).await?;
        // No await from here on: the entries in memory and those in the queue must have the same order.
        let number = self.shared.state().push(entries, &records)?;
        permit.submit(Change::Append(records), Completion::Append { number, callback });
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<C>>) -> Result<(), io::Error> {
        let keep = last_log_id.as_ref().map(|id| id.index);
        let permit = self.reserve(0).await?;
        if !rivven_types::internal::is_planted("kept-suffix")
            && self.shared.state().cache.truncate_after(last_log_id)
        {
            permit.submit(Change::Truncate { keep }, Completion::None);
        }
        Ok(())
    }

    async fn purge(&mut self, log_id: LogIdOf<C>) -> Result<(), io::Error> {
        let upto = log_id.index;
        let bytes = Self::log_id_record(Record::Purged, &log_id);
        let permit = self.reserve(bytes.len()).await?;
        if self.shared.state().cache.purge(log_id) {
            permit.submit(Change::Purge { upto, bytes }, Completion::None);
        }
        Ok(())
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> Drop for RedbLogStore<C, K> {
    fn drop(&mut self) {
        match &mut self.driver {
            Driver::Thread { queue, thread, .. } => {
                drop(queue.take());
                if thread.take().is_some_and(|thread| thread.join().is_err()) {
                    tracing::error!(path = %self.shared.path.display(), "the writer thread of the log panicked");
                }
            }
            Driver::Inline(writer) => {
                writer.get_mut().unwrap_or_else(PoisonError::into_inner).close();
            }
            // The task closes the log when the queue is closed.
            Driver::Task(_) => {}
        }
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> fmt::Debug for RedbLogStore<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbLogStore")
            .field("path", &self.shared.path)
            .field("state", &self.shared.state().cache.log_state())
            .finish_non_exhaustive()
    }
}
