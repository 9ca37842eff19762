//! [`Operation`]: a call to a store, chosen at random.

use std::{fmt, io};

use bytes::BytesMut;
use rivven_cluster::{LeaderEpoch, TopicId};
use rivven_types::internal::SplitMix64;

use crate::{
    Batch, LogStore, MAX_RECORD_BYTES, Retention, StoredLog,
    batch::{self, Header},
};

/// Times of batches are below this, and in no order.
const MAX_TIME_MS: u64 = 1000;

#[derive(Debug)]
pub(crate) enum Operation {
    Append(Vec<Batch>),
    AppendShared(Vec<Batch>),
    Sync,
    /// One call of [`LogStore::flush`].
    Flush,
    Truncate(u64),
    Clear(u64),
    Trim(Retention),
    SaveCheckpoint(Vec<u8>),
    Reopen,
    /// Deletes the replica, and opens it again.
    Delete,
}

impl Operation {
    /// Operation for a replica with these batches, which ends at `end`.
    pub(super) fn random(stored: &[Batch], end: u64, random: &mut SplitMix64) -> Self {
        let start = stored.first().map_or(end, Batch::offset);
        match random.below(50) {
            kind @ 0..24 => {
                let mut batches: Vec<Batch> = Vec::new();
                for _ in 0..=random.below(3) {
                    batches.push(random_batch(batches.last().map_or(end, Batch::end), random));
                }
                if kind < 14 {
                    Self::Append(batches)
                } else {
                    Self::AppendShared(batches)
                }
            }
            24..30 => Self::Sync,
            30..32 => Self::Flush,
            32..36 => {
                let batch = stored.get(below(random, stored.len()));
                Self::Truncate(batch.map_or(end, Batch::offset))
            }
            36..41 => Self::Trim(Retention {
                up_to: end - random.below(2) * random.below(end - start + 1),
                keep_bytes: if random.happens(0.5) {
                    u64::MAX
                } else {
                    random.below(10_000)
                },
                keep_from_ms: random.below(2) * random.below(MAX_TIME_MS * 3 / 2),
                is_thorough: end.is_multiple_of(4),
                is_urgent: end.is_multiple_of(2),
            }),
            41..44 => {
                let size = below(random, 3) * 300;
                Self::SaveCheckpoint(filler(size, random))
            }
            44..48 => Self::Reopen,
            48 => Self::Clear(random.below(3) * random.below(1 << 40)),
            _ => Self::Delete,
        }
    }

    pub(super) fn largest_append(end: u64) -> Self {
        let record = vec![1; MAX_RECORD_BYTES];
        Self::Append(vec![batch(end, 0, &[record])])
    }

    pub(super) fn largest_checkpoint() -> Self {
        Self::SaveCheckpoint(vec![1; 4 << 20])
    }

    /// Runs the operation. A replica that is not open, is opened instead.
    pub(crate) fn run(
        &self,
        store: &dyn LogStore,
        replica: (TopicId, u32),
        open: &mut Option<Box<dyn StoredLog>>,
    ) -> io::Result<()> {
        match (self, open.as_mut()) {
            (Self::Append(batches), Some(log)) => log.append(batches),
            (Self::AppendShared(batches), Some(log)) => log.append_shared(batches),
            (Self::Sync, Some(log)) => log.sync(),
            (Self::Flush, Some(_)) => store.flush().map(drop),
            (Self::Truncate(offset), Some(log)) => log.truncate(*offset),
            (Self::Clear(offset), Some(log)) => log.clear(*offset),
            (Self::Trim(retention), Some(log)) => log.trim(*retention),
            (Self::SaveCheckpoint(bytes), Some(log)) => log.save_checkpoint(bytes),
            (Self::Reopen | Self::Delete, _) | (_, None) => {
                *open = None;
                if matches!(self, Self::Delete) {
                    store.delete(replica)?;
                }
                *open = Some(store.open(replica)?);
                Ok(())
            }
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append(batches) => write!(f, "append of {} batches", batches.len()),
            Self::AppendShared(batches) => write!(f, "append_shared of {} batches", batches.len()),
            Self::Sync => write!(f, "sync"),
            Self::Flush => write!(f, "flush"),
            Self::Truncate(offset) => write!(f, "truncate({offset})"),
            Self::Clear(offset) => write!(f, "clear({offset})"),
            Self::Trim(retention) => write!(f, "trim({retention:?})"),
            Self::SaveCheckpoint(bytes) => write!(f, "save_checkpoint of {} bytes", bytes.len()),
            Self::Reopen => write!(f, "drop and open"),
            Self::Delete => write!(f, "delete and open"),
        }
    }
}

pub(crate) fn batch(offset: u64, time_ms: u64, records: &[Vec<u8>]) -> Batch {
    let mut body = BytesMut::new();
    for record in records {
        batch::put_record(&mut body, record);
    }
    let header = Header {
        offset,
        epoch: LeaderEpoch::FIRST,
        time_ms,
        sequence: None,
        count: u32::try_from(records.len()).unwrap_or(u32::MAX),
    };
    Batch::new(header, &body)
}

/// Sizes repeat, so that a new batch often ends where a truncated one began.
fn random_batch(offset: u64, random: &mut SplitMix64) -> Batch {
    let (count, size) = match random.below(30) {
        0 => (1, below(random, 100_000)),
        1..10 => (1 + below(random, 4), below(random, 3) * 400),
        _ => (1, 200),
    };
    let records = vec![filler(size, random); count];
    batch(offset, random.below(MAX_TIME_MS), &records)
}

fn filler(size: usize, random: &mut SplitMix64) -> Vec<u8> {
    let mut bytes = random.bits().to_le_bytes().repeat(size.div_ceil(8));
    bytes.truncate(size);
    bytes
}

pub(crate) fn below(random: &mut SplitMix64, bound: usize) -> usize {
    usize::try_from(random.below(bound as u64)).unwrap_or(0)
}
