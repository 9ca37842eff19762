//! Decides when a snapshot is due, by the growth of the log since the last one, or because the state has shrunk.
//!
//! The *surplus* is the space that two new snapshots would free: the log since the older one, and twice what the state has
//! lost. A busy log would fill that space again at once, so it is reclaimed only when the log is quiet.

use std::time::Duration;

use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout, timeout_at},
};

/// Smallest growth of the log between two snapshots, in bytes.
const MIN_GROWTH_BYTES: u64 = 8 << 20;

/// Largest growth of the log between two snapshots, in bytes, unless configured otherwise.
pub(crate) const DEFAULT_MAX_GROWTH_BYTES: u64 = 256 << 20;

/// Bytes counted per entry in addition to its command, for its id and storage overhead.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Smallest loss of size, in bytes, for which the snapshots are replaced.
const MIN_SHRINK_BYTES: u64 = 16 << 20;

/// Smallest log file that is replaced by snapshots after a start, in bytes.
const MIN_RECLAIMED_LOG_BYTES: u64 = 32 << 20;

/// Delay of each snapshot after the state has shrunk. A delete in several commands can end before the first, and
/// followers can fetch the entries that the second lets the node purge.
const RECLAIM_DELAY: Duration = Duration::from_secs(10);

/// Snapshots after the state has shrunk: a node keeps two, and the log since the older one.
const RECLAIM_SNAPSHOTS: u8 = 2;

/// Smallest surplus that is reclaimed, in bytes. It must also be half the size of a snapshot, to be worth two of them.
const MIN_SURPLUS_BYTES: u64 = 2 << 20;

/// A log is quiet if it has grown by at most so many bytes within this time.
const QUIET_BYTES: u64 = 256 << 10;
const QUIET_TIME: Duration = Duration::from_secs(20);

/// Smallest loss of size, in bytes, for which memory is returned. That is 128 partitions, whose replicas take far more.
const MIN_FREED_BYTES: u64 = 16 << 10;

/// Shortest time between two reports of such small losses, because each postpones the return of memory.
const FREED_INTERVAL: Duration = Duration::from_secs(30);

/// Rule for taking snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotRule {
    /// After this many entries.
    Entries(u64),
    /// When the log has grown by the size of the last snapshot, or by `most` bytes if that is less. So writing
    /// snapshots costs no more than writing the log, unless the state is larger than `most`.
    Growth {
        /// Growth in bytes after which a snapshot is due in any case.
        most: u64,
    },
}

/// Amount of applied log that no snapshot of this node covers.
///
/// Outlives the cores, so a snapshot stays due until one is stored, even if several cores end before.
#[derive(Debug)]
pub(crate) struct LogGrowth {
    rule: SnapshotRule,
    /// Receivers are notified when a snapshot becomes due, or a surplus arises.
    counts: watch::Sender<Counts>,
    freed: Notify,
}

/// Bytes of log applied so far. A snapshot remembers the value up to which it covers the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AppliedBytes(u64);

#[derive(Debug, Default)]
struct Counts {
    applied: AppliedBytes,
    /// Part of `applied` that stored snapshots cover.
    covered: AppliedBytes,
    /// Bytes of log between the two stored snapshots.
    between: u64,
    /// Size of the state.
    size: u64,
    /// Size of the last snapshot in bytes.
    last: u64,
    /// Largest size of the state since it has last shrunk.
    peak: u64,
    /// Largest size of the state since its snapshots were last replaced.
    stored_peak: u64,
    /// Largest size of the state since memory was last reported as freed, and the time of that.
    memory_peak: u64,
    freed_at: Option<Instant>,
    reclaim: Option<Reclaim>,
}

/// Snapshots that replace those of a larger state.
#[derive(Clone, Copy, Debug)]
struct Reclaim {
    /// Position from which on snapshots contain the smaller state.
    from: AppliedBytes,
    /// Number of snapshots to be stored.
    left: u8,
    /// Time at which the next one is due.
    at: Instant,
}

impl Counts {
    fn due(&self, rule: SnapshotRule) -> bool {
        match rule {
            SnapshotRule::Entries(_) => false,
            SnapshotRule::Growth { most } => {
                self.applied.0.saturating_sub(self.covered.0) >= bound(self.last, most)
            }
        }
    }

