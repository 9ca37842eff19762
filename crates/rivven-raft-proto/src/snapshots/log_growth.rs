//! Decides when a snapshot is due, by the growth of the log since the last one.

use tokio::sync::watch;

/// Smallest growth of the log between two snapshots, in bytes.
const MIN_GROWTH_BYTES: u64 = 8 << 20;

/// Largest growth of the log between two snapshots, in bytes, unless configured otherwise.
pub const DEFAULT_MAX_GROWTH_BYTES: u64 = 256 << 20;

/// Bytes counted per entry in addition to its command, for its id and storage overhead.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// Rule for taking snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotRule {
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
pub struct LogGrowth {
    rule: SnapshotRule,
    /// Receivers are notified when a snapshot becomes due.
    counts: watch::Sender<Counts>,
}

/// Bytes of log applied so far. A snapshot remembers the value up to which it covers the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AppliedBytes(u64);

#[derive(Debug, Default)]
struct Counts {
    applied: AppliedBytes,
    /// Part of `applied` that stored snapshots cover.
    covered: AppliedBytes,
    /// Size of the last snapshot in bytes.
    last: u64,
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

    fn kept(&mut self, upto: AppliedBytes, bytes: u64) {
        // Snapshots may finish in any order; the one that covers more counts.
        if upto >= self.covered {
            (self.covered, self.last) = (upto, bytes);
        }
    }
}

impl LogGrowth {
    /// Creates the counter for a node that follows `rule`.
    pub fn new(rule: SnapshotRule) -> Self {
        Self {
            rule,
            counts: watch::Sender::default(),
        }
    }

    /// Counts applied entries and the bytes of their commands.
    pub fn add(&self, entries: usize, bytes: usize) {
        let entries = u64::try_from(entries).unwrap_or(u64::MAX);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let added = bytes.saturating_add(entries.saturating_mul(ENTRY_OVERHEAD_BYTES));
        self.counts.send_if_modified(|counts| {
            let before = counts.due(self.rule);
            counts.applied.0 = counts.applied.0.saturating_add(added);
            !before && counts.due(self.rule)
        });
    }

    /// Part of the log that a snapshot taken at this moment covers.
    pub fn reach(&self) -> AppliedBytes {
        self.counts.borrow().applied
    }

    /// Records that a snapshot of `bytes` was stored, which covers the log up to `upto`.
    pub fn kept(&self, upto: AppliedBytes, bytes: u64) {
        // No receiver waits for a snapshot to be no longer due.
        self.counts.send_if_modified(|counts| {
            counts.kept(upto, bytes);
            false
        });
    }

    /// Records that the state was restored from a snapshot of `bytes`.
    pub fn restored(&self, bytes: u64) {
        self.kept(self.reach(), bytes);
    }

    /// Completes when a snapshot is due.
    ///
    /// Cancel safe.
    pub async fn due(&self) {
        let mut counts = self.counts.subscribe();
        // The sender lives as long as this borrow.
        let _ = counts.wait_for(|counts| counts.due(self.rule)).await;
    }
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

    #[test]
    fn the_count_begins_anew_with_what_a_snapshot_that_was_kept_covers() {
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

    #[test]
    fn what_is_due_stays_due_for_the_next_core_until_a_snapshot_is_kept() {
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
    fn a_rule_by_entries_is_left_to_the_core() {
        let growth = LogGrowth::new(SnapshotRule::Entries(1));
        growth.add(usize::MAX, usize::MAX);
        assert!(!is_due(&growth));
    }
}
