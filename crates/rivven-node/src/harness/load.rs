//! Closed-loop load: concurrent writers with unique keys, a record of every write, and a check for lost writes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context as _;
use bytes::Bytes;
use rivven_cluster::NodeId;
use tokio::{task::JoinSet, time::Instant};

use super::Harness;
use crate::client::{AdminClient, ReadLevel};

/// Pause of a writer after a failed attempt, so that a node that refuses at once is not flooded.
const RETRY_PAUSE: Duration = Duration::from_millis(5);
/// Number of concurrent readers of [`History::verify`].
const READERS: usize = 8;
/// Maximum number of writes of one load; the record of each stays in memory.
const MAX_WRITES: u64 = 1_000_000;
/// Retries of a read that gets no answer, with [`RETRY_PAUSE`] between them.
const READ_ATTEMPTS: u32 = 200;

/// Settings of a load.
#[derive(Clone, Debug)]
pub struct LoadOptions {
    /// Prefix of the keys, which must differ between loads.
    pub name: String,
    /// Number of concurrent writers.
    pub writers: u32,
    /// Pause of a writer after an acknowledged write.
    pub pause: Duration,
    /// Time limit of one attempt, after which the writer tries the next node.
    pub attempt_timeout: Duration,
    /// Time after which a writer gives up on a key.
    pub give_up: Duration,
}

impl LoadOptions {
    /// Eight writers, which try each key for 20 s.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            writers: 8,
            pause: Duration::from_millis(2),
            attempt_timeout: Duration::from_secs(1),
            give_up: Duration::from_secs(20),
        }
    }
}

/// Final result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A node acknowledged the write as durable.
    Acknowledged,
    /// No attempt was acknowledged, and at least one may have taken effect.
    Unknown,
    /// No attempt took effect.
    Failed,
}

/// Record of the write of one key.
#[derive(Clone, Debug)]
pub struct WriteRecord {
    /// Key; the value is derived from it.
    pub key: String,
    /// Result of the write.
    pub outcome: Outcome,
    /// Number of attempts.
    pub attempts: u32,
    /// Start of the last attempt.
    pub attempted: Instant,
    /// Time of the last answer.
    pub finished: Instant,
    /// Node that the last attempt went to.
    pub node: NodeId,
}

/// Records of all writes of a load.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Records in no particular order.
    pub writes: Vec<WriteRecord>,
}

/// Result of reading back all acknowledged writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// Number of them that were read back with the right value.
    pub found: usize,
}

impl Verdict {
    /// Number of acknowledged writes that are missing or altered.
    #[must_use]
    pub const fn lost(&self) -> usize {
        self.acknowledged - self.found
    }
}

/// Running writers.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    writers: JoinSet<()>,
}

/// State that the writers of a load share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) stopping: AtomicBool,
    acknowledged: AtomicU64,
    history: Mutex<History>,
}

impl Shared {
    pub(super) fn record(&self, write: WriteRecord) {
        if write.outcome == Outcome::Acknowledged {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        let mut history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.writes.push(write);
    }

    pub(super) fn history(&self) -> History {
        let history = self.history.lock().unwrap_or_else(PoisonError::into_inner);
        history.clone()
    }
}

impl Load {
    /// Starts writing to every node of `harness`, running or not: like any client, a writer has to find a node that
    /// answers.
    pub fn start(harness: &Harness, options: &LoadOptions) -> anyhow::Result<Self> {
        let mut targets = Vec::new();
        for id in harness.ids() {
            let node = harness.node(id)?;
            targets.push((id, node.client()));
        }
        anyhow::ensure!(!targets.is_empty(), "the harness has no node");
        let shared: Arc<Shared> = Arc::default();
        let mut writers = JoinSet::new();
        for number in 0..options.writers {
            let writer = Writer {
                number,
                options: options.clone(),
                targets: targets
                    .iter()
                    .map(|(id, client)| (*id, client.renew(options.attempt_timeout)))
                    .collect(),
                shared: Arc::clone(&shared),
            };
            writers.spawn(writer.run());
        }
        Ok(Self { shared, writers })
    }

    /// Number of writes acknowledged so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Waits until `more` further writes are acknowledged.
    pub async fn wait_acknowledged(&self, more: u64, limit: Duration) -> anyhow::Result<()> {
        let goal = self.acknowledged() + more;
        super::until("writes are acknowledged", limit, || async move {
            let so_far = self.acknowledged();
            if so_far >= goal {
                return Ok(());
            }
            Err(format!("{so_far} of {goal}"))
        })
        .await
    }

    /// Completed writes, without the keys that writers are still trying.
    #[must_use]
    pub fn history(&self) -> History {
        self.shared.history()
    }

