//! Rules by which a leader stores the batches of a backup.
//!
//! A saved batch carries its own offset, so the leader recognises a retry without a producer id. A batch is new if the
//! log ends at the batch's offset, and a retry if the log already has the batch. A restore never removes or replaces a
//! record.

use std::io;

use rivven_cluster::LeaderEpoch;
use serde::{Deserialize, Serialize};

use super::{Storage, continues, had_room};
use crate::{
    Batch,
    protocol::piece::{Answer, Index},
};

/// Consecutive batches of a saved partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedBatches {
    /// First offset of the saved partition. An empty log moves its start to this offset.
    pub(crate) start: u64,
    /// Whether the batches keep their saved leader epochs. If so, those epochs must be below the epoch of the current
    /// leader.
    pub(crate) keeps_epochs: bool,
    pub(crate) batches: Vec<Batch>,
}

/// Result of [`Storage::restore`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Restored {
    /// The log now has all saved batches. The value holds the batches that this call appended.
    Stored(Vec<Batch>),
    /// The batches do not continue the log, or the log has different records at their offsets.
    Conflict,
    DiskFull,
}

impl Storage {
    /// Appends the batches from a backup that the log does not have yet, and syncs them. Call this on the partition's
    /// leader.
    pub(crate) fn restore(&mut self, saved: &SavedBatches) -> io::Result<Restored> {
        if self.last().offset < saved.start {
            if self.index.epochs.start() < self.last().offset {
                return Ok(Restored::Conflict);
            }
            // The log is empty, so move its start to the first offset of the backup. The followers' logs then end
            // before this log begins. The followers handle that as if retention had removed the records in between:
            // they reset their own logs to the new start.
            match self.restart(Index::empty_at(saved.start))? {
                Answer::Matched(_) => {}
                Answer::Full => return Ok(Restored::DiskFull),
                Answer::Mismatch(_) | Answer::Refused => return Ok(Restored::Conflict),
            }
        }
        let last = self.last();
        let repeated = saved.batches.partition_point(|batch| batch.end() <= last.offset);
        let (repeated, new) = saved.batches.split_at(repeated);
        if let Some(batch) = repeated.last()
            && self.has_other_than(batch)?
        {
            return Ok(Restored::Conflict);
        }
        let own_epoch = self.fence.epoch;
        let stamp = |batch: &Batch| match saved.keeps_epochs {
            // A batch may keep its leader epoch from the backup only if that epoch is older than this leader's epoch.
            // Otherwise one epoch could contain records from two different leaders.
            true => (LeaderEpoch::FIRST..own_epoch)
                .contains(&batch.epoch())
                .then(|| batch.clone()),
            false => Some(batch.with_epoch(own_epoch)),
        };
        let new: Option<Vec<Batch>> = new.iter().map(stamp).collect();
        let Some(new) = new.filter(|new| continues(last, new)) else {
            return Ok(Restored::Conflict);
        };
        if !new.is_empty() {
            if !had_room(self.append(&new))? {
                return Ok(Restored::DiskFull);
            }
            new.iter().for_each(|batch| self.index.push(batch));
            self.sync()?;
        }
        Ok(Restored::Stored(new))
    }

    /// Whether the log has different records at the offsets of `saved`. Returns `false` for expired or lost records,
    /// which cannot be compared.
    fn has_other_than(&self, saved: &Batch) -> io::Result<bool> {
        if saved.offset() < self.index.epochs.start() || saved.is_placeholder() {
            return Ok(false);
        }
        let stored = self.log.read(saved.offset(), 0)?;
        let stored = stored
            .into_iter()
            .next()
            .and_then(|batch| batch.starting_at(saved.offset()));
        Ok(stored.is_none_or(|stored| stored != saved.with_epoch(stored.epoch())))
    }
}
