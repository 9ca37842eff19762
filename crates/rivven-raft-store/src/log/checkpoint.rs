//! [`Checkpoint`]: moves frames from the journal to redb. Also begins and ends a journal.
//!
//! While a log has a journal, its owner record has version 1, and the record "journal" identifies the file and the
//! first frame that is not in redb. Both change in the transactions that move frames.

use std::{path::Path, sync::Arc};

use openraft::RaftTypeConfig;
use redb::{Database, ReadableTable as _, WriteTransaction};

use super::{
    early_purge::Purged,
    journal::{Frames, Journal, JournalFile, Position, Share},
    shared::Shared,
    tables::{LOG, apply, purge, put, put_owner_version, read_record},
};
use crate::{
    codec::{FieldReader, put_u64},
    error::StoreError,
    record::{self, Record},
};

/// Frames to be moved to redb in one transaction.
pub(super) struct Checkpoint<C: RaftTypeConfig> {
    pub(super) shared: Arc<Shared<C>>,
    pub(super) file: Arc<JournalFile>,
    pub(super) frames: Frames,
    pub(super) purged: Purged,
    pub(super) tail_bytes: usize,
    /// Size of the entries in bytes up to which the file is compacted afterwards.
    pub(super) compacts_up_to: Option<u64>,
}

impl<C: RaftTypeConfig> Checkpoint<C> {
    /// Moves the frames. An error stops the store.
    pub(super) fn run(self) -> Result<(), StoreError> {
        let mut compacts = false;
        let moved = self.shared.transact(|txn| {
            apply_frames(txn, &self.file, self.frames, &self.purged)?;
            if let Some(bytes) = self.compacts_up_to {
                compacts = entries_fit(txn, bytes)?;
            }
            put_journal(txn, self.file.id(), self.frames.to.position)
        });
        let compact = || {
            if compacts { self.shared.compact() } else { Ok(()) }
        };
        if let Err(error) = moved.and_then(|()| compact()) {
            let cause = self.shared.fail(error);
            return Err(StoreError::Poisoned { cause });
        }
        self.shared.state().reach_redb(self.frames.to.appends);
        self.shared.evict(self.tail_bytes);
        Ok(())
    }
}

/// Whether all entries together have at most `bytes`. Stops reading beyond that.
fn entries_fit(txn: &WriteTransaction, bytes: u64) -> Result<bool, redb::Error> {
    let log = txn.open_table(LOG)?;
    let mut found = 0;
    for entry in log.iter()? {
        found += entry?.1.value().len() as u64;
        if found > bytes {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Applies complete frames in order, without their purged entries.
fn apply_frames(
    txn: &WriteTransaction,
    file: &JournalFile,
    frames: Frames,
    purged: &Purged,
) -> Result<(), redb::Error> {
    let mut log = txn.open_table(LOG)?;
    if let Some(first) = &purged.first {
        purge(txn, &mut log, first.upto, &first.record)?;
    }
    let mut at = frames.from;
    let mut changes = Vec::new();
    while at.sequence < frames.to.position.sequence {
        at = file.read(at, &mut changes)?.ok_or_else(|| damaged(at))?;
        apply(txn, &mut log, &changes, purged.upto)?;
    }
    Ok(())
}

pub(super) fn damaged(at: Position) -> redb::Error {
    redb::Error::Corrupted(format!("batch {} in its journal is damaged", at.sequence))
}

/// Creates the journal of a log. From then on, only releases with journals open the log.
pub(super) fn begin_journal<C: RaftTypeConfig>(shared: &Shared<C>) -> Result<JournalFile, StoreError> {
    let path = shared.journal.as_deref().unwrap_or(&shared.path);
    let file = JournalFile::create(path, shared.activity.clone())
        .map_err(|error| StoreError::from_redb(path, redb::Error::Io(error)))?;
    shared.transact(|txn| {
        put_journal(txn, file.id(), Position::FIRST)?;
        put_owner_version(txn)
    })?;
    Ok(file)
}

/// Moves the remaining frames to redb, and makes the log one without a journal.
pub(super) fn end_journal<C: RaftTypeConfig>(
    shared: &Shared<C>,
    journal: &mut Journal,
) -> Result<(), StoreError> {
    let frames = journal.frames(Share::All);
    let purged = journal.purged_by(frames);
    shared.transact(|txn| {
        apply_frames(txn, &journal.file, frames, &purged)?;
        forget_journal(txn, shared.ended_journals)
    })
}

/// Removes the reference to the journal of a log that has `ended` journals before it.
pub(super) fn forget_journal(txn: &WriteTransaction, ended: u64) -> Result<(), redb::Error> {
    let ended = record::sealed(Record::EndedJournals, |out| put_u64(out, ended.saturating_add(1)));
    put(txn, Record::EndedJournals, Some(&ended))?;
    put(txn, Record::Journal, None)?;
    put_owner_version(txn)
}

/// Records the journal of the log, and its first frame that is not in redb.
pub(super) fn put_journal(txn: &WriteTransaction, id: u64, first: Position) -> Result<(), redb::Error> {
    let record = record::sealed(Record::Journal, |out| {
        put_u64(out, id);
        first.encode(out);
    });
    put(txn, Record::Journal, Some(&record))
}

/// Journals of a log, according to redb.
pub(super) struct JournalState {
    /// Number of journals whose frames are all in redb.
    pub(super) ended: u64,
    /// Id of the journal after those, and its first frame that is not in redb.
    pub(super) current: Option<(u64, Position)>,
}

impl JournalState {
    pub(super) fn read(db: &Database, path: &Path) -> Result<Self, StoreError> {
        let ended = read_record(db, path, Record::EndedJournals, |bytes| {
            FieldReader::new(bytes).u64()
        })?;
        let current = read_record(db, path, Record::Journal, |bytes| {
            let mut fields = FieldReader::new(bytes);
            let decoded = (fields.u64()?, Position::decode(&mut fields)?);
            fields.finish().map(|()| decoded)
        })?;
        let ended = ended.unwrap_or_default();
        Ok(Self { ended, current })
    }
}
