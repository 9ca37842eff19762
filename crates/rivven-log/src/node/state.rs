//! [`Node`] and [`Replica`]: the state that all drivers share.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    ops::Range,
    sync::{
        Arc, Mutex, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize},
    },
    time::Duration,
};

use rivven_cluster::{
    Kv, Lead, LeaderEpoch, NodeId, PartitionManager, Position, TopicId, WeakCluster, duties::Start,
    raft::storage::DiskReserve, transport::TaskGroup,
};
use rivven_types::internal::lock;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, RwLock, Semaphore, oneshot, watch},
    time::Instant,
};

use super::{
    arrivals::Arrivals,
    capacity::Usage,
    pace::Pace,
    service::{Advice, Records},
};
use crate::{
    Batch, LogStore,
    protocol::{
        Accepted, Answer, Leader, Order, PRODUCER_EXPIRY, Piece, Proposal, Storage, Summary, Watermark,
    },
    store::Key,
};

/// Maximum bytes of uncommitted appends on a node. Further appends wait.
const MAX_UNCOMMITTED_BYTES: usize = 64 << 20;

/// The same for one partition, so that a stuck one does not hold up the others.
const MAX_UNCOMMITTED_BYTES_OF_PARTITION: usize = 8 << 20;

/// Maximum number of threads that use the store at a time.
const MAX_THREADS: usize = 64;

/// Maximum number of reads of one replica at a time. A write waits for these.
const MAX_READS: usize = 2;

/// Timing and limits of a [`Log`](crate::Log). Nodes may differ in them.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LogOptions {
    /// Time that a follower may need for a record before it leaves the in-sync set. Appends wait that long for a
    /// follower that hangs. Default: 1 s. Choose well above a round trip plus a sync. It is three times as long while large
    /// appends fill the links.
    pub lag_limit: Duration,
    /// Time after which a read or write that has not returned fails its replica, unless it is the last copy. Default:
    /// 3 s.
    pub stall_limit: Duration,
    /// Rate at which this node sends stored batches to followers that are behind. Default: 100 MiB/s. They catch up only
    /// if it exceeds the rate of appends. The setting `copy-bytes-per-second` of the cluster overrides it.
    pub catch_up_bytes_per_second: u64,
    /// Interval of retention, checkpoints and gauges. Default: 10 s.
    pub upkeep_interval: Duration,
    /// Interval at which all replicas are read to find damage, first after the start. Default: a day. `None`: never.
    /// A pass that a stop has interrupted is resumed, if the store has a [directory](LogStore::dir).
    pub scrub_interval: Option<Duration>,
    /// Rate of that reading. Default: 8 MiB/s, which is 0.7 TB a day; more data makes the interval longer.
    pub scrub_bytes_per_second: u64,
    /// Space for records that are [set aside](crate::SetAside). Default: 1 GiB. A replica whose records do not fit
    /// keeps them, and stays out of sync. With 0 they are deleted.
    pub set_aside_bytes: u64,
    /// Size of all replicas from which this node refuses appends. Reaching it deletes nothing. Default: `None`, which is
    /// 90 % of the store's volume. As a follower the node takes a sixteenth more, at most 64 MiB.
    pub max_bytes: Option<u64>,
    /// Time after which a partition forgets a silent producer. Default: 2 days. A producer that numbers its batches
    /// itself also stays while the partition has its records. Choose well above the timeouts of the clients.
    pub producer_expiry: Duration,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            lag_limit: Duration::from_secs(1),
            stall_limit: Duration::from_secs(3),
            catch_up_bytes_per_second: 100 << 20,
            upkeep_interval: Duration::from_secs(10),
            scrub_interval: Some(Duration::from_hours(24)),
            scrub_bytes_per_second: 8 << 20,
            set_aside_bytes: 1 << 30,
            max_bytes: None,
            producer_expiry: PRODUCER_EXPIRY,
        }
    }
}

/// Replicas of a node, which are open before the node starts.
pub(super) struct Replicas {
    pub(super) store: Box<dyn LogStore>,
    pub(super) open: Mutex<BTreeMap<Key, Arc<Replica>>>,
}

impl Replicas {
    pub(super) fn get(&self, key: Key) -> Option<Arc<Replica>> {
        lock(&self.open).get(&key).cloned()
    }

