//! [`Replay`]: appends stored batches again, each only once however often that is repeated.

use std::{io, ops::Range};

use rivven_types::internal::SplitMix64;

use crate::{Batch, LogError, PartitionLog, Sequence, batch::is_handle_id};

/// Each run of consecutive offsets has a producer of its own, whose numbers therefore mean the same records in every
/// copy, whatever holes that has.
pub(crate) struct Replay<'a> {
    log: &'a PartitionLog,
    origin: u64,
    /// Former offsets of the current run, and its producer.
    run: Range<u64>,
    producer: u64,
    /// Number of the run's records that an earlier replay is known to have appended.
    stored: u64,
    /// Number of the records so far.
    pub(crate) records: u64,
}

impl<'a> Replay<'a> {
    /// Copies with equal `origin` that begin with the same batch must have the same records.
    pub(crate) fn new(log: &'a PartitionLog, origin: &[u64]) -> Self {
        Self {
            log,
            origin: origin.iter().copied().fold(0, mix),
            run: 0..0,
            producer: 0,
            stored: 0,
            records: 0,
        }
    }

    pub(crate) async fn append(&mut self, batch: &Batch) -> io::Result<()> {
        if batch.offset() != self.run.end || self.records == 0 {
            (self.run.start, self.stored) = (batch.offset(), 0);
            // The first batch tells the records of two clusters apart, whose ids and offsets may be equal.
            let writer = batch.header().sequence.map_or(0, |of| of.producer);
            self.producer = [batch.offset(), batch.time_ms(), writer]
                .into_iter()
                .fold(self.origin, mix)
                | 1;
            // The partition must remember the run for as long as it has its records.
            if is_handle_id(self.producer) {
                self.producer >>= 1;
            }
        }
        let producer = self.producer;
        let number = batch.offset() - self.run.start;
        if number >= self.stored {
            match self
                .log
                .append_numbered(Sequence { producer, number }, batch.records())
                .await
            {
                Err(LogError::OutOfSequence { expected }) if expected > number => self.stored = expected,
                appended => drop(appended.map_err(io::Error::other)?),
            }
        }
        self.run.end = batch.end();
        self.records += batch.end() - batch.offset();
        Ok(())
    }
}

fn mix(seed: u64, value: u64) -> u64 {
    SplitMix64(seed ^ value).bits()
}
