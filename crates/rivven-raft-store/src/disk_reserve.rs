//! [`DiskReserve`]: the space that a data directory keeps for its Raft log, its snapshots and a restart.
//!
//! | Against | Means |
//! |---|---|
//! | services of this node, such as a store of records | they leave the *reserve* free |
//! | other programs on the volume | a *ballast*, which the node releases when its disk is full |
//!
//! A running node keeps the last part of its ballast, so that it can start although other programs have taken the rest.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_disk::Ballast;

use crate::DiskUsage;

/// Size to which log and snapshots can always grow, unless the volume has less than twice as much. They take about
/// 120 MiB for a small state that is often overwritten, and six times the size of a larger state.
const BASE_BYTES: u64 = 1 << 30;

/// Sizes of the ballast. The smallest has room for the log's journal twice, both while the node runs and at a start.
const MIN_BALLAST_BYTES: u64 = 32 << 20;
const MAX_BALLAST_BYTES: u64 = 256 << 20;

/// Part of the ballast that only a start releases.
const START_BYTES: u64 = 16 << 20;

/// Space that the Raft log of a data directory needs on its volume. All methods but [`Self::of`] block.
#[derive(Clone, Debug)]
pub struct DiskReserve {
    dir: PathBuf,
}

impl DiskReserve {
    /// Reserve of the data directory `dir`.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        let dir = dir.to_path_buf();
        Self { dir }
    }

    /// Bytes that a service with files in `dir` must leave free: enough for log and snapshots to grow by half, and to
    /// reach 1 GiB or half of the volume. 0 if `dir` is on another file system, or its space is unknown.
    #[must_use]
    pub fn bytes_at(&self, dir: &Path) -> u64 {
        if !is_same_volume(&self.dir, dir) {
            return 0;
        }
        DiskUsage::of(&self.dir).map_or(0, reserve_bytes)
    }

    /// Creates the [`Ballast`], or restores it after a release, if the volume has room. Call it periodically.
    ///
    /// # Errors
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`].
    pub fn hold_ballast(&self) -> io::Result<()> {
        let size = rivven_disk::space(&self.dir)?.size;
        Ballast::of(&self.dir).hold(ballast_bytes(size))
    }

    /// Releases the ballast for a node whose log cannot be written. Returns whether that has freed space.
    pub(crate) fn release_for_log(&self) -> bool {
        self.release(START_BYTES)
    }

    /// Releases the whole ballast, if the volume has less free space than that.
    pub(crate) fn release_for_start(&self) {
        let held = Ballast::of(&self.dir).held();
        if held > 0 && rivven_disk::space(&self.dir).is_ok_and(|space| space.free < held) {
            self.release(0);
        }
    }

    fn release(&self, kept: u64) -> bool {
        let is_released = Ballast::of(&self.dir).release(kept);
        if is_released {
            let path = self.dir.display();
            tracing::warn!(%path, "the disk is full, so the node goes on with the space of its ballast; make room there");
        }
        is_released
    }
}

fn reserve_bytes(usage: DiskUsage) -> u64 {
    let used = usage.log.saturating_add(usage.snapshots);
    BASE_BYTES.min(usage.size / 2).saturating_sub(used).max(used / 2)
}

fn ballast_bytes(volume_bytes: u64) -> u64 {
    let share = (volume_bytes / 16).clamp(MIN_BALLAST_BYTES, MAX_BALLAST_BYTES);
    share.min(volume_bytes / 8)
}

#[cfg(unix)]
fn is_same_volume(one: &Path, other: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    let device = |path: &Path| Some(std::fs::metadata(path).ok()?.dev());
    !rivven_disk::is_simulated(one) && device(one).is_some_and(|one| Some(one) == device(other))
}

/// Only Unix reports free space.
#[cfg(not(unix))]
const fn is_same_volume(_: &Path, _: &Path) -> bool {
    false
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

    #[test]
    fn the_ballast_fits_small_and_large_volumes() {
        let ballast_mib = [16, 256, 1_024, 100_000].map(|mib: u64| ballast_bytes(mib << 20) >> 20);
        assert_eq!(ballast_mib, [2, 32, 64, 256]);
    }
}
