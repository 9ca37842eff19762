//! [`DiskReserve`]: the space that a data directory keeps for its Raft log, its snapshots and a restart.
//!
//! The node protects this space in two ways:
//!
//! | Who could fill the volume | Protection |
//! |---|---|
//! | services of this node, such as a store of records | they must leave a number of bytes free, the *reserve* |
//! | other programs | a *ballast* file holds the space, and the node releases it when the disk is full |

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{DiskUsage, node_dir::ballast};

/// Minimum disk space that is reserved for the Raft log and the snapshots together. If half of the volume is less than
/// this value, half of the volume is the minimum instead.
///
/// For comparison, the log and the snapshots of a small, often overwritten state take about 120 MiB. Those of a larger
/// state take six times the size of that state.
const BASE_BYTES: u64 = 1 << 30;

/// Space that the Raft log of a data directory needs on its volume. The methods that measure the disk are blocking.
#[derive(Clone, Debug)]
pub struct DiskReserve {
    dir: PathBuf,
    log_dir: PathBuf,
}

impl DiskReserve {
    /// Creates a `DiskReserve` for the data directory `dir`.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        Self {
            dir: dir.to_path_buf(),
            log_dir: dir.to_path_buf(),
        }
    }

    /// Sets the directory of the log's files, for a log on a [`SimulatedDisk`](crate::SimulatedDisk).
    #[must_use]
    pub fn with_log_in(mut self, log_dir: &Path) -> Self {
        log_dir.clone_into(&mut self.log_dir);
        self
    }

    /// Bytes that a service with files in `dir` must leave free for the Raft log and the snapshots.
    ///
    /// The result is the larger of these two amounts:
    ///
    /// - half of the current size of log and snapshots
    /// - the space that log and snapshots need to grow to 1 GiB in total, or to half of the volume if that is less
    ///
    /// Returns 0 if `dir` is on a different file system than the data directory, or if the space of the volume is
    /// unknown.
    #[must_use]
    pub fn bytes_at(&self, dir: &Path) -> u64 {
        if !is_same_volume(&self.dir, dir) {
            return 0;
        }
        DiskUsage::with_log_in(&self.dir, &self.log_dir).map_or(0, reserve_bytes)
    }

    /// Creates the [`Ballast`](rivven_disk::Ballast) file, which holds disk space against other programs, if the volume
    /// has room. Also restores a released ballast, so call this method periodically.
    ///
    /// # Errors
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`].
    pub fn hold_ballast(&self) -> io::Result<()> {
        ballast::hold(&self.dir)
    }
}

fn reserve_bytes(usage: DiskUsage) -> u64 {
    let used = usage.log.saturating_add(usage.snapshots);
    BASE_BYTES.min(usage.size / 2).saturating_sub(used).max(used / 2)
}

fn is_same_volume(one: &Path, other: &Path) -> bool {
    if rivven_disk::is_simulated(one) {
        // Simulated disks have no device numbers. Compare their total and free space instead: disks on the same volume
        // report the same figures.
        let space = |path: &Path| rivven_disk::space(path).ok();
        return space(one) == space(other);
    }
    volume_of(one).is_some_and(|one| Some(one) == volume_of(other))
}

#[cfg(unix)]
fn volume_of(path: &Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt as _;

    Some(std::fs::metadata(path).ok()?.dev())
}

/// The standard library has no device numbers on Windows. The drive identifies the volume, and the size tells a volume
/// that is mounted in a folder from that drive.
#[cfg(windows)]
fn volume_of(path: &Path) -> Option<(std::ffi::OsString, u64)> {
    let resolved = std::fs::canonicalize(path).ok()?;
    let drive = resolved.components().next()?.as_os_str().to_owned();
    Some((drive, rivven_disk::space(path).ok()?.size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_log_and_the_snapshots() {
        let reserve_mib = |volume_mib: u64, used_mib: u64| {
            let usage = DiskUsage {
                free: 0,
                size: volume_mib << 20,
                log: used_mib << 19,
                snapshots: used_mib << 19,
            };
            reserve_bytes(usage) >> 20
        };
        assert_eq!([10, 100].map(|used| reserve_mib(256, used)), [118, 50]);
        assert_eq!(
            [10, 500, 3_000].map(|used| reserve_mib(100_000, used)),
            [1_014, 524, 1_500]
        );
    }
}
