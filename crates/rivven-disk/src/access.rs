//! Permissions of files that hold secrets.

use std::{io, path::Path};

use crate::File;
#[cfg(unix)]
use crate::simulated;

impl File {
    /// Returns whether others can read or write the file: all users, or the members of a group that neither this
    /// process nor the file's owner belongs to.
    ///
    /// Group access can be intended: Kubernetes mounts secrets as root's, mode 440, for the `fsGroup` of the pod.
    /// Always `false` outside Unix, where access control lists apply, inherited from the directory.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn is_exposed(&self) -> io::Result<bool> {
        #[cfg(unix)]
        if let Some(file) = self.real() {
            use std::os::unix::fs::MetadataExt as _;
            let metadata = file.metadata()?;
            let owners = (metadata.uid(), metadata.gid());
            return Ok(is_open_to_others(metadata.mode(), owners, is_member));
        }
        Ok(false)
    }

    /// Restricts a file that this program has written to its owner, mode 600, if possible.
    ///
    /// Kubernetes gives the files of a volume to the pod's `fsGroup` at each mount.
    pub fn make_private(&self) {
        #[cfg(unix)]
        if let Some(file) = self.real() {
            use std::os::unix::fs::PermissionsExt as _;
            let is_shared = |metadata: std::fs::Metadata| metadata.permissions().mode() & 0o077 != 0;
            if file.metadata().is_ok_and(is_shared) {
                // Errors are ignored: on another user's file or a read-only disk, others still have no access.
                drop(file.set_permissions(std::fs::Permissions::from_mode(0o600)));
            }
        }
    }
}

/// Takes from a directory of this program the permissions that are not in `most`, if possible.
///
/// A directory of another user stays as it is: Kubernetes gives a volume to root and the pod's `fsGroup`. So does one
/// with the sticky bit, such as `/tmp`, which others use too.
pub fn restrict_dir(path: &Path, most: u32) {
    #[cfg(unix)]
    if simulated::disk_of(path).is_none()
        && let Ok(dir) = std::fs::metadata(path)
    {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
        const STICKY: u32 = 0o1000;
        let is_ours = dir.is_dir() && dir.uid() == rustix::process::geteuid().as_raw();
        if is_ours && dir.mode() & STICKY == 0 && dir.mode() & 0o777 & !most != 0 {
            let mode = dir.mode() & (most | 0o7000);
            // Errors are ignored, as for files.
            drop(std::fs::set_permissions(
                path,
                std::fs::Permissions::from_mode(mode),
            ));
        }
    }
    #[cfg(not(unix))]
    let _ = (path, most);
}

/// Returns whether every user can change the file, or replace it in its directory. `false` if the disk cannot tell.
#[must_use]
pub fn is_open_for_writing(path: &Path) -> bool {
    #[cfg(unix)]
    if simulated::disk_of(path).is_none() {
        use std::os::unix::fs::MetadataExt as _;
        let mode = |path: &Path| std::fs::metadata(path).map_or(0, |found| found.mode());
        let dir = path.parent().map_or(0, mode);
        return mode(path) & 0o002 != 0 || dir & 0o1002 == 0o002;
    }
    #[cfg(not(unix))]
    let _ = path;
    false
}

/// Returns whether a file belongs to a user who owns neither this process nor the file's directory, and is not root:
/// the directory was open to others, and one of them has put the file there.
///
/// # Errors
/// Disk I/O errors.
pub fn is_foreign(path: &Path) -> io::Result<bool> {
    #[cfg(unix)]
    if simulated::disk_of(path).is_none() {
        use std::os::unix::fs::MetadataExt as _;
        let owner = std::fs::metadata(path)?.uid();
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = std::fs::metadata(dir.unwrap_or(Path::new(".")))?.uid();
        return Ok(![0, rustix::process::geteuid().as_raw(), dir].contains(&owner));
    }
    #[cfg(not(unix))]
    let _ = path;
    Ok(false)
}

