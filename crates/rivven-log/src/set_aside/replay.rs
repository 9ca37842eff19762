//! [`Replay`]: appends stored batches again, each only once however often that is repeated.

use std::io;

use rivven_types::SplitMix64;

use crate::{Batch, LogError, PartitionLog, Sequence};

pub(crate) struct Replay<'a> {
    log: &'a PartitionLog,
    producer: u64,
    /// Number of the records so far.
    pub(crate) records: u64,
    /// Number of the records that an earlier replay is known to have appended.
    stored: u64,
}

impl<'a> Replay<'a> {
    /// Replays with equal `origin` count as one producer, so they must begin with the same batches.
    pub(crate) fn new(log: &'a PartitionLog, origin: &[u64]) -> Self {
        let producer = origin
            .iter()
            .fold(0, |seed, value| SplitMix64(seed ^ value).bits())
            | 1;
        Self {
            log,
            producer,
            records: 0,
            stored: 0,
        }
    }

    pub(crate) async fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let (producer, number) = (self.producer, self.records);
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
        self.records += batch.end() - batch.offset();
        Ok(())
    }
}
