//! [`FileSystem`]: the type of a file system, and what it lacks other than bytes.

use std::{io, path::Path};

/// Facts about the file system that contains a directory. They are known only on Linux.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FileSystem {
    /// Type, such as `ext4`, `XFS`, `btrfs`, `ZFS` or `NFS`. `None` for a rare one.
    pub name: Option<&'static str>,
    /// Whether few or no further files can be created, although bytes are free. Few means less than both 64 and an eighth
    /// of all inodes.
    pub lacks_inodes: bool,
}

impl FileSystem {
    /// Examines the file system of `dir`. Returns the default if it cannot be examined. Blocks.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        #[cfg(target_os = "linux")]
        if !crate::is_simulated(dir) {
            return Self {
                name: linux::name(dir),
                lacks_inodes: linux::lacks_inodes(dir),
            };
        }
        let _ = dir;
        Self::default()
    }
}

/// Advice for the operator if `error` means that a file system is mounted read-only.
#[must_use]
pub fn read_only_remedy(error: &io::Error) -> Option<&'static str> {
    (error.kind() == io::ErrorKind::ReadOnlyFilesystem).then_some(
        "mount it writable; under systemd, `ProtectSystem=` makes it read-only unless `ReadWritePaths=` names it",
    )
}

#[cfg(target_os = "linux")]
mod linux {
    use std::path::Path;

    use crate::{allocation::unnamed_file, is_full};

    const FEW_INODES: u64 = 64;

    /// Below this much free space, bytes are the shortage. Some file systems compute their free inodes from it.
    const FEW_BYTES: u64 = 1 << 20;

    /// Values of `f_type` in statfs(2).
    const NAMES: [(u32, &str); 12] = [
        (0x0000_ef53, "ext4"),
        (0x5846_5342, "XFS"),
        (0x9123_683e, "btrfs"),
        (0x2fc1_2fc1, "ZFS"),
        (0xf2f5_2010, "F2FS"),
        (0x0102_1994, "tmpfs"),
        (0x794c_7630, "overlayfs"),
        (0x0000_6969, "NFS"),
        (0xff53_4d42, "SMB"),
        (0xfe53_4d42, "SMB"),
        (0x00c3_6400, "CephFS"),
        (0x6573_5546, "FUSE"),
    ];

    pub(super) fn name(dir: &Path) -> Option<&'static str> {
        // The width and the sign of the field depend on the processor.
        let magic = i128::from(rustix::fs::statfs(dir).ok()?.f_type) & i128::from(u32::MAX);
        let (_, name) = NAMES.iter().find(|(known, _)| i128::from(*known) == magic)?;
        Some(name)
    }

    pub(super) fn lacks_inodes(dir: &Path) -> bool {
        let Ok(system) = rustix::fs::statvfs(dir) else {
            return false;
        };
        let has_bytes = system.f_bavail.saturating_mul(system.f_frsize) >= FEW_BYTES;
        let has_few = system.f_favail < FEW_INODES.min(system.f_files / 8);
        // Some file systems always report 0, so only a failure confirms that figure.
        let is_confirmed = || system.f_favail > 0 || unnamed_file(dir).is_err_and(|error| is_full(&error));
        has_bytes && has_few && is_confirmed()
    }
}