    pub(super) fn get_or_add(&self, key: Key) -> Arc<Replica> {
        let mut open = lock(&self.open);
        Arc::clone(open.entry(key).or_insert_with(|| Arc::new(Replica::new(key))))
    }

    /// Replicas that have had a duty.
    pub(super) fn assigned(&self) -> Vec<Arc<Replica>> {
        let mut all = self.all();
        all.retain(|replica| lock(&replica.state).is_assigned());
        all
    }

    pub(super) fn all(&self) -> Vec<Arc<Replica>> {
        lock(&self.open).values().cloned().collect()
    }
}

/// Running node.
pub(super) struct Node {
    pub(super) replicas: Arc<Replicas>,
    pub(super) options: LogOptions,
    pub(super) cluster: WeakCluster,
    /// Rows and findings for the status.
    pub(super) service: Arc<Records>,
    pub(super) partitions: PartitionManager,
    pub(super) kv: Kv,
    pub(super) tasks: TaskGroup,
    pub(super) uncommitted: Arc<Semaphore>,
    pub(super) arrivals: Arrivals,
    /// Large appends that are not committed.
    pub(super) pace: Pace,
    /// Last time at which one of them had waited for the lag limit.
    pub(super) stuck: watch::Sender<Option<Instant>>,
    pub(super) threads: Arc<Semaphore>,
    /// Number of calls of the store that have returned.
    pub(super) finished: AtomicU64,
    pub(super) serial: AtomicU64,
    /// Bytes of the unanswered calls to all followers.
    pub(super) bytes_in_flight: AtomicUsize,
    pub(super) live: Queues<Due>,
    pub(super) catching_up: Queues<(Due, Order)>,
    /// Stored pieces that appends wait for. They must not queue behind the throttled ones.
    pub(super) awaited: Queues<(Due, Order)>,
    pub(super) faults: Mutex<Faults>,
    pub(super) clock: Mutex<Option<Reading>>,
    /// Held while records are set aside, so that their limit holds.
    pub(super) setting_aside: Mutex<()>,
    /// Sends the piece for a follower.
    pub(super) send: fn(&Arc<Self>, Due),
    pub(super) rounds: Mutex<SharedRounds>,
    /// Bytes of shared rounds since the last flush began.
    pub(super) unflushed: AtomicUsize,
    /// Wakes the task that flushes the store.
    pub(super) flush: Notify,
    /// Space that the store leaves to the Raft log.
    pub(super) raft_reserve: DiskReserve,
    pub(super) usage: Usage,
    /// Begins the next upkeep early, and the last time of that.
    pub(super) early_upkeep: Notify,
    last_early_upkeep: Mutex<Option<Instant>>,
}

/// Queue of the write rounds that replicas share.
#[derive(Default)]
pub(super) struct SharedRounds {
    /// Replicas that wait for the next round.
    pub(super) waiting: VecDeque<Arc<Replica>>,
    /// Whether a task runs the rounds.
    pub(super) is_running: bool,
}

/// Faults that the failure of a replica would not mend.
#[derive(Default)]
pub(super) struct Faults {
    /// Time of the last append that was refused because of a full disk.
    pub(super) refused_append: Option<Instant>,
    /// The same for a piece of a leader.
    pub(super) refused_piece: Option<Instant>,
    /// Whether the store was full at its last measurement.
    pub(super) was_full: bool,
    /// Message of `store-nearly-full`, while the store is so.
    pub(super) warning: Option<Advice>,
    /// Records that cannot be read, by replica and first offset.
    pub(super) holes: BTreeMap<(Key, u64), Hole>,
    /// Replicas whose records could not be set aside, each with its last attempt.
    pub(super) not_set_aside: BTreeMap<Key, FailedAttempt>,
    /// Replicas that are not deleted, because they may have records that their leader lacks: state and remedy.
    pub(super) kept: BTreeMap<Key, Advice>,
    /// Closed replicas that the store has failed to delete.
    pub(super) undeleted: BTreeSet<Key>,
    /// Replicas that serve from deleted files, each with the number of checks that have found so.
    pub(super) lost_files: BTreeMap<Key, u32>,
}

/// Failed attempt to set records aside.
pub(super) struct FailedAttempt {
    pub(super) at: Instant,
    pub(super) cause: String,
}

