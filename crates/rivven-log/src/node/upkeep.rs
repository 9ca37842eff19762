//! Periodic upkeep of a store: saves checkpoints, applies retention, reports usage, and clears faults that have ended.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use rivven_cluster::Position;
use rivven_types::internal::lock;
use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use super::{
    disk::Slot,
    erase,
    report::Report,
    retention::Limits,
    state::{Node, Replica},
    vain_deletions::Baseline,
    warning::Forecast,
};
use crate::protocol::Expiry;

/// Number of upkeep intervals for which a full disk is reported after the last refused write. The report ends by age
/// because some stores do not report their free space.
const FULL_INTERVALS: u32 = 3;

/// Number of replicas that are tidied at a time, so that their syncs overlap.
const MAX_AT_ONCE: usize = 8;

/// Most replicas that get a checkpoint in one upkeep, not counting replicas that must free space.
///
/// A checkpoint costs several syncs, and only shortens the next opening of its replica. The replicas that have waited
/// longest go first.
const MAX_CHECKPOINTS: usize = 128;

/// Longest wait for a checkpoint under an age limit, in upkeep intervals. The wait is bounded because a record cannot
/// expire until a checkpoint covers it.
const MAX_WAIT_INTERVALS: u32 = 3;
/// A replica may wait for its checkpoint for the age limit divided by this number, if that is longer than
/// [`MAX_WAIT_INTERVALS`].
const MAX_WAIT_SHARE: u64 = 10;

/// Number of times within `producer_expiry` that a replica looks for expired producers: hourly by default.
const REVIEWS_PER_EXPIRY: u64 = 48;

/// Most replicas that look for expired producers in one upkeep. Each of them may need a checkpoint.
const MAX_PRODUCER_REVIEWS: usize = 1_024;

/// Background check of the whole store. A check is never cancelled, and at most one runs at a time, because each check
/// occupies a thread while the disk hangs.
#[derive(Default)]
struct Review(Option<JoinHandle<Option<()>>>);

impl Review {
    /// Starts `check` and waits for it, up to the stall limit. Does nothing if the previous check still runs.
    async fn run(&mut self, node: &Node, check: impl Future<Output = ()> + Send + 'static) {
        if self.0.as_ref().is_none_or(JoinHandle::is_finished) {
            let running = self.0.insert(node.tasks.spawn_essential("records-check", check));
            drop(timeout(node.options.stall_limit, running).await);
        }
    }
}

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let [mut files, mut set_aside, mut space] = <[Review; 3]>::default();
    let report = Arc::new(Mutex::new(first_report(&node).await));
    node.tasks
        .spawn_loop("records-erase", erase::run(Arc::clone(&node)));
    loop {
        space
            .run(&node, review_space(Arc::clone(&node), Arc::clone(&report)))
            .await;
        node.review_backups().await;
        let _ = timeout(node.options.upkeep_interval, node.early_upkeep.notified()).await;
        review_faults(&node);
        files.run(&node, Arc::clone(&node).review_files()).await;
        drop(timeout(node.options.stall_limit, node.close_kept()).await);
        set_aside.run(&node, Arc::clone(&node).review_set_aside()).await;
        node.review_deleted().await;
        tidy_all(&node).await;
        node.flush.notify_one();
    }
}

async fn review_space(node: Arc<Node>, report: Arc<Mutex<Report>>) {
    if let Some(capacity) = node.review_capacity().await {
        node.review_refusals(&capacity);
        node.give_up_full_replicas(&capacity);
        lock(&report).publish(&node, &capacity);
        save_baseline(&node, &report).await;
    }
}

/// Returns the first report, which knows whether deletions had freed nothing before the restart.
async fn first_report(node: &Node) -> Report {
    let replicas = Arc::clone(&node.replicas);
    let read = node.tasks.blocking(move || Baseline::read(replicas.store.dir()?));
    let baseline = timeout(node.options.stall_limit, read)
        .await
        .ok()
        .and_then(Result::ok)
        .flatten();
    let mut report = Report::default();
    report.forecast = Forecast::after(baseline);
    report.saved_baseline = baseline;
    report
}

