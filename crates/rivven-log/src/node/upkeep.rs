//! Periodic work: checkpoints, retention and gauges.

use std::{collections::BTreeMap, sync::Arc};

use rivven_cluster::{TopicRef, unix_ms};
use tokio::time::{sleep, timeout};

use super::{
    disk::Slot,
    metrics::{LAG_RECORDS, STORED_BYTES},
    state::{Node, Replica, lock},
};

/// Settings of a topic, or of the cluster, that limit the size of each partition and the age of its records.
const RETENTION_BYTES: &str = "x-retention-bytes";
const RETENTION_MS: &str = "x-retention-ms";

/// Limits of a topic; `None` keeps everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limits {
    bytes: Option<u64>,
    ms: Option<u64>,
}

/// Limits and sums of the replicas of one topic.
struct Totals {
    limits: Limits,
    bytes: u64,
    lag: u64,
}

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let mut earlier: BTreeMap<String, Totals> = BTreeMap::new();
    loop {
        sleep(node.options.upkeep_interval).await;
        let mut topics = BTreeMap::new();
        for replica in node.replicas.all() {
            let map = node.partitions.assignments();
            let Some(topic) = map.topic_of(replica.key.0) else {
                continue;
            };
            let totals = topics.entry(topic.name.to_string()).or_insert_with(|| Totals {
                limits: limits_of(topic),
                bytes: 0,
                lag: 0,
            });
            drop(map);
            // A replica whose disk hangs must not end the retention of the others.
            let _ = timeout(node.options.stall_limit, tidy(&node, &replica, totals.limits)).await;
            let state = lock(&replica.state);
            totals.bytes += state.summary.map_or(0, |summary| summary.bytes);
            totals.lag += state.leading.as_ref().map_or(0, |leading| leading.core.lag());
        }
        let gone = earlier.keys().filter(|name| !topics.contains_key(*name));
        let current = topics
            .iter()
            .map(|(name, totals)| (name, totals.bytes, totals.lag));
        for (name, bytes, lag) in current.chain(gone.map(|name| (name, 0, 0))) {
            metrics::gauge!(STORED_BYTES, "topic" => name.clone()).set(bytes as f64);
            metrics::gauge!(LAG_RECORDS, "topic" => name.clone()).set(lag as f64);
        }
        earlier = topics;
    }
}

fn limits_of(topic: TopicRef<'_>) -> Limits {
    let number = |setting| {
        let value = topic
            .effective()
            .get(setting)
            .filter(|value| *value != "unlimited")?;
        let warn = |_| {
            let topic = topic.name.as_str();
            tracing::warn!(
                topic,
                setting,
                ?value,
                "ignoring a limit that is neither a whole number nor `unlimited`"
            );
        };
        value.parse().map_err(warn).ok()
    };
    Limits {
        bytes: number(RETENTION_BYTES),
        ms: number(RETENTION_MS),
    }
}

/// Saves the checkpoint of a replica and applies the limits. Does not use the disk if neither can change anything.
async fn tidy(node: &Arc<Node>, replica: &Arc<Replica>, limits: Limits) -> Option<()> {
    let (summary, watermark) = {
        let mut state = lock(&replica.state);
        let watermark = state.leading.as_mut().map(|leading| {
            leading.core.announce_watermark();
            leading.settle(node, replica);
            leading.core.watermark().offset
        });
        let summary = state.summary?;
        (summary, summary.watermark.max(watermark.unwrap_or(0)))
    };
    let is_saved = summary.saved == (summary.last.offset, watermark);
    let may_expire = limits.ms.is_some() || limits.bytes.is_some_and(|limit| summary.bytes > limit);
    if is_saved && !(may_expire && summary.start < watermark) {
        return None;
    }
    let keep_from_ms = limits.ms.map_or(0, |ms| unix_ms().saturating_sub(ms));
    let work = move |node: &Arc<Node>, replica: &Arc<Replica>, mut slot: Slot| {
        let storage = slot.as_mut().filter(|_| replica.is_intact())?;
        // Read again while the storage is locked: after an unclean election, the earlier one could be too high.
        if let Some(leading) = &lock(&replica.state).leading {
            storage.committed(leading.core.watermark().offset);
        }
        let tidied = storage.tidy(limits.bytes.unwrap_or(u64::MAX), keep_from_ms);
        tidied.map_err(|error| node.fail(replica, &error)).ok()?;
        let (mut state, summary) = (lock(&replica.state), storage.summary());
        state.summary = Some(summary);
        state.leading.as_mut()?.core.handle_trimmed(summary.start);
        Some(())
    };
    node.patiently(replica, work).await?
}
