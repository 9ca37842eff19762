//! [`Epochs`]: the leader epoch of each record in a log.

use rivven_cluster::{LeaderEpoch, Position};
use serde::{Deserialize, Serialize};

/// Offsets of a log, and the first offset of each leader epoch in it.
///
/// Only one leader writes in an epoch, and it never changes what it has written. So two logs that contain the same
/// position (epoch and offset) are equal up to that position.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Epochs {
    start: u64,
    end: u64,
    /// Each epoch with its first offset, in ascending order of both. Includes the epoch of the record before `start`.
    firsts: Vec<EpochStart>,
}

/// Leader epoch, with the offset of its first record. The order of the fields is part of the checkpoint's format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
struct EpochStart {
    epoch: LeaderEpoch,
    offset: u64,
}

impl Epochs {
    /// Empty log that continues at `offset`.
    pub(crate) const fn empty_at(offset: u64) -> Self {
        Self {
            start: offset,
            end: offset,
            firsts: Vec::new(),
        }
    }

    /// Adds records of `epoch` up to the offset `end`.
    pub(crate) fn extend(&mut self, epoch: LeaderEpoch, end: u64) {
        if self.firsts.last().is_none_or(|last| last.epoch != epoch) {
            self.firsts.push(EpochStart {
                epoch,
                offset: self.end,
            });
        }
        self.end = end;
    }

    /// Extends the log over unreadable records, up to the readable record at `next`.
    ///
    /// Each unreadable record gets the epoch that `former` has for its offset. If `former` has no fitting epoch, the
    /// record gets the epoch of the record before it.
    pub(crate) fn bridge(&mut self, next: Position, former: &Self) {
        while self.end < next.offset {
            let before = self.firsts.last().map(|last| last.epoch);
            let fitting = before.unwrap_or(LeaderEpoch::FIRST)..=next.epoch;
            let known = (former.position_at(self.end + 1))
                .filter(|known| fitting.contains(&known.epoch))
                .and_then(|known| former.last_shared(Position::new(known.epoch, next.offset)));
            let known = known.unwrap_or(Position::new(before.unwrap_or(next.epoch), next.offset));
            self.extend(known.epoch, known.offset);
        }
    }

    /// Removes the records from `offset` on.
    pub(crate) fn truncate(&mut self, offset: u64) {
        self.firsts.truncate(self.count_before(offset));
        self.end = self.end.min(offset);
        self.start = self.start.min(offset);
    }

    /// Removes the records before `offset`.
    pub(crate) fn trim(&mut self, offset: u64) {
        self.start = offset.clamp(self.start, self.end);
        self.firsts
            .drain(..self.count_before(self.start).saturating_sub(1));
    }

    pub(crate) const fn start(&self) -> u64 {
        self.start
    }

    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    /// Position after the last record.
    pub(crate) fn last(&self) -> Position {
        self.position_at(self.end).unwrap_or(Position::EMPTY)
    }

    /// Position after the record before `offset`, or `None` outside the log.
    pub(crate) fn position_at(&self, offset: u64) -> Option<Position> {
        let (before, _) = self.firsts.split_at(self.count_before(offset));
        let epoch = before.last().map_or(LeaderEpoch(0), |last| last.epoch);
        (self.start..=self.end)
            .contains(&offset)
            .then_some(Position::new(epoch, offset))
    }

    /// Last position that this log can share with a log that contains the position `other` (KIP-101). Returns `None` if
    /// the result lies before the start of this log.
    ///
    /// Two replicas find the point where their logs diverge by answering each other with this position.
    pub(crate) fn last_shared(&self, other: Position) -> Option<Position> {
        let later = self.firsts.iter().find(|first| first.epoch > other.epoch);
        let end = later.map_or(self.end, |first| first.offset);
        // The record before the start has an unknown epoch if the checkpoint was lost.
        self.position_at(end.min(other.offset))
            .filter(|shared| shared.offset == 0 || shared.epoch.0 != 0 || *shared == other)
    }

    /// Start of the log once the records below `deleted` are removed. A later leader may have reused their offsets, so
    /// records of later epochs are kept.
    pub(crate) fn start_after(&self, deleted: Position) -> u64 {
        let later = self.firsts.iter().find(|first| first.epoch > deleted.epoch);
        let end = later.map_or(self.end, |first| first.offset);
        self.start.max(end.min(deleted.offset))
    }

    /// Whether the invariants of the type hold. A value that was decoded from damaged bytes may violate them.
    pub(crate) fn is_valid(&self) -> bool {
        let rises = self
            .firsts
            .is_sorted_by(|one, next| one.epoch < next.epoch && one.offset < next.offset);
        let is_within = self.firsts.last().is_none_or(|last| last.offset < self.end);
        rises && is_within && self.start <= self.end && self.end <= u64::MAX / 2
    }

    /// Number of epochs that begin before `offset`.
    fn count_before(&self, offset: u64) -> usize {
        self.firsts.partition_point(|first| first.offset < offset)
    }
}