/// Consecutive records of a replica that cannot be read.
#[derive(Clone, Debug)]
pub(super) struct Hole {
    pub(super) offsets: Range<u64>,
    /// Leader epoch of the last one.
    pub(super) epoch: LeaderEpoch,
    pub(super) cause: String,
    /// Last time at which no other replica could supply them.
    pub(super) given_up: Option<Instant>,
}

/// Time of the cluster, with the local times at which it was determined.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) at: Instant,
    pub(super) own_ms: u64,
    pub(super) agreed_ms: u64,
}

/// Work for each other node. Each follower is queued at most once.
pub(super) type Queues<T> = Mutex<BTreeMap<NodeId, FollowerQueue<T>>>;

/// Work for one other node.
pub(super) struct FollowerQueue<T> {
    pub(super) work: VecDeque<T>,
    /// Number of tasks that do this work.
    pub(super) tasks: usize,
}

// A derived implementation would require `T: Default`.
impl<T> Default for FollowerQueue<T> {
    fn default() -> Self {
        Self {
            work: VecDeque::new(),
            tasks: 0,
        }
    }
}

/// Follower that needs a piece.
pub(super) struct Due {
    pub(super) replica: Arc<Replica>,
    pub(super) epoch: LeaderEpoch,
    pub(super) to: Start,
}

impl Node {
    /// `None` if the cluster has ended.
    pub(super) fn new(
        replicas: Arc<Replicas>,
        options: LogOptions,
        cluster: &WeakCluster,
        send: fn(&Arc<Self>, Due),
    ) -> Option<Self> {
        Some(Self {
            replicas,
            arrivals: Arrivals::default(),
            pace: Pace::new(options.lag_limit),
            options,
            partitions: cluster.upgrade()?.partitions(),
            kv: cluster.upgrade()?.kv(),
            tasks: cluster.tasks(),
            cluster: cluster.clone(),
            service: Arc::default(),
            uncommitted: Arc::new(Semaphore::new(MAX_UNCOMMITTED_BYTES)),
            stuck: watch::Sender::default(),
            threads: Arc::new(Semaphore::new(MAX_THREADS)),
            finished: AtomicU64::new(0),
            serial: AtomicU64::new(1),
            bytes_in_flight: AtomicUsize::new(0),
            live: Queues::default(),
            catching_up: Queues::default(),
            awaited: Queues::default(),
            faults: Mutex::default(),
            clock: Mutex::default(),
            setting_aside: Mutex::default(),
            send,
            rounds: Mutex::default(),
            unflushed: AtomicUsize::new(0),
            flush: Notify::new(),
            raft_reserve: cluster.upgrade()?.disk_reserve(),
            usage: Usage::unlimited(),
            early_upkeep: Notify::new(),
            last_early_upkeep: Mutex::default(),
        })
    }

    /// Begins an upkeep after the first refusal for lack of room. It reports the cause, and saves the watermarks: after a
    /// restart with followers that cannot catch up, only the records below these can be removed.
    pub(super) fn begin_upkeep_early(&self) {
        let mut last = lock(&self.last_early_upkeep);
        if last.is_none_or(|at| at.elapsed() >= self.options.upkeep_interval) {
            *last = Some(Instant::now());
            self.early_upkeep.notify_one();
        }
    }

    /// Whether no other replica is in sync.
    pub(super) fn is_last_copy(&self, (topic, partition): Key) -> bool {
        let map = self.partitions.assignments();
        let found = map.partition_of(topic, partition);
        found.is_some_and(|found| found.is_last_copy(self.cluster.me().node))
    }

    /// Stops using a replica until it is repaired, and lets the cluster continue without it.
    pub(super) fn fail(&self, replica: &Replica, error: &io::Error) {
        let mut state = lock(&replica.state);
        (state.summary, state.leading) = (state.current(), None);
        state.condition = state.condition.max(Condition::after(error));
        drop(state);
        let reason = error.to_string();
        // The failure takes effect without waiting.
        match keeps_data(error) {
            true => drop(self.cluster.suspend_replica(replica.key, &reason)),
            false => drop(self.cluster.fail_replica(replica.key, &reason)),
        }
    }
}

/// Whether `error` is that of a slow or full disk, which keeps what it has synced.
pub(super) fn keeps_data(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull, TimedOut};
    matches!(error.kind(), TimedOut | StorageFull | QuotaExceeded)
}