    fn has_surplus(&self, rule: SnapshotRule) -> bool {
        let log = self
            .applied
            .0
            .saturating_sub(self.covered.0)
            .saturating_add(self.between);
        let lost = self.stored_peak.saturating_sub(self.size);
        let surplus = log.saturating_add(lost.saturating_mul(RECLAIM_SNAPSHOTS.into()));
        matches!(rule, SnapshotRule::Growth { .. }) && surplus >= MIN_SURPLUS_BYTES.max(self.last / 2)
    }

    fn kept(&mut self, upto: AppliedBytes, bytes: u64) {
        // Snapshots may finish in any order; the one that covers more counts.
        if upto >= self.covered {
            self.between = upto.0 - self.covered.0;
            (self.covered, self.last) = (upto, bytes);
        }
        if let Some(reclaim) = self.reclaim.take_if(|reclaim| upto >= reclaim.from) {
            self.reclaim = (reclaim.left > 1).then(|| Reclaim {
                left: reclaim.left - 1,
                at: Instant::now() + RECLAIM_DELAY,
                ..reclaim
            });
        }
    }

    /// Returns whether the state has shrunk enough to replace the snapshots.
    fn resized(&mut self, size: u64) -> bool {
        self.peak = self.peak.max(size);
        self.size = size;
        self.stored_peak = self.stored_peak.max(size);
        if !has_shrunk(self.peak, size) {
            return false;
        }
        self.peak = size;
        self.start_reclaim();
        true
    }

    /// Returns whether to report that the state has lost a quarter, also if that is not worth new snapshots.
    fn take_small_loss(&mut self) -> bool {
        self.memory_peak = self.memory_peak.max(self.size);
        let is_due = self.memory_peak - self.size >= MIN_FREED_BYTES.max(self.memory_peak / 4)
            && self.freed_at.is_none_or(|at| at.elapsed() >= FREED_INTERVAL);
        if is_due {
            self.memory_peak = self.size;
            self.freed_at = Some(Instant::now());
        }
        is_due
    }

    fn start_reclaim(&mut self) {
        self.stored_peak = self.size;
        // Tells later snapshots from those that are being written.
        self.applied.0 = self.applied.0.saturating_add(1);
        self.reclaim = Some(Reclaim {
            from: self.applied,
            left: RECLAIM_SNAPSHOTS,
            // Further deletes do not postpone it.
            at: self
                .reclaim
                .map_or_else(|| Instant::now() + RECLAIM_DELAY, |known| known.at),
        });
    }
}

impl LogGrowth {
    /// Creates the counter for a node that follows `rule`.
    pub(crate) fn new(rule: SnapshotRule) -> Self {
        Self {
            rule,
            counts: watch::Sender::default(),
            freed: Notify::new(),
        }
    }

    /// Counts applied entries and the bytes of their commands.
    pub(crate) fn add(&self, entries: usize, bytes: usize) {
        let entries = u64::try_from(entries).unwrap_or(u64::MAX);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let added = bytes.saturating_add(entries.saturating_mul(ENTRY_OVERHEAD_BYTES));
        self.counts.send_if_modified(|counts| {
            let before = counts.due(self.rule);
            let had_surplus = counts.has_surplus(self.rule);
            counts.applied.0 = counts.applied.0.saturating_add(added);
            !before && counts.due(self.rule) || !had_surplus && counts.has_surplus(self.rule)
        });
    }

    /// Records the size of the state. The caller must keep snapshots from being taken meanwhile.
    pub(crate) fn resized(&self, size: u64) {
        if !matches!(self.rule, SnapshotRule::Growth { .. }) {
            return;
        }
        self.counts.send_if_modified(|counts| {
            let had_surplus = counts.has_surplus(self.rule);
            let has_shrunk = counts.resized(size);
            if counts.take_small_loss() || has_shrunk {
                self.freed.notify_one();
            }
            has_shrunk || !had_surplus && counts.has_surplus(self.rule)
        });
    }

    /// Completes when the state has shrunk, or a snapshot has replaced a large one, since the last completion.
    pub(crate) async fn memory_freed(&self) {
        self.freed.notified().await;
    }

    /// Records the sizes of the files at a start: of the log, and of the snapshots, newest first. Replaces them if they
    /// are of a much larger state, because the node may have stopped before it did.
    pub(crate) fn opened(&self, log: u64, snapshots: &[u64]) {
        let [newest, older] = match *snapshots {
            [] => return,
            [only] => [only, only],
            [newest, older, ..] => [newest, older],
        };
        // Entries fill about half of the file.
        let surplus = (log / 2).saturating_add(older.saturating_sub(newest));
        self.counts.send_modify(|counts| counts.between = surplus);
        // The snapshots then cost less than the log that they free.
        let is_log_large = log >= MIN_RECLAIMED_LOG_BYTES && log / u64::from(RECLAIM_SNAPSHOTS) > newest;
        if matches!(self.rule, SnapshotRule::Growth { .. }) && (has_shrunk(older, newest) || is_log_large) {
            self.counts.send_modify(Counts::start_reclaim);
        }
    }