#[cfg(unix)]
fn is_open_to_others(mode: u32, (owner, group): (u32, u32), is_member: impl Fn(u32) -> bool) -> bool {
    // By convention, a user's private group has the same id as the user.
    let is_known = || group == owner || is_member(group);
    mode & 0o007 != 0 || mode & 0o070 != 0 && !is_known()
}

/// Returns whether this process belongs to `group`.
#[cfg(unix)]
fn is_member(group: u32) -> bool {
    use rustix::process::{Gid, getegid, getgroups};
    let group = Gid::from_raw(group);
    getegid() == group || getgroups().is_ok_and(|groups| groups.contains(&group))
}

#[cfg(all(test, unix))]
mod tests {
    use std::{
        fs,
        os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    };

    use super::*;

    #[test]
    fn a_file_is_exposed_to_all_users_or_an_unrelated_group() {
        let check = |mode, owner, group, expected| {
            let open = is_open_to_others(mode, (owner, group), |group| [1000, 2000].contains(&group));
            assert_eq!(open, expected, "{mode:o} {owner}:{group}");
        };
        check(0o100_600, 1000, 50, false);
        // A secret that Kubernetes mounts for `fsGroup: 2000`, and a file of a volume that belongs to that group.
        check(0o100_440, 0, 2000, false);
        check(0o100_660, 1000, 2000, false);
        check(0o100_640, 1234, 1234, false);
        check(0o100_640, 1000, 50, true);
        check(0o100_620, 0, 50, true);
        check(0o100_444, 1000, 1000, true);
        check(0o100_602, 1000, 1000, true);
    }

    #[test]
    fn a_renewed_file_keeps_its_owner_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let file = File::create_new(&path, 0o600).unwrap();
        // Only root can give the file to somebody else.
        drop(std::os::unix::fs::chown(&path, Some(1234), Some(1235)));
        let access = || fs::metadata(&path).map(|file| (file.uid(), file.gid(), file.mode()));
        let before = access().unwrap();
        assert!(file.renew(&path).unwrap().is_some());
        assert_eq!(access().unwrap(), before);
    }

    #[test]
    fn a_directory_loses_permissions_unless_it_is_shared() {
        let dir = tempfile::tempdir().unwrap();
        for (mode, most, expected) in [
            (0o777, 0o700, 0o700),
            (0o777, 0o755, 0o755),
            (0o2775, 0o755, 0o2755),
            (0o750, 0o755, 0o750),
            (0o1777, 0o700, 0o1777),
        ] {
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(mode)).unwrap();
            restrict_dir(dir.path(), most);
            assert_eq!(
                fs::metadata(dir.path()).unwrap().mode() & 0o7777,
                expected,
                "{mode:o}"
            );
        }
        let path = dir.path().join("token");
        drop(File::create_new(&path, 0o600).unwrap());
        assert!(!is_open_for_writing(&path));
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert!(is_open_for_writing(&path));
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        assert!(!is_open_for_writing(&path), "only its owner can replace it there");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).unwrap();
        assert!(is_open_for_writing(&path));
        assert!(!is_foreign(&path).unwrap());
        // Only root can give the file to somebody else.
        if std::os::unix::fs::chown(&path, Some(1234), None).is_ok() {
            assert!(is_foreign(&path).unwrap());
            std::os::unix::fs::chown(dir.path(), Some(1234), None).unwrap();
            assert!(!is_foreign(&path).unwrap(), "the node ran as this user before");
        }
    }

    #[test]
    fn make_private_removes_the_access_of_the_group() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        drop(File::create_new(&path, 0o600).unwrap());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o660)).unwrap();
        let file = File::open(&path).unwrap();
        assert!(!file.is_exposed().unwrap());
        file.make_private();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o604)).unwrap();
        assert!(file.is_exposed().unwrap());
    }
}
