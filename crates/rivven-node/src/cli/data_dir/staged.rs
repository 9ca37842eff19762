//! [`Staging`]: a restore into a data directory that is not empty, or that must appear together with further files.
//!
//! The command builds the node's files in `restore.partial`, and commits them by renaming that to `restored`. The holder of
//! the data directory's lock then moves them up: the command itself, or a node that was waiting for a cluster there. Every
//! start of a node first finishes such a move, so a crash leaves either no restore or a whole one.

use std::{
    fs::{self, TryLockError},
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::disk;
use rivven_types::{codes, internal::ShellCommand};

use super::reset::{RESTORED, set_aside_history};
use crate::cli::failure::{Failure, not_written};

/// Name of the unfinished files. No node starts on an empty data directory that has it.
const PARTIAL: &str = "restore.partial";

/// File that a command locks while it stages a restore.
const COMMAND_LOCK: &str = "restore-lock.partial";

/// File that a running node locks.
const NODE_LOCK: &str = "lock";

/// File in [`RESTORED`] which says that the earlier files are set aside, and the move has begun.
const MOVING: &str = "moving";

/// Files that only a node that has belonged to a cluster has.
const MEMBER_FILES: [&str; 3] = ["log.redb", "founding.json", "founding.copy"];

/// Restore under construction. Dropping it before [`Self::commit`] removes its files.
pub(crate) struct Staging {
    data_dir: PathBuf,
    _lock: disk::File,
}

impl Staging {
    /// Checks that `data_dir` can take a restore: it has no data of a cluster, and none of another program.
    pub(crate) fn check(data_dir: &Path) -> Result<(), Failure> {
        let names = match disk::names(data_dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names.map_err(|error| not_written(data_dir, &error))?,
        };
        let shown = data_dir.display();
        let has = |name: &str| names.iter().any(|found| found == name);
        if has(RESTORED) && (!is_member(data_dir) || is_moving(data_dir)) {
            return Err(not_taken_over(data_dir));
        }
        if let Some(file) = MEMBER_FILES.into_iter().find(|file| has(file)) {
            let reset = ShellCommand::new("rivven-node reset").option("--data-dir", &shown);
            let cause = format!("{shown} has the data of a cluster, such as {file}");
            let remedy =
                format!("to replace it, stop all nodes, and run `{reset}` on each, which deletes nothing");
            return Err(Failure::new(codes::DATA_DIR_NOT_EMPTY, cause).with_remedy(remedy));
        }
        let is_harmless = |name: &&String| {
            name.starts_with('.')
                || Path::new(name).extension().is_some_and(|end| end == "partial")
                || ["lost+found", "records", "tls"].contains(&name.as_str())
        };
        match names.iter().find(|name| !is_harmless(name)) {
            Some(name) if !has(NODE_LOCK) => {
                let cause = format!("{shown} is not empty: it has {name:?}");
                let remedy = "name a directory that does not exist yet, or move its content away";
                Err(Failure::new(codes::DATA_DIR_NOT_EMPTY, cause).with_remedy(remedy))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Creates the empty directory [`Self::path`].
    pub(crate) fn begin(data_dir: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| not_written(data_dir, &error);
        disk::create_dir(data_dir).map_err(failed)?;
        let Some(lock) = try_lock(&data_dir.join(COMMAND_LOCK)).map_err(failed)? else {
            let cause = format!("another restore into {} is running", data_dir.display());
            return Err(Failure::new(codes::RESTORE_UNFINISHED, cause));
        };
        let staging = Self {
            data_dir: data_dir.to_owned(),
            _lock: lock,
        };
        Self::check(data_dir)?;
        remove_all(&staging.path()).map_err(failed)?;
        disk::create_dir(&staging.path()).map_err(failed)?;
        Ok(staging)
    }

    /// Commits the files, which must be synced. Returns whether a running node has yet to take them over.
    pub(crate) fn commit(self) -> Result<bool, Failure> {
        let data_dir = &self.data_dir;
        let failed = |error: io::Error| not_written(data_dir, &error);
        // Taken before the node can see the restore, and so release the lock for its restart.
        let lock = try_lock(&data_dir.join(NODE_LOCK)).map_err(failed)?;
        Self::check(data_dir)?;
        disk::rename(&self.path(), &data_dir.join(RESTORED)).map_err(failed)?;
        if lock.is_some() {
            move_up(data_dir).map_err(failed)?;
        }
        Ok(lock.is_none())
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.data_dir.join(PARTIAL)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // The next restore removes what is left.
        drop(remove_all(&self.path()));
        drop(disk::remove(&self.data_dir.join(COMMAND_LOCK)));
    }
}

/// Whether the node of `data_dir` has belonged to a cluster. Also true if the disk cannot tell.
pub(crate) fn is_member(data_dir: &Path) -> bool {
    let exists = |name: &&str| disk::exists(&data_dir.join(name)).unwrap_or(true);
    MEMBER_FILES.iter().any(exists)
}

/// Whether `data_dir` has a committed restore whose files are not all moved up.
pub(crate) fn is_offered(data_dir: &Path) -> bool {
    disk::is_dir(&data_dir.join(RESTORED))
}

/// Makes a committed restore the data of the node that is about to start.
pub(crate) fn take_over(data_dir: &Path) -> Result<(), Failure> {
    if !is_offered(data_dir) {
        return Ok(());
    }
    let failed = |error: io::Error| not_written(data_dir, &error);
    // The start itself reports a directory that is in use.
    let Some(_lock) = try_lock(&data_dir.join(NODE_LOCK)).map_err(failed)? else {
        return Ok(());
    };
    if is_member(data_dir) && !is_moving(data_dir) {
        let dir = data_dir.join(RESTORED);
        tracing::warn!(dir = %dir.display(), "a restore is ignored, because this node has joined a cluster; delete it");
        return Ok(());
    }
    tracing::info!("taking over a restored backup");
    move_up(data_dir).map_err(failed)
}

/// Failure about a committed restore that no node has taken over.
pub(crate) fn not_taken_over(data_dir: &Path) -> Failure {
    let restored = data_dir.join(RESTORED);
    let cause = format!("no node has taken over the restore in {}", restored.display());
    let remedy =
        "restart the node, and see its log. To give that restore up, stop the node, and delete the directory";
    Failure::new(codes::RESTORE_UNFINISHED, cause).with_remedy(remedy)
}

fn is_moving(data_dir: &Path) -> bool {
    data_dir.join(RESTORED).join(MOVING).exists()
}

/// Needs the node's lock. Can be repeated after a crash.
fn move_up(data_dir: &Path) -> io::Result<()> {
    let restored = data_dir.join(RESTORED);
    if !is_moving(data_dir) {
        set_aside_history(data_dir)?;
        disk::replace(&restored.join(MOVING), b"", 0o600)?;
    }
    let mut names = disk::names(&restored)?;
    names.retain(|name| name != MOVING && name != NODE_LOCK);
    // No program starts on a log without its identity.
    names.sort_by_key(|name| name.starts_with("identity"));
    for name in names {
        fs::rename(restored.join(&name), data_dir.join(&name))?;
    }
    disk::sync_dir(data_dir)?;
    disk::sync_dir(&restored)?;
    remove_all(&restored)?;
    disk::sync_dir(data_dir)
}

/// Locks the file at `path`; `None` if another process has.
fn try_lock(path: &Path) -> io::Result<Option<disk::File>> {
    let file = disk::File::update(path, 0o600)?;
    match file.try_lock(false) {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn remove_all(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(dir: &Path, names: &[&str], text: &str) {
        fs::create_dir_all(dir).unwrap();
        for name in names {
            fs::write(dir.join(name), text).unwrap();
        }
    }

    fn read(dir: &Path, name: &str) -> String {
        fs::read_to_string(dir.join(name)).unwrap()
    }

    fn refusal(dir: &Path) -> String {
        Staging::check(dir).unwrap_err().message()
    }

    #[test]
    fn a_directory_is_refused_with_the_name_of_what_it_has() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        write(&dir.join(".config"), &["rclone.conf"], "");
        Staging::check(dir).unwrap();
        write(dir, &["thesis"], "");
        assert!(refusal(dir).contains("thesis"));
        write(dir, &[NODE_LOCK], "");
        Staging::check(dir).unwrap();
        write(dir, &["log.redb"], "");
        assert!(refusal(dir).contains("rivven-node reset"));
    }

    #[test]
    fn a_waiting_node_takes_the_restore_over_at_its_next_start() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        write(dir, &["identity.json", "admin.token"], "waiting");
        let running = try_lock(&dir.join(NODE_LOCK)).unwrap();
        let staging = Staging::begin(dir).unwrap();
        assert!(Staging::begin(dir).is_err());
        write(&staging.path(), &["identity.json", "log.redb"], "restored");
        assert!(staging.commit().unwrap());
        assert_eq!(read(dir, "identity.json"), "waiting");
        assert!(refusal(dir).contains("taken over"));

        drop(running);
        take_over(dir).unwrap();
        assert!(!is_offered(dir));
        assert_eq!(read(dir, "identity.json"), "restored");
        assert_eq!(read(dir, "admin.token"), "waiting");
    }

    #[test]
    fn an_interrupted_move_is_finished_but_no_member_is_replaced() {
        for (is_begun, expected) in [(true, "restored"), (false, "")] {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            write(dir, &["log.redb"], "log");
            write(&dir.join(RESTORED), &["identity.json"], "restored");
            if is_begun {
                write(&dir.join(RESTORED), &[MOVING], "");
            }
            take_over(dir).unwrap();
            assert_eq!(read(dir, "log.redb"), "log");
            assert_eq!(
                fs::read_to_string(dir.join("identity.json")).unwrap_or_default(),
                expected
            );
        }
    }
}
