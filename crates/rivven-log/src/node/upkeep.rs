//! Periodic work: checkpoints, retention, gauges, and the end of reported faults.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::TopicRef;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{
    disk::Slot,
    metrics::{LAG_RECORDS, STORED_BYTES},
    state::{Node, Replica, lock},
};

/// Settings of a topic, or of the cluster, that limit the size of each partition and the age of its records.
const RETENTION_BYTES: &str = "x-retention-bytes";
const RETENTION_MS: &str = "x-retention-ms";

/// Number of upkeep intervals for which a full disk is reported. Only a further write can tell if there is room.
const FULL_INTERVALS: u32 = 3;

/// Number of replicas that are tidied at a time, so that their syncs overlap.
const MAX_AT_ONCE: usize = 8;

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
    /// `None` if this node leads no partition.
    lag: Option<u64>,
}

impl Totals {
    fn add(&mut self, replica: &Replica) {
        let state = lock(&replica.state);
        self.bytes += state.summary.map_or(0, |summary| summary.bytes);
        if let Some(leading) = &state.leading {
            *self.lag.get_or_insert(0) += leading.core.lag();
        }
    }
}

/// Check of the whole store. It runs to its end, and only once at a time, because on a hung disk it keeps a thread.
#[derive(Default)]
struct Review(Option<JoinHandle<Option<()>>>);

impl Review {
    /// Starts `check` unless the last one still runs, and waits for it up to the stall limit.
    async fn run(&mut self, node: &Node, check: impl Future<Output = ()> + Send + 'static) {
        if self.0.as_ref().is_none_or(JoinHandle::is_finished) {
            let running = self.0.insert(node.tasks.spawn(check));
            drop(timeout(node.options.stall_limit, running).await);
        }
    }
}

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let mut earlier: BTreeMap<String, Totals> = BTreeMap::new();
    let (mut files, mut set_aside) = (Review::default(), Review::default());
    loop {
        sleep(node.options.upkeep_interval).await;
        review_faults(&node);
        files.run(&node, Arc::clone(&node).review_files()).await;
        drop(timeout(node.options.stall_limit, node.close_kept()).await);
        set_aside.run(&node, Arc::clone(&node).review_set_aside()).await;
        let topics = tidy_all(&node).await;
        for (name, before) in &earlier {
            let now = topics.get(name);
            let lag = before.lag.filter(|_| now.is_none_or(|now| now.lag.is_none()));
            set_gauges(name, now.is_none().then_some(0), lag.map(|_| 0));
        }
        for (name, totals) in &topics {
            set_gauges(name, Some(totals.bytes), totals.lag);
        }
        earlier = topics;
    }
}

fn set_gauges(topic: &str, bytes: Option<u64>, lag: Option<u64>) {
    for (gauge, value) in [(STORED_BYTES, bytes), (LAG_RECORDS, lag)] {
        if let Some(value) = value {
            metrics::gauge!(gauge, "topic" => topic.to_owned()).set(value as f64);
        }
    }
}

/// Forgets the faults that are over.
fn review_faults(node: &Node) {
    let is_over = |at: &mut Instant| at.elapsed() >= FULL_INTERVALS * node.options.upkeep_interval;
    node.change_faults(|faults| {
        faults.refused_append.take_if(is_over);
        faults.refused_piece.take_if(is_over);
        faults.not_set_aside.retain(|_, (at, _)| !is_over(at));
    });
}

/// Tidies all replicas, and returns the totals by topic.
async fn tidy_all(node: &Arc<Node>) -> BTreeMap<String, Totals> {
    let (mut topics, mut running) = (BTreeMap::new(), FuturesUnordered::new());
    let mut replicas = node.replicas.assigned();
    // A checkpoint would fail the replica, and so close its last copy.
    replicas.retain(|replica| !lock(&node.faults).lost_files.contains_key(&replica.key));
    let now_ms = if replicas.is_empty() {
        None
    } else {
        node.read_clocks().await
    };
    for replica in replicas {
        let map = node.partitions.assignments();
        let Some(topic) = map.topic_of(replica.key.0) else {
            continue;
        };
        let name = topic.name.to_string();
        let totals = topics.entry(name).or_insert_with(|| Totals {
            limits: limits_of(topic),
            bytes: 0,
            lag: None,
        });
        drop(map);
        totals.add(&replica);
        // A replica whose disk hangs must not end the retention of the others.
        running.push(timeout(
            node.options.stall_limit,
            tidy(node, replica, totals.limits, now_ms),
        ));
        if running.len() >= MAX_AT_ONCE {
            running.next().await;
        }
    }
    while running.next().await.is_some() {}
    topics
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
/// Without the time of the cluster, no record expires.
async fn tidy(node: &Arc<Node>, replica: Arc<Replica>, limits: Limits, now_ms: Option<u64>) -> Option<()> {
    let (summary, watermark) = {
        let mut state = lock(&replica.state);
        let watermark = state.leading.as_mut().map(|leading| {
            leading.core.announce_watermark();
            leading.settle(node, &replica);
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
    let keep_from_ms = now_ms
        .zip(limits.ms)
        .map_or(0, |(now_ms, ms)| now_ms.saturating_sub(ms));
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
    node.patiently(&replica, work).await?
}
