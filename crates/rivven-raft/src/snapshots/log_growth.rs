//! Decides when a snapshot is due, by the growth of the log since the last one, or because the state has shrunk.
//!
//! The *surplus* is the space that two new snapshots would free: the log since the older one, and twice what the state has
//! lost. A busy log would fill that space again at once, so it is reclaimed only when the log is quiet.
//!
//! A quiet log also gets a single snapshot long before its space matters, because a node holds the entries in memory and
//! applies them again at each start.
//!
//! All nodes apply the same log, so their snapshots would be due at the same moment, and no quorum would be left that is
//! not busy with one. Each node therefore has its own [`Phase`]. It shortens the first interval after a start, and the
//! later ones of equal length keep the nodes apart. It also delays the snapshots that are due by time.

use std::time::Duration;

use rivven_types::NodeId;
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

/// Smallest growth of a quiet log between two snapshots, in bytes: about a thousand small entries. It must also be half
/// the size of a snapshot.
const MIN_QUIET_GROWTH_BYTES: u64 = 128 << 10;

/// A log is quiet if it has grown by at most so many bytes within this time.
const QUIET_BYTES: u64 = 256 << 10;
const QUIET_TIME: Duration = Duration::from_secs(20);

/// Smallest loss of size, in bytes, for which memory is returned. That is 128 partitions, whose replicas take far more.
const MIN_FREED_BYTES: u64 = 16 << 10;

/// Shortest time between two reports of such small losses, because each postpones the return of memory.
const FREED_INTERVAL: Duration = Duration::from_secs(30);

/// Rate from which the delays of the phases are computed, in bytes per second. It is a quarter of the rate at which a
/// snapshot is typically written, so that three nodes can write theirs one after the other.
const PHASE_BYTES_PER_SECOND: u64 = 24 << 20;

/// Position of a node's snapshots among those of the other nodes, as a fraction of 2^16.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Phase(u16);

impl Phase {
    /// Multiplies the id by the golden ratio, which spreads any number of consecutive ids evenly (Fibonacci hashing).
    const fn of(node: NodeId) -> Self {
        let [high, low, ..] = node.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        Self(u16::from_be_bytes([high, low]))
    }

