//! [`Writer`]: appends commits to the files of the journal, and removes old files.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::disk::{self, File};

use super::file::{Entry, Name, list_of};
use crate::segments::dir::MODE;

/// Zeroes behind a small commit that extends its file. The next syncs then write no metadata.
const PADDING_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct Writer {
    dir: PathBuf,
    /// Files on the disk, oldest first.
    pub(super) names: VecDeque<Name>,
    /// File that takes commits, which may not exist yet.
    pub(super) current: Name,
    file: Option<File>,
    /// Position of the next commit, and size of the file.
    pub(super) position: u64,
    size: u64,
    /// Files below this number are renamed instead of removed, since they may have what no replica has got.
    pub(super) keeps_below: u64,
    /// Files below this number are being removed, and so are not in the list.
    listed_from: u64,
}

impl Writer {
    pub(super) fn new(dir: PathBuf, names: Vec<Name>, salt: u64) -> Self {
        let number = names.last().map_or(1, |last| last.number + 1);
        Self {
            dir,
            names: names.into(),
            current: Name { number, salt },
            file: None,
            position: 0,
            size: 0,
            keeps_below: 0,
            listed_from: 0,
        }
    }

    /// Writes and syncs `entries`. After an error the next commit must begin with the same ones: it writes them to the
    /// same place, because the page cache may show bytes that the disk lacks.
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
        Ok(())
    }

    /// Lets a new file take the next commit.
    pub(super) fn roll(&mut self) {
        (self.file, self.position, self.size) = (None, 0, 0);
        self.current.number += 1;
        self.current.salt = self.current.salt.wrapping_add(1);
    }

    /// Takes the oldest file off the list. Returns its path, and whether it has to be kept.
    pub(super) fn release_oldest(&mut self) -> io::Result<Option<(PathBuf, bool)>> {
        let Some(name) = self.names.front().copied() else {
            return Ok(None);
        };
        self.listed_from = name.number + 1;
        self.write_list()?;
        Ok(Some((name.path(&self.dir), name.number < self.keeps_below)))
    }

    /// Durably lists the files that a start must find. A full disk does without a list, or no file could be removed.
    pub(super) fn write_list(&self) -> io::Result<()> {
        let listed = self.names.iter().filter(|name| name.number >= self.listed_from);
        let (path, lines) = (
            list_of(&self.dir),
            Vec::from_iter(listed.map(|name| format!("{name}\n"))),
        );
        match disk::replace(&path, lines.concat().as_bytes(), MODE) {
            Err(error) if disk::is_full(&error) => {
                disk::remove(&path)?;
                path.parent().map_or(Ok(()), crate::segments::dir::renew_names)
            }
            written => written,
        }
    }

    /// Whether a file was deleted or replaced by another program.
    pub(super) fn has_lost_files(&self) -> bool {
        let is_gone = |name: &Name| matches!(disk::exists(&name.path(&self.dir)), Ok(false));
        let is_elsewhere = |file: &File| matches!(file.is_at(&self.current.path(&self.dir)), Ok(false));
        self.names.iter().any(is_gone) || self.file.as_ref().is_some_and(is_elsewhere)
    }

    /// Creates the current file with a durable name, unless an earlier attempt has, and lists it.
    fn create(&mut self) -> io::Result<File> {
        let path = self.current.path(&self.dir);
        if self.names.back() != Some(&self.current) {
            disk::create_dir(&self.dir)?;
            disk::remove(&path)?;
            File::create_new(&path, MODE)?;
            disk::sync_dir(&self.dir)?;
            self.names.push_back(self.current);
        }
        self.write_list()?;
        File::change(&path)
    }
}

/// Durably removes a file that takes no more commits, or renames it if it `is_kept`.
pub(super) fn remove(path: &Path, is_kept: bool) -> io::Result<()> {
    match is_kept && disk::exists(path)? {
        true => disk::rename(path, &path.with_extension("damaged"))?,
        false => disk::remove(path)?,
    }
    path.parent()
        .filter(|dir| disk::is_dir(dir))
        .map_or(Ok(()), crate::segments::dir::renew_names)
}
