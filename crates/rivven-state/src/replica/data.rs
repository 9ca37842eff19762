//! [`Replica`]: the fields that all tasks of one replica share, and the methods with which they access the replica's
//! data.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, Weak},
};

use rivven_cluster::{NodeId, raft::internal::SnapshotRate, transport::Offered};
use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, Semaphore, oneshot, watch},
    time::Instant,
};

use super::{answers::Answers, files, quick::QuickKinds, readers::Readers, size::Size};
use crate::{
    group::Group,
    local::Local,
    machine::{
        Checksums, Content, EffectKind, Failure, Hashing, Open, Opener, Program, Queried, Reply,
        image::{ImageWriter, TRAILER_PENDING, Trailer},
    },
    wire::{DataOrigin, Digest, ImageRequest, LastHash},
};

/// Maximum number of images of one state that a node sends at the same time.
const TRANSFERS: usize = 2;

/// Number of bytes between two keep-alive signals at the end of a transfer.
///
/// After it has sent a copy of its data, the sender computes a checksum of the data. Each time it has processed this
/// many bytes, it sends a keep-alive byte, so that the transfer does not time out.
const TRAILER_STEP_BYTES: usize = 8 << 20;

/// Result of a query that has run.
pub(super) struct QueryOutcome {
    /// Index of the last command that the queried data included.
    pub(super) index: u64,
    pub(super) reply: Result<Reply, Failure>,
}

/// Definition of a state, as the program has passed it to the node's builder.
pub(crate) struct Declared {
    pub(crate) name: String,
    pub(crate) opener: Box<dyn Opener>,
    pub(crate) program: Program,
    pub(crate) effects: Vec<EffectKind>,
}

/// Purpose for which an image of the state is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Backup,
    /// The image replaces the data of another replica. A checksum may follow the image, so that the receiver can verify
    /// its new data.
    Refill,
}

/// Pending request of this replica for a full copy of another replica's data. The transfer of the copy has not begun
/// yet.
pub(super) struct ExpectedImage {
    pub(super) request: ImageRequest,
    pub(super) arrived: oneshot::Sender<ArrivedImage>,
}

/// Incoming transfer of a full copy of the data. The transport's handler passes the transfer to the task that installs
/// the copy.
pub(super) struct ArrivedImage {
    pub(super) offered: Offered,
    /// Signals that the installation of the copy has ended. The transport's handler waits for this signal before it
    /// returns.
    pub(super) done: oneshot::Sender<()>,
}

/// Result of a comparison in which this replica was outvoted, so that its data must be replaced.
#[derive(Default)]
pub(super) struct Outvoted {
    /// Identifies the data that was outvoted: the value of `Applier::data_number` at the time of the comparison. If the
    /// data has been reopened or replaced since then, the result is ignored. 0 means that there is no result.
    pub(super) data_number: u64,
    /// Nodes that have the correct data.
    pub(super) majority: Vec<NodeId>,
}

/// Records that the cluster has a leader, but the state's own Raft group has not been created yet. The state accepts no
/// commands until the group exists.
pub(super) struct Unfounded {
    pub(super) since: Instant,
    /// Reason why the state's Raft group has not been created, and the remedy, if they are known.
    pub(super) obstacle: Option<String>,
}

/// Counters of the events that can invalidate a hash of the data. A comparison reads the counters when it hashes the
/// data, and later checks whether they have changed. They count only the events of this process.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct DataCounts {
    /// Number of attempts to open the data, or to replace it by a copy. If this number has risen since a hash was
    /// computed, the hash says nothing about the current data.
    pub(super) replacements: u64,
    /// Number of times that the data was captured to be sent to another replica. `compare::confirm` does nothing if
    /// this number has risen since the data was hashed, because the data that was sent may differ from the data that
    /// was hashed.
    pub(super) images: u64,
}

/// Facts about the replica that are reported in the node's status and to other nodes.
#[derive(Default)]
pub(super) struct Notes {
    /// Hashes of the last comparisons, oldest first.
    pub(super) digests: Vec<Digest>,
    pub(super) difference: Option<String>,
    pub(super) origin: DataOrigin,
    pub(super) counts: DataCounts,
    /// Persistent failures of the leader's background tasks. Key 0 is the task that fires timers. Keys from 1 on are
    /// the tasks that run effects, one for each kind of effect.
    pub(super) work_failures: BTreeMap<usize, String>,
    /// Last failure to write an image, which is a full copy of the data. Cleared by the next successful write.
    pub(super) image_failure: Option<String>,
    /// Directory with former data of the replica, which was replaced but is kept for the operator.
    pub(super) set_aside: Option<String>,
    pub(super) unfounded: Option<Unfounded>,
}

