//! Sizes and releases the [`Ballast`] of a data directory. The ballast is a file that occupies disk space, so that
//! other programs cannot take that space. All functions block.
//!
//! A running node never releases the last part of its ballast. That part lets the node restart even if other programs
//! have taken the space that was released before.

use std::{io, path::Path};

use rivven_disk::{Ballast, File, FileSystem, Space, is_full};

use crate::log::{LOG_FILE, SMALL_JOURNAL_BYTES, journal_path, max_journal_bytes};

/// Minimum and maximum size of the ballast file, which sets disk space aside for the node. On a small volume the file
/// can be below the minimum, because it never takes more than an eighth of the volume.
///
/// Within these limits, the file is at least four times as large as the Raft log's journal. When the disk is full, a
/// running node shrinks the file to twice the journal's size, and keeps that remainder for a restart.
const MIN_BYTES: u64 = 32 << 20;
const MAX_BYTES: u64 = 256 << 20;

/// Smallest remainder of the ballast file (reserved disk space) that is worth keeping. A node that starts on a full
/// disk releases most of the file, and keeps the remainder for its next restart. A remainder below this size would not
/// suffice for a restart, so the node then releases the whole file.
const MIN_KEPT_BYTES: u64 = 128 << 10;

/// With this much free space, only a limit that the volume does not report can make a write fail soon. The ballast then
/// has its minimum size, unless the journal needs more.
const AMPLE_BYTES: u64 = 16 << 30;

/// Grows the ballast to its size. If a quota refuses that size, tries smaller ones down to the minimum.
pub(crate) fn hold(dir: &Path) -> io::Result<()> {
    let mut bytes = wanted_bytes(rivven_disk::space(dir)?, journal_bytes(dir));
    loop {
        match Ballast::of(dir).hold(bytes) {
            Err(error) if is_full(&error) && bytes > MIN_BYTES => bytes = MIN_BYTES.max(bytes / 2),
            held => return held,
        }
    }
}

/// Shrinks the ballast file to free disk space, when the running node cannot write its log. Keeps the part of the file
/// that a restart needs. Returns whether any space was freed.
pub(super) fn release_for_log(dir: &Path) -> bool {
    // Only the deletion of the file frees its inode.
    if FileSystem::of(dir).lacks_inodes {
        return release_all(dir);
    }
    let for_largest_journal = 2 * max_journal_bytes(dir);
    if Ballast::of(dir).held() >= for_largest_journal {
        return release(dir, for_largest_journal);
    }
    release(dir, 2 * journal_bytes(dir).max(SMALL_JOURNAL_BYTES))
}

/// Frees disk space for a starting node by releasing most of the ballast file. Does nothing unless the node can use less
/// free space than the size of that file.
///
/// A part of the file is kept for a later restart. The reason is that another program may keep filling the volume, and
/// would take all released space that the node does not use at once.
pub(super) fn release_for_start(dir: &Path) {
    let held = Ballast::of(dir).held();
    let is_reported_full = || rivven_disk::space(dir).is_ok_and(|space| space.free < held);
    let is_refused = || rivven_disk::allocatable(dir, held).is_ok_and(|granted| granted < held);
    if held > 0 && (is_reported_full() || is_refused()) {
        release(dir, kept_for_next_start(held));
    }
}

/// Deletes the ballast file, because the node cannot go on otherwise. Returns whether any space was freed.
pub(super) fn release_all(dir: &Path) -> bool {
    release(dir, 0)
}

/// Size of the journal in the data directory `dir`; 0 without one.
pub(super) fn journal_bytes(dir: &Path) -> u64 {
    let journal = File::open(&journal_path(&dir.join(LOG_FILE)));
    journal.and_then(|file| file.size()).unwrap_or(0)
}

fn kept_for_next_start(held: u64) -> u64 {
    Some(held / 8).filter(|kept| *kept >= MIN_KEPT_BYTES).unwrap_or(0)
}

fn release(dir: &Path, kept: u64) -> bool {
    let is_released = Ballast::of(dir).release(kept);
    if is_released {
        let path = dir.display();
        tracing::warn!(%path, "the disk is full, so the node goes on with the space of its ballast; make room there");
    }
    is_released
}

fn wanted_bytes(space: Space, journal_bytes: u64) -> u64 {
    match space.free >= AMPLE_BYTES && journal_bytes <= SMALL_JOURNAL_BYTES {
        true => MIN_BYTES,
        false => bytes_on(space.size),
    }
}

fn bytes_on(volume_bytes: u64) -> u64 {
    let share = (volume_bytes / 16).clamp(MIN_BYTES, MAX_BYTES);
    share.min(volume_bytes / 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ballast_fits_small_and_large_volumes() {
        let ballast_mib = [16, 256, 1_024, 100_000].map(|mib: u64| bytes_on(mib << 20) >> 20);
        assert_eq!(ballast_mib, [2, 32, 64, 256]);
    }

    #[test]
    fn with_ample_space_the_ballast_follows_the_journal() {
        let ballast_mib = |free_gib: u64, journal_mib: u64| {
            let space = Space {
                free: free_gib << 30,
                size: 100 << 30,
            };
            wanted_bytes(space, journal_mib << 20) >> 20
        };
        assert_eq!(ballast_mib(16, 8), 32);
        assert_eq!(ballast_mib(16, 9), 256);
        assert_eq!(ballast_mib(15, 1), 256);
    }
}
