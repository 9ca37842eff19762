//! [`Report`]: sizes and lag of this node's replicas, for the status and the metrics.

use std::collections::BTreeMap;

use rivven_cluster::{ProblemKind, StoreStatus, TopicStatus, disk::Space};

use super::{
    metrics::{DISK_FREE_BYTES, DISK_SIZE_BYTES, LAG_RECORDS, STORED_BYTES},
    retention::Limits,
    state::{Node, lock},
};

const LOG_TARGET: &str = "rivven_log::node::upkeep";

/// Content of the last report.
#[derive(Default)]
pub(super) struct Report {
    topics: Vec<String>,
    ignored: Option<String>,
}

impl Report {
    pub(super) fn publish(&mut self, node: &Node, space: Option<Space>) {
        let (topics, ignored) = sum_up(node);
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
            tracing::warn!(target: LOG_TARGET, cause, "ignoring a limit that is neither a whole number nor `unlimited`");
        }
        self.ignored.clone_from(&ignored);
        if let Some(Space { free, size }) = space {
            metrics::gauge!(DISK_FREE_BYTES).set(free as f64);
            metrics::gauge!(DISK_SIZE_BYTES).set(size as f64);
        }
        let mut store = StoreStatus::default();
        store.bytes = topics.values().map(|topic| topic.bytes).sum();
        (store.free_bytes, store.disk_bytes) = space.map(|space| (space.free, space.size)).unzip();
        let service = &node.service;
        service.note(
            ProblemKind::StoreNearlyFull,
            space.and_then(|space| nearly_full(space, store.bytes)),
        );
        service.note(ProblemKind::RetentionIgnored, ignored);
        service.set_rows(store, topics.into_values().collect());
    }
}

/// Message about a disk with less than a tenth and less than 1 GiB left, of which the records take `used` bytes.
fn nearly_full(space: Space, used: u64) -> Option<String> {
    (space.free < (space.size / 10).min(1 << 30)).then(|| {
        let [free, size, used] = [space.free, space.size, used].map(|bytes| bytes >> 20);
        format!(
            "the disk of its records has {free} of {size} MiB left, and they take {used} MiB; free some space, or lower \
             `retention-time` or `retention-size` of the topics"
        )
    })
}

/// Figures by topic, and the message about the first limit of retention that is ignored.
fn sum_up(node: &Node) -> (BTreeMap<String, TopicStatus>, Option<String>) {
    let map = node.partitions.assignments();
    let mut topics = BTreeMap::new();
    let mut ignored = None;
    for replicas in node
        .replicas
        .assigned()
        .chunk_by(|one, next| one.key.0 == next.key.0)
    {
        let Some(topic) = replicas.first().and_then(|replica| map.topic_of(replica.key.0)) else {
            continue;
        };
        let mut sum = TopicStatus::default();
        sum.name = topic.name.to_string();
        for replica in replicas {
            let state = lock(&replica.state);
            sum.bytes += state.summary.map_or(0, |summary| summary.bytes);
            if let Some(leading) = &state.leading {
                sum.records += leading.core.watermark().offset.saturating_sub(state.start());
                sum.lag += leading.core.lag();
            }
        }
        ignored = ignored.or_else(|| {
            let name = &sum.name;
            let (unchecked, checked) = Limits::of(&topic.settings, map.settings()).ignored?;
            Some(format!(
                "`{unchecked}` is no whole number, so topic {name} keeps all records; to delete old ones, or to confirm \
                 that with `unlimited`: `rivven-node topic change {name} --set {checked}=LIMIT`"
            ))
        });
        topics.insert(sum.name.clone(), sum);
    }
    (topics, ignored)
}