impl Notes {
    /// Records that the data is about to be opened, or replaced by a copy.
    ///
    /// Also forgets the last hash, which may not match the new data. During an upgrade, the new data may have been
    /// converted to the new version at a different log index, which can give a different result.
    pub(super) const fn begin_replacement(&mut self) {
        self.counts.replacements += 1;
        self.origin.last_hash = LastHash::Missing;
    }

    /// Records that an image has replaced the data.
    pub(super) fn refilled(&mut self, origin: DataOrigin, is_upgrading: bool) {
        self.origin = origin;
        // Drop the hashes of the replaced data. From now on, this replica's hashes count as votes of the node from
        // which it has copied. An old hash would thus make that node vote for data that it never had.
        //
        // During an upgrade, keep the hashes, because slower replicas still need a hash from every member. That is
        // safe, since comparisons during an upgrade ignore which replicas are copies.
        if !is_upgrading {
            self.digests.clear();
        }
    }
}

/// Replicas of a node by the name of their state. The node shares this value with the handles of its own program.
pub(crate) struct OwnReplicas(pub(crate) BTreeMap<String, Weak<Replica>>);

pub(crate) struct Replica {
    pub(crate) local: Arc<Local>,
    pub(crate) group: Group,
    pub(super) opener: Box<dyn Opener>,
    pub(super) program: Program,
    pub(super) size: Mutex<Size>,
    /// Only threads that may block wait for this lock, because the program's methods run under it.
    data: RwLock<Option<Open>>,
    pub(super) answers: Mutex<Answers>,
    pub(super) notes: Mutex<Notes>,
    pub(super) outvoted: watch::Sender<Outvoted>,
    pub(super) expected: Mutex<Option<ExpectedImage>>,
    pub(super) readers: Readers,
    pub(super) quick: QuickKinds,
    /// Notified when a caller waits for commands to be applied. A follower that is gathering commands into a larger
    /// batch then applies them at once.
    pub(super) demand: Notify,
    pub(super) transfers: Arc<Semaphore>,
    pub(super) pace: Arc<SnapshotRate>,
}

impl Replica {
    pub(super) fn new(
        local: Local,
        opener: Box<dyn Opener>,
        program: Program,
        pace: &Arc<SnapshotRate>,
    ) -> Self {
        let local = Arc::new(local);
        Self {
            group: Group::new(&local),
            local,
            opener,
            program,
            size: Mutex::default(),
            data: RwLock::default(),
            answers: Mutex::default(),
            notes: Mutex::default(),
            outvoted: watch::Sender::default(),
            expected: Mutex::default(),
            readers: Readers::default(),
            quick: QuickKinds::default(),
            demand: Notify::new(),
            transfers: Arc::new(Semaphore::new(TRANSFERS)),
            pace: Arc::clone(pace),
        }
    }

    /// Waits until all running methods of the program's state have returned, and then drops the state.
    pub(crate) async fn close(self: &Arc<Self>) {
        self.write(|_, data| drop(data.take())).await;
    }

