//! [`Model`]: the content that a replica must have, and the rules that compare the two.

use std::{io, ops::Range};

use rivven_types::internal::SplitMix64;

use super::operation::{Operation, below};
use crate::{Batch, Retention, StoredLog};

/// The error is the broken rule.
pub(crate) type Checked<T = ()> = Result<T, String>;

#[derive(Debug, Default)]
pub(crate) struct Model {
    offsets: Range<u64>,
    /// Includes those that were trimmed since the replica was opened, because a trim need not be durable.
    batches: Vec<Batch>,
    /// Offset up to which the batches are durable.
    synced: u64,
    checkpoint: Vec<u8>,
}

impl Model {
    /// Follows an operation that has succeeded. `size` is that of `log` before.
    pub(crate) fn apply(&mut self, operation: &Operation, log: &dyn StoredLog, size: u64) -> Checked {
        match operation {
            Operation::Append(batches) | Operation::AppendShared(batches) => self.append(batches),
            Operation::Flush => {}
            Operation::Sync => self.synced = self.offsets.end,
            Operation::Truncate(offset) => {
                self.batches.retain(|batch| batch.offset() < *offset);
                (self.offsets.end, self.synced) = (*offset, self.synced.min(*offset));
            }
            Operation::Clear(offset) => *self = Self::empty(*offset),
            Operation::Trim(retention) => self.trim(log.offsets().start, *retention, size)?,
            Operation::SaveCheckpoint(bytes) => self.checkpoint.clone_from(bytes),
            Operation::Reopen => self.reopened(log, None)?,
            Operation::Delete => {
                *self = Self::empty(0);
                let is_gone = log.offsets() == (0..0) && log.checkpoint().map_err(failed)?.is_empty();
                require(is_gone, "a deleted replica must be empty, at offset 0")?;
            }
        }
        Ok(())
    }

    /// Checks a replica that was just opened, perhaps after a crash during an operation, and adopts its content.
    pub(crate) fn reopened(&mut self, log: &dyn StoredLog, interrupted: Option<&Operation>) -> Checked {
        let found = Self::read(log)?;
        match interrupted {
            Some(Operation::Append(batches) | Operation::AppendShared(batches)) => self.append(batches),
            Some(Operation::Truncate(offset)) => self.synced = self.synced.min(*offset),
            Some(Operation::Clear(_) | Operation::Delete) if found.is_empty() => {
                *self = Self::empty(found.offsets.start);
            }
            Some(Operation::Clear(_) | Operation::Delete) => self.synced = 0,
            Some(Operation::Trim(retention)) if found.offsets.start > self.offsets.start => {
                self.trim(found.offsets.start, *retention, u64::MAX)?;
            }
            Some(Operation::SaveCheckpoint(bytes)) if *bytes == found.checkpoint => {
                self.checkpoint.clone_from(bytes);
            }
            Some(
                Operation::Trim(_)
                | Operation::SaveCheckpoint(_)
                | Operation::Sync
                | Operation::Flush
                | Operation::Reopen,
            )
            | None => {}
        }
        let has = &found.offsets;
        let had = &self.offsets;
        let rule = |rule| format!("{rule}: the offsets are {has:?}, and were {had:?}");
        require(
            has.start <= had.start && has.end >= self.synced,
            rule("synced batches must not get lost"),
        )?;
        let known = self.batches.iter().skip_while(|batch| batch.offset() < has.start);
        let is_known = has.end <= had.end && known.take(found.batches.len()).eq(&found.batches);
        require(
            is_known,
            rule("removed batches must not return, and others must not change"),
        )?;
        require(
            found.checkpoint == self.checkpoint,
            "the checkpoint must be the last one saved",
        )?;
        *self = found;
        Ok(())
    }