    /// Whether a stored snapshot may be of a much larger state, so that the next one must displace the oldest even if
    /// no entry was applied since the newest.
    pub(crate) fn is_reclaiming(&self) -> bool {
        self.counts.borrow().reclaim.is_some()
    }

    /// Part of the log that a snapshot taken at this moment covers.
    pub(crate) fn reach(&self) -> AppliedBytes {
        self.counts.borrow().applied
    }

    /// Records that a snapshot of `bytes` was stored, which covers the log up to `upto`.
    pub(crate) fn kept(&self, upto: AppliedBytes, bytes: u64) {
        // No receiver waits for a snapshot to be no longer due.
        self.counts.send_if_modified(|counts| {
            counts.kept(upto, bytes);
            false
        });
    }

    /// Records that the state was restored from a snapshot of `bytes`.
    pub(crate) fn restored(&self, bytes: u64) {
        self.kept(self.reach(), bytes);
        if self.counts.borrow().peak >= MIN_SHRINK_BYTES {
            self.freed.notify_one();
        }
    }

    /// Completes when a snapshot is due.
    ///
    /// Cancel safe.
    pub(crate) async fn due(&self) {
        let mut counts = self.counts.subscribe();
        loop {
            let (is_due, has_surplus, reclaim) = {
                let counts = counts.borrow_and_update();
                (
                    counts.due(self.rule),
                    counts.has_surplus(self.rule),
                    counts.reclaim,
                )
            };
            // The sender lives as long as this borrow.
            match reclaim {
                _ if is_due => return,
                Some(reclaim) if reclaim.at <= Instant::now() => return,
                Some(reclaim) => drop(timeout_at(reclaim.at, counts.changed()).await),
                None if has_surplus => {
                    let before = self.reach();
                    let has_waited = timeout(QUIET_TIME, counts.changed()).await.is_err();
                    if has_waited && self.reach().0 - before.0 <= QUIET_BYTES {
                        self.counts.send_modify(Counts::start_reclaim);
                    }
                }
                None => drop(counts.changed().await),
            }
        }
    }
}

/// Whether a state has lost enough for its snapshots to be replaced.
fn has_shrunk(before: u64, after: u64) -> bool {
    before.saturating_sub(after) >= MIN_SHRINK_BYTES.max(before / 4)
}

