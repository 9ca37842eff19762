//! [`Batch`]: the unit in which records are stored, replicated and checksummed.

use std::{fmt, io, ops::Range};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use rivven_cluster::LeaderEpoch;
use serde::{Deserialize, Serialize};

use crate::record::{self, Encoded, LENGTH_BYTES, NewRecord, count_records};

/// Size of the largest record, with its key and headers.
pub const MAX_RECORD_BYTES: usize = 1 << 20;

/// Maximum size of the records of one batch, with their lengths.
pub(crate) const MAX_BODY_BYTES: usize = MAX_RECORD_BYTES + LENGTH_BYTES;

/// Position of the first byte that the checksum covers. The size before it must match the number of bytes.
const CHECKED_FROM: usize = 8;

/// Number of a batch among those of one producer. A leader stores a batch only once, however often it arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(Hash))]
pub struct Sequence {
    /// Id of the producer: any number but 0 that no other producer of the partition has used.
    ///
    /// Ids with the highest byte `0xa7` are those of handles. A partition forgets them after
    /// [`producer_expiry`](crate::LogOptions::producer_expiry) even if it still has their records.
    pub producer: u64,
    /// Number of records that this producer has appended to the partition before.
    pub number: u64,
}

/// Highest byte of the producer id of a handle.
const HANDLE_TAG: u64 = 0xa7;

/// Producer id for a handle.
pub(crate) const fn handle_id(random: u64) -> u64 {
    (HANDLE_TAG << 56) | (random >> 8)
}

pub(crate) const fn is_handle_id(id: u64) -> bool {
    id >> 56 == HANDLE_TAG
}

/// Records that were appended together, with a checksum. Clones share the bytes.
///
/// A [`LogStore`](crate::LogStore) keeps [`Self::bytes`] and returns them through [`Self::decode`].
#[derive(Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub struct Batch {
    header: Header,
    bytes: Bytes,
}

/// Fields of a batch that its leader sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Hash))]
pub(crate) struct Header {
    pub(crate) offset: u64,
    pub(crate) epoch: LeaderEpoch,
    pub(crate) time_ms: u64,
    pub(crate) sequence: Option<Sequence>,
    pub(crate) count: u32,
}

impl Batch {
    /// Size of a batch without its records.
    pub const HEADER_BYTES: usize = 52;

    /// Size of the largest batch.
    pub const MAX_BYTES: usize = Self::HEADER_BYTES + MAX_BODY_BYTES;

    /// Encodes a batch. `body` holds `header.count` records, and at most [`MAX_BODY_BYTES`].
    pub(crate) fn new(header: Header, body: &[u8]) -> Self {
        let size = Self::HEADER_BYTES + body.len();
        let mut bytes = BytesMut::with_capacity(size);
        bytes.put_u32_le(u32::try_from(size).unwrap_or(u32::MAX));
        bytes.put_u32_le(0);
        let (producer, number) = header.sequence.map_or((0, 0), |of| (of.producer, of.number));
        for field in [header.offset, header.epoch.0, header.time_ms, producer, number] {
            bytes.put_u64_le(field);
        }
        bytes.put_u32_le(header.count);
        bytes.put_slice(body);
        let (front, checked) = bytes.split_at_mut(CHECKED_FROM);
        front.split_at_mut(4).1.put_u32_le(crc32c::crc32c(checked));
        let bytes = bytes.freeze();
        Self { header, bytes }
    }

    /// Batch that stands for lost records: at least one, and as many of `offsets` as fit. A read of them fails with
    /// [`LogError::Unreadable`](crate::LogError::Unreadable).
    #[must_use]
    pub fn placeholder(epoch: LeaderEpoch, offsets: Range<u64>) -> Self {
        let count = usize::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(usize::MAX);
        let count = count.clamp(1, MAX_BODY_BYTES / LENGTH_BYTES);
        let header = Header {
            offset: offsets.start,
            epoch,
            time_ms: 0,
            sequence: None,
            count: u32::try_from(count).unwrap_or(u32::MAX),
        };
        Self::new(header, &vec![0; count * LENGTH_BYTES])
    }

