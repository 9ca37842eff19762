//! [`PartialDir`]: data directory under construction, which appears complete or not at all.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rivven_types::{ClusterId, NodeId};

use super::{LOCK_FILE, NodeDir, NodeDirError, holds_files, lock};

/// Extension of the directory's temporary name.
const PARTIAL: &str = "partial";

/// Data directory under construction, next to its target path, with the extension `.partial`.
///
/// [`Self::finish`] renames it to the target. Dropping it before that removes it; the next attempt removes what a
/// killed process has left. Only one process at a time can construct a directory.
#[derive(Debug)]
pub struct PartialDir {
    // Declared before `dir`, which holds the lock: the files are removed while the directory is locked.
    cleanup: Cleanup,
    dir: NodeDir,
    target: PathBuf,
}

/// Removes the directory on drop, unless it is finished.
#[derive(Debug)]
struct Cleanup {
    path: PathBuf,
    finished: bool,
}

impl PartialDir {
    /// Creates the directory of `node` in `cluster`, to be renamed to `target`, which must be missing or empty.
    /// `random` becomes the instance id.
    ///
    /// # Errors
    /// [`NodeDirError::NotEmpty`], [`NodeDirError::Locked`] while another process constructs the same directory, and
    /// disk I/O errors.
    pub fn create(
        target: impl AsRef<Path>,
        cluster: ClusterId,
        node: NodeId,
        random: [u8; 16],
    ) -> Result<Self, NodeDirError> {
        // Remove a trailing slash: the temporary name would otherwise be inside the target.
        let target: PathBuf = target.as_ref().components().collect();
        if target.file_name().is_none() {
            let source = io::Error::new(
                io::ErrorKind::InvalidInput,
                "the path does not end in a directory name",
            );
            return Err(NodeDirError::NotWritable { path: target, source });
        }
        check_empty(&target)?;
        let path = partial_path(&target);
        let lock = lock(&path)?;
        clear(&path).map_err(|source| NodeDirError::not_written(&path, source))?;
        let dir = NodeDir::open_locked(path.clone(), lock, (cluster, node), random)?;
        let cleanup = Cleanup {
            path,
            finished: false,
        };
        Ok(Self { cleanup, dir, target })
    }

    /// Data directory under construction.
    #[must_use]
    pub const fn dir(&self) -> &NodeDir {
        &self.dir
    }

    /// Temporary path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.cleanup.path
    }

    /// Renames the directory to its target path, durably. All files in it must be closed and synced.
    ///
    /// # Errors
    /// The target directory is no longer empty, or cannot be replaced because it is a mount point: choose a directory
    /// below it. The constructed directory is removed.
    pub fn finish(self) -> Result<(), NodeDirError> {
        // Reverse drop order, as explained above.
        let Self {
            dir,
            target,
            mut cleanup,
        } = self;
        check_empty(&target)?;
        // Windows cannot rename a directory with open files. Other systems keep the lock during the rename.
        if cfg!(windows) {
            drop(dir);
            drop(fs::remove_dir(&target));
        }
        let renamed =
            rivven_disk::sync_dir(&cleanup.path).and_then(|()| rivven_disk::rename(&cleanup.path, &target));
        renamed.map_err(|source| NodeDirError::not_written(&target, source))?;
        cleanup.finished = true;
        Ok(())
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        if !self.finished {
            // The next attempt removes the rest.
            drop(fs::remove_dir_all(&self.path));
        }
    }
}

/// Temporary path next to `target`. Same file system, unless `target` is a mount point.
fn partial_path(target: &Path) -> PathBuf {
    let mut name = target.as_os_str().to_owned();
    name.push(".");
    name.push(PARTIAL);
    PathBuf::from(name)
}

fn check_empty(target: &Path) -> Result<(), NodeDirError> {
    if holds_files(target) {
        let path = target.to_path_buf();
        return Err(NodeDirError::NotEmpty { path });
    }
    Ok(())
}

