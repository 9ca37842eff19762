//! Clients that write keys and records, take a lock and commit offsets, and note every answer.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use rivven_cluster::{Client, ClientConfig, Consistency};
use rivven_group::{Groups, Subscription};
use rivven_log::{LogClient, LogError};
use rivven_node::harness::until;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    task::JoinSet,
    time::{sleep, timeout},
};

use super::rules::{Contents, History, Write, WriteId};
use crate::cluster_test::hosts::Host;

pub(super) const TOPIC: &str = "orders";
/// Number of partitions: one for each node to lead.
pub(super) const PARTITIONS: u32 = 3;
/// Prefix of the keys.
const KEYS: &str = "load/";
/// Text before the number in a value, by which values are found in files.
const MARK: &str = "<write ";

/// Pause of a client between operations.
const PAUSE: Duration = Duration::from_millis(500);
/// Time limit of a write, and time to live of the lock.
const LIMIT: Duration = Duration::from_secs(4);
/// Time within which a healthy cluster must serve every client.
const PROGRESS_LIMIT: Duration = Duration::from_secs(45);

/// Clients on a host of their own. They stop when this is dropped.
pub(super) struct Clients {
    history: Arc<Mutex<History>>,
    client: Option<Client>,
    load: JoinSet<()>,
    handle: Handle,
    /// Runtime whose threads are on that host.
    runtime: Option<Runtime>,
}

struct Load {
    client: Client,
    history: Arc<Mutex<History>>,
}

impl Clients {
    pub(super) fn new(host: &Host) -> Result<Self> {
        let runtime = host.inside(|| Builder::new_multi_thread().worker_threads(1).enable_all().build())?;
        Ok(Self {
            history: Arc::default(),
            client: None,
            load: JoinSet::new(),
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }

    /// Connects and starts the load, unless it runs. It stays with the founding that it meets first.
    pub(super) async fn start(&mut self, config: ClientConfig) -> Result<()> {
        if self.client.is_none() {
            let client = self.handle.spawn(Client::connect(config)).await??;
            self.client = Some(client.clone());
            let history = Arc::clone(&self.history);
            self.load.spawn_on(Load { client, history }.run(), &self.handle);
        }
        Ok(())
    }

    pub(super) async fn stop(&mut self) {
        self.load.shutdown().await;
        self.client = None;
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        lock(&self.history)
    }

    /// Waits for `count` further keys, commits, and records in each partition, and for a further token of the lock.
    pub(super) async fn progress(&self, count: usize) -> Result<()> {
        let from = self.history().next;
        let tokens = self.history().lock_tokens.len();
        until("every client makes progress", PROGRESS_LIMIT, || async {
            sleep(PAUSE / 4).await;
            let history = self.history();
            let mut seen = BTreeMap::<_, usize>::new();
            for (_, write) in history.acknowledged.range(from..) {
                let partition = match write {
                    Write::Record((partition, _)) => *partition,
                    Write::Key | Write::Commit => 0,
                };
                *seen.entry((write.kind(), partition)).or_default() += 1;
            }
            let served = seen.values().filter(|seen| **seen >= count).count();
            let tokens = history.lock_tokens.len() - tokens;
            let is_enough = served == PARTITIONS as usize + 2 && tokens > 0;
            is_enough
                .then_some(())
                .ok_or_else(|| format!("{seen:?}, and {tokens} tokens"))
        })
        .await
    }

    /// Reads all keys and records.
    pub(super) async fn read(&self) -> Result<Contents> {
        let client = self.client.clone().context("the clients do not run")?;
        timeout(PROGRESS_LIMIT, self.handle.spawn(read(client))).await??
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl Load {
    async fn run(self) {
        let load = &self;
        let records = (0..PARTITIONS).map(|partition| repeat(move || load.append(partition)));
        tokio::join!(
            repeat(|| load.put()),
            repeat(|| load.take_lock()),
            repeat(|| load.commit()),
            join_all(records)
        );
    }

    async fn put(&self) -> Result<()> {
        let id = lock(&self.history).begin();
        self.client
            .kv()
            .with_timeout(LIMIT)
            .put(format!("{KEYS}{id}"), value(id))
            .await?;
        lock(&self.history).acknowledged.insert(id, Write::Key);
        Ok(())
    }

    async fn take_lock(&self) -> Result<()> {
        let guard = self.client.lock("deploy").with_ttl(LIMIT).lock().await?;
        lock(&self.history).lock_tokens.push(guard.token());
        sleep(2 * PAUSE).await;
        Ok(guard.unlock().await?)
    }

    async fn append(&self, partition: u32) -> Result<()> {
        let log = LogClient::from(&self.client)
            .with_timeout(LIMIT)
            .partition(TOPIC, partition)
            .await?;
        loop {
            let id = lock(&self.history).begin();
            let offset = log.append(value(id)).await?;
            lock(&self.history)
                .acknowledged
                .insert(id, Write::Record((partition, offset)));
            sleep(PAUSE).await;
        }
    }

    async fn commit(&self) -> Result<()> {
        let group = Groups::from(&self.client).group("billing")?;
        let mut worker = group.join_as("worker", Subscription::shards(1)).await?;
        let claim = worker.next().await?;
        lock(&self.history).claim_tokens.push(claim.token());
        loop {
            let offset = claim.offset().await?;
            lock(&self.history).read_offset(offset.map(|offset| offset.position));
            let id = lock(&self.history).begin();
            claim.commit(id).await?;
            lock(&self.history).acknowledged.insert(id, Write::Commit);
            sleep(PAUSE).await;
        }
    }
}

/// Repeats `work` until it is dropped. Failures are expected; [`Clients::progress`] notices if they last.
async fn repeat<F: Future<Output = Result<()>>>(work: impl Fn() -> F) {
    loop {
        let _ = Box::pin(work()).await;
        sleep(PAUSE).await;
    }
}

async fn read(client: Client) -> Result<Contents> {
    let mut contents = Contents::default();
    for (_, entry) in client
        .kv()
        .list(KEYS, usize::MAX, Consistency::Linearizable)
        .await?
    {
        contents.keys.insert(id_of(&entry.value)?);
    }
    for partition in 0..PARTITIONS {
        let log = LogClient::from(&client).partition(TOPIC, partition).await?;
        let mut offsets = log.offsets().await?;
        while !offsets.is_empty() {
            match log.read(offsets.start, 1 << 20, PAUSE).await {
                Err(LogError::Unreadable { .. }) => offsets.start += 1,
                fetched => {
                    for record in fetched?.records {
                        contents
                            .records
                            .insert((partition, record.offset), id_of(&record.value)?);
                        offsets.start = record.offset + 1;
                    }
                }
            }
        }
    }
    Ok(contents)
}

fn value(id: WriteId) -> String {
    format!("{MARK}{id}>")
}

fn id_of(bytes: &[u8]) -> Result<WriteId> {
    let id = writes_in(bytes).pop_first().unwrap_or_default();
    ensure!(
        bytes == value(id).as_bytes(),
        "a value was read that no client wrote"
    );
    Ok(id)
}

/// Writes whose values are in `bytes`.
pub(super) fn writes_in(bytes: &[u8]) -> BTreeSet<WriteId> {
    let text = String::from_utf8_lossy(bytes);
    text.split(MARK)
        .skip(1)
        .filter_map(|rest| rest.split_once('>')?.0.parse().ok())
        .collect()
}

fn lock(history: &Mutex<History>) -> MutexGuard<'_, History> {
    history.lock().unwrap_or_else(PoisonError::into_inner)
}
