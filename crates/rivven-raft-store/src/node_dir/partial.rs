//! [`PartialDir`]: data directory under construction, which appears complete or not at all.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rivven_types::{ClusterId, NodeId};

use super::{INSIDE, LOCK_FILE, MOVING, NodeDir, NodeDirError, OWN_FILES, SNAPSHOTS_DIR, lock, may_exist};

/// Extension of the directory's temporary name.
const PARTIAL: &str = "partial";

/// Directory that file systems create at their mount point.
const LOST_AND_FOUND: &str = "lost+found";

/// Data directory under construction.
///
/// It lies next to a target that is missing, with the extension `.partial`, and [`Self::finish`] renames it. A target
/// that exists may be a mount point: the directory then lies inside it as `restore.partial`, its files are moved up, and
/// [`NodeDir::open`] refuses the target until all have arrived.
///
/// Dropping it unfinished removes it; the next attempt removes what a killed process has left. Only one process at a
/// time can construct a directory.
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
    /// Checks that [`Self::create`] would find `target` free. Changes nothing.
    ///
    /// # Errors
    /// `target` has other files than those of an interrupted attempt, or cannot be read.
    pub fn check(target: &Path) -> Result<(), NodeDirError> {
        match may_exist(&partial_path(target).join(MOVING)) {
            true => Ok(()),
            false => check_empty(target),
        }
    }

    /// Creates the directory of `node` in `cluster`, to become `target`, which must be missing, or empty except for
    /// `lost+found` and names that end in `.partial`. `random` becomes the instance id.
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
        let path = partial_path(&target);
        let was_moving = || may_exist(&path.join(MOVING));
        if !was_moving() {
            check_empty(&target)?;
        }
        let lock = lock(&path)?;
        if was_moving() {
            remove_moved(&target).map_err(|source| NodeDirError::not_written(&target, source))?;
            check_empty(&target)?;
        }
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

    /// Makes the directory appear at its target path, durably. All files in it must be closed and synced.
    ///
    /// # Errors
    /// The target directory is no longer empty, and disk I/O errors. No node can start with the constructed files.
    pub fn finish(self) -> Result<(), NodeDirError> {
        // Reverse drop order, as explained above.
        let Self {
            dir,
            target,
            mut cleanup,
        } = self;
        check_empty(&target)?;
        if cleanup.path.starts_with(&target) {
            // From here on, the directory marks the target as unfinished.
            cleanup.finished = true;
            move_up(&cleanup.path, &target).map_err(|source| NodeDirError::not_written(&target, source))?;
            drop(dir);
            // The rest has no effect on a node.
            drop(fs::remove_dir_all(&cleanup.path));
            return Ok(());
        }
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

/// Temporary path on the file system of `target`.
fn partial_path(target: &Path) -> PathBuf {
    if rivven_disk::is_dir(target) {
        return target.join(INSIDE);
    }
    let mut name = target.as_os_str().to_owned();
    name.push(".");
    name.push(PARTIAL);
    PathBuf::from(name)
}

fn check_empty(target: &Path) -> Result<(), NodeDirError> {
    let is_ignored = |name: &String| {
        name == LOST_AND_FOUND || Path::new(name).extension().is_some_and(|end| end == PARTIAL)
    };
    let path = target.to_path_buf();
    match rivven_disk::names(target) {
        Ok(names) if names.iter().all(is_ignored) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) if source.kind() == io::ErrorKind::PermissionDenied => {
            Err(NodeDirError::NotReadable { path, source })
        }
        Ok(_) | Err(_) => Err(NodeDirError::NotEmpty { path }),
    }
}

/// Moves the files of the node from `inside` to `target`. The removal of [`MOVING`] commits that.
fn move_up(inside: &Path, target: &Path) -> io::Result<()> {
    let names = rivven_disk::names(inside)?;
    rivven_disk::replace(&inside.join(MOVING), b"", 0o600)?;
    for name in names.iter().filter(|name| *name != LOCK_FILE) {
        fs::rename(inside.join(name), target.join(name))?;
    }
    rivven_disk::sync_dir(target)?;
    rivven_disk::remove(&inside.join(MOVING))?;
    rivven_disk::sync_dir(inside)
}

/// Removes the files that an interrupted [`move_up`] has put into `target`, and no others.
fn remove_moved(target: &Path) -> io::Result<()> {
    for name in OWN_FILES {
        rivven_disk::remove(&target.join(name))?;
    }
    for name in [SNAPSHOTS_DIR, "states"] {
        match fs::remove_dir_all(target.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    rivven_disk::sync_dir(target)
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
    use crate::node_dir::IDENTITY_FILE;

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
            assert!(!target.join(IDENTITY_FILE).exists());
            partial.finish().unwrap();
            let dir = NodeDir::open(&target, CLUSTER, 1, [2; 16]).unwrap();
            assert_eq!(dir.instance(), instance);
        }
        assert_eq!(names(root.path()), ["empty", "new"]);
    }

    #[test]
    fn an_existing_target_is_no_node_until_all_files_have_arrived() {
        let root = tempfile::tempdir().unwrap();
        let target = root.path();
        let inside = root.path().join(INSIDE);
        fs::create_dir(target.join(LOST_AND_FOUND)).unwrap();
        let open = || NodeDir::open(target, CLUSTER, 1, [2; 16]).map(drop);
        // A process is killed while it writes, and another one while it moves the files.
        fs::create_dir(&inside).unwrap();
        assert_eq!(open().unwrap_err().code(), "restore-unfinished");
        fs::create_dir(target.join(SNAPSHOTS_DIR)).unwrap();
        for left in [
            inside.join(MOVING),
            target.join(IDENTITY_FILE),
            target.join("log.redb"),
        ] {
            fs::write(left, "half").unwrap();
        }
        assert_eq!(open().unwrap_err().code(), "restore-unfinished");
        fs::write(target.join("file"), "theirs").unwrap();
        assert_eq!(create(target).unwrap_err().code(), "data-dir-not-empty");
        fs::remove_file(target.join("file")).unwrap();
        create(target).unwrap().finish().unwrap();
        assert_eq!(names(target), ["identity.copy", "identity.json", LOST_AND_FOUND]);
        // A process is killed after the commit.
        fs::create_dir(&inside).unwrap();
        open().unwrap();
        assert_eq!(create(target).unwrap_err().code(), "data-dir-not-empty");
    }

    #[test]
    fn no_node_starts_empty_where_a_restore_was_interrupted() {
        for left in [
            "a.b/piped.backup.partial",
            "a.b.piped.backup.partial",
            "a.b.partial/lock",
        ] {
            let root = tempfile::tempdir().unwrap();
            let target = root.path().join("a.b/");
            let left = root.path().join(left);
            fs::create_dir_all(left.parent().unwrap()).unwrap();
            fs::write(left, "").unwrap();
            let open = || NodeDir::open(&target, CLUSTER, 1, [2; 16]).map(drop);
            assert_eq!(open().unwrap_err().code(), "restore-unfinished");
            create(&target).unwrap().finish().unwrap();
            open().unwrap();
        }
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
        let target = root.path().join("data");
        let left = root.path().join("data.partial");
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
