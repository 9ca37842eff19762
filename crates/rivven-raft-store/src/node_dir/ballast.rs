//! Size and release of the [`Ballast`] of a data directory. All functions block.
//!
//! A running node keeps the last part of its ballast, so that it can start although other programs have taken the rest.

use std::{io, path::Path};

use rivven_disk::Ballast;

use crate::log::max_journal_bytes;

/// Sizes of the ballast. Each has room for the log's journal twice, both while the node runs and at a start.
const MIN_BYTES: u64 = 32 << 20;
const MAX_BYTES: u64 = 256 << 20;

/// Smallest rest of the ballast with which a start can write its files.
const MIN_KEPT_BYTES: u64 = 128 << 10;

pub(crate) fn hold(dir: &Path) -> io::Result<()> {
    Ballast::of(dir).hold(bytes_on(rivven_disk::space(dir)?.size))
}

/// Releases the ballast for a node whose log cannot be written, except the part for a start. Returns whether that has
/// freed space.
pub(super) fn release_for_log(dir: &Path) -> bool {
    release(dir, 2 * max_journal_bytes(dir))
}

/// Releases most of the ballast, if the volume has less free space than that. A program that goes on filling the volume
/// takes what the node does not use at once, so a part stays for the next start.
pub(super) fn release_for_start(dir: &Path) {
    let held = Ballast::of(dir).held();
    if held > 0 && rivven_disk::space(dir).is_ok_and(|space| space.free < held) {
        release(dir, kept_for_next_start(held));
    }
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
}
