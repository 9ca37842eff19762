//! [`Writer`]: appends commits to the files of the journal, and removes old files.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::disk::{self, File};
use rivven_types::internal::ensure_invariant;

use super::{
    file::{Entry, Name},
    list::{Ends, List},
};
use crate::segments::dir::MODE;

/// When a small commit extends its file, this many zero bytes are written after the commit. The next commits then do
/// not change the file's size, so their syncs need not write file metadata.
const PADDING_BYTES: usize = 256 << 10;

/// Extension of a journal file that is kept after damage.
const KEPT: &str = "damaged";

#[derive(Debug)]
pub(super) struct Writer {
    dir: PathBuf,
    /// Journal files on the disk, each with the position up to which it is synced.
    pub(super) ends: Ends,
    list: List,
    /// File to which the next commit is written. It may not exist yet.
    pub(super) current: Name,
    file: Option<File>,
    /// `position` is where the next commit begins in the current file. `size` is the size of that file, including
    /// padding.
    pub(super) position: u64,
    size: u64,
    /// Files with a number below this are being removed, so they are left out of `journal.list`.
    listed_from: u64,
}

impl Writer {
    pub(super) fn new(dir: PathBuf, ends: Ends, salt: u64) -> Self {
        let number = ends.keys().next_back().map_or(1, |last| last.number + 1);
        Self {
            list: List::of(&dir),
            dir,
            ends,
            current: Name { number, salt },
            file: None,
            position: 0,
            size: 0,
            listed_from: 0,
        }
    }

    /// Writes and syncs `entries`.
    ///
    /// After an error, the next commit must begin with the same entries, and writes them again at the same position.
    /// Repeating only the sync would not be safe: after a failed sync, the page cache may show bytes that never reached
    /// the disk.
    pub(super) fn commit(&mut self, entries: &[Entry]) -> io::Result<()> {
        let mut bytes = self.current.encode(self.position, entries);
        let end = self.position + bytes.len() as u64;
        if end > self.size && bytes.len() < PADDING_BYTES / 4 {
            bytes.resize(bytes.len() + PADDING_BYTES, 0);
        }
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = self.create()?;
                self.file.insert(file)
            }
        };
        file.write_all_at(&bytes, self.position)?;
        file.sync_data()?;
        (self.size, self.position) = (self.size.max(self.position + bytes.len() as u64), end);
        self.ends.insert(self.current, end);
        self.list.note(self.current, end);
        Ok(())
    }

    /// Switches to a new file for the next commit.
    pub(super) fn roll(&mut self) {
        (self.file, self.position, self.size) = (None, 0, 0);
        self.current.number += 1;
        self.current.salt = self.current.salt.wrapping_add(1);
    }

    /// Durably marks the present journal files, so that [`remove`] keeps them. After damage or data loss, they may
    /// contain batches that could not be restored to any replica.
    ///
    /// The mark is an empty file with the name that the journal file will get. It must be on the disk, because a later
    /// start no longer sees the damage.
    pub(super) fn keep_files(&self) -> io::Result<()> {
        for name in self.ends.keys() {
            let path = name.path(&self.dir);
            let mark = path.with_extension(KEPT);
            if disk::exists(&path)? && !disk::exists(&mark)? {
                disk::replace(&mark, b"", MODE)?;
            }
        }
        Ok(())
    }

    /// Takes the oldest journal file off `journal.list`, and returns its path.
    pub(super) fn release_oldest(&mut self) -> io::Result<Option<PathBuf>> {
        let Some(name) = self.ends.keys().next().copied() else {
            return Ok(None);
        };
        ensure_invariant(
            name.number < self.current.number,
            "the file that takes commits must not be removed",
        )?;
        self.listed_from = name.number + 1;
        self.write_list()?;
        Ok(Some(name.path(&self.dir)))
    }

    /// Durably writes the list of the files that recovery must find.
    pub(super) fn write_list(&mut self) -> io::Result<()> {
        let listed = self
            .ends
            .iter()
            .filter(|(name, _)| name.number >= self.listed_from);
        self.list.write(listed)
    }

    /// Whether another program has deleted, truncated or replaced a journal file.
    pub(super) fn has_lost_files(&self) -> bool {
        let is_gone = |(name, end): (&Name, &u64)| match File::open(&name.path(&self.dir)) {
            Ok(file) => file.size().is_ok_and(|size| size < *end),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let is_elsewhere = |file: &File| matches!(file.is_at(&self.current.path(&self.dir)), Ok(false));
        self.ends.iter().any(is_gone) || self.file.as_ref().is_some_and(is_elsewhere)
    }

    /// Creates the current journal file, syncs its directory, and adds the file to `journal.list`. If an earlier
    /// attempt has already created the file, reuses it.
    fn create(&mut self) -> io::Result<File> {
        let path = self.current.path(&self.dir);
        if !self.ends.contains_key(&self.current) {
            disk::create_dir(&self.dir)?;
            disk::remove(&path)?;
            File::create_new(&path, MODE)?;
            disk::sync_dir(&self.dir)?;
            self.ends.insert(self.current, 0);
        }
        self.write_list()?;
        File::change(&path)
    }
}

/// Durably removes a journal file that is no longer written to. If [`Writer::keep_files`] has marked the file, renames
/// it to `*.damaged` instead.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let mark = path.with_extension(KEPT);
    match disk::exists(&mark)? && disk::exists(path)? {
        true => disk::rename(path, &mark)?,
        false => disk::remove(path)?,
    }
    path.parent()
        .filter(|dir| disk::is_dir(dir))
        .map_or(Ok(()), crate::segments::dir::renew_names)
}
