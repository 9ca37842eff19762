//! Reads and restores whole batches of a partition, for backups.

use super::handle::PartitionLog;
use crate::{
    Batch, LogError,
    protocol::SavedBatches,
    wire::{MAX_READ_BYTES, Read, ReadRequest, Restore},
};

/// Selects whether restored batches keep their leader epochs from the backup, or get the current leader's epoch. Use
/// the same choice for all batches of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoredEpochs {
    /// Restored batches get the epoch of the current leader. A position (epoch and offset) that a reader stored earlier
    /// then no longer matches the log, so the reader must resume from the offset alone.
    Current,
    /// Batches keep their saved epochs, so positions that readers have stored stay valid. Use this only to restore into
    /// the partition that the batches came from.
    Saved,
}

impl PartitionLog {
    /// Like [`Self::read`], but does not wait for new records and does not decode the batches. The first batch begins
    /// at `offset`.
    ///
    /// If an operator has accepted the loss of some records, [placeholders](Batch::placeholder) are returned for those
    /// records.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub async fn read_batches(&self, offset: u64, max_bytes: usize) -> Result<Vec<Batch>, LogError> {
        let request = ReadRequest {
            target: self.link.target.clone(),
            offset: Some(offset),
            max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            wait_ms: 0,
            takes_attributes: true,
            takes_placeholders: true,
        };
        let response = self.link.call::<Read, _>(&request, self.link.deadline()).await;
        let batches = response.map_err(|failed| failed.error)?.batches;
        Ok(batches
            .into_iter()
            .filter_map(|batch| batch.starting_at(offset))
            .collect())
    }

    /// Stores consecutive batches from a backup, with their original offsets and times. Returns the committed end of
    /// the log.
    ///
    /// `start` is the partition's first offset in the backup. If the log is empty, its start is moved to that offset.
    /// Batches that the log already has are skipped.
    ///
    /// Needs the certificate of a node or an admin, and a topic with [`RESTORING_SETTING`](crate::RESTORING_SETTING).
    ///
    /// # Errors
    /// [`LogError`], with the code `restore-conflict` if the batches do not continue the log. After any error, some of
    /// the batches may be stored, and it is safe to repeat the call.
    #[doc(hidden)]
    pub async fn restore(
        &self,
        start: u64,
        mut batches: &[Batch],
        epochs: RestoredEpochs,
    ) -> Result<u64, LogError> {
        loop {
            let saved = SavedBatches {
                start,
                keeps_epochs: epochs == RestoredEpochs::Saved,
                batches: Batch::first_within(batches.iter(), MAX_READ_BYTES),
            };
            batches = batches.split_at(saved.batches.len()).1;
            let request = (self.link.target.clone(), saved);
            let end = self.link.call::<Restore, _>(&request, self.link.deadline()).await;
            let end = end.map_err(|failed| failed.error)?;
            if batches.is_empty() {
                return Ok(end);
            }
        }
    }
}
