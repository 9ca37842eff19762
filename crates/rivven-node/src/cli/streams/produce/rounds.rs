//! `produce --progress`: an import that stores each record exactly once, even if it is interrupted and repeated.
//!
//! The input is sent in *rounds*. A round has one batch for each partition, and each batch has a sequence number.
//! Before a round is sent, its range in the input and its sequence numbers are written to the progress file.
//!
//! The round's batches depend only on that file and the input, so a run after an interruption sends identical batches.
//! If a partition already has a batch, it acknowledges the batch without storing it again.

use std::{collections::BTreeMap, io, path::Path, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use rivven_cluster::{
    Outcome, hashring::key_partition, identity::CLOCK_TOLERANCE_S, monitoring::unix_ms,
    transport::random_bytes,
};
use rivven_log::{LogError, MAX_RECORD_BYTES, NewRecord, Producer, Sequence};
use rivven_types::codes;
use tokio::time::{Instant, timeout_at};

use super::{
    args::{ProduceArgs, Texts},
    progress::{Progress, ProgressFile},
    resume::Point,
};
use crate::cli::{
    failure::Failure,
    output::{Output, counted, remark},
};

/// Time for which the import collects more records after it has read one. It then sends them together, as one batch per
/// partition.
const LINGER: Duration = Duration::from_millis(50);

/// Records without a key go to the same partition until the round has grown by this many bytes. The following records
/// go to the next partition.
const STICKY_BYTES: usize = 16 << 10;

/// Most bytes that a record takes in a batch, in addition to its content.
const RECORD_OVERHEAD: usize = 24;
/// Most bytes that a header takes in a batch, in addition to its name and value.
const HEADER_OVERHEAD: usize = 6;

/// Runs the import. Returns the number of records that were acknowledged during this run.
pub(super) async fn produce(
    producer: &Producer,
    args: &ProduceArgs,
    path: &Path,
    out: &mut Output,
) -> Result<u64, Failure> {
    let mut import = Import {
        producer,
        args,
        out,
        file: ProgressFile::lock(path)?,
        texts: args.texts()?,
        put_back: None,
        line: 0,
        point: Point::first(&args.fingerprint()),
        sequences: BTreeMap::new(),
        ends: BTreeMap::new(),
        stored: 0,
    };
    if let Some(progress) = import.file.read()? {
        import.resume(progress).await?;
    }
    while let Some(first) = import.next_text().await? {
        let mut round = import.new_round().await?;
        // If a line is invalid, still store the records that come before it. Report the error only afterwards.
        let filled = import.fill(&mut round, first).await;
        import.store(round).await?;
        filled?;
    }
    Ok(import.stored)
}

struct Import<'a> {
    producer: &'a Producer,
    args: &'a ProduceArgs,
    out: &'a mut Output,
    file: ProgressFile,
    texts: Texts,
    /// Input item that was already read, but did not fit into the previous round (a group of records that are sent
    /// together). It becomes the first item of the next round.
    put_back: Option<Bytes>,
    /// Number of the last line that was read, counting empty lines.
    line: u64,
    /// Position in the input after the last record that was added to a round.
    point: Point,
    /// Sequence number for the next batch of each partition.
    sequences: BTreeMap<u32, Sequence>,
    /// See [`Progress::stored`].
    ends: BTreeMap<u32, (u64, u64)>,
    stored: u64,
}

/// Records that are sent together, as one batch per partition. Their total size fits into a single batch, unless the
/// round has only one record.
struct Round {
    progress: Progress,
    first_line: u64,
    batches: BTreeMap<u32, Vec<NewRecord>>,
    /// Partition of each record, in the order of the input.
    order: Vec<u32>,
    bytes: usize,
}

