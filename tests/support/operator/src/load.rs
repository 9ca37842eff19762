//! [`Load`]: the modest client. It writes keys and records, takes a lock and works in a group, through all mistakes.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, anyhow};
use rivven_cluster::{Client, Consistency, disk};
use rivven_group::{Groups, Subscription};
use rivven_log::{LogClient, LogError};
use tokio::{
    runtime::Handle,
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

use crate::{
    Scale,
    ledger::{Keys, Ledger, Look, Position, Write, WriteId, Writes},
    program::TOPIC,
};

/// Prefix of the keys, which end with their numbers.
const KEYS: &str = "load/";

const GROUP: &str = "billing";

/// Text before the number in a value, by which values are found in files.
const MARK: &str = "<write ";

/// Stands for a value that no client wrote. It is below the first write of every cluster.
const UNKNOWN_VALUE: WriteId = 0;

/// Time in which the client must be served again once the cluster is healthy. A worker waits for its former session.
const RECOVERY_TIME: Duration = Duration::from_secs(45);

/// Client and its ledger. The writers end when this is dropped.
pub(crate) struct Load {
    shared: Arc<Mutex<Shared>>,
    scale: Scale,
    runtime: Handle,
    writer: Option<Writer>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Shared {
    ledger: Ledger,
    keys: Pause,
    lock: Pause,
}

/// Time from the first attempt of an operation to its success.
#[derive(Default)]
struct Pause {
    since: Option<Instant>,
    longest: Duration,
}

#[derive(Clone)]
struct Writer {
    client: Client,
    shared: Arc<Mutex<Shared>>,
    scale: Scale,
}

impl Load {
    pub(crate) fn new(runtime: Handle, scale: Scale) -> Self {
        let mut shared = Shared::default();
        shared.ledger.next = UNKNOWN_VALUE + 1;
        shared.ledger = shared.ledger.of_next_cluster();
        Self {
            shared: Arc::new(Mutex::new(shared)),
            scale,
            runtime,
            writer: None,
            tasks: JoinSet::new(),
        }
    }

    /// Starts the writers. A client stays with the cluster that it meets first.
    pub(crate) fn start(&mut self, client: Client) {
        let writer = Writer {
            client,
            shared: Arc::clone(&self.shared),
            scale: self.scale,
        };
        self.tasks.spawn_on(writer.clone().write_keys(), &self.runtime);
        self.tasks.spawn_on(writer.clone().take_lock(), &self.runtime);
        self.tasks.spawn_on(writer.clone().work(), &self.runtime);
        for partition in 0..self.scale.partitions {
            self.tasks
                .spawn_on(writer.clone().write_records(partition), &self.runtime);
        }
        self.writer = Some(writer);
    }

    pub(crate) async fn stop(&mut self) {
        self.tasks.shutdown().await;
        if let Some(writer) = self.writer.take() {
            writer.client.shutdown().await;
        }
    }

    pub(crate) fn with_ledger<T>(&self, access: impl FnOnce(&mut Ledger) -> T) -> T {
        access(&mut lock(&self.shared).ledger)
    }

    pub(crate) fn written(&self) -> Writes {
        self.with_ledger(|ledger| ledger.written())
    }

    /// Longest pause of keys or of the lock since the last call, including one that lasts.
    pub(crate) fn take_longest_pause(&self) -> Duration {
        let mut shared = lock(&self.shared);
        shared.keys.take().max(shared.lock.take())
    }

    pub(crate) fn records(&self) -> Result<LogClient> {
        Ok(self.writer()?.records())
    }

    /// Waits for `count` further keys, commits, and records in each partition, and for a further token of the lock.
    pub(crate) async fn served(&self, count: usize) -> Result<()> {
        let from = self.with_ledger(|ledger| ledger.next);
        let tokens = self.with_ledger(|ledger| ledger.lock_tokens.len());
        let deadline = Instant::now() + RECOVERY_TIME;
        loop {
            let seen = self.with_ledger(|ledger| writes_by_writer(ledger, from));
            let served = seen.values().filter(|seen| **seen >= count).count();
            let tokens = self.with_ledger(|ledger| ledger.lock_tokens.len()) - tokens;
            if served == self.scale.partitions as usize + 2 && tokens > 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(anyhow!(
                    "stalled: {RECOVERY_TIME:?} have brought only {seen:?}, and {tokens} tokens"
                ));
            }
            sleep(self.scale.reading_time / 16).await;
        }
    }

    /// Reads everything. The caller adds the verdict.
    pub(crate) async fn read(&self) -> Result<Look> {
        let expected = self.written();
        let writer = self.writer()?.clone();
        let read = async move {
            let records = timeout(RECOVERY_TIME, writer.read_records());
            let (keys, records) = tokio::join!(biased; writer.read_keys(), records);
            Look {
                expected,
                keys,
                records: records.ok().and_then(Result::ok),
                is_healthy: false,
            }
        };
        Ok(self.runtime.spawn(Box::pin(read)).await?)
    }

    fn writer(&self) -> Result<&Writer> {
        self.writer.as_ref().context("the client does not run")
    }
}

/// Numbers of the acknowledged writes from `from` on, by their kind and partition.
fn writes_by_writer(ledger: &Ledger, from: WriteId) -> BTreeMap<(&'static str, u32), usize> {
    let mut seen = BTreeMap::new();
    for (_, write) in ledger.acknowledged.range(from..) {
        let partition = match write {
            Write::Record(position) => position.partition,
            Write::Key | Write::Commit => 0,
        };
        *seen.entry((write.kind(), partition)).or_default() += 1;
    }
    seen
}

impl Pause {
    fn begin(&mut self) {
        self.since.get_or_insert_with(Instant::now);
    }

    fn end(&mut self) {
        self.longest = self.take();
        self.since = None;
    }

    fn take(&mut self) -> Duration {
        let lasting = self.since.map_or(Duration::ZERO, |since| since.elapsed());
        std::mem::take(&mut self.longest).max(lasting)
    }
}

// Failures are expected. `Load::served` notices if they last.
impl Writer {
    async fn write_keys(self) {
        let kv = self.client.kv().with_timeout(self.timeout());
        loop {
            let id = self.shared().ledger.begin();
            self.shared().keys.begin();
            if kv.put(format!("{KEYS}{id}"), value(id)).await.is_ok() {
                self.shared().keys.end();
                self.acknowledged(id, Write::Key);
            }
            sleep(self.pause()).await;
        }
    }

    async fn take_lock(self) {
        let lock = self.client.lock("deploy").with_ttl(self.timeout());
        loop {
            self.shared().lock.begin();
            if let Ok(Some(guard)) = lock.try_lock().await {
                self.shared().ledger.lock_tokens.push(guard.token());
                // The lock expires otherwise.
                if guard.unlock().await.is_ok() {
                    self.shared().lock.end();
                }
            }
            sleep(3 * self.pause()).await;
        }
    }

    async fn write_records(self, partition: u32) {
        let log = loop {
            match self.records().partition(TOPIC, partition).await {
                Ok(log) => break log,
                Err(_) => sleep(self.pause()).await,
            }
        };
        loop {
            let id = self.shared().ledger.begin();
            if let Ok(offset) = log.append(value(id)).await {
                self.acknowledged(id, Write::Record(Position { partition, offset }));
            }
            sleep(self.pause()).await;
        }
    }

    async fn work(self) {
        loop {
            let _ = Box::pin(self.commit_offsets()).await;
            sleep(self.pause()).await;
        }
    }

    async fn commit_offsets(&self) -> Result<()> {
        let group = Groups::from(&self.client).group(GROUP)?;
        let mut worker = group.join_as("worker", Subscription::shards(1)).await?;
        loop {
            let claim = worker.next().await?;
            self.shared().ledger.claim_tokens.push(claim.token());
            while !claim.is_revoked() {
                if let Ok(offset) = claim.offset().await {
                    self.shared()
                        .ledger
                        .read_offset(offset.map(|offset| offset.position));
                    let id = self.shared().ledger.begin();
                    if claim.commit(id).await.is_ok() {
                        self.acknowledged(id, Write::Commit);
                    }
                }
                sleep(2 * self.pause()).await;
            }
        }
    }

    async fn read_keys(&self) -> Option<Keys> {
        let kv = self.client.kv().with_timeout(self.timeout());
        let keys = kv.list(KEYS, usize::MAX, Consistency::Linearizable).await.ok()?;
        let group = Groups::from(&self.client).group(GROUP).ok()?;
        let offsets = timeout(self.timeout(), group.offsets()).await.ok()?.ok()?;
        let id_under_its_key = |key: &str, id| {
            if key == format!("{KEYS}{id}") {
                id
            } else {
                UNKNOWN_VALUE
            }
        };
        Some(Keys {
            values: keys
                .iter()
                .map(|(key, entry)| id_under_its_key(key, id_of(&entry.value)))
                .collect(),
            offset: offsets.values().map(|offset| offset.position).max(),
        })
    }

    async fn read_records(&self) -> Result<BTreeMap<Position, WriteId>, LogError> {
        let mut found = BTreeMap::new();
        for partition in 0..self.scale.partitions {
            let log = self.records().partition(TOPIC, partition).await?;
            let mut left = log.offsets().await?;
            while !left.is_empty() {
                let records = match log.read(left.start, 1 << 20, Duration::ZERO).await {
                    Err(LogError::Unreadable { .. }) => Vec::new(),
                    read => read?.records,
                };
                left.start = records.last().map_or(left.start, |last| last.offset) + 1;
                for record in records {
                    let offset = record.offset;
                    found.insert(Position { partition, offset }, id_of(&record.value));
                }
            }
        }
        Ok(found)
    }

    fn records(&self) -> LogClient {
        LogClient::from(&self.client).with_timeout(self.timeout())
    }

    fn acknowledged(&self, id: WriteId, write: Write) {
        self.shared().ledger.acknowledged.insert(id, write);
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        lock(&self.shared)
    }

    /// Pause between two keys, and between two records.
    fn pause(&self) -> Duration {
        self.scale.reading_time / 4
    }

    /// Time limit of a request, and time to live of the lock.
    fn timeout(&self) -> Duration {
        2 * self.scale.reading_time
    }
}

/// Writes whose values are in those files below `dir` that can be read whole.
pub(crate) fn writes_in_files(dir: &Path) -> Writes {
    let mut writes = Writes::new();
    for name in disk::names(dir).unwrap_or_default() {
        let path = dir.join(name);
        if disk::is_dir(&path) {
            writes.extend(writes_in_files(&path));
        } else if !path.ends_with("ballast") {
            writes.extend(writes_in(&disk::read(&path, u64::MAX).unwrap_or_default()));
        }
    }
    writes
}

fn value(id: WriteId) -> String {
    format!("{MARK}{id}>")
}

fn id_of(bytes: &[u8]) -> WriteId {
    let id = writes_in(bytes).pop_first();
    id.filter(|id| bytes == value(*id).as_bytes())
        .unwrap_or(UNKNOWN_VALUE)
}

fn writes_in(bytes: &[u8]) -> Writes {
    let text = String::from_utf8_lossy(bytes);
    let values = text.split(MARK).skip(1);
    values
        .filter_map(|rest| rest.split_once('>')?.0.parse().ok())
        .collect()
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
