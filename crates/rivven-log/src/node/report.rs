//! [`Report`]: sizes and lag of this node's replicas, for the status and the metrics.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::{
    disk::Space,
    monitoring::{ProblemKind, StoreStatus, TopicStatus},
};
use rivven_types::internal::{ShellCommand, lock};
use tokio::time::Instant;

use super::{
    capacity::Capacity,
    metrics::{DISK_FREE_BYTES, DISK_SIZE_BYTES, LAG_RECORDS, STORED_BYTES},
    retention::{Limits, SettingNames},
    service::{Advice, traffic::Stored},
    state::Node,
    vain_deletions::Baseline,
    warning::{Forecast, TopicSize},
};
use crate::{findings::RETENTION_IGNORED, store::Key};

/// Content of the last report.
#[derive(Default)]
pub(super) struct Report {
    topics: Vec<String>,
    ignored: Option<String>,
    pub(super) forecast: Forecast,
    /// Content of the file of [`Baseline`].
    pub(super) saved_baseline: Option<Baseline>,
    /// Replicas that were in sync at the last report.
    synced: BTreeSet<Key>,
    /// Total size of the replicas that were out of sync at the last report.
    unsynced_bytes: u64,
}

impl Report {
    pub(super) fn publish(&mut self, node: &Node, capacity: &Capacity) {
        let space = capacity.space;
        let Sums {
            topics,
            sizes,
            ignored,
        } = Sums::of(node);
        let gone = self.topics.drain(..).filter(|name| !topics.contains_key(name));
        let figures = topics
            .values()
            .map(|topic| (topic.name.clone(), topic.bytes, topic.lag));
        for (name, bytes, lag) in gone.map(|name| (name, 0, 0)).chain(figures) {
            metrics::gauge!(STORED_BYTES, "topic" => name.clone()).set(bytes as f64);
            metrics::gauge!(LAG_RECORDS, "topic" => name).set(lag as f64);
        }
        self.topics.extend(topics.keys().cloned());
        if let Some(cause) = ignored.as_ref().filter(|_| ignored != self.ignored) {
            tracing::warn!(
                cause,
                "ignoring a limit that is neither a whole number nor `unlimited`"
            );
        }
        self.ignored.clone_from(&ignored);
        if let Some(Space { free, size }) = space {
            metrics::gauge!(DISK_FREE_BYTES).set(free as f64);
            metrics::gauge!(DISK_SIZE_BYTES).set(size as f64);
        }
        let mut store = StoreStatus::default();
        store.bytes = topics.values().map(|topic| topic.bytes).sum();
        (store.free_bytes, store.disk_bytes) = space.map(|space| (space.free, space.size)).unzip();
        store.capacity_bytes = Some(capacity.bytes()).filter(|bytes| *bytes < u64::MAX);
        let synced = in_sync(node);
        self.discount_copies(node, &synced);
        let warning = self.forecast.warn(Instant::now(), capacity, sizes);
        node.change_faults(|faults| {
            // When the "nearly full" warning ends, also clear the warnings about refused writes. `review_refusals`
            // clears them only if it has seen the store full. But a store can refuse a write without ever being
            // measured as full.
            if faults.warning.is_some() && warning.is_none() {
                faults.end_refusals();
            }
            faults.warning.clone_from(&warning);
        });
        let service = &node.service;
        service.note(ProblemKind::StoreNearlyFull, warning);
        service.note(RETENTION_IGNORED, ignored.map(|message| Advice::new(message, [])));
        service.set_usage(
            Some(capacity.comfortable_bytes()).filter(|bytes| *bytes < u64::MAX),
            synced,
        );
        service.set_rows(store, topics.into_values().collect());
    }

