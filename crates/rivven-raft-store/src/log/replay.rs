//! Replays the journal that an earlier process has left, and finds out whether acknowledged batches are missing.

use std::{io::ErrorKind, path::Path};

use redb::{Database, WriteTransaction};

use super::{
    checkpoint::{JournalState, damaged, forget_journal},
    journal::{JournalFile, Position},
    paths::{journal_path, set_aside},
    progress::{Extent, Progress},
    shared::transact,
    tables::{LOG, apply},
};
use crate::error::StoreError;

/// Fate of a journal file after [`replay`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leftover {
    /// redb has all its frames.
    Applied,
    /// The log does not refer to the file, and its frames do not continue the log.
    Unexplained,
}

impl Leftover {
    /// Removes the journal of the log at `path`, if there is one.
    pub(super) fn remove(self, path: &Path) -> std::io::Result<()> {
        match self {
            Self::Applied => rivven_disk::remove(&journal_path(path)),
            Self::Unexplained => set_aside(&journal_path(path)),
        }
    }
}

/// Moves the frames that an earlier process left in its journal to redb. Afterwards the log has no journal.
///
/// redb returns to its previous transaction if the newest one of a file that `is_unclosed` is damaged. That may be the
/// one that began the journal, so a journal counts even if the log does not refer to it.
pub(super) fn replay(db: &Database, path: &Path, is_unclosed: bool) -> Result<Leftover, StoreError> {
    let state = JournalState::read(db, path)?;
    let progress = Progress::read(path);
    let due = due(path, state.ended, progress.as_ref())?;
    let begun = (due.frames > 0).then_some((due.id, Position::FIRST));
    if let Some((id, first)) = state.current.or(begun) {
        let file = open(path, id)?;
        let due = if due.id == id { due } else { Extent::default() };
        transact(db, path, |txn| apply_all(txn, &file, first, due, state.ended))?;
    } else if is_unclosed
        && progress.is_none()
        && let Ok(Some(file)) = JournalFile::open(&journal_path(path))
    {
        // Only the frames can tell whether the log has them already: if so, their entries do not follow its last one.
        let all = |txn: &WriteTransaction| apply_all(txn, &file, Position::FIRST, due, state.ended);
        match transact(db, path, all) {
            Err(error @ StoreError::Full { .. }) => return Err(error),
            Err(_) => return Ok(Leftover::Unexplained),
            Ok(()) => {}
        }
    }
    Ok(Leftover::Applied)
}

/// Part of a journal that must follow a log that has `ended` journals.
fn due(path: &Path, ended: u64, progress: Option<&Progress>) -> Result<Extent, StoreError> {
    match progress {
        Some(progress) if progress.ended_journals > ended => Err(StoreError::Damaged {
            path: path.to_path_buf(),
            detail: "it is older than it was at an earlier start".into(),
        }),
        Some(progress) if progress.ended_journals == ended => Ok(progress.journal),
        Some(_) | None => Ok(Extent::default()),
    }
}

/// Opens the journal with this id of the log at `log`.
pub(super) fn open(log: &Path, id: u64) -> Result<JournalFile, StoreError> {
    let path = journal_path(log);
    match JournalFile::open(&path) {
        Ok(Some(file)) if file.id() == id => Ok(file),
        Ok(_) => {
            let detail = "it is not the journal of this log".into();
            Err(StoreError::Damaged { path, detail })
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Err(StoreError::Missing { path }),
        Err(error) => Err(StoreError::not_opened(&path, error)),
    }
}

/// Applies all frames from `first` on and ends the journal, unless the file has less than is `due`.
fn apply_all(
    txn: &WriteTransaction,
    file: &JournalFile,
    first: Position,
    due: Extent,
    ended: u64,
) -> Result<(), redb::Error> {
    if file.blocks() < due.blocks {
        let found = file.blocks();
        let due = due.blocks;
        let detail = format!("its journal was cut from {due} to {found} blocks");
        return Err(redb::Error::Corrupted(detail));
    }
    let end = apply_readable(txn, file, first, None)?;
    // An incomplete frame is harmless only if it is the last one, and was never acknowledged. An unreadable one
    // may have been, so reading it again ends with its error.
    file.read(end, &mut Vec::new())?;
    if end.sequence < due.frames || file.has_later(end.sequence)? {
        return Err(damaged(end));
    }
    forget_journal(txn, ended)
}

/// Applies the frames from `first` up to the first one that is missing, incomplete or unreadable, and returns its
/// position. Leaves out what the purge up to the index `purged` covers.
pub(super) fn apply_readable(
    txn: &WriteTransaction,
    file: &JournalFile,
    first: Position,
    purged: Option<u64>,
) -> Result<Position, redb::Error> {
    let mut log = txn.open_table(LOG)?;
    let mut at = first;
    let mut changes = Vec::new();
    loop {
        at = match file.read(at, &mut changes) {
            Ok(Some(next)) => next,
            Err(error) if error.kind() != ErrorKind::InvalidData => return Err(error.into()),
            Ok(None) | Err(_) => return Ok(at),
        };
        apply(txn, &mut log, &changes, purged)?;
    }
}