/// Updates the file of [`Baseline`]. If that fails, the next review tries again.
async fn save_baseline(node: &Node, report: &Mutex<Report>) {
    let baseline = lock(report).forecast.vain_deletions();
    if baseline == lock(report).saved_baseline {
        return;
    }
    let replicas = Arc::clone(&node.replicas);
    let write = move || {
        replicas
            .store
            .dir()
            .map_or(Ok(()), |dir| Baseline::write(dir, baseline))
    };
    if matches!(node.tasks.blocking(write).await, Ok(Ok(()))) {
        lock(report).saved_baseline = baseline;
    }
}

/// Forgets the faults that are over.
fn review_faults(node: &Node) {
    let is_over = |at: &mut Instant| at.elapsed() >= FULL_INTERVALS * node.options.upkeep_interval;
    node.change_faults(|faults| {
        faults.refused_append.take_if(is_over);
        faults.refused_piece.take_if(is_over);
        faults
            .not_set_aside
            .retain(|_, attempt| !is_over(&mut attempt.at));
    });
}

async fn tidy_all(node: &Arc<Node>) {
    let mut replicas = node.replicas.assigned();
    // Skip replicas whose files are lost. A checkpoint needs their directory, and retention could remove a part of the
    // last copy.
    replicas.retain(|replica| !lock(&node.faults).lost_files.contains_key(&replica.key));
    if replicas.is_empty() {
        return;
    }
    replicas.sort_by_cached_key(|replica| lock(&replica.state).tidied);
    let now_ms = node.read_clocks().await;
    let mut running = FuturesUnordered::new();
    let mut checkpoints = 0..MAX_CHECKPOINTS;
    let mut reviews = 0..MAX_PRODUCER_REVIEWS;
    for replica in replicas {
        let limits = {
            let map = node.partitions.assignments();
            map.topic_of(replica.topic_id())
                .map(|topic| Limits::of(&topic.settings, map.settings()))
        };
        let Some(limits) = limits else {
            continue;
        };
        let producers_from_ms =
            now_ms.and_then(|now_ms| begin_producer_review(node, &replica, now_ms, &mut reviews));
        if !is_due(node, &replica, limits, &mut checkpoints) && producers_from_ms.is_none() {
            continue;
        }
        // The timeout keeps a replica whose disk hangs from blocking the retention of other replicas.
        running.push(timeout(
            node.options.stall_limit,
            tidy(node, replica, limits, now_ms, producers_from_ms),
        ));
        if running.len() >= MAX_AT_ONCE {
            running.next().await;
        }
    }
    while running.next().await.is_some() {}
}

/// Starts a review of a replica's producers, if one is due and the budget `reviews` allows it. Returns the time before
/// which producers expire.
fn begin_producer_review(
    node: &Node,
    replica: &Replica,
    now_ms: u64,
    reviews: &mut impl Iterator,
) -> Option<u64> {
    let expiry_ms = u64::try_from(node.options.producer_expiry.as_millis()).unwrap_or(u64::MAX);
    let mut state = lock(&replica.state);
    let is_recent = |at_ms: u64| at_ms.abs_diff(now_ms) < expiry_ms / REVIEWS_PER_EXPIRY;
    let keep_from_ms = now_ms.saturating_sub(expiry_ms);
    let times_ms = state.summary?.producer_times_ms?;
    let has_work = times_ms.oldest < keep_from_ms || times_ms.newest > now_ms && !is_recent(times_ms.newest);
    if !has_work || state.producers_reviewed_ms.is_some_and(is_recent) {
        return None;
    }
    reviews.next()?;
    state.producers_reviewed_ms = Some(now_ms);
    Some(keep_from_ms)
}

