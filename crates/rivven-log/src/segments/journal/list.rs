//! [`List`]: the files that a journal must have, each with the position up to which it is synced.
//!
//! Without the list, recovery would mistake a truncated file for an interrupted write, and would not notice a removed
//! file.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::disk::{self, File};

use super::file::Name;
use crate::segments::dir::{MODE, renew_names};

/// Files of a journal, oldest first, each with the position up to which it is synced.
pub(super) type Ends = BTreeMap<Name, u64>;

/// Size of one line of the list. The sector size is a multiple of it, so a power cut never tears a line.
const LINE_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct List {
    path: PathBuf,
    last_line: Option<LastLine>,
}

/// Location of the last line of `journal.list`. That line says how far the newest journal file is synced, and is
/// overwritten after each commit.
#[derive(Debug)]
struct LastLine {
    /// Handle of `journal.list`, opened when the whole list was last written.
    file: File,
    position: u64,
}

impl List {
    /// Creates the handle of `journal.list`, which lists the files in the journal directory `dir`. The list is stored
    /// next to `dir` and not inside it, so it survives if that directory is removed.
    pub(super) fn of(dir: &Path) -> Self {
        Self {
            path: dir.with_extension("list"),
            last_line: None,
        }
    }

    /// Durably replaces the list of journal files. If the disk is too full to write the new list, deletes the old list
    /// instead.
    ///
    /// Deleting the list lets the journal free disk space. A journal file must not be removed while the list names it,
    /// so an outdated list would keep every file on the disk.
    pub(super) fn write<'a>(&mut self, ends: impl Iterator<Item = (&'a Name, &'a u64)>) -> io::Result<()> {
        let text = String::from_iter(ends.map(|(name, end)| line(*name, *end)));
        self.last_line = None;
        match disk::replace(&self.path, text.as_bytes(), MODE) {
            Err(error) if disk::is_full(&error) => {
                disk::remove(&self.path)?;
                return self.path.parent().map_or(Ok(()), renew_names);
            }
            written => written?,
        }
        if let Some(position) = text.len().checked_sub(LINE_BYTES) {
            self.last_line = Some(LastLine {
                file: File::change(&self.path)?,
                position: position as u64,
            });
        }
        Ok(())
    }

    /// Writes `end` into the list as the position up to which the newest journal file is synced. Does not sync the
    /// list. If the write fails or is lost, the list keeps an earlier position. That is harmless, because the position
    /// is only a lower bound.
    pub(super) fn note(&self, newest: Name, end: u64) {
        if let Some(LastLine { file, position }) = &self.last_line
            && let Err(error) = file.write_all_at(line(newest, end).as_bytes(), *position)
        {
            tracing::debug!(%error, "cannot note the end of the journal");
        }
    }

    pub(super) fn read(&self) -> io::Result<Ends> {
        let bytes = match disk::read(&self.path, u64::MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || disk::is_unreadable(&error) => {
                Vec::new()
            }
            bytes => bytes?,
        };
        let parse = |line: &str| {
            let (name, end) = line.split_once(' ').unwrap_or((line, ""));
            let end = u32::from_str_radix(end.split(' ').next()?, 16).map_or(0, u64::from);
            let name = Name::parse(name)?;
            Some((
                name,
                if self::line(name, end).trim_end() == line {
                    end
                } else {
                    0
                },
            ))
        };
        Ok(String::from_utf8_lossy(&bytes)
            .lines()
            .filter_map(parse)
            .collect())
    }
}

/// Formats one line of `journal.list`: the name of a journal file, the position `end` up to which that file is synced,
/// and a checksum.
///
/// The checksum detects a damaged `end`. If `end` were wrongly too high, recovery would conclude that the file has lost
/// data, and would mark all replicas as possibly incomplete.
fn line(name: Name, end: u64) -> String {
    let text = format!("{name} {:08x}", end.min(u32::MAX.into()));
    let line = format!("{text} {:08x}\n", crc32c::crc32c(text.as_bytes()));
    debug_assert_eq!(
        line.len(),
        LINE_BYTES,
        "a line is overwritten in place, so its size is fixed"
    );
    line
}
