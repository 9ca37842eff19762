//! [`allocatable`]: finds limits that a file system does not report, by trying to allocate space.

use std::{io, path::Path};

#[cfg(target_os = "linux")]
use crate::is_full;

/// The search ends once it knows the result to a sixteenth, or to this many bytes.
const MIN_STEP_BYTES: u64 = 256 << 10;

/// Bytes that this process can allocate in `dir`, up to `most`. Returns 0 if it cannot create a file there for lack of
/// space or inodes. A result below `most` may be too low by a sixteenth, or by 256 KiB.
///
/// The result can be far less than [`space`](crate::space()) reports, because most quotas do not show there. The function
/// allocates a temporary file without writing to it, which takes about a millisecond. Other writers lack that space
/// meanwhile, so keep `most` well below the reported free space.
///
/// # Errors
/// Disk I/O errors. [`io::ErrorKind::Unsupported`] outside Linux, on a simulated disk, on a file system in memory, and on
/// a file system that cannot allocate ahead of a write, such as ZFS.
pub fn allocatable(dir: &Path, most: u64) -> io::Result<u64> {
    search(most, |bytes| try_allocate(dir, bytes))
}

/// `allocate` returns how many of the requested bytes it has got.
fn search(most: u64, allocate: impl Fn(u64) -> io::Result<u64>) -> io::Result<u64> {
    let mut granted = 0;
    let mut refused = most;
    let mut bytes = most;
    loop {
        match allocate(bytes)? {
            0 => refused = bytes,
            got if got == bytes => granted = bytes,
            // The file system has allocated all that was left.
            got => return Ok(got.max(granted)),
        }
        if refused - granted <= MIN_STEP_BYTES.max(granted / 16) {
            return Ok(granted);
        }
        bytes = granted.midpoint(refused);
    }
}

cfg_select! {
    target_os = "linux" => {
        /// Allocates `bytes` once, and frees them again. Returns how many it has got.
        pub(crate) fn try_allocate(dir: &Path, bytes: u64) -> io::Result<u64> {
            use std::os::unix::fs::MetadataExt as _;

            use rustix::{
                fs::{FallocateFlags, fallocate},
                process::{Resource, getrlimit},
            };

            // A file above this limit would end the process with a signal.
            let max_file_bytes = getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX);
            if crate::is_simulated(dir) || bytes > max_file_bytes || is_in_memory(dir) {
                return Err(io::ErrorKind::Unsupported.into());
            }
            let file = match unnamed_file(dir) {
                Err(error) if is_full(&error) => return Ok(0),
                file => file?,
            };
            let result = fallocate(&file, FallocateFlags::empty(), 0, bytes.max(1)).map_err(io::Error::from);
            let allocated = file.metadata()?.blocks().saturating_mul(512);
            // Closing the file frees its space too, but some file systems do that in the background.
            drop(file.set_len(0));
            match result {
                Ok(()) if allocated < bytes / 2 => Err(io::ErrorKind::Unsupported.into()),
                Ok(()) => Ok(bytes),
                Err(error) if is_full(&error) => Ok(allocated.min(bytes.saturating_sub(1))),
                Err(error) => Err(error),
            }
        }
    }
    _ => {
        pub(crate) fn try_allocate(_: &Path, _: u64) -> io::Result<u64> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}

#[cfg(target_os = "linux")]
fn is_in_memory(dir: &Path) -> bool {
    const TMPFS: i128 = 0x0102_1994;
    rustix::fs::statfs(dir).is_ok_and(|system| i128::from(system.f_type) == TMPFS)
}

/// Creates a file that has no name, so that a crash leaves nothing behind.
#[cfg(target_os = "linux")]
pub(crate) fn unnamed_file(dir: &Path) -> io::Result<std::fs::File> {
    use rustix::{
        fs::{Mode, OFlags, open},
        io::Errno,
    };

    let flags = OFlags::RDWR | OFlags::CLOEXEC;
    let mode = Mode::RUSR | Mode::WUSR;
    let file = match open(dir, flags | OFlags::TMPFILE, mode) {
        Err(Errno::OPNOTSUPP) => {
            let path = dir.join("allocation.probe");
            let file = open(&path, flags | OFlags::CREATE | OFlags::NOFOLLOW, mode)?;
            crate::remove(&path)?;
            file
        }
        file => file?,
    };
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_finds_a_limit_whether_or_not_a_refused_allocation_gets_a_part() {
        let most = 512 << 20;
        for left in [0, 100 << 10, 3 << 20, 300 << 20, most - 1, most, 2 * most] {
            let expected = left.min(most);
            assert_eq!(search(most, |bytes| Ok(bytes.min(left))).unwrap(), expected);
            let found = search(most, |bytes| Ok(if bytes <= left { bytes } else { 0 })).unwrap();
            let least = expected.saturating_sub(MIN_STEP_BYTES.max(expected / 16));
            assert!((least..=expected).contains(&found), "{found} of {left}");
            assert_eq!(found == most, left >= most);
        }
    }
}