/// Growth of the log after which the next snapshot is due.
fn bound(last: u64, most: u64) -> u64 {
    last.min(most).max(MIN_GROWTH_BYTES)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    fn is_due(growth: &LogGrowth) -> bool {
        growth.due().now_or_never().is_some()
    }

    #[test]
    fn a_snapshot_is_due_when_the_log_has_grown_by_as_much_as_the_last_one_has() {
        let most = 100 << 20;
        for (last, growth) in [
            (0, 8 << 20),
            (9 << 20, 9 << 20),
            (1 << 30, most),
            (u64::MAX, most),
        ] {
            assert_eq!(bound(last, most), growth, "{last}");
        }
        assert_eq!(bound(1 << 30, 1), MIN_GROWTH_BYTES);
    }

    fn by_growth() -> LogGrowth {
        LogGrowth::new(SnapshotRule::Growth {
            most: DEFAULT_MAX_GROWTH_BYTES,
        })
    }

    #[tokio::test]
    async fn the_count_begins_anew_with_what_a_snapshot_that_was_kept_covers() {
        let growth = by_growth();
        growth.add(1, (8 << 20) - 65);
        assert!(!is_due(&growth));
        growth.add(0, 1);
        assert!(is_due(&growth));
        let first = growth.reach();
        // The log continues to grow while the snapshot is written.
        growth.add(0, 15 << 20);
        growth.kept(first, 20 << 20);
        assert!(!is_due(&growth));
        growth.add(0, 5 << 20);
        assert!(is_due(&growth));
        growth.restored(8 << 20);
        growth.add(0, 8 << 20);
        assert!(is_due(&growth));
        growth.kept(first, 1);
        assert!(
            is_due(&growth),
            "an older one, which took longer, covers nothing more"
        );
    }

    #[tokio::test]
    async fn what_is_due_stays_due_for_the_next_core_until_a_snapshot_is_kept() {
        let growth = by_growth();
        growth.add(0, 8 << 20);
        assert!(is_due(&growth));
        assert!(is_due(&growth), "the core that was asked has ended");
        let taken = growth.reach();
        assert!(is_due(&growth), "the next one has ended while it wrote");
        growth.kept(taken, 1);
        assert!(!is_due(&growth));
    }

    #[tokio::test]
    async fn due_resolves_when_the_log_has_grown_enough() {
        let growth = by_growth();
        let mut waits = pin!(growth.due());
        growth.add(0, (8 << 20) - 1);
        assert!(waits.as_mut().now_or_never().is_none());
        growth.add(0, 1);
        waits.await;
    }

    #[test]
    fn a_state_has_shrunk_when_it_has_lost_a_quarter_and_16_mib() {
        for (peak, size, has_shrunk) in [(400, 301, false), (400, 300, true), (15, 0, false), (16, 0, true)] {
            let growth = by_growth();
            growth.resized(peak << 20);
            growth.resized(size << 20);
            assert_eq!(growth.is_reclaiming(), has_shrunk, "{peak} to {size}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_snapshots_follow_a_shrink_and_one_from_before_does_not_count() {
        let growth = by_growth();
        let began = Instant::now();
        growth.resized(100 << 20);
        let before = growth.reach();
        growth.resized(0);
        growth.kept(before, 100 << 20);
        for snapshot in 1..=2 {
            growth.due().await;
            assert_eq!(began.elapsed(), RECLAIM_DELAY * snapshot);
            growth.kept(growth.reach(), 1);
        }
        assert!(!growth.is_reclaiming() && !is_due(&growth));
    }

    /// Number of snapshots of `size` bytes that are due within an hour.
    async fn snapshots(growth: &LogGrowth, size: u64) -> usize {
        let mut count = 0;
        while count < 9 && timeout(Duration::from_secs(3_600), growth.due()).await.is_ok() {
            growth.kept(growth.reach(), size);
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_log_reclaims_a_surplus_that_is_worth_two_snapshots() {
        for (state, log, lost, expected) in [
            (1, 1, 0, 0),
            (1, 2, 0, 2),
            (40, 19, 0, 0),
            (40, 20, 0, 2),
            (9, 0, 3, 2),
        ] {
            let growth = by_growth();
            growth.restored(state << 20);
            growth.resized(state << 20);
            let change = async {
                tokio::task::yield_now().await;
                growth.resized((state - lost) << 20);
                growth.add(0, log << 20);
            };
            let (count, ()) = tokio::join!(snapshots(&growth, (state - lost) << 20), change);
            assert_eq!(count, expected, "{state}, {log}, {lost}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_log_takes_no_further_snapshot() {
        let growth = by_growth();
        let mut due = pin!(growth.due());
        for _ in 0..400 {
            growth.add(0, 20_000);
            timeout(Duration::from_secs(1), &mut due).await.unwrap_err();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_state_that_has_lost_a_quarter_frees_memory_but_not_all_the_time() {
        let growth = by_growth();
        let frees_at = |kib: u64| {
            growth.resized(kib << 10);
            growth.memory_freed().now_or_never().is_some()
        };
        assert_eq!(
            [15, 0, 400, 301, 300, 0].map(frees_at),
            [false, false, false, false, true, false]
        );
        tokio::time::sleep(FREED_INTERVAL).await;
        assert!(frees_at(0) && !growth.is_reclaiming());
    }

    #[test]
    fn files_of_a_much_larger_state_are_replaced_after_a_start() {
        for (log, newest, older, is_replaced) in [
            (0, 300, 400, true),
            (0, 301, 400, false),
            (0, 400, 100, false),
            (32, 15, 15, true),
            (31, 1, 1, false),
            (200, 100, 100, false),
        ] {
            let growth = by_growth();
            growth.opened(log << 20, &[newest << 20, older << 20]);
            assert_eq!(growth.is_reclaiming(), is_replaced, "{log}, {newest}, {older}");
        }
    }

    #[test]
    fn a_rule_by_entries_is_left_to_the_core() {
        let growth = LogGrowth::new(SnapshotRule::Entries(1));
        growth.add(usize::MAX, usize::MAX);
        assert!(!is_due(&growth));
    }
}
