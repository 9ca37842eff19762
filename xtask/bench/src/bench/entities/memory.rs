//! Memory of entities that nobody calls.

use std::time::Duration;

use anyhow::{Result, ensure};
use rivven_cluster::{Consistency, KvEntry};
use tokio::time::{Instant, sleep, sleep_until};
use xtask_support::usage;

use super::cluster::{LIMIT, Nodes, sum_of};
use crate::bench::{
    report::Report,
    width::services::{Add, Counter},
};

/// Start of the keys of entities, and the text of the same length that replaces it, because clients may not write there.
const PREFIX: &str = "rivven/entities/";
const PLAIN_PREFIX: &str = "copied/entities/";

/// Time after which entities with default settings are dropped, the answers to their calls are forgotten, and the nodes
/// have returned that memory.
pub(super) const IDLE_TIME: Duration = Duration::from_secs(75);

/// Number of measurements, a second apart. The lowest counts, because a snapshot takes memory while it is written.
const SAMPLES: usize = 5;

/// A cluster with entities, and one with plain keys of the same names and values.
pub(super) struct Clusters {
    count: u32,
    of_entities: Nodes,
    of_keys: Nodes,
    filled: Instant,
}

impl Clusters {
    /// Calls `count` entities once, and copies their keys with a put for each.
    pub(super) async fn fill(count: u32) -> Result<Self> {
        let of_entities = Box::pin(Nodes::start()).await?;
        let call = async |number: u32| {
            let entity = of_entities
                .client
                .entity::<Counter>(number.to_string())
                .with_timeout(LIMIT);
            anyhow::Ok(entity.call(&Add { amount: 1 }).await?)
        };
        let counted = sum_of(0..count, call).await?;
        ensure!(
            counted == u64::from(count),
            "{count} new entities have counted {counted} calls"
        );

        let kv = of_entities.client.kv().with_timeout(LIMIT);
        let keys = kv.list(PREFIX, usize::MAX, Consistency::Linearizable).await?;
        ensure!(
            keys.len() == count as usize,
            "{count} entities have {} keys",
            keys.len()
        );
        let of_keys = Box::pin(Nodes::start()).await?;
        let kv = of_keys.client.kv().with_timeout(LIMIT);
        let copy = async |(key, entry): (String, KvEntry)| {
            kv.put(key.replacen(PREFIX, PLAIN_PREFIX, 1), entry.value).await?;
            anyhow::Ok(1)
        };
        sum_of(keys, copy).await?;
        Ok(Self {
            count,
            of_entities,
            of_keys,
            filled: Instant::now(),
        })
    }

    /// Compares the clusters once they have been unused for `idle_time`.
    pub(super) async fn measure(self, report: &mut Report, idle_time: Duration) {
        sleep_until(self.filled + idle_time).await;
        let (of_entities, of_keys) = tokio::join!(lowest_mib(&self.of_entities), lowest_mib(&self.of_keys));
        let case = format!("{} idle entities", self.count);
        report.add(case, "memory", (of_entities, "MiB"), &[("plain keys", of_keys)]);
        self.of_entities.stop().await;
        self.of_keys.stop().await;
    }
}

/// Mean memory of a node, without the program's file.
async fn lowest_mib(nodes: &Nodes) -> f64 {
    let pids = nodes.pids();
    let mut lowest = vec![f64::NAN; pids.len()];
    for _ in 0..SAMPLES {
        sleep(Duration::from_secs(1)).await;
        for (pid, lowest) in pids.iter().zip(&mut lowest) {
            let kib = usage::status_of(&pid.to_string(), "RssAnon:");
            *lowest = lowest.min(kib.map_or(f64::NAN, |kib| kib as f64 / 1024.0));
        }
    }
    lowest.iter().sum::<f64>() / lowest.len() as f64
}
