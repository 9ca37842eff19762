//! [`DiskUsage`]: disk space of a data directory.

use std::{fs, io, path::Path};

use crate::{
    log::{LOG_FILE, journal_path},
    node_dir::SNAPSHOTS_DIR,
};

/// Disk space of a data directory and its file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// Free space that this process may use.
    pub free: u64,
    /// Size of the file system.
    pub size: u64,
    /// Size of the Raft log, with its journal.
    pub log: u64,
    /// Size of the snapshots.
    pub snapshots: u64,
}

impl DiskUsage {
    /// Measures the data directory `dir`. Blocks while its file system does not answer.
    ///
    /// # Errors
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`] on a simulated disk without a size.
    pub fn of(dir: &Path) -> io::Result<Self> {
        Self::with_log_in(dir, dir)
    }

    pub(crate) fn with_log_in(dir: &Path, log_dir: &Path) -> io::Result<Self> {
        let space = rivven_disk::space(dir)?;
        let log = log_dir.join(LOG_FILE);
        let snapshots_dir = dir.join(SNAPSHOTS_DIR);
        let snapshots = rivven_disk::names(&snapshots_dir).unwrap_or_default();
        Ok(Self {
            free: space.free,
            size: space.size,
            log: file_bytes(&log).saturating_add(file_bytes(&journal_path(&log))),
            snapshots: snapshots
                .iter()
                .map(|name| file_bytes(&snapshots_dir.join(name)))
                .sum(),
        })
    }
}

/// 0 for a file that is missing: one may be created or removed during a measurement.
fn file_bytes(path: &Path) -> u64 {
    match rivven_disk::is_simulated(path) {
        true => rivven_disk::File::open(path)
            .and_then(|file| file.size())
            .unwrap_or(0),
        false => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_journal_and_snapshots_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join(SNAPSHOTS_DIR)).unwrap();
        for (name, bytes) in [
            (LOG_FILE, 70),
            ("log.journal", 7),
            ("snapshots/a", 3),
            ("snapshots/b", 2),
        ] {
            fs::write(dir.path().join(name), vec![0; bytes]).unwrap();
        }
        let usage = DiskUsage::of(dir.path()).unwrap();
        assert_eq!((usage.log, usage.snapshots), (77, 5));
        assert!(usage.free <= usage.size && usage.size > 0, "{usage:?}");
    }
}