    /// Runs `work` with the data, on a thread that may block.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Open) -> Result<T, Failure> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let this = Arc::clone(self);
        let read = move || {
            this.data
                .read()
                .unwrap_or_else(PoisonError::into_inner)
                .as_ref()
                .map(work)
        };
        self.local.blocking(read).await
    }

    pub(super) async fn write<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self, &mut Option<Open>) -> T + Send + 'static,
    ) -> T {
        let this = Arc::clone(self);
        let write = move || {
            work(
                &this,
                &mut this.data.write().unwrap_or_else(PoisonError::into_inner),
            )
        };
        self.local.blocking(write).await
    }

    /// Runs `query`. Blocks.
    ///
    /// Returns `None` if the data is not open, or has not reached the index `lowest`. The latter can happen when a failure
    /// has reset the data to its last sync.
    pub(super) fn ask(&self, query: &[u8], lowest: u64, hashing: Hashing) -> Option<QueryOutcome> {
        let data = self.data.read().unwrap_or_else(PoisonError::into_inner);
        let (index, queried) = self.begin_query(data, query, lowest, hashing)?;
        let reply = queried.and_then(Queried::finish);
        Some(QueryOutcome { index, reply })
    }

    /// Runs `query` on this thread, if its kind is [quick](super::quick) and the data is free. Returns `None` if the query
    /// needs [`Self::ask`].
    pub(super) fn ask_at_once(&self, query: &[u8], lowest: u64) -> Option<QueryOutcome> {
        if self.opener.queries_may_block() || !self.quick.includes(query) {
            return None;
        }
        let (index, queried) = self.begin_query(self.data.try_read().ok()?, query, lowest, Hashing::Off)?;
        match queried {
            Ok(Queried::Done(reply)) => Some(QueryOutcome {
                index,
                reply: Ok(reply),
            }),
            Ok(Queried::OnView(_)) => None,
            // The query may have failed because of this thread: tokio's blocking calls panic in a task.
            Err(_) => {
                self.quick.ban(query);
                None
            }
        }
    }

    /// Runs `query` as far as it needs the data, and notes its duration. Also returns the index of the data.
    fn begin_query(
        &self,
        data: RwLockReadGuard<'_, Option<Open>>,
        query: &[u8],
        lowest: u64,
        hashing: Hashing,
    ) -> Option<(u64, Result<Queried, Failure>)> {
        let open = data.as_ref().filter(|open| open.mark.index >= lowest)?;
        let index = open.mark.index;
        let began = Instant::now();
        let queried = open.machine.query(query, hashing);
        // Release the lock first, so that commands can be applied while a query runs on a view of the state.
        drop(data);
        match &queried {
            Ok(Queried::Done(_)) => self.quick.record(query, began.elapsed()),
            // A state offers views because its queries can be slow.
            Ok(Queried::OnView(_)) => self.quick.ban(query),
            Err(_) => {}
        }
        Some((index, queried))
    }

    /// Captures the current data, and returns a function that writes it as an image (a full copy of the state).
    pub(super) async fn image(self: &Arc<Self>, purpose: Purpose) -> Result<Content, Failure> {
        // When a state on disk is sent to another replica, a checksum (the trailer) follows the image. The receiver
        // uses it to verify the data that it has loaded. An in-memory state needs no trailer, because the sender has
        // already checked that the image decodes to the original value.
        let has_trailer = purpose == Purpose::Refill && !self.opener.is_in_memory();
        let this = Arc::clone(self);
        let taken = self.read(move |open| {
            if purpose == Purpose::Refill {
                lock(&this.notes).counts.images += 1;
            }
            let comparable = has_trailer.then(|| open.machine.comparable()).transpose()?;
            Ok((open.mark, open.machine.image()?, comparable))
        });
        let taken = taken.await.ok_or_else(|| Failure::new("its data is not open"))?;
        let (mark, content, comparable) = taken.inspect_err(|failure| self.note_image(Some(failure)))?;
        let this = Arc::clone(self);
        Ok(Box::new(move |out| {
            let mut out = Watched {
                out,
                has_failed: false,
            };
            let mut image = ImageWriter::new(&mut out, this.local.version, mark);
            let written = content(&mut image).and_then(|()| image.finish().map(drop).map_err(Failure::new));
            // If the output has failed, for example because the receiver has gone away, do not record a failure of the
            // program.
            if !out.has_failed {
                this.note_image(written.as_ref().err());
            }
            written?;
            comparable.map_or(Ok(()), |comparable| write_trailer(comparable, &mut out))
        }))
    }

    /// Looks for an old data directory, which newer data has replaced but which is kept for the operator. Caches its
    /// path, so that a status request need not wait for the disk.
    pub(super) async fn note_set_aside(&self) {
        let dir = self.local.dir.clone();
        let found = self.local.blocking(move || files::set_aside(&dir)).await;
        lock(&self.notes).set_aside = found.map(|dir| dir.display().to_string());
    }

    /// Records the result of writing an image.
    pub(super) fn note_image(&self, failure: Option<&Failure>) {
        let cause = failure.map(Failure::to_string);
        let before = std::mem::replace(&mut lock(&self.notes).image_failure, cause.clone());
        if cause.is_some() && cause != before {
            tracing::error!(
                node_id = self.local.me(),
                state = self.local.name,
                cause,
                "the image of a state cannot be written"
            );
        }
    }
}

/// Writes the trailer, which follows a full copy of the data (an image), to `out`. The trailer holds the checksums of
/// the bytes that `comparable` produces.
///
/// A receiver that does not need the checksum ends the transfer early. Writing to `out` then fails, which stops the
/// computation of the checksum.
fn write_trailer(comparable: Content, out: &mut dyn Write) -> Result<(), Failure> {
    let mut summing = Summing {
        checksums: Checksums::default(),
        unreported: 0,
        out,
    };
    comparable(&mut summing)?;
    let trailer = Trailer {
        sum: summing.checksums.sum().to_bytes(),
        hash: summing.checksums.hash(),
    };
    summing.out.write_all(&trailer.to_bytes()).map_err(Failure::new)
}

/// Writer that computes the checksum of its input, and meanwhile writes keep-alive bytes to `out`.
struct Summing<'a> {
    checksums: Checksums,
    unreported: usize,
    out: &'a mut dyn Write,
}

impl Write for Summing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.unreported += bytes.len();
        if self.unreported >= TRAILER_STEP_BYTES {
            self.unreported = 0;
            self.out.write_all(&[TRAILER_PENDING])?;
        }
        self.checksums.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writer that remembers whether `out` has failed, so that such an error is not blamed on the program.
struct Watched<'a> {
    out: &'a mut dyn Write,
    has_failed: bool,
}

impl Write for Watched<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect_err(|_| self.has_failed = true)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
