//! [`LogFile`]: locked log file. Rewrites a log that was not closed cleanly.

use std::{
    fs::TryLockError,
    io::{self, ErrorKind},
    ops::Bound,
    path::Path,
};

use redb::{BackendError, StorageBackend};
use rivven_disk::{File, PacedSync, is_unreadable};

use super::activity::LogActivity;
use crate::error::{StoreError, of_read};

/// Magic number of a redb file, and the "not closed" bit in the byte after it. redb sets the bit before its first
/// change, and clears it at close, after it has synced everything else.
const MAGIC: [u8; 9] = *b"redb\x1a\x0a\xa9\x0d\x0a";
const NOT_CLOSED: u8 = 2;

/// Lock mode of a log file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LockMode {
    /// No other process may open the file.
    Exclusive,
    /// Other readers may open the file.
    Shared,
}

/// Locked file of a log. Synced in steps during a large transaction, because batches are written to the journal on the
/// same disk meanwhile.
#[derive(Debug)]
pub(super) struct LogFile {
    file: File,
    paced: PacedSync,
    pub(super) activity: LogActivity,
}

impl LogFile {
    /// Creates or opens the file with `open` and locks it. Before the first write, makes sure that all its content is
    /// durable.
    pub(super) fn open(
        path: &Path,
        mode: LockMode,
        open: impl FnOnce(&Path) -> io::Result<File>,
    ) -> Result<Self, StoreError> {
        let at = |error: io::Error| StoreError::not_opened(path, error);
        let mut log = Self {
            file: open(path).map_err(at)?,
            paced: PacedSync::default(),
            activity: LogActivity::default(),
        };
        match log.file.try_lock(mode == LockMode::Shared) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(StoreError::Locked {
                    path: path.to_path_buf(),
                });
            }
            // The file system has no locks: the operator must make sure that only one process opens the log.
            Err(TryLockError::Error(error)) if error.kind() == ErrorKind::Unsupported => {}
            Err(TryLockError::Error(error)) => return Err(at(error)),
        }
        if mode == LockMode::Exclusive
            && is_unclosed(&log).map_err(at)?
            && let Some(copy) = log.renew(path).map_err(at)?
        {
            log.file = copy;
        }
        Ok(log)
    }

    /// [`File::renew`], whose error tells an unreadable log from a failed write of its copy.
    fn renew(&self, path: &Path) -> io::Result<Option<File>> {
        self.file.renew(path).or_else(|error| {
            if is_unreadable(&error) {
                io::copy(&mut &File::open(path)?, &mut io::sink()).map_err(of_read)?;
            }
            Err(error)
        })
    }
}

/// Returns whether the last process did not close the log. It may have ended after a failed sync.
///
/// Reads then return the newest pages although they are not on the disk. redb would build on these pages, and a power
/// cut would lose them with everything acknowledged since. The whole log must therefore be rewritten. A cleanly closed
/// log needs no rewrite: redb clears the bit only after it has synced everything else.
pub(super) fn is_unclosed(storage: &impl StorageBackend) -> io::Result<bool> {
    let mut head = [0; MAGIC.len() + 1];
    if storage.len()? < head.len() as u64 {
        return Ok(false);
    }
    storage.read(0, &mut head)?;
    Ok(head.starts_with(&MAGIC) && head.last().is_some_and(|flags| flags & NOT_CLOSED != 0))
}

impl Drop for LogFile {
    /// Closing the file does not release the lock at once: a child process that is being spawned holds a copy of the
    /// file until it executes its program.
    fn drop(&mut self) {
        drop(self.file.unlock());
    }
}

impl StorageBackend for LogFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.file.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.file.read_exact_at(out, offset).map_err(of_read)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.activity.answered(self.file.set_len(len))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.activity.answered(self.file.sync_data())?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.activity.answered(self.file.write_all_at(data, offset))?;
        Ok(self.activity.answered(self.paced.wrote(&self.file, data.len()))?)
    }

    fn close(&self) -> Result<(), BackendError> {
        Ok(self.file.unlock()?)
    }

    /// The whole file is already locked; redb needs no range locks.
    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        match (start, end) {
            (Bound::Unbounded, Bound::Unbounded) => Ok(true),
            _ => Err(BackendError::Unsupported),
        }
    }
}

#[cfg(test)]
mod tests {
    use rivven_disk::SimulatedFiles;

    use super::*;

    #[test]
    fn a_file_whose_lock_fails_is_not_used_without_it() {
        let disk = SimulatedFiles::mount(1);
        let path = disk.path().join("log.redb");
        for mode in [LockMode::Shared, LockMode::Exclusive] {
            let opened = LogFile::open(&path, mode, |path| {
                let file = File::update(path, 0o600);
                // Every later call on the file fails.
                disk.close_files();
                file
            });
            assert_eq!(opened.unwrap_err().code(), "log-not-opened", "{mode:?}");
        }
    }
}