impl Import<'_> {
    /// Continues an interrupted import. Reads the input up to the end of the round that `progress` describes, and sends
    /// the pending batches of that round again.
    async fn resume(&mut self, progress: Progress) -> Result<(), Failure> {
        let Progress {
            topic_id, start, end, ..
        } = progress;
        let mut round = Round::new(progress);
        while self.point.records < end.records
            && let Some(text) = self.next_text().await?
        {
            if self.point.records >= start.records {
                let (partition, record) = self
                    .args
                    .record_of(text.clone())
                    .map_err(|_| self.file.of_other_import(&round.progress))?;
                round.add(self.line, partition, record);
            }
            self.point = self.point.after(&text);
        }
        if self.point != end || self.producer.partition(0).await?.topic_id() != topic_id {
            return Err(self.file.of_other_import(&round.progress));
        }
        self.ends.clone_from(&round.progress.stored);
        self.require_earlier_records().await?;
        let errors = self.send(&mut round).await?;
        if let Some((partition, _)) = errors.iter().find(|(_, error)| is_forgotten(error)) {
            let cause = format!(
                "partition {partition} no longer knows whether it has its records from {} to {}",
                self.args.place_of(round.first_line),
                self.args.place_of(self.line)
            );
            let remedy =
                "look for them with `consume`, and import what is missing with a new file for --progress";
            return Err(Failure::new(codes::UNKNOWN_OUTCOME, cause).with_remedy(remedy));
        }
        self.require_stored(&round, errors)?;
        remark(&format!(
            "going on after {}",
            counted(end.records, "stored record")
        ));
        Ok(())
    }

    /// Fails if a partition no longer has the last record that this import has stored there, unless that has expired.
    async fn require_earlier_records(&self) -> Result<(), Failure> {
        for (&partition, &(end, time_ms)) in &self.ends {
            let log = self.producer.partition(partition).await?;
            let offsets = log.offsets().await?;
            let mut is_lost = offsets.end < end;
            if !is_lost && offsets.start < end {
                // Other records may have taken the offsets. They are newer, by more than two clocks differ.
                let newer = log
                    .offset_at_time_within(offsets, time_ms + CLOCK_TOLERANCE_S * 1_000)
                    .await?;
                is_lost = newer < end;
            }
            if is_lost {
                return Err(self.file.of_lost_records(partition, end));
            }
        }
        Ok(())
    }

    async fn new_round(&self) -> Result<Round, LogError> {
        Ok(Round::new(Progress {
            topic_id: self.producer.partition(0).await?.topic_id(),
            partitions: self.producer.partition_count().await?,
            start: self.point,
            end: self.point,
            pending: BTreeMap::new(),
            first_sent_ms: BTreeMap::new(),
            stored: self.ends.clone(),
        }))
    }

    /// Adds records to `round`: first the record made from the input item `first`, then the records that arrive within
    /// [`LINGER`].
    async fn fill(&mut self, round: &mut Round, first: Bytes) -> Result<(), Failure> {
        let deadline = Instant::now() + LINGER;
        let mut next = Some(first);
        while let Some(text) = next {
            let parsed = self.args.record_of(text.clone());
            let (partition, record) = parsed.map_err(|failure| self.at_line(failure))?;
            if let Some(partition) = partition.filter(|chosen| *chosen >= round.progress.partitions) {
                let found = self.producer.partition(partition).await;
                found.map_err(|error| self.at_line(error.into()))?;
            }
            if round.bytes > 0 && round.bytes + size(&record) > MAX_RECORD_BYTES {
                self.put_back = Some(text);
                break;
            }
            self.point = self.point.after(&text);
            round.progress.end = self.point;
            round.add(self.line, partition, record);
            next = timeout_at(deadline, self.next_text()).await.unwrap_or(Ok(None))?;
        }
        Ok(())
    }

    /// Writes a new round to the progress file, and sends its batches.
    async fn store(&mut self, mut round: Round) -> Result<(), Failure> {
        for partition in round.batches.keys() {
            let sequence = self.sequences.remove(partition).map_or_else(new_producer, Ok)?;
            round.progress.pending.insert(*partition, sequence);
        }
        let mut errors = self.send(&mut round).await?;
        if !errors.is_empty() && errors.values().all(is_forgotten) {
            errors = self.send(&mut round).await?;
        }
        let refused = errors
            .values()
            .filter(|error| error.outcome() == Outcome::NotDone);
        // The partitions have refused all batches of this round, so none of its records is stored. Remove the round
        // from the progress file. The user can then edit these input lines before the next run, for example to shorten
        // an overlong line.
        if refused.count() == round.batches.len() {
            round.progress.end = round.progress.start;
            round.progress.pending.clear();
            self.file.write(&round.progress)?;
        }
        self.require_stored(&round, errors)
    }

    /// Sends the pending batches of `round`, and returns the errors by partition. Updates the progress file both before
    /// and after the attempt.
    async fn send(&mut self, round: &mut Round) -> Result<BTreeMap<u32, LogError>, Failure> {
        let earlier_ms = round.progress.first_sent_ms.clone();
        for partition in round.progress.pending.keys() {
            round
                .progress
                .first_sent_ms
                .entry(*partition)
                .or_insert_with(unix_ms);
        }
        self.file.write(&round.progress)?;
        let errors = self.append(round, &earlier_ms).await;
        let progress = &mut round.progress;
        progress
            .first_sent_ms
            .retain(|partition, _| errors.contains_key(partition));
        for (partition, error) in &errors {
            // The partition has refused the batch, and no earlier attempt can have stored it. Give the batch a new
            // producer id, because the partition might forget the old id before the next attempt. The batch is
            // certainly not stored, so the new id cannot cause a duplicate.
            if error.outcome() == Outcome::NotDone && !earlier_ms.contains_key(partition) {
                progress.pending.insert(*partition, new_producer()?);
                progress.first_sent_ms.remove(partition);
            }
        }
        self.file.write(progress)?;
        Ok(errors)
    }

    /// Sends the batches of `round` that are not acknowledged yet. Returns the errors by partition.
    ///
    /// If a partition's batch was already sent and may be stored, `earlier_ms` maps that partition to the time of the
    /// first attempt.
    async fn append(
        &mut self,
        round: &mut Round,
        earlier_ms: &BTreeMap<u32, u64>,
    ) -> BTreeMap<u32, LogError> {
        let producer = self.producer;
        let appends = round.batches.iter().filter_map(|(&partition, records)| {
            let sequence = *round.progress.pending.get(&partition)?;
            let append = async move {
                let log = producer.partition(partition).await?;
                match earlier_ms.get(&partition) {
                    Some(sent_ms) => log.repeat_numbered(sequence, records.clone(), *sent_ms).await,
                    None => log.append_numbered(sequence, records.clone()).await,
                }
            };
            Some(async move { (partition, records.len() as u64, Box::pin(append).await) })
        });
        let results = join_all(appends).await;
        let mut errors = BTreeMap::new();
        let mut offsets = BTreeMap::new();
        for (partition, count, result) in results {
            match result {
                Ok(first) => {
                    offsets.insert(partition, first..);
                    self.stored += count;
                    self.ends.insert(partition, (first + count, unix_ms()));
                    round
                        .progress
                        .stored
                        .insert(partition, (first + count, unix_ms()));
                    if let Some(mut sequence) = round.progress.pending.remove(&partition) {
                        sequence.number += count;
                        self.sequences.insert(partition, sequence);
                    }
                }
                Err(error) => drop(errors.insert(partition, error)),
            }
        }
        for partition in &round.order {
            if self.out.is_json()
                && let Some(offset) = offsets.get_mut(partition).and_then(Iterator::next)
            {
                self.out
                    .json_line(&serde_json::json!({ "partition": partition, "offset": offset }));
            }
        }
        errors
    }

    /// Returns the next input item, skipping empty lines. Cancel safe.
    async fn next_text(&mut self) -> Result<Option<Bytes>, Failure> {
        if let Some(text) = self.put_back.take() {
            return Ok(Some(text));
        }
        while let Some(text) = self.texts.recv().await {
            self.line += 1;
            let text = text.map_err(|failure| self.at_line(failure))?;
            if !self.args.is_blank(&text) {
                return Ok(Some(text));
            }
        }
        Ok(None)
    }

    fn require_stored(&self, round: &Round, errors: BTreeMap<u32, LogError>) -> Result<(), Failure> {
        let failure = match errors.into_values().next() {
            None => return Ok(()),
            // The remedy of this error advises to accept duplicates, which `--progress` prevents.
            Some(LogError::Unknown { cause }) => Failure::new(codes::UNKNOWN_OUTCOME, cause)
                .with_remedy("repeat the command, which stores no record twice"),
            Some(error) => error.into(),
        };
        Err(self.stopped_at(round.first_line, failure))
    }

    fn at_line(&self, failure: Failure) -> Failure {
        self.stopped_at(self.line, failure)
    }

    fn stopped_at(&self, line: u64, failure: Failure) -> Failure {
        let place = self.args.place_of(line);
        failure.after(&format!(
            "the import has stopped at {place} (to go on, repeat the command with the whole input): "
        ))
    }
}

