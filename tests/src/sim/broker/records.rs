//! Writers and a reader, and the comparison of what they saw with the logs at the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use rivven_cluster::Outcome;
use rivven_log::{LogClient, LogError, PartitionLog};
use rivven_sim::World;
use tokio::{task::JoinSet, time::sleep};

/// Timeout of an append: longer than a leader waits for silent replicas, and short enough to end during some faults.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub(super) struct Records(Arc<Mutex<Seen>>);

#[derive(Clone, Default)]
struct Seen {
    /// Partition, offset and content of acknowledged records.
    acknowledged: Vec<(u32, u64, Bytes)>,
    read: Vec<(u32, u64, Bytes)>,
    /// Records whose append has failed with the outcome *not done*.
    refused: BTreeSet<Bytes>,
    next: u64,
}

impl Records {
    /// Appends a record that differs from all others.
    pub(super) async fn append(&self, log: &PartitionLog, partition: u32) -> Result<u64, LogError> {
        let record = {
            let mut seen = self.0.lock().unwrap();
            seen.next += 1;
            Bytes::from(seen.next.to_string())
        };
        let result = log.append(record.clone()).await;
        let mut seen = self.0.lock().unwrap();
        match &result {
            Ok(offset) => seen.acknowledged.push((partition, *offset, record)),
            Err(error) if error.outcome() == Outcome::NotDone => _ = seen.refused.insert(record),
            Err(_) => {}
        }
        result
    }

    /// Starts three writers and a reader of partition 0, which end when the set is dropped.
    pub(super) fn start_clients(&self, world: &World) -> JoinSet<()> {
        let mut clients: JoinSet<()> = (0..3).map(|_| self.clone().write(world.clone())).collect();
        clients.spawn(self.clone().follow(world.clone()));
        clients
    }

    /// Offset after the last acknowledged record.
    pub(super) fn end(&self) -> u64 {
        let seen = self.0.lock().unwrap();
        seen.acknowledged
            .iter()
            .map(|(_, offset, _)| offset + 1)
            .max()
            .unwrap_or(0)
    }

    /// Compares the logs with all that clients have seen, and returns the number of acknowledged records.
    pub(super) async fn check(&self, world: &World, partitions: u32) -> usize {
        let seen = self.0.lock().unwrap().clone();
        let logs = LogClient::from(&world.client().await);
        let mut stored = BTreeMap::new();
        let mut values = BTreeSet::new();
        for partition in 0..partitions {
            let log = logs.partition("log", partition).await.unwrap();
            let mut tail = log.follow(0);
            for offset in log.offsets().await.unwrap() {
                let value = tail.next().await.unwrap().value;
                assert!(values.insert(value.clone()), "record {value:?} is stored twice");
                assert!(
                    !seen.refused.contains(&value),
                    "record {value:?} was refused, and is stored"
                );
                stored.insert((partition, offset), value);
            }
        }
        for (how, records) in [("acknowledged", &seen.acknowledged), ("read", &seen.read)] {
            for (partition, offset, value) in records {
                let found = stored.get(&(*partition, *offset));
                assert!(
                    found == Some(value),
                    "record {value:?} was {how} at {offset}, where {found:?} is"
                );
            }
        }
        let count = seen.acknowledged.len();
        let read = seen.read.len();
        world.trace().event(format_args!(
            "{count} acknowledged and {read} read records are found"
        ));
        count
    }

    async fn write(self, world: World) {
        let log = open(&world).await;
        let mut last = None;
        loop {
            if let Ok(offset) = self.append(&log, 0).await {
                assert!(
                    last.replace(offset) < Some(offset),
                    "offset {offset} is before an earlier record"
                );
                world.trace().count("acknowledged");
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    async fn follow(self, world: World) {
        let mut tail = open(&world).await.follow(0);
        loop {
            match tail.next().await {
                Ok(record) => self.0.lock().unwrap().read.push((0, record.offset, record.value)),
                Err(LogError::Unavailable(_)) => sleep(Duration::from_millis(20)).await,
                Err(error) => return world.violation(format_args!("the reader cannot continue: {error}")),
            }
        }
    }
}

/// Partition 0, through a new client.
async fn open(world: &World) -> PartitionLog {
    let logs = LogClient::from(&world.client().await).with_timeout(TIMEOUT);
    loop {
        match logs.partition("log", 0).await {
            Ok(log) => return log,
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}
