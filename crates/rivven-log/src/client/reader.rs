//! Reads of committed records.

use std::{collections::VecDeque, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use rivven_cluster::{LeaderEpoch, Position};
use tokio::{
    task::yield_now,
    time::{Instant, sleep_until},
};

use super::{
    ahead::Ahead,
    route::{LONGEST_TIME, Link},
};
use crate::{
    Batch, LogError,
    protocol::truncation,
    wire::{MAX_READ_BYTES, Read, ReadRequest, ReadResponse},
};

/// Longest wait of one call at the leader. An idle reader makes one call in this time.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(10);

/// Interval at which a reader asks again if too many others wait at the leader.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Committed record.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// Position in its partition. Offsets begin at 0 and have no gaps.
    pub offset: u64,
    /// Time at which the leader accepted it, by its clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Content. It shares its memory with the other records of its batch.
    pub value: Bytes,
    /// Epoch of the leader that accepted it. Another record at this offset, after an unclean election, has another.
    pub epoch: LeaderEpoch,
    /// Key that the producer has given.
    pub key: Option<Bytes>,
    /// Names and values of the headers, in order.
    pub headers: Vec<(String, Bytes)>,
    /// Time that the producer has given, in milliseconds since 1970.
    pub producer_time_ms: Option<u64>,
    /// See [`NewRecord::is_tombstone`](crate::NewRecord::is_tombstone).
    pub is_tombstone: bool,
}

impl Record {
    /// Position of a reader that has read this record. Store it to continue later.
    #[must_use]
    pub const fn position_after(&self) -> Position {
        Position::new(self.epoch, self.offset + 1)
    }
}

/// Result of [`PartitionLog::read`](crate::PartitionLog::read).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Fetched {
    /// Records from the requested offset on. Empty at the end of the log.
    pub records: Vec<Record>,
    /// First offset that retention has kept.
    pub start: u64,
    /// Offset after the last committed record. `None` while a new leader does not know it yet.
    pub end: Option<u64>,
}

impl Fetched {
    pub(super) fn from_offset(offset: u64, ReadResponse { start, end, batches }: ReadResponse) -> Self {
        let count = batches.iter().map(|batch| batch.header().count as usize).sum();
        let mut records = Vec::with_capacity(count);
        for batch in &batches {
            records.extend(records_of(batch).filter(|record| record.offset >= offset));
        }
        Self { records, start, end }
    }

    /// Position after these records, if the log has further ones already.
    pub(super) fn more_from(&self) -> Option<Position> {
        let position = self.records.last()?.position_after();
        (position.offset < self.end?).then_some(position)
    }
}

/// Reader that follows a log. From [`PartitionLog::follow`](crate::PartitionLog::follow) or
/// [`PartitionLog::resume`](crate::PartitionLog::resume).
///
/// While it is behind the end of the log, it reads up to 1 MiB ahead of the records that it has at hand.
#[derive(Debug)]
pub struct Tail {
    link: Arc<Link>,
    position: Position,
    fetched: VecDeque<Record>,
    /// Position after `fetched`, if the log has records there that no read has asked for.
    more_from: Option<Position>,
    /// Read of the records after `fetched`.
    ahead: Option<Ahead<Result<Fetched, LogError>>>,
}

impl Tail {
    pub(super) const fn new(link: Arc<Link>, position: Position) -> Self {
        Self {
            link,
            position,
            fetched: VecDeque::new(),
            more_from: None,
            ahead: None,
        }
    }

    /// Waits for the next record.
    ///
    /// Cancel safety: no record is lost.
    ///
    /// # Errors
    /// [`LogError`]. After [`LogError::Unavailable`], call again to continue. [`LogError::OffsetOutOfRange`] says that
    /// retention has overtaken this reader, and [`LogError::Truncated`] that the log has lost records that it has read.
    pub async fn next(&mut self) -> Result<Record, LogError> {
        // Only a further call reads ahead, so a program that wants one record causes one read.
        if let Some(position) = self.more_from.take() {
            let link = Arc::clone(&self.link);
            let read = async move { read_after(&link, position, MAX_READ_BYTES, Duration::ZERO).await };
            self.ahead = Some(Ahead::start(&self.link, read));
            yield_now().await;
        }
        loop {
            if let Some(record) = self.fetched.pop_front() {
                self.position = record.position_after();
                return Ok(record);
            }
            let fetched = Box::pin(self.fetch()).await?;
            self.more_from = fetched.more_from();
            self.fetched = fetched.records.into();
        }
    }

    /// Reads the records from `position` on. Cancel safe.
    async fn fetch(&mut self) -> Result<Fetched, LogError> {
        if let Some(ahead) = &mut self.ahead {
            // An error from the time before this call may no longer hold.
            let is_old = ahead.is_finished();
            let read = ahead.await;
            self.ahead = None;
            if let Some(read) = read.filter(|read| read.is_ok() || !is_old) {
                return read;
            }
        }
        read_after(&self.link, self.position, MAX_READ_BYTES, MAX_WAIT).await
    }