impl Round {
    const fn new(progress: Progress) -> Self {
        Self {
            progress,
            first_line: 1,
            batches: BTreeMap::new(),
            order: Vec::new(),
            bytes: 0,
        }
    }

    /// Adds a record to the round, and chooses the record's partition.
    ///
    /// After an interruption, the next run rebuilds the round from the progress file, and must choose the same
    /// partition for each record. So changing how the partition is chosen requires a new format version of that file.
    fn add(&mut self, line: u64, chosen: Option<u32>, record: NewRecord) {
        let Progress {
            partitions, start, ..
        } = self.progress;
        let steps = u32::try_from(self.bytes / STICKY_BYTES).unwrap_or_default();
        let partition = chosen.unwrap_or_else(|| match &record.key {
            Some(key) => key_partition(key, partitions),
            None => start.checksum.wrapping_add(steps) % partitions,
        });
        if self.order.is_empty() {
            self.first_line = line;
        }
        self.bytes += size(&record);
        self.order.push(partition);
        self.batches.entry(partition).or_default().push(record);
    }
}

/// Upper bound of a record's size in a batch.
fn size(record: &NewRecord) -> usize {
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| HEADER_OVERHEAD + name.len() + value.len());
    RECORD_OVERHEAD + record.value.len() + record.key.as_ref().map_or(0, Bytes::len) + headers.sum::<usize>()
}

