//! [`Trailer`]: a record behind the state in a copy of a snapshot, such as a signature of the copy.
//!
//! It is the last chunk of the content. State machines read no further than their own state, so releases that do not
//! know trailers restore such a copy too.

use std::io;

use openraft::RaftTypeConfig;

use super::{
    file::SnapshotFile,
    format::{CHUNK_BYTES, CHUNK_PREFIX_BYTES, END_BYTES, chunk_prefix, end_record},
};
use crate::codec::FieldReader;

/// Length in bytes of the end of every snapshot, which a trailer replaces.
pub const SNAPSHOT_END_BYTES: usize = CHUNK_PREFIX_BYTES + END_BYTES;

/// End of the chunk with a trailer. No state ends like this.
const MAGIC: [u8; 8] = *b"RVNTRAIL";

/// Length in bytes of the end of that chunk: length of the record, then [`MAGIC`].
const SUFFIX_BYTES: usize = 4 + MAGIC.len();

/// Record behind the state in a copy of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trailer {
    /// Number of bytes of the file before the trailer: the header and the state.
    pub before: u64,
    /// Number of content bytes before the trailer.
    pub content: u64,
    /// The record.
    pub record: Vec<u8>,
}

impl Trailer {
    /// Bytes that replace `end`, the last [`SNAPSHOT_END_BYTES`] of a snapshot, to add `record`. `None` if that is not
    /// the end of a snapshot, or if the record is longer than a chunk.
    #[must_use]
    pub fn append(end: &[u8], record: &[u8]) -> Option<Vec<u8>> {
        let (chunks, content) = counts(end)?;
        let len = u32::try_from(record.len()).ok()?;
        let chunk = [record, &len.to_le_bytes(), &MAGIC].concat();
        if chunk.len() > CHUNK_BYTES {
            return None;
        }
        let prefix = chunk_prefix(chunks, &chunk);
        let end = end_record(chunks + 1, content + chunk.len() as u64);
        Some([&prefix[..], &chunk, &end].concat())
    }
}

impl<C: RaftTypeConfig> SnapshotFile<C> {
    /// Trailer of the file, if it has one.
    ///
    /// # Errors
    /// Disk I/O errors.
    #[doc(hidden)]
    pub fn trailer(&self) -> io::Result<Option<Trailer>> {
        let last = (SUFFIX_BYTES + SNAPSHOT_END_BYTES) as u64;
        let Some(suffix_at) = self.transfer_len().checked_sub(last) else {
            return Ok(None);
        };
        let last = self.read_transfer(suffix_at, SUFFIX_BYTES + SNAPSHOT_END_BYTES)?;
        let Some((suffix, end)) = last.split_at_checked(SUFFIX_BYTES) else {
            return Ok(None);
        };
        let Some((len, _)) = suffix
            .split_first_chunk::<4>()
            .filter(|(_, magic)| **magic == MAGIC)
        else {
            return Ok(None);
        };
        let record_len = u32::from_le_bytes(*len);
        let chunk_len = u64::from(record_len) + SUFFIX_BYTES as u64;
        let before = (suffix_at + SUFFIX_BYTES as u64).checked_sub(chunk_len + CHUNK_PREFIX_BYTES as u64);
        let content = counts(end).and_then(|(_, content)| content.checked_sub(chunk_len));
        let (Some(before), Some(content), true) = (before, content, chunk_len <= CHUNK_BYTES as u64) else {
            return Ok(None);
        };
        // The checksums of the file are correct, so the length of the chunk proves that this is one.
        let chunk = self.read_transfer(before, CHUNK_PREFIX_BYTES + record_len as usize)?;
        let Some((prefix, record)) = chunk.split_first_chunk::<4>() else {
            return Ok(None);
        };
        if u64::from(u32::from_le_bytes(*prefix)) != chunk_len {
            return Ok(None);
        }
        let record = record.get(4..).unwrap_or_default().to_vec();
        Ok(Some(Trailer {
            before,
            content,
            record,
        }))
    }
}

/// Numbers of chunks and content bytes in the end of a snapshot.
fn counts(end: &[u8]) -> Option<(u64, u64)> {
    let mut fields = FieldReader::new(
        end.get(CHUNK_PREFIX_BYTES..)
            .filter(|rest| rest.len() == END_BYTES)?,
    );
    Some((fields.u64().ok()?, fields.u64().ok()?))
}
