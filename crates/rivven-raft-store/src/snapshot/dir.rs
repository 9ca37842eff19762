//! Files in the directory of a snapshot store: names, temporary files, damaged files.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use openraft::{RaftTypeConfig, type_config::alias::SnapshotMetaOf};
use rivven_disk::File;
use rivven_types::ClusterId;

use super::{error::SnapshotError, file::SnapshotFile};
use crate::codec::EntryCodec;

/// Number of damaged files kept for analysis.
const DAMAGED_KEPT: usize = 2;

/// File extensions.
pub(super) const SNAPSHOT: &str = "snapshot";
pub(super) const DAMAGED: &str = "damaged";
const UNFINISHED: &str = "tmp";
/// End of the temporary name of a file that is being rewritten.
const RENEWED: &str = ".new";

/// Name of a snapshot file. Ordered by log index, then by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) index: u64,
    pub(super) number: u64,
}

impl Name {
    pub(super) fn file(self, end: &str) -> String {
        format!("{:020}-{:010}.{end}", self.index, self.number)
    }

    /// Parses a file name with the extension `end`.
    fn parse(file: &str, end: &str) -> Option<Self> {
        let stem = file.strip_suffix(end)?.strip_suffix('.')?;
        let (index, number) = stem.split_once('-')?;
        Some(Self {
            index: index.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

/// Temporary snapshot file, deleted on drop unless it is kept.
pub(super) struct Unfinished {
    pub(super) path: PathBuf,
    kept: bool,
}

impl Unfinished {
    /// Creates the temporary file of `name` in `dir`.
    pub(super) fn create(dir: &Path, name: Name) -> Result<(Self, File), SnapshotError> {
        let path = dir.join(name.file(UNFINISHED));
        match File::create_new(&path, 0o600) {
            Ok(file) => Ok((Self { path, kept: false }, file)),
            Err(source) => Err(SnapshotError::Io { path, source }),
        }
    }

    /// Keeps the file, which has been renamed.
    pub(super) fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if !self.kept {
            // If this fails, the next open of the store removes the file.
            drop(rivven_disk::remove(&self.path));
        }
    }
}

pub(super) fn index_of<C: RaftTypeConfig>(meta: &SnapshotMetaOf<C>) -> u64 {
    meta.last_log_id.as_ref().map_or(0, |id| id.index)
}

/// Opens and verifies a snapshot, and checks that it belongs to the cluster `expected`.
pub(super) fn open_file<C: RaftTypeConfig, K: EntryCodec<C>>(
    path: &Path,
    expected: ClusterId,
) -> Result<SnapshotFile<C>, SnapshotError> {
    let snapshot = SnapshotFile::<C>::open::<K>(path)?;
    if snapshot.cluster() == expected {
        return Ok(snapshot);
    }
    Err(SnapshotError::Foreign {
        path: path.to_path_buf(),
        expected,
        found: snapshot.cluster(),
    })
}

/// Returns the reason for setting a snapshot aside, or the error if the operator must fix it instead.
///
/// A file that can be opened but not read is on bad sectors, and no retry helps: the older snapshot replaces it. A file
/// that cannot be opened has wrong permissions, or the process has too many open files.
pub(super) fn unusable(path: &Path, error: SnapshotError) -> Result<String, SnapshotError> {
    match error {
        SnapshotError::Damaged { detail, .. } => Ok(detail),
        SnapshotError::Io { source, .. } if File::open(path).is_ok() => {
            Ok(format!("it cannot be read: {source}"))
        }
        SnapshotError::Io { .. }
        | SnapshotError::Full { .. }
        | SnapshotError::NewerFormat { .. }
        | SnapshotError::Foreign { .. }
        | SnapshotError::TooOld { .. }
        | SnapshotError::Busy
        | SnapshotError::Encode(_) => Err(error),
    }
}

pub(super) struct Found {
    /// Snapshot files, oldest first.
    pub(super) snapshots: Vec<Name>,
    /// Number for the next file, higher than all existing ones.
    pub(super) next: u64,
}

/// Lists the snapshots. Removes temporary files, and all but the newest damaged files.
pub(super) fn scan(dir: &Path) -> Result<Found, SnapshotError> {
    let mut snapshots = Vec::new();
    let mut damaged = Vec::new();
    let mut next = 0;
    for name in &rivven_disk::names(dir).map_err(SnapshotError::at(dir))? {
        if Name::parse(name, UNFINISHED).is_some() || name.ends_with(RENEWED) {
            let path = dir.join(name);
            rivven_disk::remove(&path).map_err(SnapshotError::at(&path))?;
        } else if let Some(found) = Name::parse(name, SNAPSHOT) {
            snapshots.push(found);
            next = found.number.saturating_add(1).max(next);
        } else if let Some(found) = Name::parse(name, DAMAGED) {
            damaged.push(found);
            next = found.number.saturating_add(1).max(next);
        }
    }
    damaged.sort_unstable();
    let surplus = damaged.len().saturating_sub(DAMAGED_KEPT);
    for name in damaged.into_iter().take(surplus) {
        let path = dir.join(name.file(DAMAGED));
        rivven_disk::remove(&path).map_err(SnapshotError::at(&path))?;
    }
    snapshots.sort_unstable();
    Ok(Found { snapshots, next })
}

/// Lists the snapshots, oldest first, without changing anything. Empty if the directory does not exist.
pub(super) fn list(dir: &Path) -> Result<Vec<Name>, SnapshotError> {
    let names = match rivven_disk::names(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        names => names.map_err(SnapshotError::at(dir))?,
    };
    let mut snapshots: Vec<Name> = names
        .iter()
        .filter_map(|name| Name::parse(name, SNAPSHOT))
        .collect();
    snapshots.sort_unstable();
    Ok(snapshots)
}