/// Whether `error` means that the partition no longer knows the producer id, or has lost batches that were sent under
/// that id.
const fn is_forgotten(error: &LogError) -> bool {
    matches!(
        error,
        LogError::OutOfSequence { .. } | LogError::ProducerForgotten
    )
}

/// Creates a random, non-zero producer id, and returns it with the sequence number 0.
///
/// The id lies outside the range that ordinary clients use, so that it does not expire while a partition has its
/// records. An ordinary client's id expires after two days by default, even if the partition still has its records.
fn new_producer() -> io::Result<Sequence> {
    let random = u64::from_le_bytes(random_bytes().map_err(io::Error::other)?);
    Ok(Sequence {
        producer: (random >> 1).max(1),
        number: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_round_is_spread_in_the_same_way_for_ever() {
        let json = r#"{"topic_id":1,"partitions":3,"start":{"records":0,"checksum":4},"end":{"records":4,"checksum":9},
            "pending":{"1":{"producer":7,"number":0}}}"#;
        let mut round = Round::new(serde_json::from_str(json).unwrap());
        for bytes in [16_351, 16_353, 0, 0] {
            round.add(1, None, NewRecord::new(vec![0; bytes]).header("h", "v"));
        }
        assert_eq!(round.order, [1, 1, 0, 0]);
    }
}
