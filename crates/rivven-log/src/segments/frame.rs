//! [`Frame`]: a batch in a segment, with a prefix that ties the batch to its position.

use bytes::{Buf as _, BufMut as _};

use crate::Batch;

/// Boundary between two frames of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    /// Offset of the next record.
    pub(super) offset: u64,
    /// Total bytes of all frames before this point, including frames in earlier and in trimmed segments.
    pub(super) position: u64,
}

impl Point {
    pub(super) const MAX: Self = Self {
        offset: u64::MAX,
        position: u64::MAX,
    };

    /// End of the frame of `batch`, if that frame begins at this point.
    pub(super) fn after(self, batch: &Batch) -> Self {
        Self {
            offset: batch.end(),
            position: self.position + (Prefix::BYTES + batch.bytes().len()) as u64,
        }
    }
}

#[derive(Debug)]
pub(super) struct Frame {
    pub(super) prefix: Prefix,
    pub(super) batch: Batch,
    pub(super) end: Point,
}

/// Facts about the replica at the time when a batch was appended.
///
/// The checksum of a prefix covers its position and the replica's secret salt. So bytes inside a record cannot be
/// mistaken for a frame, and a valid prefix can be trusted even if a scan found it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefix {
    /// See [`State::generation`](super::state::State::generation).
    pub(super) generation: u32,
    /// Position up to which the replica was synced.
    pub(super) synced: u64,
    /// Highest time in the segment, up to and including this batch.
    pub(super) newest_ms: u64,
}

impl Prefix {
    pub(super) const BYTES: usize = 24;

    /// Bytes that [`Self::decode`] needs: the prefix, and the size and checksum of the batch.
    pub(super) const CHECKED_BYTES: usize = Self::BYTES + 8;

    /// Bytes that [`Self::offset_at`] needs.
    pub(super) const LOCATED_BYTES: usize = Self::CHECKED_BYTES + 8;

    /// Size of the frames of `batches`.
    pub(super) fn size_of<'a>(batches: impl IntoIterator<Item = &'a Batch>) -> u64 {
        let size = |batch: &Batch| (Self::BYTES + batch.bytes().len()) as u64;
        batches.into_iter().map(size).sum()
    }

    /// Record offset stored in the frame at the start of `bytes`. Returns `None` if no frame begins there.
    pub(super) fn offset_at(salt: u64, position: u64, bytes: &[u8]) -> Option<u64> {
        Self::decode(salt, position, bytes)?;
        bytes.get(Self::CHECKED_BYTES..)?.try_get_u64_le().ok()
    }

    /// Adds the frame of `batch` to `out`.
    pub(super) fn encode(self, salt: u64, position: u64, batch: &Batch, out: &mut Vec<u8>) {
        let start = out.len();
        out.put_u32_le(0);
        out.put_u32_le(self.generation);
        out.put_u64_le(self.synced);
        out.put_u64_le(self.newest_ms);
        out.put_slice(batch.bytes());
        let (mut field, rest) = out.split_at_mut(start).1.split_at_mut(4);
        field.put_u32_le(checksum(salt, position, rest.split_at(Self::CHECKED_BYTES - 4).0));
    }

    /// Prefix at the start of `bytes`, and the size of its batch. `None` if no frame begins there.
    pub(super) fn decode(salt: u64, position: u64, bytes: &[u8]) -> Option<(Self, usize)> {
        let mut bytes = bytes.get(..Self::CHECKED_BYTES)?;
        let size = Batch::size_of(bytes.get(Self::BYTES..)?)?;
        if bytes.get_u32_le() != checksum(salt, position, bytes) {
            return None;
        }
        let prefix = Self {
            generation: bytes.get_u32_le(),
            synced: bytes.get_u64_le(),
            newest_ms: bytes.get_u64_le(),
        };
        Some((prefix, size))
    }
}

pub(super) fn checksum(salt: u64, position: u64, bytes: &[u8]) -> u32 {
    let place = [salt.to_le_bytes(), position.to_le_bytes()];
    crc32c::crc32c_append(crc32c::crc32c(place.as_flattened()), bytes)
}