/// Replica of one partition.
pub(super) struct Replica {
    pub(super) key: Key,
    /// `None` while it is closed. Locked while the disk works.
    pub(super) storage: Arc<RwLock<Option<Storage>>>,
    /// Never locked for long.
    pub(super) state: Mutex<State>,
    pub(super) uncommitted: Arc<Semaphore>,
    pub(super) reads: Semaphore,
    /// Whether a piece is being prepared that may replace records.
    pub(super) is_copying: AtomicBool,
    /// Whether a round of writes with this replica is queued or runs.
    pub(super) is_scheduled: AtomicBool,
    /// Held while damaged batches are fetched from other replicas.
    pub(super) mending: tokio::sync::Mutex<()>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) condition: Condition,
    pub(super) placement: ReplicaPlacement,
    /// Beginning of the last scrub that included it.
    pub(super) scrubbed: Option<Instant>,
    /// State of the storage after its last synced change. Its size includes writes that are not synced yet.
    pub(super) summary: Option<Summary>,
    pub(super) leading: Option<Leading>,
    /// Last leadership that was given up because of a full disk.
    pub(super) resigned: Option<Resignation>,
    /// Pieces of the leader that wait for the disk.
    pub(super) pieces: Vec<Arrived>,
    /// Time since which all batches of the leader were refused for lack of space.
    pub(super) full_since: Option<Instant>,
    /// Whether the replica was failed because of that, so that another node takes it.
    pub(super) is_given_up: bool,
    /// Position below which an operator has deleted the records.
    pub(super) deleted: Option<Position>,
    /// Value of `deleted` that the last upkeep has applied to the store.
    pub(super) trimmed: Option<Position>,
    /// Time of the last checkpoint of the upkeep.
    pub(super) tidied: Option<Instant>,
    /// Time since which the replica has waited for its next one.
    pub(super) waiting_since: Option<Instant>,
    /// Time at which deleted records were last [erased](super::erase).
    pub(super) erased: Option<Instant>,
    /// Time of the cluster at which the upkeep has last looked for expired producers.
    pub(super) producers_reviewed_ms: Option<u64>,
}

/// Relation of a replica to this node, according to the duties that this process has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReplicaPlacement {
    /// The replica has had no duty. It may be another cluster's, and is left alone.
    #[default]
    Unknown,
    /// The replica has had a duty to lead or to follow, and has not moved away since.
    Assigned,
    /// The replica has moved away, and is still to be deleted.
    Closing,
}

/// Leadership that was given up, with the time of that.
#[derive(Clone, Copy)]
pub(super) struct Resignation {
    pub(super) epoch: LeaderEpoch,
    pub(super) at: Instant,
}

pub(super) struct Arrived {
    pub(super) piece: Piece,
    /// Dropping it refuses the piece.
    pub(super) answer: oneshot::Sender<Answer>,
    /// Whether it waits for a piece that it has overtaken.
    pub(super) is_early: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    #[default]
    Intact,
    /// The replica has to be opened again.
    Failed,
    /// The replica has to be copied again.
    Damaged,
}

impl Condition {
    pub(super) fn after(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::InvalidData => Self::Damaged,
            _ => Self::Failed,
        }
    }
}

impl Replica {
    fn new(key: Key) -> Self {
        Self {
            key,
            storage: Arc::default(),
            state: Mutex::default(),
            uncommitted: Arc::new(Semaphore::new(MAX_UNCOMMITTED_BYTES_OF_PARTITION)),
            reads: Semaphore::new(MAX_READS),
            is_copying: AtomicBool::new(false),
            is_scheduled: AtomicBool::new(false),
            mending: tokio::sync::Mutex::default(),
        }
    }

    /// Opens the storage into `slot`. Unless it `may_shrink`, it must have all that it is known to have committed. Blocks.
    pub(super) fn open(
        &self,
        store: &dyn LogStore,
        slot: &mut Option<Storage>,
        may_shrink: bool,
    ) -> io::Result<()> {
        let storage = Storage::open(store.open(self.key)?)?;
        let mut state = lock(&self.state);
        let summary = storage.summary();
        let committed = state.summary.map_or(0, |before| before.watermark);
        if summary.last.offset < committed && !may_shrink {
            return Err(io::Error::other(format!(
                "its files lack the acknowledged offsets {} to {}; bring them back, or restart the node to accept the loss",
                summary.last.offset,
                committed - 1
            )));
        }
        (state.condition, state.summary, *slot) = (Condition::Intact, Some(summary), Some(storage));
        Ok(())
    }