    /// Offset of the record that [`Self::next`] returns.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.position.offset
    }

    /// Position after the last record that [`Self::next`] has returned. Store it to continue later.
    #[must_use]
    pub const fn position(&self) -> Position {
        self.position
    }
}

pub(super) async fn offsets(link: &Link) -> Result<Range<u64>, LogError> {
    let response = call(link, None, 0, Duration::ZERO).await?;
    Ok(response.start..response.end.unwrap_or(response.start))
}

/// Bisects the batches by their times. One that cannot be read counts as late, so that it is never skipped.
pub(super) async fn offset_at_time(link: &Link, offsets: Range<u64>, time_ms: u64) -> Result<u64, LogError> {
    let Range { mut start, mut end } = offsets;
    while start < end {
        let middle = start.midpoint(end);
        match call(link, Some(middle), 0, Duration::ZERO)
            .await
            .map(|read| read.batches.into_iter().next())
        {
            Ok(Some(batch)) if batch.time_ms() < time_ms => start = batch.end().max(middle + 1),
            Ok(Some(batch)) => end = batch.offset().min(middle),
            Err(LogError::OffsetOutOfRange { available, .. }) if middle < available.start => {
                start = available.start
            }
            Ok(None) | Err(LogError::OffsetOutOfRange { .. } | LogError::Unreadable { .. }) => end = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(start)
}

/// Reads like [`read`], unless the log has lost the record before `position`.
pub(super) async fn read_after(
    link: &Link,
    position: Position,
    max_bytes: usize,
    wait: Duration,
) -> Result<Fetched, LogError> {
    let fetched = read(link, position.offset, max_bytes, wait).await;
    // A leader never changes what it has written, so only a change of the epoch needs a check.
    let offsets_to_check = match &fetched {
        _ if position.epoch == Position::EMPTY.epoch => None,
        Ok(Fetched { records, start, .. }) => {
            let other = records.first().filter(|first| first.epoch != position.epoch);
            other.map(|_| *start..position.offset)
        }
        Err(LogError::OffsetOutOfRange { available, .. }) if available.end < position.offset => {
            Some(available.clone())
        }
        Err(_) => None,
    };
    if let Some(offsets) = offsets_to_check
        && let Some(resume_at) = truncation::find(position, offsets, |offset| epoch_at(link, offset)).await?
    {
        let offset = position.offset;
        return Err(LogError::Truncated { offset, resume_at });
    }
    fetched
}

/// Epoch of the record at `offset`. `None` if it has expired or cannot be read.
async fn epoch_at(link: &Link, offset: u64) -> Result<Option<LeaderEpoch>, LogError> {
    match call(link, Some(offset), 0, Duration::ZERO).await {
        Ok(response) => Ok(response.batches.first().map(|batch| batch.header().epoch)),
        Err(LogError::OffsetOutOfRange { .. } | LogError::Unreadable { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) async fn read(
    link: &Link,
    offset: u64,
    max_bytes: usize,
    wait: Duration,
) -> Result<Fetched, LogError> {
    let until = Instant::now() + wait.min(LONGEST_TIME);
    loop {
        let sent = Instant::now();
        let wait = until.saturating_duration_since(sent).min(MAX_WAIT);
        let response = call(link, Some(offset), max_bytes, wait).await?;
        // The leader waits whole milliseconds.
        if !response.batches.is_empty() || Instant::now() + Duration::from_millis(1) >= until {
            return Ok(Fetched::from_offset(offset, response));
        }
        if sent.elapsed() < wait / 2 {
            sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }
}

async fn call(
    link: &Link,
    offset: Option<u64>,
    max_bytes: usize,
    wait: Duration,
) -> Result<ReadResponse, LogError> {
    let request = ReadRequest {
        target: link.target.clone(),
        offset,
        max_bytes: u32::try_from(max_bytes).unwrap_or(u32::MAX),
        wait_ms: u32::try_from(wait.as_millis()).unwrap_or(u32::MAX),
        takes_attributes: true,
        takes_placeholders: false,
    };
    let response = link.call::<Read, _>(&request, link.deadline() + wait).await;
    response.map_err(|failed| failed.error)
}

fn records_of(batch: &Batch) -> impl Iterator<Item = Record> {
    let time_ms = batch.time_ms();
    let epoch = batch.header().epoch;
    let numbered = (batch.offset()..).zip(batch.records());
    numbered.map(move |(offset, record)| Record {
        offset,
        time_ms,
        value: record.value,
        epoch,
        key: record.key,
        headers: record.headers,
        producer_time_ms: record.producer_time_ms,
        is_tombstone: record.is_tombstone,
    })
}
