//! [`space`]: free space of a file system.

use std::{io, path::Path};

use crate::simulated::{self, SimulatedFiles};

/// Space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free space that this process may use.
    pub free: u64,
    /// Total size.
    pub size: u64,
}

/// Space of the file system that contains `path`.
///
/// # Errors
/// Disk I/O errors. [`io::ErrorKind::Unsupported`] if the size is unknown: the file system reports none, as many FUSE
/// mounts do, or the [volume](crate::SimulatedVolume) of a simulated disk has none.
pub fn space(path: &Path) -> io::Result<Space> {
    let space = match simulated::disk_of(path) {
        Some(disk) => simulated_space(&disk?),
        None => Some(real_space(path)?).filter(|space| space.size > 0),
    };
    space.ok_or_else(|| io::ErrorKind::Unsupported.into())
}

fn simulated_space(disk: &SimulatedFiles) -> Option<Space> {
    Some(Space {
        free: disk.free_bytes()?,
        size: disk.volume_size()?,
    })
}

#[cfg(unix)]
fn real_space(path: &Path) -> io::Result<Space> {
    let system = rustix::fs::statvfs(path)?;
    Ok(Space {
        free: system.f_bavail.saturating_mul(system.f_frsize),
        size: system.f_blocks.saturating_mul(system.f_frsize),
    })
}

#[cfg(windows)]
fn real_space(path: &Path) -> io::Result<Space> {
    // Windows names a volume even for a path that does not exist. Unix fails, and callers rely on that.
    std::fs::metadata(path)?;
    let system = fs4::statvfs(path)?;
    Ok(Space {
        free: system.available_space(),
        size: system.total_space(),
    })
}