    /// Compares the offsets, the checkpoint and some reads.
    pub(crate) fn check(&self, log: &dyn StoredLog, random: &mut SplitMix64) -> Checked {
        let Range { start, end } = self.offsets;
        let offsets = log.offsets();
        require(
            offsets == self.offsets,
            format!("the offsets must be {start}..{end}, not {offsets:?}"),
        )?;
        require(
            log.size() > 0 || start == end,
            "a replica with batches must have a size",
        )?;
        let is_same = log.checkpoint().map_err(failed)? == self.checkpoint;
        require(is_same, "the checkpoint must be the last one saved")?;
        for offset in [
            start.wrapping_sub(1),
            start + random.below(end - start),
            end.wrapping_sub(1),
            end,
        ] {
            let max_bytes = match random.below(4) {
                0 => usize::MAX,
                scale => below(random, 1 << (5 * scale - 4)),
            };
            let batches = log.read(offset, max_bytes).map_err(failed)?;
            self.check_read(offset, max_bytes, &batches)
                .map_err(|rule| format!("read({offset}, {max_bytes}) of {start}..{end} {rule}"))?;
        }
        Ok(())
    }

    pub(crate) fn offsets(&self) -> Range<u64> {
        self.offsets.clone()
    }

    pub(crate) fn random_operation(&self, random: &mut SplitMix64) -> Operation {
        Operation::random(self.batches(), self.offsets.end, random)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.checkpoint.is_empty()
    }

    fn empty(offset: u64) -> Self {
        Self {
            offsets: offset..offset,
            synced: offset,
            ..Self::default()
        }
    }

    /// Whole content of a replica.
    fn read(log: &dyn StoredLog) -> Checked<Self> {
        let mut found = Self::empty(log.offsets().start);
        while found.offsets.end < log.offsets().end {
            let batches = log.read(found.offsets.end, 1 << 20).map_err(failed)?;
            let follows = batches
                .first()
                .is_some_and(|first| first.offset() == found.offsets.end);
            found.append(&batches);
            let advances = follows && found.synced < found.offsets.end;
            require(advances, "read must return the batch that contains the offset")?;
            found.synced = found.offsets.end;
        }
        require(
            found.offsets == log.offsets(),
            "the offsets must end with the last batch",
        )?;
        found.checkpoint = log.checkpoint().map_err(failed)?;
        Ok(found)
    }

    fn append(&mut self, batches: &[Batch]) {
        self.batches.extend_from_slice(batches);
        self.offsets.end = batches.last().map_or(self.offsets.end, Batch::end);
    }

    /// Moves the start. The replica's `size` may exceed that of its batches, and then counts.
    fn trim(&mut self, start: u64, retention: Retention, size: u64) -> Checked {
        let mut left = size.max(bytes(self.batches()) as u64);
        let mut reached = self.offsets.start;
        for batch in self.batches().iter().take_while(|batch| batch.end() <= start) {
            (left, reached) = (left - batch.bytes().len() as u64, batch.end());
            require(
                reached <= retention.up_to,
                "trim must keep the records from up_to on",
            )?;
            let may_go = left >= retention.keep_bytes || batch.time_ms() < retention.keep_from_ms;
            require(may_go, "trim must keep a batch that is within both limits")?;
        }
        require(reached == start, "trim must remove whole batches")?;
        self.offsets.start = start;
        Ok(())
    }

    fn check_read(&self, offset: u64, max_bytes: usize, batches: &[Batch]) -> Checked {
        if !self.offsets.contains(&offset) {
            return require(batches.is_empty(), "must return nothing outside the offsets");
        }
        require(
            !batches.is_empty(),
            "must return a batch, even one above max_bytes",
        )?;
        let is_same = self.batches_from(offset).starts_with(batches);
        require(
            is_same,
            "must return the appended batches, from the one that contains the offset",
        )?;
        let fits = batches.len() == 1 || bytes(batches) <= max_bytes;
        require(fits, "must not exceed max_bytes with more than one batch")
    }

    fn batches(&self) -> &[Batch] {
        self.batches_from(self.offsets.start)
    }

    fn batches_from(&self, offset: u64) -> &[Batch] {
        let before = self.batches.partition_point(|batch| batch.end() <= offset);
        self.batches.split_at(before).1
    }
}

fn bytes(batches: &[Batch]) -> usize {
    batches.iter().map(|batch| batch.bytes().len()).sum()
}

pub(super) fn require(holds: bool, rule: impl Into<String>) -> Checked {
    holds.then_some(()).ok_or_else(|| rule.into())
}

pub(super) fn failed(error: io::Error) -> String {
    format!("the store has returned an error: {error}")
}