    /// Excludes catch-up traffic (old records copied from other nodes) from the forecast of when the store will be
    /// full.
    ///
    /// Catch-up traffic is estimated as the growth of the replicas that were missing or out of sync at the last report.
    fn discount_copies(&mut self, node: &Node, synced: &[Stored]) {
        let replicas = node.replicas.assigned();
        let bytes_outside = |keys: &BTreeSet<Key>| -> u64 {
            let others = replicas.iter().filter(|replica| !keys.contains(&replica.key));
            others
                .filter_map(|replica| Some(lock(&replica.state).summary?.bytes))
                .sum()
        };
        self.forecast
            .discount_copies(bytes_outside(&self.synced).saturating_sub(self.unsynced_bytes));
        self.synced = synced.iter().map(|stored| stored.key).collect();
        self.unsynced_bytes = bytes_outside(&self.synced);
    }
}

impl Node {
    /// Rate limit for the stored batches that this node sends to lagging followers.
    pub(super) fn copy_bytes_per_second(&self) -> u64 {
        let set = self.partitions.assignments().effective().copy_bytes_per_second();
        set.unwrap_or(self.options.catch_up_bytes_per_second)
    }
}

/// Lists this node's in-sync replicas. Their growth measures the append traffic, because an in-sync replica does not
/// copy old records from another node.
fn in_sync(node: &Node) -> Vec<Stored> {
    let map = node.partitions.assignments();
    let me = node.cluster.me().node;
    let stored = node.replicas.assigned().into_iter().filter_map(|replica| {
        let (topic, partition) = replica.key;
        map.partition_of(topic, partition)?
            .in_sync()
            .find(|synced| *synced == me)?;
        let summary = lock(&replica.state).summary?;
        Some(Stored {
            key: replica.key,
            offsets: summary.start..summary.last.offset,
            bytes: summary.bytes,
        })
    });
    stored.collect()
}

/// Sizes, record counts and lag of this node's replicas, summed by topic.
struct Sums {
    topics: BTreeMap<String, TopicStatus>,
    sizes: Vec<TopicSize>,
    /// Message about the first retention setting that is invalid and therefore ignored.
    ignored: Option<String>,
}

impl Sums {
    fn of(node: &Node) -> Self {
        let map = node.partitions.assignments();
        let mut topics = BTreeMap::new();
        let mut sizes = Vec::new();
        let mut ignored = None;
        for replicas in node
            .replicas
            .assigned()
            .chunk_by(|one, next| one.topic_id() == next.topic_id())
        {
            let Some(topic) = replicas
                .first()
                .and_then(|replica| map.topic_of(replica.topic_id()))
            else {
                continue;
            };
            let mut sum = TopicStatus::default();
            sum.name = topic.name.to_string();
            sum.partitions = topic.partition_count();
            let mut led = 0;
            for replica in replicas {
                let state = lock(&replica.state);
                sum.bytes += state.summary.map_or(0, |summary| summary.bytes);
                if let Some(leading) = &state.leading {
                    sum.records += leading.core.watermark().offset.saturating_sub(state.start());
                    sum.lag += leading.core.lag();
                    // Count the partition only if its watermark is current. A new leader does not know yet how many
                    // records the previous leader has committed.
                    led += u32::from(leading.core.watermark().is_current);
                }
            }
            sum.counted_partitions = Some(led);
            let limits = Limits::of(&topic.settings, map.settings());
            sizes.push(TopicSize {
                name: sum.name.clone(),
                bytes: sum.bytes,
                replicas: replicas.len() as u64,
                limit: limits.bytes,
            });
            ignored = ignored.or_else(|| Some(describe_ignored(&sum.name, limits.ignored?)));
            topics.insert(sum.name.clone(), sum);
        }
        Self {
            topics,
            sizes,
            ignored,
        }
    }
}

fn describe_ignored(topic: &str, SettingNames { current, old }: SettingNames) -> String {
    format!(
        "`{old}` is no whole number, so topic {topic} keeps all records; to delete old ones, or to confirm that \
         with `unlimited`: `{}`",
        ShellCommand::new("rivven-node topic change")
            .operand(topic)
            .option("--set", format_args!("{current}=LIMIT"))
    )
}
