//! Metrics: duration of each stage of a write, and lag of the followers. Reported through the `metrics` facade.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use metrics::{Gauge, Histogram, gauge, histogram};
use openraft::async_runtime::watch::WatchReceiver;
use openraft_rt_tokio::TokioWatchReceiver;
use rivven_raft_store::LogActivity;
use rivven_transport_rpc::internal::Ticks;
use rivven_types::{NodeId, internal::lock};
use tokio::time::Instant;

use super::sync_time::SyncTime;
use crate::{
    metrics::{
        FOLLOWER_LAG_ENTRIES, REPLICATE_SECONDS, WRITE_APPLY_SECONDS, WRITE_COMMIT_SECONDS,
        WRITE_QUEUE_SECONDS, WRITE_SECONDS,
    },
    types::{LogId, RaftMetrics},
};

/// Number of appends and commits whose time is kept. Far more than occur between a proposal and its response.
const MARKS: usize = 1_024;

/// Interval at which the lag of followers is reported.
const LAG_INTERVAL: Duration = Duration::from_secs(1);

/// Metrics of writes. The handles are created when the node starts, so a recorder must be installed before.
pub(crate) struct WriteMetrics {
    marks: Mutex<Marks>,
    /// Writes of the newest core's log.
    log: Mutex<LogActivity>,
    sync_time: Mutex<SyncTime>,
    queue: Histogram,
    commit: Histogram,
    apply: Histogram,
    whole: Histogram,
}

/// Times at which entries up to an index were passed to the log, and were known to be committed.
#[derive(Default)]
struct Marks {
    appended: VecDeque<(u64, Instant)>,
    committed: VecDeque<(u64, Instant)>,
}

impl Default for WriteMetrics {
    fn default() -> Self {
        Self {
            marks: Mutex::default(),
            log: Mutex::default(),
            sync_time: Mutex::default(),
            queue: histogram!(WRITE_QUEUE_SECONDS),
            commit: histogram!(WRITE_COMMIT_SECONDS),
            apply: histogram!(WRITE_APPLY_SECONDS),
            whole: histogram!(WRITE_SECONDS),
        }
    }
}

impl WriteMetrics {
    /// Records that the proposal with the entry at `index` was answered.
    pub(crate) fn answered(&self, index: u64, proposed: Instant) {
        let now = Instant::now();
        self.whole.record(now.saturating_duration_since(proposed));
        let (appended, committed) = {
            let marks = self.marks();
            (reached(&marks.appended, index), reached(&marks.committed, index))
        };
        // Marks are missing if the log was truncated in between.
        let (Some(appended), Some(committed)) = (appended, committed) else {
            return;
        };
        self.queue.record(appended.saturating_duration_since(proposed));
        self.commit.record(committed.saturating_duration_since(appended));
        self.apply.record(now.saturating_duration_since(committed));
    }

    /// Records that entries up to `index` were passed to the log.
    pub(crate) fn appended(&self, index: u64) {
        mark(&mut self.marks().appended, index);
    }

    /// Records that entries up to `index` are committed.
    pub(crate) fn committed(&self, index: u64) {
        mark(&mut self.marks().committed, index);
    }

    /// Writes of the newest core's log.
    pub(crate) fn log(&self) -> MutexGuard<'_, LogActivity> {
        // The value is replaced as a whole.
        lock(&self.log)
    }

    /// Time that an entry may have to wait for a disk that is as slow as this node's.
    pub(crate) fn wait_for_disk(&self) -> Duration {
        let log = self.log();
        // The write in progress counts too, because it is the first sign that a disk has become slow.
        let latest = log.latency().max(log.writing_for()).unwrap_or_default();
        lock(&self.sync_time).wait_for_disk(Instant::now(), latest)
    }

    fn marks(&self) -> MutexGuard<'_, Marks> {
        // No critical section can leave the marks inconsistent.
        lock(&self.marks)
    }
}

/// Time at which `index` was reached.
fn reached(marks: &VecDeque<(u64, Instant)>, index: u64) -> Option<Instant> {
    let at = marks.partition_point(|(upto, _)| *upto < index);
    marks.get(at).map(|(_, at)| *at)
}