/// Removes everything that an earlier attempt has left, except the lock file that this process holds.
fn clear(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() == LOCK_FILE {
            continue;
        }
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_bytes([7; 16]);

    fn create(target: &Path) -> Result<PartialDir, NodeDirError> {
        PartialDir::create(target, CLUSTER, 1, [1; 16])
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names = rivven_disk::names(dir).unwrap();
        names.sort();
        names
    }

    #[test]
    fn a_finished_directory_has_its_name_and_opens_as_the_node() {
        let root = tempfile::tempdir().unwrap();
        for (target, exists) in [("new", false), ("empty/", true)] {
            let target = root.path().join(target);
            if exists {
                fs::create_dir(&target).unwrap();
            }
            let partial = create(&target).unwrap();
            let instance = partial.dir().instance();
            assert!(!holds_files(&target));
            partial.finish().unwrap();
            let dir = NodeDir::open(&target, CLUSTER, 1, [2; 16]).unwrap();
            assert_eq!(dir.instance(), instance);
        }
        assert_eq!(names(root.path()), ["empty", "new"]);
    }

    #[test]
    fn a_directory_that_was_given_up_leaves_nothing() {
        let root = tempfile::tempdir().unwrap();
        drop(create(&root.path().join("data")).unwrap());
        assert_eq!(names(root.path()), Vec::<String>::new());
    }

    #[test]
    fn what_a_killed_process_left_is_cleared_by_the_next_attempt() {
        let root = tempfile::tempdir().unwrap();
        let (target, left) = (root.path().join("data"), root.path().join("data.partial"));
        fs::create_dir_all(left.join("snapshots")).unwrap();
        fs::write(left.join("log.redb"), "half").unwrap();
        fs::write(left.join("snapshots/1.tmp"), "half").unwrap();
        create(&target).unwrap().finish().unwrap();
        assert_eq!(names(root.path()), ["data"]);
        assert_eq!(names(&target), ["identity.copy", "identity.json", "lock"]);
    }

    #[test]
    fn a_directory_with_files_is_left_alone_and_two_attempts_do_not_meet() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path().join("data");
        let first = create(&target).unwrap();
        let code = |made: Result<PartialDir, NodeDirError>| made.map(drop).unwrap_err().code();
        assert_eq!(code(create(&target)), "data-dir-locked");
        // Another process creates the target first.
        fs::create_dir(&target).unwrap();
        fs::write(target.join("file"), "theirs").unwrap();
        assert_eq!(first.finish().unwrap_err().code(), "data-dir-not-empty");
        assert_eq!(code(create(&target)), "data-dir-not-empty");
        assert_eq!(names(root.path()), ["data"]);
        assert_eq!(code(create(Path::new(".."))), "data-dir-not-writable");
    }

    #[test]
    fn open_existing_returns_the_identity_in_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("data");
        let code = |opened: Result<NodeDir, NodeDirError>| opened.map(drop).unwrap_err().code();
        assert_eq!(code(NodeDir::open_existing(&path)), "data-dir-empty");
        assert!(!path.exists());
        let running = NodeDir::open(&path, CLUSTER, 3, [3; 16]).unwrap();
        assert_eq!(code(NodeDir::open_existing(&path)), "data-dir-locked");
        let known = (running.node(), running.instance(), running.boot_epoch());
        drop(running);
        let dir = NodeDir::open_existing(&path).unwrap();
        assert_eq!((dir.node(), dir.instance(), dir.boot_epoch()), known);
        drop(dir);
        fs::remove_file(path.join("identity.json")).unwrap();
        fs::remove_file(path.join("identity.copy")).unwrap();
        assert_eq!(code(NodeDir::open_existing(&path)), "data-dir-empty");
        fs::write(path.join("log.redb"), "").unwrap();
        assert_eq!(code(NodeDir::open_existing(&path)), "data-dir-identity-missing");
    }
}
