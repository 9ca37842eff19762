//! Names the file system of a directory, and the guards against a full disk that do not work on it.

use std::{io, path::Path};

use rivven_disk::{Ballast, FileSystem};
use serde::{Deserialize, Serialize};

/// Most bytes that are allocated to look for a quota.
const MAX_PROBE_BYTES: u64 = 1 << 30;

/// File systems whose snapshots share their blocks with the files.
const WITH_SNAPSHOTS: [&str; 5] = ["btrfs", "ZFS", "NFS", "SMB", "CephFS"];

/// Facts about the volume of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Volume {
    file_system: Option<String>,
    reports_size: bool,
    ballast_bytes: u64,
    quota: Quota,
}

/// Result of the search for a limit that the volume does not report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Quota {
    #[default]
    NotFound,
    /// The volume cannot allocate space ahead of a write.
    Undetectable,
    BytesLeft(u64),
    NoInodes,
}

impl Volume {
    /// Examines the volume of `dir`. Blocks.
    pub(super) fn of(dir: &Path) -> Self {
        let system = FileSystem::of(dir);
        let space = rivven_disk::space(dir).ok();
        // Other writers must not notice that the probe takes space.
        let bytes = MAX_PROBE_BYTES.min(space.map_or(0, |space| space.free / 8));
        let quota = match rivven_disk::allocatable(dir, bytes) {
            _ if system.lacks_inodes => Quota::NoInodes,
            Ok(granted) if granted < bytes => Quota::BytesLeft(granted),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Quota::Undetectable,
            Ok(_) | Err(_) => Quota::NotFound,
        };
        Self {
            file_system: system.name.map(str::to_owned),
            reports_size: space.is_some(),
            ballast_bytes: Ballast::of(dir).held(),
            quota,
        }
    }

    pub(super) fn lacks_inodes(&self) -> bool {
        self.quota == Quota::NoInodes
    }

    /// Name of the file system, followed by what an operator should know about it.
    pub(super) fn describe(&self) -> String {
        let name = self.file_system.as_deref();
        let mut notes = Vec::new();
        if !self.reports_size {
            notes.push(
                "it reports no size, so there is no reserve and no warning; set `records.max_size_mib`"
                    .to_owned(),
            );
        }
        // A sparse file can have a few blocks.
        if self.ballast_bytes < 64 << 10 {
            notes.push(
                "no ballast is held, so another program that fills the volume stops the node".to_owned(),
            );
        }
        notes.extend(match self.quota {
            Quota::NotFound => None,
            Quota::Undetectable => Some(
                "a quota that `df` does not show cannot be found; set `records.max_size_mib` below it"
                    .to_owned(),
            ),
            Quota::BytesLeft(bytes) => Some(format!(
                "a quota that `df` does not show has {} MiB left",
                bytes >> 20
            )),
            Quota::NoInodes => Some("few or no inodes are left".to_owned()),
        });
        if name.is_some_and(|name| WITH_SNAPSHOTS.contains(&name)) {
            notes.push("neither a deletion nor the ballast frees space that a snapshot holds".to_owned());
        }
        if notes.is_empty() {
            notes.push("all guards against a full disk work".to_owned());
        }
        format!(
            "{}; {}",
            name.unwrap_or("an unknown file system"),
            notes.join("; ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guards_that_do_not_work_are_named() {
        let describe = |name: &str, ballast_bytes, quota| {
            let volume = Volume {
                file_system: Some(name.to_owned()),
                reports_size: true,
                ballast_bytes,
                quota,
            };
            volume.describe()
        };
        assert_eq!(
            describe("XFS", 32 << 20, Quota::NotFound),
            "XFS; all guards against a full disk work"
        );
        assert_eq!(
            describe("ext4", 32 << 20, Quota::BytesLeft(200 << 20)),
            "ext4; a quota that `df` does not show has 200 MiB left"
        );
        let zfs = describe("ZFS", 512, Quota::Undetectable);
        for part in ["no ballast", "cannot be found", "snapshot"] {
            assert!(zfs.contains(part), "{zfs}");
        }
    }
}
