//! [`Replay`]: appends stored batches to a partition again. Each batch is appended only once, even if the replay is
//! repeated.

use std::io;

use rivven_cluster::{monitoring::unix_ms, transport::CallError};
use rivven_types::internal::SplitMix64;

use crate::{Batch, LogError, PartitionLog, Sequence, batch::is_handle_id, wire::MAX_READ_BYTES};

/// Maximum clock skew that a replay allows for. The clocks of the target cluster may be this far behind the clocks that
/// timestamped the stored batches. The value is large enough for a clock that was set in the wrong time zone.
const CLOCK_MARGIN_MS: u64 = 24 * 3_600_000;

/// Appends batches from a file to a partition. Repeating the replay creates no duplicates.
///
/// The batches are divided into *runs*, which are ranges of consecutive offsets. Each run is appended under its own
/// producer id, with sequence numbers that count from the start of the run. If the source lacks some offsets, the gap
/// therefore does not shift the sequence numbers of later records. So a producer id and a sequence number identify the
/// same records in every copy of the source.
///
/// If a run is sent again, the partition normally recognises its producer id, and stores nothing twice. If the
/// partition has forgotten that id, the replay reads the partition to find the records that are already there, and
/// skips them. The rest of the run is then sent as a new run, because the partition would refuse further sequence
/// numbers under the forgotten id.
pub(crate) struct Replay<'a> {
    log: &'a PartitionLog,
    origin: u64,
    run: Option<Run>,
    /// Number of records replayed so far.
    pub(crate) records: u64,
}

struct Run {
    producer: u64,
    /// Offset of the run's first record in the source log. A run is a range of consecutive offsets that is replayed
    /// under one producer id.
    start: u64,
    /// Offset in the source log up to which this run has been replayed.
    end: u64,
    /// Number of records at the start of this run that an earlier replay is known to have appended. This replay skips
    /// them.
    stored: u64,
    is_forgotten: bool,
}

impl<'a> Replay<'a> {
    /// Creates a replay that appends to `log`.
    ///
    /// `origin` is a list of numbers that identifies the source of the batches. The producer id is derived from
    /// `origin` and the first batch. If two sources agree in both, their records count as duplicates. The caller must
    /// therefore choose an `origin` that differs for sources with different records.
    pub(crate) fn new(log: &'a PartitionLog, origin: &[u64]) -> Self {
        Self {
            log,
            origin: origin.iter().copied().fold(0, mix),
            run: None,
            records: 0,
        }
    }

    pub(crate) async fn append(&mut self, batch: &Batch) -> io::Result<()> {
        self.run.take_if(|run| !run.takes(batch));
        let run = self.run.get_or_insert_with(|| Run::new(self.origin, batch));
        run.append(self.log, batch).await.map_err(io::Error::other)?;
        run.end = batch.end();
        self.records += batch.end() - batch.offset();
        Ok(())
    }
}

impl Run {
    fn new(origin: u64, first: &Batch) -> Self {
        // `origin` alone is not enough to derive the producer id: records from two different clusters may have the same
        // topic id and offsets, and so the same `origin`. To tell them apart, also hash the first batch's offset,
        // timestamp and original producer.
        let writer = first.header().sequence.map_or(0, |of| of.producer);
        let traits = [first.offset(), first.time_ms(), writer];
        let mut producer = traits.into_iter().fold(origin, mix) | 1;
        // A partition must remember this producer id for as long as it has the replayed records, so that it can detect
        // a repeated replay. Ordinary clients take their ids from a fixed range, and ids in that range expire after a
        // timeout. So move this id out of that range.
        if is_handle_id(producer) {
            producer >>= 1;
        }
        Self {
            producer,
            start: first.offset(),
            end: first.offset(),
            stored: 0,
            is_forgotten: false,
        }
    }

    fn takes(&self, batch: &Batch) -> bool {
        let is_stored = self.end - self.start < self.stored;
        batch.offset() == self.end && (is_stored || !self.is_forgotten)
    }

    async fn append(&mut self, log: &PartitionLog, batch: &Batch) -> Result<(), LogError> {
        let number = batch.offset() - self.start;
        if number < self.stored {
            return Ok(());
        }
        let sequence = Sequence {
            producer: self.producer,
            number,
        };
        let since_ms = earliest_replay_ms(batch);
        match log.replay_numbered(sequence, batch.records(), since_ms).await {
            Ok(_) => {}
            Err(LogError::OutOfSequence { expected }) if expected > number => self.stored = expected,
            Err(LogError::ProducerForgotten) => {
                self.stored = count_stored(log, self.producer, since_ms).await?;
                self.is_forgotten = self.stored > 0;
                if !self.is_forgotten {
                    log.append_numbered(sequence, batch.records()).await?;
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Earliest timestamp that a replayed copy of `batch` can have in the target partition.
fn earliest_replay_ms(batch: &Batch) -> u64 {
    // If the batch's timestamp lies in the future, it comes from a wrong clock. It then says nothing about the age of
    // the batch.
    if batch.time_ms() > unix_ms() {
        return 0;
    }
    batch.time_ms().saturating_sub(CLOCK_MARGIN_MS)
}

/// Counts the records that `producer` has appended to `log`, by reading all batches since the time `since_ms`.
async fn count_stored(log: &PartitionLog, producer: u64, since_ms: u64) -> Result<u64, LogError> {
    let offsets = log.offsets().await?;
    let mut offset = log.offset_at_time_within(offsets.clone(), since_ms).await?;
    let mut stored = 0;
    while offset < offsets.end {
        let batches = match log.read_batches(offset, MAX_READ_BYTES).await {
            Ok(batches) => batches,
            // Retention has removed the records at `offset` during the search. Continue at the new start of the log.
            Err(LogError::OffsetOutOfRange { available, .. }) if available.start > offset => {
                offset = available.start;
                continue;
            }
            Err(error) => return Err(error),
        };
        for header in batches.iter().map(Batch::header) {
            if let Some(sequence) = header.sequence.filter(|of| of.producer == producer) {
                stored = stored.max(sequence.number + u64::from(header.count));
            }
        }
        // `offset` is below the end of the log, so the read should have returned batches. An empty answer means that
        // the leader has changed, and that the new leader does not know the end of the log yet.
        let Some(last) = batches.last() else {
            let cause =
                "the leader changed during the search for an earlier replay; repeat the command".to_owned();
            return Err(CallError::NotSent { cause }.into());
        };
        offset = last.end();
    }
    Ok(stored)
}

fn mix(seed: u64, value: u64) -> u64 {
    SplitMix64(seed ^ value).bits()
}