/// Records that `upto` was reached. After a truncation, indexes are reached again.
fn mark(marks: &mut VecDeque<(u64, Instant)>, upto: u64) {
    while marks.back().is_some_and(|(last, _)| *last >= upto) {
        marks.pop_back();
    }
    if marks.len() >= MARKS {
        marks.pop_front();
    }
    marks.push_back((upto, Instant::now()));
}

/// Maximum number of followers whose lag is reported.
const MAX_FOLLOWERS: usize = 64;

/// Lag gauges of followers. They are set to 0 when dropped, because recorders outlive the core.
#[derive(Default)]
struct LagGauges(BTreeMap<NodeId, Gauge>);

impl Drop for LagGauges {
    fn drop(&mut self) {
        self.0.values().for_each(|gauge| gauge.set(0.0));
    }
}

/// Reports the number of entries that each follower lacks, while this node leads. Ends with the core.
pub(crate) async fn report_lag(metrics: TokioWatchReceiver<RaftMetrics>, ticks: Ticks) {
    let mut gauges = LagGauges::default();
    loop {
        ticks.sleep(LAG_INTERVAL).await;
        let lags = lags(&metrics.borrow_watched());
        for node in lags.keys() {
            if gauges.0.len() < MAX_FOLLOWERS {
                gauges
                    .0
                    .entry(*node)
                    .or_insert_with(|| gauge!(FOLLOWER_LAG_ENTRIES, "peer" => node.to_string()));
            }
        }
        // The gauge is 0 for nodes that are no longer followers, and while another node leads.
        for (node, gauge) in &gauges.0 {
            gauge.set(
                lags.get(node)
                    .map_or(0.0, |lag| f64::from(u32::try_from(*lag).unwrap_or(u32::MAX))),
            );
        }
        gauges.0.retain(|node, _| lags.contains_key(node));
    }
}

/// Number of entries that each follower lacks, as far as the leader knows; empty on other nodes.
fn lags(metrics: &RaftMetrics) -> BTreeMap<NodeId, u64> {
    let last = metrics.last_log_index.map_or(0, |last| last.saturating_add(1));
    let followers = metrics
        .replication
        .iter()
        .flatten()
        .filter(|(node, _)| **node != metrics.id);
    let has = |matched: Option<LogId>| matched.map_or(0, |id| id.index.saturating_add(1));
    followers
        .map(|(node, matched)| (*node, last.saturating_sub(has(*matched))))
        .collect()
}

/// Histogram of the time until a follower has entries on disk, as measured by the leader.
pub(crate) fn replicate_seconds(peer: NodeId) -> Histogram {
    histogram!(REPLICATE_SECONDS, "peer" => peer.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_index_was_reached_by_the_first_mark_beyond_it() {
        let mut marks = VecDeque::new();
        let begin = Instant::now();
        for upto in [3, 7, 8] {
            tokio::time::sleep(Duration::from_secs(1)).await;
            mark(&mut marks, upto);
        }
        let after = |index| reached(&marks, index).map(|at| (at - begin).as_secs());
        assert_eq!(
            [0, 3, 4, 7, 8, 9].map(after),
            [Some(1), Some(1), Some(2), Some(2), Some(3), None]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_that_was_shortened_reaches_its_indexes_again() {
        let mut marks = VecDeque::new();
        for upto in [3, 7, 9, 5] {
            mark(&mut marks, upto);
        }
        assert_eq!(marks.iter().map(|(upto, _)| *upto).collect::<Vec<_>>(), [3, 5]);
        for upto in 0..5_000 {
            mark(&mut marks, upto + 6);
        }
        assert_eq!(marks.len(), MARKS);
    }

    #[test]
    fn the_lag_that_a_core_told_ends_with_it() {
        let value = Arc::new(AtomicU64::new(0));
        let gauge = Gauge::from_arc(value.clone());
        let gauges = LagGauges(BTreeMap::from([(2, gauge)]));
        gauges.0.values().for_each(|gauge| gauge.set(7.0));
        let lag = || f64::from_bits(value.load(Ordering::Relaxed));
        assert!(lag() > 6.0);
        drop(gauges);
        assert!(lag() < 1.0);
    }
}
