//! [`LogNodes`]: nodes whose stores can hang and run out of space.

use std::{
    collections::BTreeMap,
    io,
    ops::{Deref, DerefMut, Range},
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use cluster_rig::Rig;
pub(crate) use cluster_rig::TIMEOUT;
use rivven_cluster::{
    Client, DataPlane, NodeId, StartError, TopicId, TopicSpec,
    disk::{File, Space},
};
use rivven_log::{
    Batch, Log, LogClient, LogObserver, LogOptions, LogStore, PartitionLog, ReplicaStatus, Retention,
    SegmentStore, StoredLog,
};
use tokio::time::{Instant, sleep};

/// Rig whose nodes boot with a log.
pub(crate) struct LogNodes {
    rig: Rig,
    pub(crate) options: LogOptions,
    /// Whether the stores are used directly. Otherwise they have only the methods that every store must have.
    is_plain: bool,
    /// Store of the latest boot of each node.
    pub(crate) stores: BTreeMap<NodeId, Store>,
    pub(crate) client: Client,
}

pub(crate) struct Store {
    pub(crate) observer: LogObserver,
    pub(crate) disk: Arc<Disk>,
}

#[derive(Default)]
pub(crate) struct Disk {
    pub(crate) hangs: AtomicBool,
    pub(crate) is_full: AtomicBool,
    /// Whether appends are refused although the disk reports free space.
    pub(crate) exceeds_quota: AtomicBool,
    pub(crate) fails_next_deletion: AtomicBool,
    /// Bytes appended since the node has started.
    pub(crate) written: AtomicU64,
    /// Number of reads of batches since the node has started.
    pub(crate) reads: AtomicU64,
    /// Number of checks for lost files that are under way.
    pub(crate) checking: AtomicU64,
    /// Directory that the next checkpoint moves first, and its new place.
    pub(crate) vanishes: OnceLock<(PathBuf, PathBuf)>,
    has_vanished: AtomicBool,
    /// Whether the node may write many replicas in one round.
    pub(crate) shares_syncs: AtomicBool,
    /// Time that each append takes. A change also applies to the appends that are under way.
    pub(crate) append_delay_ms: AtomicU64,
    /// Number of write rounds that have begun. The first append after a sync begins a round.
    pub(crate) rounds: AtomicU64,
    has_unsynced_appends: AtomicBool,
}

impl Disk {
    fn begin_append(&self) {
        if !self.has_unsynced_appends.swap(true, Ordering::SeqCst) {
            self.rounds.fetch_add(1, Ordering::SeqCst);
        }
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(self.append_delay_ms.load(Ordering::SeqCst)) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn wait_while_hung(&self) {
        while self.hangs.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.disk.hangs.store(false, Ordering::SeqCst);
        self.disk.append_delay_ms.store(0, Ordering::SeqCst);
    }
}

impl Deref for LogNodes {
    type Target = Rig;

    fn deref(&self) -> &Rig {
        &self.rig
    }
}

impl DerefMut for LogNodes {
    fn deref_mut(&mut self) -> &mut Rig {
        &mut self.rig
    }
}

impl LogNodes {
    pub(crate) async fn start(count: u16) -> Self {
        Self::start_with(count, |_| {}).await
    }

    pub(crate) async fn start_with(count: u16, change: impl FnOnce(&mut LogOptions)) -> Self {
        Self::start_as(count, false, change).await
    }

    /// Starts nodes with plain segment stores, which are scrubbed often.
    pub(crate) async fn plain(count: u16) -> Self {
        let scrub = |options: &mut LogOptions| options.scrub_interval = Some(Duration::from_millis(500));
        Self::start_as(count, true, scrub).await
    }

    pub(crate) async fn start_as(count: u16, is_plain: bool, change: impl FnOnce(&mut LogOptions)) -> Self {
        Self::start_wrapped(count, is_plain, change, |log, _| log).await
    }

    /// Starts nodes with the data plane that `wrap` makes of their log. Later boots use the log itself.
    pub(crate) async fn start_wrapped<D: DataPlane>(
        count: u16,
        is_plain: bool,
        change: impl FnOnce(&mut LogOptions),
        wrap: impl Fn(Log, &Store) -> D,
    ) -> Self {
        let mut options = LogOptions::default();
        (options.upkeep_interval, options.scrub_interval) = (Duration::from_millis(200), None);
        change(&mut options);
        let mut rig = Rig::new(count.into());
        // Tests share two cores: shorter timeouts would cause elections by contention alone.
        rig.configure(|config| config.raft.election_timeout_min_ms = Some(300));
        let mut stores = BTreeMap::new();
        for node in rig.founders() {
            let (log, store) = open_log(&rig, node, &options, is_plain);
            rig.boot_with(node, wrap(log, &store)).await;
            stores.insert(node, store);
        }
        rig.wait_ready().await;
        let client = rig.client().await;
        Self {
            rig,
            options,
            is_plain,
            stores,
            client,
        }
    }

    /// Creates the topic `log` with one partition on up to three nodes.
    pub(crate) async fn create(&self, settings: &[(&str, &str)]) -> PartitionLog {
        let (copies, min) = if self.nodes().len() < 3 {
            (1, "1")
        } else {
            (3, "2")
        };
        let spec = TopicSpec::new(1)
            .replication_factor(copies)
            .setting("min-in-sync-replicas", min);
        let spec = settings
            .iter()
            .fold(spec, |spec, (key, value)| spec.setting(*key, *value));
        self.any().partitions().create_topic("log", spec).await.unwrap();
        LogClient::from(&self.client)
            .with_timeout(TIMEOUT)
            .partition("log", 0)
            .await
            .unwrap()
    }

    /// Partition of the topic `log` for a member, which needs no grant to delete records.
    pub(crate) async fn member_log(&self) -> PartitionLog {
        let logs = LogClient::from(self.any()).with_timeout(TIMEOUT);
        logs.partition("log", 0).await.unwrap()
    }

    /// Creates the topic `log` with two replicas, of which one suffices, and these records. Returns its leader first.
    pub(crate) async fn create_on_two(&self, offsets: Range<u64>) -> (PartitionLog, [NodeId; 2]) {
        let spec = TopicSpec::new(1)
            .replication_factor(2)
            .setting("min-in-sync-replicas", "1");
        self.any().partitions().create_topic("log", spec).await.unwrap();
        let log = LogClient::from(&self.client).with_timeout(TIMEOUT);
        let log = log.partition("log", 0).await.unwrap();
        append(&log, offsets).await;
        let both = || <[NodeId; 2]>::try_from(self.in_sync()).ok();
        (log, until("two replicas are in sync", both).await)
    }

    /// Starts a node whose replica is behind, and elects it once no other leads.
    pub(crate) async fn elect_on_return(&mut self, node: NodeId) {
        self.boot(node).await;
        let cluster = self.node(node);
        cluster.wait_ready(TIMEOUT).await.unwrap();
        let partitions = cluster.partitions();
        let is_leaderless = || {
            partitions
                .assignments()
                .partition("log", 0)?
                .leader()
                .is_none()
                .then_some(())
        };
        until("no replica leads", is_leaderless).await;
        partitions.elect_unclean("log", 0, node, "gone").await.unwrap();
    }

    pub(crate) async fn boot(&mut self, node: NodeId) {
        self.try_boot(node).await.unwrap();
    }

    pub(crate) async fn try_boot(&mut self, node: NodeId) -> Result<(), StartError> {
        let (log, store) = open_log(&self.rig, node, &self.options, self.is_plain);
        self.rig.try_boot_with(node, log).await?;
        self.stores.insert(node, store);
        Ok(())
    }

    pub(crate) async fn boot_all(&mut self) {
        for node in self.founders() {
            self.boot(node).await;
        }
    }

    pub(crate) fn store_dir(&self, node: NodeId) -> PathBuf {
        store_dir(&self.rig, node)
    }

    /// Message of the first node that has the problem `code`.
    pub(crate) fn problem(&self, code: &str) -> Option<String> {
        let mut problems = self.nodes().values().flat_map(|node| node.status().problems);
        problems.find_map(|problem| (problem.code == code).then_some(problem.message))
    }

    /// Nodes that are in sync, the leader first. Empty without a leader.
    pub(crate) fn in_sync(&self) -> Vec<NodeId> {
        let map = self.any().partitions().assignments();
        let Some(partition) = map.partition("log", 0) else {
            return Vec::new();
        };
        let is_verified = |node: &NodeId| partition.unverified().all(|other| other != *node);
        let mut nodes: Vec<_> = partition.in_sync().filter(is_verified).collect();
        nodes.sort_by_key(|node| Some(*node) != partition.leader());
        nodes.retain(|_| partition.leader().is_some());
        nodes
    }

    /// Waits until three replicas are in sync and have the records below `end`.
    pub(crate) async fn whole(&self, end: u64) -> [NodeId; 3] {
        let has_all = |node: &NodeId| {
            self.replica(*node)
                .is_some_and(|replica| replica.offsets.end == end)
        };
        let whole = || {
            <[NodeId; 3]>::try_from(self.in_sync())
                .ok()
                .filter(|nodes| nodes.iter().all(has_all))
        };
        until("three replicas are in sync", whole).await
    }

    /// Last replica of `node`; `None` also if the rig does not run that node.
    pub(crate) fn replica(&self, node: NodeId) -> Option<ReplicaStatus> {
        if !self.nodes().contains_key(&node) {
            return None;
        }
        self.stores[&node].observer.replicas().pop()
    }

    /// Segment files of `node`, oldest first.
    pub(crate) fn segments(&self, node: NodeId) -> Vec<PathBuf> {
        let entries = |dir: PathBuf| {
            std::fs::read_dir(dir)
                .into_iter()
                .flatten()
                .flatten()
                .map(|of| of.path())
        };
        let files = entries(self.store_dir(node)).flat_map(entries);
        let mut files: Vec<_> = files
            .filter(|file| file.extension().is_some_and(|end| end == "log"))
            .collect();
        files.sort();
        files
    }
}

fn store_dir(rig: &Rig, node: NodeId) -> PathBuf {
    rig.data_dir(node).with_extension("log")
}

fn open_log(rig: &Rig, node: NodeId, options: &LogOptions, is_plain: bool) -> (Log, Store) {
    // The nodes of a test share one recorder of metrics. With equal intervals, one could always overwrite another.
    let mut options = options.clone();
    options.upkeep_interval += Duration::from_millis(7 * node);
    let store = SegmentStore::open(store_dir(rig, node)).unwrap();
    let store = store.with_segment_bytes(256 << 10);
    let disk = Arc::<Disk>::default();
    let log = match is_plain {
        true => Log::open(store, options).unwrap(),
        false => Log::open(Faulty(store, Arc::clone(&disk)), options).unwrap(),
    };
    let observer = log.observer();
    (log, Store { observer, disk })
}

/// Damages the first batch of a segment. A second call undoes the damage.
pub(crate) fn flip_a_bit(segment: &Path) {
    flip_a_bit_at(segment, 50_000);
}

/// Changes the byte at `position` in place. `fs::write` would empty the file first, and a running node could then
/// report the whole segment as damaged.
pub(crate) fn flip_a_bit_at(segment: &Path, position: u64) {
    let file = File::change(segment).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).unwrap();
    byte[0] ^= 1;
    file.write_all_at(&byte, position).unwrap();
}

pub(crate) async fn until<T>(what: &str, mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = found() {
            return found;
        }
        assert!(Instant::now() < deadline, "never: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Record of 10 kB for `offset`.
pub(crate) fn record(offset: u64) -> Bytes {
    format!("{offset:>10}").repeat(1_000).into()
}

/// Appends the records of `offsets`, ten at a time.
pub(crate) async fn append(log: &PartitionLog, offsets: Range<u64>) {
    for first in offsets.clone().step_by(10) {
        let records = (first..offsets.end.min(first + 10)).map(record);
        assert_eq!(log.append_all(records).await.unwrap(), first);
    }
}

/// Checks that the log has exactly the records of `offsets`.
pub(crate) async fn check(log: &PartitionLog, offsets: Range<u64>) {
    assert_eq!(log.offsets().await.unwrap(), offsets);
    let mut tail = log.follow(offsets.start);
    for offset in offsets {
        let read = tail.next().await.unwrap();
        assert!(
            (read.offset, read.value) == (offset, record(offset)),
            "record {offset} differs"
        );
    }
}

struct Faulty<T>(T, Arc<Disk>);

impl LogStore for Faulty<SegmentStore> {
    fn dir(&self) -> Option<&Path> {
        None
    }

    fn list(&self) -> io::Result<Vec<(TopicId, u32)>> {
        self.0.list()
    }

    fn open(&self, replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>> {
        Ok(Box::new(Faulty(self.0.open(replica)?, Arc::clone(&self.1))))
    }

    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()> {
        if self.1.fails_next_deletion.swap(false, Ordering::SeqCst) {
            return Err(io::Error::other("too many open files"));
        }
        self.0.delete(replica)
    }

    fn space(&self) -> Option<Space> {
        let free = if self.1.is_full.load(Ordering::SeqCst) {
            0
        } else {
            1 << 40
        };
        Some(Space { free, size: 1 << 40 })
    }

    fn shares_syncs(&self) -> bool {
        self.1.shares_syncs.load(Ordering::SeqCst)
    }

    fn has_lost_files(&self, replica: (TopicId, u32)) -> bool {
        self.1.checking.fetch_add(1, Ordering::SeqCst);
        self.1.wait_while_hung();
        self.1.checking.fetch_sub(1, Ordering::SeqCst);
        self.1.has_vanished.load(Ordering::SeqCst) && self.0.has_lost_files(replica)
    }
}

impl StoredLog for Faulty<Box<dyn StoredLog>> {
    fn append(&mut self, batches: &[Batch]) -> io::Result<()> {
        if self.1.is_full.load(Ordering::SeqCst) || self.1.exceeds_quota.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.1.begin_append();
        let bytes = batches.iter().map(|batch| batch.bytes().len() as u64).sum();
        self.1.written.fetch_add(bytes, Ordering::SeqCst);
        self.0.append(batches)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.has_unsynced_appends.store(false, Ordering::SeqCst);
        self.1.wait_while_hung();
        self.0.sync()
    }

    fn offsets(&self) -> Range<u64> {
        self.0.offsets()
    }

    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&self, offset: u64, max_bytes: usize) -> io::Result<Vec<Batch>> {
        self.1.reads.fetch_add(1, Ordering::SeqCst);
        self.0.read(offset, max_bytes)
    }

    fn truncate(&mut self, offset: u64) -> io::Result<()> {
        self.0.truncate(offset)
    }

    fn clear(&mut self, offset: u64) -> io::Result<()> {
        self.0.clear(offset)
    }

    fn trim(&mut self, retention: Retention) -> io::Result<()> {
        self.0.trim(retention)
    }

    fn checkpoint(&self) -> io::Result<Vec<u8>> {
        self.0.checkpoint()
    }

    fn save_checkpoint(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some((dir, away)) = self.1.vanishes.get()
            && !self.1.has_vanished.swap(true, Ordering::SeqCst)
        {
            std::fs::rename(dir, away)?;
        }
        self.0.save_checkpoint(bytes)
    }
}