    /// Lets every writer complete its current key, and returns all writes.
    pub async fn stop(mut self) -> anyhow::Result<History> {
        self.shared.stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.writers.join_next().await {
            ended.context("a writer panicked")?;
        }
        Ok(self.history())
    }
}

struct Writer {
    number: u32,
    options: LoadOptions,
    targets: Vec<(NodeId, AdminClient)>,
    shared: Arc<Shared>,
}

impl Writer {
    async fn run(mut self) {
        let limit = MAX_WRITES / u64::from(self.options.writers.max(1));
        let first = usize::try_from(self.number).unwrap_or(0);
        let count = self.targets.len();
        self.targets.rotate_left(first % count);
        for sequence in 0..limit {
            if self.shared.stopping.load(Ordering::Relaxed) {
                break;
            }
            let key = format!("{}/{}/{sequence}", self.options.name, self.number);
            let write = self.write(key).await;
            self.shared.record(write);
            tokio::time::sleep(self.options.pause).await;
        }
    }

    /// Writes one key until it is acknowledged or given up, at the next node after each failure.
    async fn write(&mut self, key: String) -> WriteRecord {
        let give_up = Instant::now() + self.options.give_up;
        let value = value_of(&key);
        let mut attempts = 0;
        let mut maybe = false;
        let (outcome, attempted, finished, node) = loop {
            let attempted = Instant::now();
            attempts += 1;
            let Some((node, client)) = self.targets.first_mut() else {
                break (Outcome::Failed, attempted, attempted, 0);
            };
            let node = *node;
            let result = client.put(&key, value.clone()).await;
            let finished = Instant::now();
            let outcome = match result {
                Ok(_) => Some(Outcome::Acknowledged),
                Err(error) => {
                    maybe |= error.may_have_happened();
                    self.targets.rotate_left(1);
                    tokio::time::sleep(RETRY_PAUSE).await;
                    let given_up = finished >= give_up;
                    given_up.then_some(if maybe { Outcome::Unknown } else { Outcome::Failed })
                }
            };
            if let Some(outcome) = outcome {
                break (outcome, attempted, finished, node);
            }
        };
        WriteRecord {
            key,
            outcome,
            attempts,
            attempted,
            finished,
            node,
        }
    }
}

impl History {
    /// Number of writes with this outcome.
    #[must_use]
    pub fn count(&self, outcome: Outcome) -> usize {
        self.writes
            .iter()
            .filter(|write| write.outcome == outcome)
            .count()
    }

    /// Number of writes that needed more than one attempt.
    #[must_use]
    pub fn retried(&self) -> usize {
        self.writes.iter().filter(|write| write.attempts > 1).count()
    }

    /// Time from `moment` to the first acknowledgement of an attempt that began after it.
    ///
    /// An attempt that was in progress at `moment` does not count: its answer may have been on the wire.
    #[must_use]
    pub fn first_acknowledged_after(&self, moment: Instant) -> Option<Duration> {
        let acknowledged = self.acknowledged().filter(|write| write.attempted >= moment);
        acknowledged.map(|write| write.finished - moment).min()
    }

    /// Median latency of the acknowledged attempts.
    #[must_use]
    pub(crate) fn median_latency(&self) -> Option<Duration> {
        let mut latencies: Vec<_> = self
            .acknowledged()
            .map(|write| write.finished - write.attempted)
            .collect();
        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied()
    }

    /// Keeps only the acknowledged writes.
    #[must_use]
    pub fn acknowledged_only(mut self) -> Self {
        self.writes.retain(|write| write.outcome == Outcome::Acknowledged);
        self
    }

    /// Adds the writes of another load.
    pub fn extend(&mut self, other: Self) {
        self.writes.extend(other.writes);
    }

    fn acknowledged(&self) -> impl Iterator<Item = &WriteRecord> {
        self.writes
            .iter()
            .filter(|write| write.outcome == Outcome::Acknowledged)
    }

    /// Reads every acknowledged key back from node `id`, and counts those with the right value.
    pub async fn verify(&self, harness: &Harness, id: NodeId, level: ReadLevel) -> anyhow::Result<Verdict> {
        let keys: Vec<String> = self.acknowledged().map(|write| write.key.clone()).collect();
        let acknowledged = keys.len();
        let mut shares: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for (i, key) in keys.into_iter().enumerate() {
            shares.entry(i % READERS).or_default().push(key);
        }
        let mut readers = JoinSet::new();
        for share in shares.into_values() {
            readers.spawn(count_found(harness.client(id)?, share, level));
        }
        let mut found = 0;
        while let Some(counted) = readers.join_next().await {
            found += counted.context("a reader panicked")??;
        }
        Ok(Verdict { acknowledged, found })
    }
}

async fn count_found(mut client: AdminClient, keys: Vec<String>, level: ReadLevel) -> anyhow::Result<usize> {
    let mut found = 0;
    for key in keys {
        let mut attempt = 0;
        // Only a missing answer is retried; an answer counts, right or wrong.
        let answer = loop {
            match client.get(&key, level).await {
                Ok(answer) => break answer,
                Err(error) if attempt == READ_ATTEMPTS => {
                    return Err(error).with_context(|| format!("cannot read {key}"));
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
            attempt += 1;
        };
        found += usize::from(answer.is_some_and(|answer| answer.value == value_of(&key)));
    }
    Ok(found)
}

/// Value written at `key`. It differs for each key.
pub(super) fn value_of(key: &str) -> Bytes {
    Bytes::from(format!("{key}={}", key.repeat(4)))
}
