//! Tables of the redb file, and how the changes of a batch are applied to them.

use std::{ops::Bound, path::Path};

use redb::{Database, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction};

use super::batch_bytes::{Changes, StoredChange, StoredEntries};
use crate::{
    codec::CodecError,
    error::StoreError,
    record::{Record, reseal, unseal},
};

/// Entry records by index.
pub(super) const LOG: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("log");

/// Records of single values; the keys are those of [`Record`].
pub(super) const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");

/// Reads a single value, verifies it and decodes its content.
pub(super) fn read_record<T>(
    db: &Database,
    path: &Path,
    record: Record,
    decode: impl FnOnce(&[u8]) -> Result<T, CodecError>,
) -> Result<Option<T>, StoreError> {
    let bytes = read_meta(db, record).map_err(|error| StoreError::from_redb(path, error))?;
    let decoded = bytes
        .map(|bytes| Ok(decode(unseal(record, &bytes)?)?))
        .transpose();
    decoded.map_err(|error| StoreError::from_record(path, record, error))
}

fn read_meta(db: &Database, record: Record) -> Result<Option<Vec<u8>>, redb::Error> {
    let meta = match db.begin_read()?.open_table(META) {
        Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
        other => other?,
    };
    Ok(meta.get(record.key())?.map(|bytes| bytes.value().to_vec()))
}

/// Writes or erases a single value.
pub(super) fn put(txn: &WriteTransaction, record: Record, bytes: Option<&[u8]>) -> Result<(), redb::Error> {
    let mut meta = txn.open_table(META)?;
    match bytes {
        Some(bytes) => drop(meta.insert(record.key(), bytes)?),
        None => drop(meta.remove(record.key())?),
    }
    Ok(())
}

/// Sets the version of the owner record: 2 for an incomplete log, 1 for one with a journal, otherwise 0. Releases that
/// do not support the version refuse the whole log, as they must: they would vote without some of its entries.
pub(super) fn put_owner_version(txn: &WriteTransaction) -> Result<(), redb::Error> {
    let mut meta = txn.open_table(META)?;
    let has_journal = meta.get(Record::Journal.key())?.is_some();
    let is_incomplete = meta.get(Record::Incomplete.key())?.is_some();
    let version = if is_incomplete { 2 } else { u8::from(has_journal) };
    let owner = meta
        .get(Record::Owner.key())?
        .and_then(|owner| reseal(Record::Owner, owner.value(), version));
    let owner = owner.ok_or_else(|| redb::Error::Corrupted("the owner record is missing".into()))?;
    meta.insert(Record::Owner.key(), owner.as_slice())?;
    Ok(())
}

/// Applies the changes of one batch in order. Leaves out the entries and purges up to the index `purged`, because a
/// later purge has [overtaken](super::early_purge) them.
pub(super) fn apply(
    txn: &WriteTransaction,
    log: &mut Table<'_, u64, &'static [u8]>,
    changes: &[u8],
    purged: Option<u64>,
) -> Result<(), redb::Error> {
    let mut changes = Changes::new(changes);
    let mut next = changes.next()?;
    while let Some(change) = next.take() {
        match change {
            StoredChange::Append(entries) => next = append(log, entries, &mut changes, purged)?,
            StoredChange::Vote(bytes) => put(txn, Record::Vote, Some(bytes))?,
            StoredChange::Committed(bytes) => put(txn, Record::Committed, bytes)?,
            StoredChange::Truncate { keep: None } => log.retain(|_, _| false)?,
            StoredChange::Truncate { keep: Some(keep) } => {
                log.retain_in(keep.saturating_add(1).., |_, _| false)?;
            }
            StoredChange::Purge { upto, .. } if Some(upto) <= purged => {}
            StoredChange::Purge { upto, bytes } => purge(txn, log, upto, bytes)?,
        }
        if next.is_none() {
            next = changes.next()?;
        }
    }
    Ok(())
}

/// Removes the entries up to `upto`, and stores `record` as the id of that entry.
pub(super) fn purge(
    txn: &WriteTransaction,
    log: &mut Table<'_, u64, &'static [u8]>,
    upto: u64,
    record: &[u8],
) -> Result<(), redb::Error> {
    log.retain_in(..=upto, |_, _| false)?;
    put(txn, Record::Purged, Some(record))
}

/// Adds entries and those of the appends that follow. Returns the next change of another kind.
///
/// Consecutive appends share one cursor at the end of the table, which redb writes several times faster than single
/// inserts. The cursor rejects a key that is not the greatest, so the file cannot get entries that the cache does not
/// know.
fn append<'a>(
    log: &mut Table<'_, u64, &'static [u8]>,
    first: StoredEntries<'a>,
    changes: &mut Changes<'a>,
    purged: Option<u64>,
) -> Result<Option<StoredChange<'a>>, redb::Error> {
    let mut end = log.upper_bound_mut(Bound::<u64>::Unbounded)?;
    let mut entries = first;
    let other = loop {
        while let Some((index, record)) = entries.next()? {
            if Some(index) > purged {
                end.insert_before(index, record)?;
            }
        }
        match changes.next()? {
            Some(StoredChange::Append(more)) => entries = more,
            other => break other,
        }
    };
    end.close()?;
    Ok(other)
}