    /// Whether it stands for lost records. It then has an empty record for each, the time 0, and no producer.
    #[must_use]
    pub const fn is_placeholder(&self) -> bool {
        self.header.sequence.is_none()
    }

    /// Size of the batch that begins with these bytes. `None` if there are fewer than four, or no batch has that size.
    #[must_use]
    pub fn size_of(beginning: &[u8]) -> Option<usize> {
        let size = usize::try_from(u32::from_le_bytes(*beginning.first_chunk()?)).ok()?;
        (Self::HEADER_BYTES..=Self::MAX_BYTES)
            .contains(&size)
            .then_some(size)
    }

    /// Checks and decodes the bytes of exactly one batch.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the size, the checksum or the records are wrong.
    pub fn decode(bytes: Bytes) -> io::Result<Self> {
        let invalid = |part| io::Error::new(io::ErrorKind::InvalidData, format!("a batch has {part}"));
        if Self::size_of(&bytes) != Some(bytes.len()) {
            return Err(invalid("a wrong size"));
        }
        let mut rest = bytes.split_at(4).1;
        if rest.get_u32_le() != crc32c::crc32c(rest) {
            return Err(invalid("a wrong checksum"));
        }
        let [offset, epoch, time_ms, producer, number] = [(); 5].map(|()| rest.get_u64_le());
        let header = Header {
            offset,
            epoch: LeaderEpoch(epoch),
            time_ms,
            sequence: (producer != 0).then_some(Sequence { producer, number }),
            count: rest.get_u32_le(),
        };
        if count_records(rest) != Some(header.count) || offset.max(number) > u64::MAX / 2 {
            return Err(invalid("malformed records"));
        }
        Ok(Self { header, bytes })
    }

    /// Encoded batch.
    #[must_use]
    pub const fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Offset of the first record.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.header.offset
    }

    /// Offset after the last record. A batch has at least one.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.header.offset + self.header.count as u64
    }

    /// Time at which the leader accepted the batch, by its clock, in milliseconds since 1970. A later batch may have an
    /// earlier time.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.header.time_ms
    }

    /// Epoch of the leader that accepted the batch.
    #[must_use]
    pub const fn epoch(&self) -> LeaderEpoch {
        self.header.epoch
    }

    /// Batch with the records from `offset` on; `None` if there is none.
    #[must_use]
    pub fn starting_at(self, offset: u64) -> Option<Self> {
        if offset <= self.offset() {
            return Some(self);
        }
        let skipped = offset - self.offset();
        let body = record::skip(self.body(), skipped);
        let header = Header {
            offset,
            count: count_records(body)?,
            sequence: self.header.sequence.map(|sequence| Sequence {
                number: sequence.number + skipped,
                ..sequence
            }),
            ..self.header
        };
        Some(Self::new(header, body))
    }

    pub(crate) fn with_epoch(&self, epoch: LeaderEpoch) -> Self {
        match epoch == self.epoch() {
            true => self.clone(),
            false => Self::new(Header { epoch, ..self.header }, self.body()),
        }
    }

    /// First of `batches`, and those that follow while all have at most `max_bytes`.
    pub(crate) fn first_within<'a>(batches: impl Iterator<Item = &'a Self>, max_bytes: usize) -> Vec<Self> {
        let mut bytes = 0;
        let fits = |batch: &&Self| {
            let is_first = bytes == 0;
            bytes += batch.bytes.len();
            is_first || bytes <= max_bytes
        };
        batches.take_while(fits).cloned().collect()
    }

    pub(crate) const fn header(&self) -> &Header {
        &self.header
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = NewRecord> {
        record::decode(&self.bytes, self.body())
    }

    fn body(&self) -> &[u8] {
        self.bytes.split_at(Self::HEADER_BYTES).1
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({:?}, {} bytes)", self.header, self.bytes.len())
    }
}

impl Serialize for Batch {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.bytes.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(Bytes::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

/// Adds a record with only a value of at most [`MAX_RECORD_BYTES`] to the body of a batch.
pub(crate) fn put_record(body: &mut BytesMut, value: &[u8]) {
    Encoded::from(NewRecord::new(Bytes::copy_from_slice(value))).put(body);
}
