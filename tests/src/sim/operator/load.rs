//! [`Load`]: one client that writes keys and records, takes a lock and works in a group, through all mistakes.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_cluster::{Client, Consistency};
use rivven_group::{Group, GroupError, Groups, Subscription};
use rivven_log::{LogClient, LogError};
use rivven_sim::World;
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::ledger::{FOREIGN, Item, Ledger, Look};

pub(super) const TOPIC: &str = "log";

/// Prefix of the keys, which end with their numbers.
const KEYS: &str = "operator/";

/// Pause between two keys, and between two records.
const PAUSE: Duration = Duration::from_millis(250);

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time in which the client must be served again once the cluster is healthy. A worker waits for its former session.
const RECOVERY_TIME: Duration = Duration::from_secs(40);

#[derive(Clone)]
pub(super) struct Load {
    world: World,
    client: Client,
    pub(super) logs: LogClient,
    group: Group,
    /// Start of each value.
    mark: &'static str,
    ledger: Arc<Mutex<Ledger>>,
}

impl Load {
    pub(super) async fn new(world: &World, is_foreign: bool) -> Self {
        let client = world.client().await;
        Self {
            world: world.clone(),
            logs: LogClient::from(&client).with_timeout(TIMEOUT),
            group: Groups::from(&client).group("workers").unwrap(),
            client,
            mark: if is_foreign { FOREIGN } else { "" },
            ledger: Arc::default(),
        }
    }

    /// Load that continues this one in a restored cluster.
    pub(super) async fn reconnected(&self) -> Self {
        let ledger = Arc::clone(&self.ledger);
        Self {
            ledger,
            ..Self::new(&self.world, false).await
        }
    }

    /// Ends the work that the client does in the background.
    pub(super) async fn disconnect(&self) {
        self.client.shutdown().await;
    }

    /// Starts the writers, which end when the set is dropped.
    pub(super) fn start(&self) -> JoinSet<()> {
        let mut writers = JoinSet::new();
        writers.spawn(self.clone().write_keys());
        writers.spawn(self.clone().write_records());
        writers.spawn(self.clone().take_lock());
        writers.spawn(self.clone().work());
        writers
    }

    /// Waits until each writer has succeeded again.
    pub(super) async fn served(&self) -> Result<(), String> {
        let before = self.progress();
        let is_served = async {
            while self
                .progress()
                .iter()
                .zip(before)
                .any(|(now, before)| *now == before)
            {
                sleep(PAUSE / 4).await;
            }
        };
        timeout(RECOVERY_TIME, is_served).await.map_err(|_| {
            format!(
                "stalled: keys, commits, records and tokens went from {before:?} to {:?}",
                self.progress()
            )
        })
    }

    /// Reads everything. The caller adds the verdict.
    pub(super) async fn read(&self) -> Look {
        let after = self.written();
        let (keys, records) = tokio::join!(biased; self.read_keys(), self.read_records());
        let records = records.ok();
        Look {
            after,
            lacks_keys: keys.is_none(),
            lacks_records: records.is_none(),
            found: keys.into_iter().chain(records).flatten().collect(),
            is_healthy: false,
        }
    }

    /// Number of writes that were acknowledged so far.
    pub(super) fn written(&self) -> usize {
        self.ledger().acknowledged.len()
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Numbers of acknowledged keys, commits, records and tokens.
    fn progress(&self) -> [usize; 4] {
        let ledger = self.ledger();
        let mut keys = 0;
        let mut commits = 0;
        let mut records = 0;
        for (item, _) in &ledger.acknowledged {
            match item {
                Item::Key(_) => keys += 1,
                Item::Commit(_) => commits += 1,
                Item::Record(_) => records += 1,
            }
        }
        [keys, commits, records, ledger.tokens.len()]
    }

    /// Number that no other write has, and higher than all before.
    fn next_number(&self) -> u64 {
        self.world.trace().event(format_args!("a write begins"));
        self.world.trace().moment()
    }

    fn acknowledged(&self, item: Item, value: String) {
        self.world.trace().count("acknowledged");
        self.world
            .trace()
            .event(format_args!("{item:?} is acknowledged for {value}"));
        self.ledger().acknowledged.push((item, value));
    }

    async fn write_keys(self) {
        let kv = self.client.kv().with_timeout(TIMEOUT);
        loop {
            let number = self.next_number();
            let value = format!("{}{number}", self.mark);
            if kv.put(format!("{KEYS}{number}"), value.clone()).await.is_ok() {
                self.acknowledged(Item::Key(number), value);
            }
            sleep(PAUSE).await;
        }
    }

    async fn write_records(self) {
        let log = loop {
            match self.logs.partition(TOPIC, 0).await {
                Ok(log) => break log,
                Err(_) => sleep(PAUSE).await,
            }
        };
        loop {
            let value = format!("{}{}", self.mark, self.next_number());
            if let Ok(offset) = log.append(value.clone()).await {
                self.acknowledged(Item::Record(offset), value);
            }
            sleep(PAUSE).await;
        }
    }

    async fn take_lock(self) {
        let lock = self.client.lock("operator").with_ttl(TIMEOUT);
        loop {
            if let Ok(Some(guard)) = lock.try_lock().await {
                self.ledger().tokens.push(guard.token());
                // The lock expires otherwise.
                let _ = guard.unlock().await;
            }
            sleep(3 * PAUSE).await;
        }
    }

    async fn work(self) {
        loop {
            let _ = self.commit_offsets().await;
            sleep(PAUSE).await;
        }
    }

    async fn commit_offsets(&self) -> Result<(), GroupError> {
        let mut worker = self.group.join_as("worker", Subscription::shards(1)).await?;
        loop {
            let claim = worker.next().await?;
            self.ledger().claims.push(claim.token());
            while !claim.is_revoked() {
                let position = self.next_number();
                if claim.commit(position).await.is_ok() {
                    self.acknowledged(Item::Commit(position), String::new());
                }
                sleep(2 * PAUSE).await;
            }
        }
    }

    async fn read_keys(&self) -> Option<Vec<(Item, String)>> {
        let kv = self.client.kv().with_timeout(TIMEOUT);
        let keys = kv.list(KEYS, usize::MAX, Consistency::Linearizable).await.ok()?;
        let keys = keys.iter().map(|(key, entry)| {
            (
                Item::Key(key.trim_start_matches(KEYS).parse().unwrap()),
                text(&entry.value),
            )
        });
        let offsets = timeout(TIMEOUT, self.group.offsets()).await.ok()?.ok()?;
        let passed = offsets.values().flat_map(|offset| 0..=offset.position);
        Some(
            keys.chain(passed.map(|position| (Item::Commit(position), String::new())))
                .collect(),
        )
    }

    async fn read_records(&self) -> Result<Vec<(Item, String)>, LogError> {
        let log = self.logs.partition(TOPIC, 0).await?;
        let mut left = log.offsets().await?;
        let mut found = Vec::new();
        while !left.is_empty() {
            let records = match log.read(left.start, usize::MAX, Duration::ZERO).await {
                Err(LogError::Unreadable { .. }) => Vec::new(),
                read => read?.records,
            };
            left.start = records.last().map_or(left.start, |last| last.offset) + 1;
            found.extend(
                records
                    .iter()
                    .map(|record| (Item::Record(record.offset), text(&record.value))),
            );
        }
        Ok(found)
    }
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).into_owned()
}