/// Returns whether a replica should be tidied now: it may have records to remove, or it gets a checkpoint from the
/// budget `checkpoints`. Also announces the watermark to the replica's followers.
fn is_due(node: &Arc<Node>, replica: &Arc<Replica>, limits: Limits, checkpoints: &mut impl Iterator) -> bool {
    let is_nearly_full = lock(&node.faults).warning.is_some();
    let mut state = lock(&replica.state);
    if let Some(leading) = &mut state.leading {
        leading.core.announce_watermark();
        leading.settle(node, replica);
    }
    let Some(summary) = state.current() else {
        return false;
    };
    let has_committed = summary.start < summary.watermark;
    let is_too_large = limits.bytes.is_some_and(|limit| summary.bytes > limit) && has_committed;
    if summary.is_saved() {
        let has_deleted = state
            .deleted
            .is_some_and(|deleted| summary.start < deleted.offset);
        return is_too_large || has_committed && (limits.ms.is_some() || has_deleted);
    }
    let must_make_room =
        is_too_large || state.trimmed < state.deleted || is_nearly_full && limits.ms.is_some();
    let waited = state.waiting_since.get_or_insert_with(Instant::now).elapsed();
    let is_overdue = is_overdue(waited, limits.ms, node.options.upkeep_interval);
    let is_due = must_make_room || is_overdue || checkpoints.next().is_some();
    if is_due {
        state.waiting_since = None;
        state.tidied = Some(Instant::now());
    }
    is_due
}

fn is_overdue(waited: Duration, limit_ms: Option<u64>, interval: Duration) -> bool {
    let share = limit_ms.map(|ms| Duration::from_millis(ms / MAX_WAIT_SHARE));
    share.is_some_and(|share| waited >= share.max(MAX_WAIT_INTERVALS * interval))
}

/// Saves the checkpoint of a replica and applies the limits. Without the time of the cluster, no record expires.
async fn tidy(
    node: &Arc<Node>,
    replica: Arc<Replica>,
    limits: Limits,
    now_ms: Option<u64>,
    producers_from_ms: Option<u64>,
) -> Option<()> {
    let expiry = match producers_from_ms {
        Some(keep_from_ms) => Some(Expiry {
            now_ms: node.time_ms().await,
            keep_from_ms,
        }),
        None => None,
    };
    let keep_from_ms = now_ms
        .zip(limits.ms)
        .map_or(0, |(now_ms, ms)| now_ms.saturating_sub(ms));
    let work = move |node: &Arc<Node>, replica: &Arc<Replica>, mut slot: Slot| {
        let storage = slot.as_mut().filter(|_| replica.is_intact())?;
        // Read the watermark again while the storage is locked. After an unclean election, a value that was read
        // earlier could be too high.
        if let Some(leading) = &lock(&replica.state).leading {
            storage.committed(leading.core.watermark().offset);
        }
        let deleted = lock(&replica.state).deleted;
        storage.deleted = deleted.unwrap_or(Position::EMPTY);
        storage.is_nearly_full = lock(&node.faults).warning.is_some();
        let tidied = storage.tidy(limits.bytes.unwrap_or(u64::MAX), keep_from_ms);
        let expire = |expiry| storage.expire_producers(expiry);
        if let Err(error) = tidied.and_then(|()| expiry.map_or(Ok(()), expire)) {
            // Open files may be the last copy, so the next check of the files decides when they are closed.
            if !node.replicas.has_lost_files(replica) {
                node.fail(replica, &error);
            }
            return None;
        }
        let mut state = lock(&replica.state);
        let summary = storage.summary();
        state.summary = Some(summary);
        if storage.deleted.offset <= summary.watermark {
            state.trimmed = deleted;
        }
        state.leading.as_mut()?.core.handle_trimmed(summary.start);
        Some(())
    };
    node.exclusively_untimed(&replica, work).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_limit_bounds_the_wait_for_a_checkpoint() {
        let after =
            |seconds, limit_ms| is_overdue(Duration::from_secs(seconds), limit_ms, Duration::from_secs(10));
        assert!(!after(29, Some(5_000)) && after(30, Some(5_000)));
        assert!(!after(359, Some(3_600_000)) && after(360, Some(3_600_000)));
        assert!(!after(86_400, None));
    }
}