    /// Uses the leadership of `epoch`, unless it has ended.
    pub(super) fn leading<T>(&self, epoch: LeaderEpoch, work: impl FnOnce(&mut Leading) -> T) -> Option<T> {
        let mut state = lock(&self.state);
        let leading = state
            .leading
            .as_mut()
            .filter(|leading| leading.lead.epoch() == epoch);
        leading.map(work)
    }

    /// Ends a leadership of an epoch before `epoch`.
    pub(super) fn step_down_before(&self, epoch: LeaderEpoch) {
        let mut state = lock(&self.state);
        state.leading.take_if(|leading| leading.lead.epoch() < epoch);
    }

    pub(super) const fn topic_id(&self) -> TopicId {
        let (topic_id, _) = self.key;
        topic_id
    }

    pub(super) fn is_intact(&self) -> bool {
        lock(&self.state).condition == Condition::Intact
    }
}

/// Leadership of a replica. Dropping it answers all waiting calls.
pub(super) struct Leading {
    pub(super) lead: Lead,
    pub(super) core: Leader,
    /// Appends that wait for the disk.
    pub(super) queue: Vec<Queued>,
    /// Changes with each write, for the appends that have overtaken an earlier one.
    pub(super) written: watch::Sender<()>,
    /// Whether appends are refused, because another node is about to lead.
    pub(super) is_releasing: bool,
    /// Batches above the watermark, for the followers.
    pub(super) tail: VecDeque<Batch>,
    /// Permits for the bytes of the tail, in the order of their offsets.
    pub(super) permits: VecDeque<HeldPermits>,
    /// Place for the next batches that leave the tail, while readers wait for them.
    pub(super) next_commit: Weak<Commit>,
    pub(super) status: watch::Sender<Status>,
    /// Wakes the supervisor.
    pub(super) wake: Arc<Notify>,
    pub(super) watched: Watched,
}

/// First batches of one rise of the watermark. The readers that wait for it own them, so they need no read of the store,
/// and a partition without readers keeps nothing.
pub(super) type Commit = OnceLock<Vec<Batch>>;

impl State {
    pub(super) fn is_assigned(&self) -> bool {
        self.placement == ReplicaPlacement::Assigned
    }

    /// Offset of the first record that readers get.
    pub(super) fn start(&self) -> u64 {
        let deleted = self.leading.as_ref().zip(self.deleted);
        let after_deletion = deleted.map_or(0, |(leading, deleted)| leading.core.start_after(deleted));
        after_deletion.max(self.summary.map_or(0, |summary| summary.start))
    }

    /// Summary, with the watermark of the leader.
    pub(super) fn current(&self) -> Option<Summary> {
        let mut summary = self.summary?;
        if let Some(leading) = self
            .leading
            .as_ref()
            .filter(|of| of.core.watermark().offset > summary.watermark)
        {
            (summary.watermark, summary.committed) =
                (leading.core.watermark().offset, leading.core.committed());
        }
        Some(summary)
    }
}

impl Drop for Leading {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

/// Permits of the partition and of the node for the bytes of one append.
pub(super) type Permits = [OwnedSemaphorePermit; 2];

/// Permits of written appends. Dropping them admits further appends.
pub(super) struct HeldPermits {
    /// Offset after the last of these appends. The permits are released when the watermark reaches it.
    pub(super) end: u64,
    _permits: Vec<Permits>,
}

impl HeldPermits {
    pub(super) const fn until(end: u64, permits: Vec<Permits>) -> Self {
        Self {
            end,
            _permits: permits,
        }
    }
}

pub(super) struct Queued {
    pub(super) proposal: Proposal,
    pub(super) permits: Permits,
    pub(super) answer: oneshot::Sender<Accepted>,
}

/// State of a leadership for waiting appends and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) watermark: Watermark,
    /// Whether fewer replicas are in sync than the topic requires.
    pub(super) are_too_few: bool,
}

/// Events that the supervisor of a leadership waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Watched {
    pub(super) timeout: Option<Instant>,
    pub(super) lease: bool,
    pub(super) report: bool,
}
