//! [`BatchBytes`]: the changes of a batch as bytes, for the journal and for redb.

use super::{
    early_purge::Purge,
    queue::{Change, Records},
};
use crate::codec::{CodecError, FieldReader, put_u64};

const APPEND: u8 = 1;
const VOTE: u8 = 2;
const TRUNCATE: u8 = 3;
const PURGE: u8 = 4;
const COMMITTED: u8 = 5;

/// Space before the changes, for the header that the journal adds.
pub(super) const HEADER: usize = 16;

/// Encoded changes, with space for a header before them.
#[derive(Debug)]
pub(super) struct BatchBytes {
    bytes: Vec<u8>,
    /// Whether a change removes the newest entries.
    pub(super) truncates: bool,
    /// Last purge among the changes.
    pub(super) purge: Option<Purge>,
}

impl BatchBytes {
    pub(super) fn new() -> Self {
        Self {
            bytes: vec![0; HEADER],
            truncates: false,
            purge: None,
        }
    }

    /// Removes all changes. Keeps the memory, but no more than `most` bytes.
    pub(super) fn clear(&mut self, most: usize) {
        self.bytes.truncate(HEADER);
        self.bytes.shrink_to(most);
        self.truncates = false;
        self.purge = None;
    }

    pub(super) fn push(&mut self, change: &Change) {
        let out = &mut self.bytes;
        match change {
            Change::Append(records) => put_entries(out, records),
            Change::Vote(bytes) => {
                out.push(VOTE);
                put_slice(out, bytes);
            }
            Change::Truncate { keep } => {
                out.push(TRUNCATE);
                out.push(u8::from(keep.is_some()));
                put_u64(out, keep.unwrap_or_default());
                self.truncates = true;
            }
            Change::Purge { upto, bytes } => {
                out.push(PURGE);
                put_u64(out, *upto);
                put_slice(out, bytes);
                self.purge = Some(Purge {
                    upto: *upto,
                    record: bytes.clone(),
                });
            }
            Change::Committed(bytes) => {
                out.push(COMMITTED);
                out.push(u8::from(bytes.is_some()));
                put_slice(out, bytes.as_deref().unwrap_or_default());
            }
        }
    }

    /// The encoded changes.
    pub(super) fn changes(&self) -> &[u8] {
        self.bytes.get(HEADER..).unwrap_or_default()
    }

    /// Writes the header and returns header and changes.
    pub(super) fn with_header(&mut self, header: [u8; HEADER]) -> &[u8] {
        if let Some(space) = self.bytes.first_chunk_mut() {
            *space = header;
        }
        &self.bytes
    }
}

fn put_u32(out: &mut Vec<u8>, number: usize) {
    // Batches are limited to a few MiB.
    out.extend_from_slice(&u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
}

fn put_slice(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u32(out, bytes.len());
    out.extend_from_slice(bytes);
}

fn put_entries(out: &mut Vec<u8>, records: &Records) {
    let Some((first, _)) = records.entries.first() else {
        return;
    };
    out.push(APPEND);
    put_u64(out, *first);
    put_u32(out, records.entries.len());
    for (_, len) in &records.entries {
        put_u32(out, *len);
    }
    out.extend_from_slice(&records.bytes);
}

/// Change as it was encoded by [`BatchBytes::push`].
pub(super) enum StoredChange<'a> {
    Append(StoredEntries<'a>),
    Vote(&'a [u8]),
    Truncate { keep: Option<u64> },
    Purge { upto: u64, bytes: &'a [u8] },
    Committed(Option<&'a [u8]>),
}

/// Entries of one append: consecutive indexes, the length of each record, and the records.
pub(super) struct StoredEntries<'a> {
    index: u64,
    lens: FieldReader<'a>,
    records: FieldReader<'a>,
}

impl<'a> StoredEntries<'a> {
    /// Next index and record.
    pub(super) fn next(&mut self) -> Result<Option<(u64, &'a [u8])>, redb::Error> {
        if self.lens.rest().is_empty() {
            return Ok(None);
        }
        let index = self.index;
        self.index = index.saturating_add(1);
        let record = self.lens.u32().and_then(|len| self.records.take(to_usize(len)));
        Ok(Some((index, record.map_err(damaged)?)))
    }
}

/// Reader of encoded changes.
pub(super) struct Changes<'a>(FieldReader<'a>);

impl<'a> Changes<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self(FieldReader::new(bytes))
    }

    pub(super) fn next(&mut self) -> Result<Option<StoredChange<'a>>, redb::Error> {
        if self.0.rest().is_empty() {
            return Ok(None);
        }
        self.decode().map(Some).map_err(damaged)
    }

    fn decode(&mut self) -> Result<StoredChange<'a>, CodecError> {
        let fields = &mut self.0;
        Ok(match fields.u8()? {
            APPEND => StoredChange::Append(take_entries(fields)?),
            VOTE => StoredChange::Vote(take_slice(fields)?),
            TRUNCATE => {
                let some = fields.bool()?;
                let keep = fields.u64()?;
                StoredChange::Truncate {
                    keep: some.then_some(keep),
                }
            }
            PURGE => StoredChange::Purge {
                upto: fields.u64()?,
                bytes: take_slice(fields)?,
            },
            COMMITTED => {
                let some = fields.bool()?;
                let bytes = take_slice(fields)?;
                StoredChange::Committed(some.then_some(bytes))
            }
            other => {
                return Err(CodecError::Unknown {
                    what: "change",
                    value: other.into(),
                });
            }
        })
    }
}

fn take_slice<'a>(fields: &mut FieldReader<'a>) -> Result<&'a [u8], CodecError> {
    let len = fields.u32()?;
    fields.take(to_usize(len))
}

fn take_entries<'a>(fields: &mut FieldReader<'a>) -> Result<StoredEntries<'a>, CodecError> {
    let index = fields.u64()?;
    let count = to_usize(fields.u32()?);
    let lens = FieldReader::new(fields.take(count.saturating_mul(4))?);
    let mut sum = 0_usize;
    let mut rest = lens.clone();
    while !rest.rest().is_empty() {
        sum = sum.saturating_add(to_usize(rest.u32()?));
    }
    Ok(StoredEntries {
        index,
        lens,
        records: FieldReader::new(fields.take(sum)?),
    })
}

fn to_usize(number: u32) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

fn damaged(error: CodecError) -> redb::Error {
    redb::Error::Corrupted(format!("a batch in its journal cannot be read: {error}"))
}
