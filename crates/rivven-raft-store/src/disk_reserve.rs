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

use rivven_disk::{Space, space};

use crate::{DiskUsage, node_dir::ballast};

/// Minimum disk space that is reserved for the Raft log and the snapshots together. If half of the volume is less than
/// this value, half of the volume is the minimum instead.
///
/// For comparison, the log and the snapshots of a small, often overwritten state take about 120 MiB. Those of a larger
/// state take six times the size of that state.
const BASE_BYTES: u64 = 1 << 30;

/// Number of comparisons of their free space after which two directories count as separate. One comparison can fail if a
/// file grows and another is deleted meanwhile.
const COMPARISONS: usize = 8;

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
    /// Returns 0 if `dir` does not share its free space with the data directory, or if the space of the volume is
    /// unknown.
    #[must_use]
    pub fn bytes_at(&self, dir: &Path) -> u64 {
        let Some(shared) = shared_space(&self.dir, dir) else {
            return 0;
        };
        let Ok(mut usage) = DiskUsage::with_log_in(&self.dir, &self.log_dir) else {
            return 0;
        };
        // A ZFS dataset reports its own files and the free space as its size, so it shrinks as another one grows.
        usage.size = usage.size.max(shared.size);
        reserve_bytes(usage)
    }

    /// Creates the [`Ballast`](rivven_disk::Ballast) file, which holds disk space against other programs, if the volume
    /// has room. Also restores a released ballast, so call this method periodically.
    ///
    /// # Errors
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`]. An error of a [full](rivven_disk::is_full) disk means that a
    /// limit which the volume does not report leaves no room for the smallest ballast.
    pub fn hold_ballast(&self) -> io::Result<()> {
        ballast::hold(&self.dir)
    }
}

fn reserve_bytes(usage: DiskUsage) -> u64 {
    let used = usage.log.saturating_add(usage.snapshots);
    BASE_BYTES.min(usage.size / 2).saturating_sub(used).max(used / 2)
}

/// Space at `other`, if it has the same free space as `one`.
///
/// Device numbers cannot tell that: subvolumes and datasets of one pool each have their own. Files may be written during
/// the comparison, so the figure of `other` need only lie between two figures of `one`.
fn shared_space(one: &Path, other: &Path) -> Option<Space> {
    if one == other {
        return space(one).ok();
    }
    (0..COMPARISONS).find_map(|_| {
        let before = space(one).ok()?.free;
        let found = space(other).ok()?;
        let after = space(one).ok()?.free;
        (before.min(after)..=before.max(after))
            .contains(&found.free)
            .then_some(found)
    })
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