    fn share_of(self, amount: u64) -> u64 {
        amount.saturating_mul(self.0.into()) >> u16::BITS
    }
}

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
    /// Receivers are notified when a snapshot becomes due, or would be due in a quiet log.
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
    /// Size of the history of keys, and its largest since the snapshots were last replaced.
    history: u64,
    stored_history_peak: u64,
    /// Position at which the log was last found quiet and worth a snapshot.
    quiet_at: AppliedBytes,
    /// Whether the state has data outside the snapshots. A follower that misses purged entries copies all of that.
    has_outside_data: bool,
    /// Largest size of the state since memory was last reported as freed, and the time of that.
    memory_peak: u64,
    freed_at: Option<Instant>,
    reclaim: Option<Reclaim>,
    phase: Phase,
    /// Whether the last snapshot was due by the growth of the log, so that the other nodes took theirs at other positions.
    is_staggered: bool,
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
                self.uncovered() >= self.interval(most) || self.quiet_at > self.covered
            }
        }
    }

    /// Growth of the log after which this node's next snapshot is due.
    fn interval(&self, most: u64) -> u64 {
        let bound = bound(self.last, most);
        match self.is_staggered {
            true => bound,
            false => bound - self.phase.share_of(bound / 2),
        }
    }

    /// Delay of this node's snapshots that are due by time.
    fn phase_delay(&self) -> Duration {
        let longest_ms = self.last / (PHASE_BYTES_PER_SECOND / 1_000);
        Duration::from_millis(self.phase.share_of(longest_ms))
    }

    /// Bytes of log since the newest snapshot.
    const fn uncovered(&self) -> u64 {
        self.applied.0.saturating_sub(self.covered.0)
    }

    /// Whether a snapshot is due once the log is quiet.
    fn awaits_quiet(&self, rule: SnapshotRule) -> bool {
        matches!(rule, SnapshotRule::Growth { .. }) && (self.has_surplus() || self.has_long_replay())
    }

    fn has_long_replay(&self) -> bool {
        !self.has_outside_data && self.uncovered() >= MIN_QUIET_GROWTH_BYTES.max(self.last / 2)
    }

    fn has_surplus(&self) -> bool {
        let log = self.uncovered().saturating_add(self.between);
        let lost_history = self.stored_history_peak.saturating_sub(self.history);
        let lost = self
            .stored_peak
            .saturating_sub(self.size)
            .saturating_add(lost_history);
        let surplus = log.saturating_add(lost.saturating_mul(RECLAIM_SNAPSHOTS.into()));
        surplus >= MIN_SURPLUS_BYTES.max(self.last / 2)
    }

    fn found_quiet(&mut self) {
        if self.has_surplus() {
            self.start_reclaim();
        } else if self.has_long_replay() {
            self.quiet_at = self.applied;
        }
    }

    fn kept(&mut self, rule: SnapshotRule, upto: AppliedBytes, bytes: u64) {
        // Snapshots may finish in any order; the one that covers more counts.
        if upto >= self.covered {
            self.between = upto.0 - self.covered.0;
            self.is_staggered =
                matches!(rule, SnapshotRule::Growth { most } if self.between >= self.interval(most));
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
        self.stored_history_peak = self.history;
        // Tells later snapshots from those that are being written.
        self.applied.0 = self.applied.0.saturating_add(1);
        self.reclaim = Some(Reclaim {
            from: self.applied,
            left: RECLAIM_SNAPSHOTS,
            // Further deletes do not postpone it.
            at: self.reclaim.map_or_else(
                || Instant::now() + RECLAIM_DELAY + self.phase_delay(),
                |known| known.at,
            ),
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

    /// Gives the snapshots the phase of `node`.
    pub(crate) fn stagger(&self, node: NodeId) {
        self.counts.send_modify(|counts| counts.phase = Phase::of(node));
    }

    /// Declares that the state has data outside the snapshots, so that a short log is worth keeping.
    pub(crate) fn keep_short_log(&self) {
        self.counts.send_modify(|counts| counts.has_outside_data = true);
    }

    /// Counts applied entries and the bytes of their commands.
    pub(crate) fn add(&self, entries: usize, bytes: usize) {
        let entries = u64::try_from(entries).unwrap_or(u64::MAX);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let added = bytes.saturating_add(entries.saturating_mul(ENTRY_OVERHEAD_BYTES));
        self.counts.send_if_modified(|counts| {
            let before = counts.due(self.rule);
            let awaited_quiet = counts.awaits_quiet(self.rule);
            counts.applied.0 = counts.applied.0.saturating_add(added);
            !before && counts.due(self.rule) || !awaited_quiet && counts.awaits_quiet(self.rule)
        });
    }

    /// Records the size of the state. The caller must keep snapshots from being taken meanwhile.
    pub(crate) fn resized(&self, size: u64) {
        if !matches!(self.rule, SnapshotRule::Growth { .. }) {
            return;
        }
        self.counts.send_if_modified(|counts| {
            let awaited_quiet = counts.awaits_quiet(self.rule);
            let has_shrunk = counts.resized(size);
            if counts.take_small_loss() || has_shrunk {
                self.freed.notify_one();
            }
            has_shrunk || !awaited_quiet && counts.awaits_quiet(self.rule)
        });
    }

    /// Records the size of the history of keys, which snapshots contain beside the state. The next [`Self::resized`]
    /// reports the memory that it has freed.
    pub(crate) fn history_resized(&self, bytes: u64) {
        self.counts.send_if_modified(|counts| {
            let awaited_quiet = counts.awaits_quiet(self.rule);
            // A full history varies with every write, which frees nothing for long.
            if bytes <= counts.history / 2 {
                let held = counts.size.saturating_add(counts.history - bytes);
                counts.memory_peak = counts.memory_peak.max(held);
            }
            counts.history = bytes;
            counts.stored_history_peak = counts.stored_history_peak.max(bytes);
            !awaited_quiet && counts.awaits_quiet(self.rule)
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
            counts.kept(self.rule, upto, bytes);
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
            let (is_due, awaits_quiet, reclaim) = {
                let counts = counts.borrow_and_update();
                (
                    counts.due(self.rule),
                    counts.awaits_quiet(self.rule),
                    counts.reclaim,
                )
            };
            // The sender lives as long as this borrow.
            match reclaim {
                _ if is_due => return,
                Some(reclaim) if reclaim.at <= Instant::now() => return,
                Some(reclaim) => drop(timeout_at(reclaim.at, counts.changed()).await),
                None if awaits_quiet => {
                    let before = self.reach();
                    let quiet_time = QUIET_TIME + counts.borrow().phase_delay();
                    let has_waited = timeout(quiet_time, counts.changed()).await.is_err();
                    if has_waited && self.reach().0 - before.0 <= QUIET_BYTES {
                        self.counts.send_modify(Counts::found_quiet);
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
mod tests;
