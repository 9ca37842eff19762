//! [`FailedRecords`]: the records of one partition that the program has dropped, and the order of their repeats. Does no
//! I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rivven_cluster::Position;
use tokio::time::Instant;

/// Pause after the first failure of a record. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Repeats that are due within this time go together, which saves reads.
const TOGETHER: Duration = Duration::from_millis(100);

/// Number of failures from which on a record counts as failing.
const FAILING_FROM: u32 = 3;

/// Record that has failed, and is not acknowledged yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failed {
    /// Position from which a read returns the record.
    pub(crate) before: Position,
    pub(crate) failures: u32,
    /// Time of the first delivery.
    pub(crate) since: Instant,
}

/// Failed records by their offsets. Each is in one of `waiting`, `due` and `running`.
#[derive(Debug, Default)]
pub(crate) struct FailedRecords {
    all: BTreeMap<u64, Failed>,
    /// End of the pause of each waiting record.
    waiting: BTreeMap<u64, Instant>,
    /// Not later than the first end in `waiting`.
    next_due: Option<Instant>,
    due: BTreeSet<u64>,
    /// Serial number of each repeat that the program has.
    running: BTreeMap<u64, u64>,
    /// Whether the program goes on after a failed record. Until it has shown that, it may rely on the order: later
    /// records then wait for a failed one, and come directly behind its repeat.
    pub(crate) are_passed: bool,
}

impl FailedRecords {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Failed)> {
        self.all.iter().map(|(offset, failed)| (*offset, *failed))
    }

    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn running(&self) -> usize {
        self.running.len()
    }

    /// Number of records that keep failing.
    pub(crate) fn failing(&self) -> usize {
        self.all
            .values()
            .filter(|failed| failed.failures >= FAILING_FROM)
            .count()
    }

    /// Time at which a pause ends.
    pub(crate) const fn next_due(&self) -> Option<Instant> {
        self.next_due
    }

    /// Makes the record at `offset` wait for its repeat.
    pub(crate) fn insert(&mut self, offset: u64, failed: Failed, now: Instant) {
        let doublings = failed.failures.saturating_sub(1).min(16);
        let until = now + MAX_PAUSE.min(FIRST_PAUSE * (1 << doublings));
        self.all.insert(offset, failed);
        self.due.remove(&offset);
        self.waiting.insert(offset, until);
        self.next_due = Some(self.next_due.map_or(until, |next| next.min(until)));
    }

    pub(crate) fn remove(&mut self, offset: u64) {
        self.all.remove(&offset);
        self.waiting.remove(&offset);
        self.due.remove(&offset);
        self.running.remove(&offset);
    }

    /// Whether a record before `offset` has failed, and the program does not have its repeat.
    pub(crate) fn has_idle_before(&self, offset: u64) -> bool {
        let firsts = [self.waiting.keys().next(), self.due.first()];
        firsts.into_iter().flatten().any(|first| *first < offset)
    }

    /// Whether new records have to wait.
    pub(crate) fn block_others(&self) -> bool {
        !self.are_passed && !self.waiting.is_empty()
    }

    /// Record to repeat now.
    pub(crate) fn first_due(&mut self, now: Instant) -> Option<(u64, Failed)> {
        if self.next_due.is_some_and(|next| next <= now) {
            self.end_pauses(now);
        }
        let offset = *self.due.first()?;
        let is_blocked = !self.are_passed && self.waiting.keys().next().is_some_and(|first| *first < offset);
        self.all
            .get(&offset)
            .filter(|_| !is_blocked)
            .map(|failed| (offset, *failed))
    }

    fn end_pauses(&mut self, now: Instant) {
        if self.are_passed {
            let ended = self.waiting.iter().filter(|(_, until)| **until <= now + TOGETHER);
            self.due.extend(ended.map(|(offset, _)| *offset));
            self.waiting.retain(|_, until| *until > now + TOGETHER);
            self.next_due = self.waiting.values().min().copied();
            return;
        }
        self.next_due = self.waiting.values().next().copied().filter(|until| *until > now);
        if self.next_due.is_some() {
            return;
        }
        // The others were dropped with the rest of a batch, which is no failure of theirs.
        for offset in self.waiting.keys().skip(1) {
            self.all.entry(*offset).and_modify(|failed| {
                failed.failures -= failed.failures.min(1);
                failed.since = now;
            });
        }
        self.due.extend(std::mem::take(&mut self.waiting).into_keys());
    }

    /// Notes that the program goes on after failed records, so that each keeps its own pause.
    pub(crate) fn pass(&mut self) {
        if !std::mem::replace(&mut self.are_passed, true) {
            self.next_due = self.waiting.values().min().copied();
        }
    }

    /// Notes that the program gets the repeat of a due record.
    pub(crate) fn begin(&mut self, offset: u64, serial: u64) {
        self.due.remove(&offset);
        self.running.insert(offset, serial);
    }

    /// Ends the repeat `serial`, and returns its record. `None` if there is no such repeat any more.
    pub(crate) fn end(&mut self, offset: u64, serial: u64) -> Option<Failed> {
        if self.running.get(&offset) != Some(&serial) {
            return None;
        }
        self.running.remove(&offset);
        self.all.remove(&offset)
    }
}
