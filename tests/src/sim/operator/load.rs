//! [`Load`]: one client that writes keys and records and takes a lock, through all mistakes.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use rivven_cluster::{Client, Cluster, Consistency, HealthState};
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_sim::{Host, World};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::ledger::{FOREIGN, Item, Ledger, Look};

pub(super) const TOPIC: &str = "log";

/// Prefix of the keys, which end with their numbers.
const KEYS: &str = "operator/";

/// Pause between two writes of a kind.
const PAUSE: Duration = Duration::from_millis(100);

/// Time limit of a request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Time in which the client must be served again once all files are back.
const RECOVERY_TIME: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct Load {
    world: World,
    client: Client,
    log: PartitionLog,
    /// Start of each value.
    mark: &'static str,
    ledger: Arc<Mutex<Ledger>>,
}

impl Load {
    pub(super) async fn new(world: &World, is_foreign: bool) -> Self {
        let client = world.client().await;
        let logs = LogClient::from(&client).with_timeout(TIMEOUT);
        Self {
            world: world.clone(),
            log: logs.partition(TOPIC, 0).await.unwrap(),
            client,
            mark: if is_foreign { FOREIGN } else { "" },
            ledger: Arc::default(),
        }
    }

    /// Starts the writers, which end when the set is dropped.
    pub(super) fn start(&self) -> JoinSet<()> {
        let mut writers = JoinSet::new();
        writers.spawn(self.clone().write_keys());
        writers.spawn(self.clone().write_records());
        writers.spawn(self.clone().take_lock());
        writers
    }

    /// Reads everything, and keeps the result for [`Self::judge`].
    pub(super) async fn look(&self) {
        let look = self.read().await;
        self.ledger().looks.push(look);
    }

    /// Waits until each writer has succeeded again, reads everything, and returns the violations.
    pub(super) async fn judge(&self) -> Vec<String> {
        let before = self.progress();
        let is_served = async {
            while self
                .progress()
                .iter()
                .zip(before)
                .any(|(now, before)| *now == before)
            {
                sleep(PAUSE).await;
            }
        };
        let stalled = timeout(RECOVERY_TIME, is_served).await.err().map(|_| {
            let now = self.progress();
            format!("stalled: with all files back, keys, records and tokens went from {before:?} to {now:?}")
        });
        let last = self.read().await;
        let mut violations = self.ledger().judge(&last);
        violations.extend(stalled);
        violations
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap()
    }

    /// Numbers of acknowledged keys, records and tokens.
    fn progress(&self) -> [usize; 3] {
        let ledger = self.ledger();
        let keys = ledger
            .acknowledged
            .iter()
            .filter(|(item, _)| matches!(item, Item::Key(_)));
        let keys = keys.count();
        [keys, ledger.acknowledged.len() - keys, ledger.tokens.len()]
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
        for number in 0..u64::MAX {
            let value = format!("{}{number}", self.mark);
            if kv.put(format!("{KEYS}{number}"), value.clone()).await.is_ok() {
                self.acknowledged(Item::Key(number), value);
            }
            sleep(PAUSE).await;
        }
    }

    async fn write_records(self) {
        for number in 0..u64::MAX {
            let value = format!("{}{number}", self.mark);
            if let Ok(offset) = self.log.append(value.clone()).await {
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

    async fn read(&self) -> Look {
        let mut witnesses = self
            .healthy_nodes(
                self.world
                    .hosts::<()>()
                    .iter()
                    .filter_map(Host::cluster)
                    .collect(),
            )
            .await;
        let after = self.ledger().acknowledged.len();
        let (keys, records) = tokio::join!(biased; self.read_keys(), self.read_records());
        witnesses = self.healthy_nodes(witnesses).await;
        let records = records.ok();
        Look {
            after,
            lacks_keys: keys.is_none(),
            lacks_records: records.is_none(),
            found: keys.into_iter().chain(records).flatten().collect(),
            is_healthy: !witnesses.is_empty(),
        }
    }

    /// Those of `nodes` that call the cluster healthy.
    async fn healthy_nodes(&self, nodes: Vec<Cluster>) -> Vec<Cluster> {
        let ask = |node: Cluster| async move { (node.health().await, node) };
        let asked: JoinSet<_> = nodes.into_iter().map(ask).collect();
        let healthy = asked.join_all().await.into_iter().filter_map(|(health, node)| {
            let (id, summary) = (node.node_id(), &health.summary);
            self.world
                .trace()
                .event(format_args!("node {id} says: {summary}"));
            (health.state == HealthState::Healthy).then_some(node)
        });
        healthy.collect()
    }

    async fn read_keys(&self) -> Option<Vec<(Item, String)>> {
        let kv = self.client.kv().with_timeout(TIMEOUT);
        let keys = kv.list(KEYS, usize::MAX, Consistency::Linearizable).await.ok()?;
        let keys = keys.iter().map(|(key, entry)| {
            let number = key.trim_start_matches(KEYS).parse().unwrap();
            (
                Item::Key(number),
                String::from_utf8_lossy(&entry.value).into_owned(),
            )
        });
        Some(keys.collect())
    }

    async fn read_records(&self) -> Result<Vec<(Item, String)>, LogError> {
        let (mut left, mut found) = (self.log.offsets().await?, Vec::new());
        while !left.is_empty() {
            let records = self
                .log
                .read(left.start, usize::MAX, Duration::ZERO)
                .await?
                .records;
            left.start = records.last().map_or(left.end, |last| last.offset + 1);
            let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
            found.extend(
                records
                    .iter()
                    .map(|record| (Item::Record(record.offset), text(&record.value))),
            );
        }
        Ok(found)
    }
}
