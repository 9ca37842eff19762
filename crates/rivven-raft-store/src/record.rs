//! Envelope of every record on disk: format version, CRC32C, then the bytes of the codec.
//!
//! redb verifies pages when it opens a file, but not when it reads them, so the checksum detects later damage. It also
//! covers the record's kind and index, which detects a record stored under the wrong key. `docs/formats/disk.md`
//! describes the layout.

use std::fmt;

use openraft::{RaftTypeConfig, entry::RaftEntry, type_config::alias::LogIdOf};

use crate::codec::{CodecError, EntryCodec, FieldReader};

/// Version of the records that this build writes, except the owner record: see `put_owner_version`.
const RECORD_VERSION: u8 = 0;

/// Length of version and checksum in bytes.
const HEADER_BYTES: usize = 1 + 4;

/// Record of the log file, named in error messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Record {
    /// Entry with this index.
    Entry(u64),
    /// Vote of the node.
    Vote,
    /// Id of the last purged entry.
    Purged,
    /// Id of the last entry known to be committed.
    Committed,
    /// Owner of the log.
    Owner,
    /// Journal of the log.
    Journal,
    /// Number of journals that the log has ended.
    EndedJournals,
    /// Mark of a log that lacks acknowledged entries.
    Incomplete,
}

impl Record {
    /// Key in the table of single values; entries have their own table.
    pub(crate) const fn key(self) -> &'static str {
        match self {
            Self::Entry(_) => "entry",
            Self::Vote => "vote",
            Self::Purged => "purged",
            Self::Committed => "committed",
            Self::Owner => "owner",
            Self::Journal => "journal",
            Self::EndedJournals => "ended",
            Self::Incomplete => "incomplete",
        }
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Self::Entry(index) = self {
            return write!(f, "entry {index}");
        }
        write!(f, "the record \"{}\"", self.key())
    }
}

/// Reason why a record cannot be read.
#[derive(Debug)]
pub(crate) enum RecordError {
    /// The checksum is correct, but this build does not support the content.
    Newer {
        what: &'static str,
        found: u64,
    },
    Damaged(CodecError),
}

impl From<CodecError> for RecordError {
    /// Decoding starts after the checksum has been verified, so an unknown value is not damage: a newer release wrote
    /// it.
    fn from(error: CodecError) -> Self {
        match error {
            CodecError::Unknown { what, value } => Self::Newer { what, found: value },
            other => Self::Damaged(other),
        }
    }
}

/// Appends a record to `out`. `write` appends its content.
pub(crate) fn seal<E>(
    record: Record,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let start = out.len();
    out.push(RECORD_VERSION);
    out.extend_from_slice(&[0; 4]);
    write(out)?;
    let body = out.get(start + HEADER_BYTES..).unwrap_or_default();
    let sum = checksum(record, RECORD_VERSION, body).to_le_bytes();
    if let Some(space) = out.get_mut(start + 1..start + HEADER_BYTES) {
        space.copy_from_slice(&sum);
    }
    Ok(())
}

/// Creates a record whose content `write` appends.
pub(crate) fn sealed(record: Record, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    let Ok(()) = seal(record, &mut out, |out| {
        write(out);
        Ok::<(), std::convert::Infallible>(())
    });
    out
}

/// Verifies the checksum and version of a record and returns its content.
pub(crate) fn unseal(record: Record, bytes: &[u8]) -> Result<&[u8], RecordError> {
    let mut fields = FieldReader::new(bytes);
    let version = fields.u8()?;
    let sum = fields.u32()?;
    if checksum(record, version, fields.rest()) != sum {
        return Err(CodecError::invalid("its checksum does not match").into());
    }
    if version > newest_version(record) {
        return Err(RecordError::Newer {
            what: "format version",
            found: version.into(),
        });
    }
    Ok(fields.rest())
}

/// Newest version that this build reads.
const fn newest_version(record: Record) -> u8 {
    if matches!(record, Record::Owner) {
        2
    } else {
        RECORD_VERSION
    }
}

/// Changes the version of a record with the same content; `None` if its checksum does not match.
pub(crate) fn reseal(record: Record, bytes: &[u8], version: u8) -> Option<Vec<u8>> {
    let body = unseal(record, bytes).ok()?;
    let mut out = vec![version];
    out.extend_from_slice(&checksum(record, version, body).to_le_bytes());
    out.extend_from_slice(body);
    Some(out)
}

fn checksum(record: Record, version: u8, body: &[u8]) -> u32 {
    let mut sum = crc32c::crc32c(record.key().as_bytes());
    if let Record::Entry(index) = record {
        sum = crc32c::crc32c_append(sum, &index.to_le_bytes());
    }
    crc32c::crc32c_append(crc32c::crc32c_append(sum, &[version]), body)
}

/// Appends the record of an entry: length of the log id, log id, body.
pub(crate) fn seal_entry<C: RaftTypeConfig, K: EntryCodec<C>>(
    entry: &C::Entry,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let log_id = entry.log_id();
    seal(Record::Entry(log_id.index), out, |out| {
        // The length is filled in after the id is encoded; a separate buffer would cost an allocation per entry.
        let start = out.len();
        out.extend_from_slice(&[0; 2]);
        K::encode_log_id(&log_id, out);
        let len = out.len().saturating_sub(start + 2);
        let len = u16::try_from(len).map_err(|_| CodecError::invalid("the log id exceeds 64 KiB"))?;
        if let Some(space) = out.get_mut(start..start + 2) {
            space.copy_from_slice(&len.to_le_bytes());
        }
        K::encode_entry(entry, out)
    })
}

/// Decodes the log id of the entry at `index`, and returns it with the undecoded body.
pub(crate) fn split_entry<C: RaftTypeConfig, K: EntryCodec<C>>(
    index: u64,
    bytes: &[u8],
) -> Result<(LogIdOf<C>, &[u8]), RecordError> {
    let mut fields = FieldReader::new(unseal(Record::Entry(index), bytes)?);
    let len = fields.u16()?;
    let log_id = K::decode_log_id(fields.take(len.into())?)?;
    if log_id.index != index {
        let found = log_id.index;
        return Err(CodecError::invalid(format!("it contains entry {found}")).into());
    }
    Ok((log_id, fields.rest()))
}

/// Decodes the entry at `index`.
pub(crate) fn unseal_entry<C: RaftTypeConfig, K: EntryCodec<C>>(
    index: u64,
    bytes: &[u8],
) -> Result<C::Entry, RecordError> {
    let (log_id, body) = split_entry::<C, K>(index, bytes)?;
    let entry = K::decode_entry(log_id, body)?;
    Ok(entry)
}
