//! Whole batches out of a partition and into one, for backups.

use super::handle::PartitionLog;
use crate::{
    Batch, LogError,
    protocol::SavedBatches,
    wire::{MAX_READ_BYTES, Read, ReadRequest, Restore},
};

/// Leader epochs that restored batches get. It must be the same for all batches of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestoredEpochs {
    /// The epoch of the present leader. Readers can continue at an offset, but not at a stored position.
    Current,
    /// The saved epochs, so that stored positions stay valid. Only for the partition that the batches came from.
    Saved,
}

impl PartitionLog {
    /// Reads like [`Self::read`] without waiting, and does not decode the batches. The first one begins at `offset`.
    /// Records whose loss was accepted come as [placeholders](Batch::placeholder).
    ///
    /// # Errors
    /// As [`Self::read`].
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

    /// Stores consecutive saved batches with their offsets and times, and returns the committed end of the log. An empty
    /// log first moves to `start`, the first offset of the saved partition. Batches that the log has are skipped.
    ///
    /// Needs feature level 8, and a topic with [`RESTORING_SETTING`](crate::RESTORING_SETTING).
    ///
    /// # Errors
    /// [`LogError`], with the code `restore-conflict` if the batches do not continue the log. Some may be stored after
    /// any error, and the call can be repeated.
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
