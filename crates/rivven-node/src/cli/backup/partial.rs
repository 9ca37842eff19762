//! Files that get their name only once they are whole.

use std::{
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use rivven_cluster::disk;
use tempfile::NamedTempFile;

use crate::cli::{
    failure::{Failure, not_written},
    paths::directory,
};

/// Creates the file `target.partial`, which is deleted unless it is finished. Only its owner may read it, because a
/// backup contains all values of the cluster.
pub(super) fn partial_file(target: &Path) -> Result<NamedTempFile, Failure> {
    let mut path = OsString::from(target);
    path.push(".partial");
    let path = PathBuf::from(path);
    // Always a new file: an existing one may be readable by other users, be a symbolic link, or belong to another
    // process, which then fails to finish it.
    let removed = match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    };
    let mut new = tempfile::Builder::new();
    new.prefix(path.file_name().unwrap_or_default()).rand_bytes(0);
    let file = removed.and_then(|()| new.tempfile_in(directory(&path)));
    file.map_err(|error| not_written(&path, &error))
}

/// Renames the synced file to `target`, and syncs the directory.
pub(super) fn finish(partial: NamedTempFile, target: &Path) -> Result<(), Failure> {
    let renamed = partial.persist(target).map_err(|error| error.error);
    let synced = renamed.and_then(|_| disk::sync_dir(directory(target)));
    synced.map_err(|error| not_written(target, &error))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_file_in_the_making_has_its_name_when_it_is_finished_and_else_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        drop(partial_file(&target).unwrap());
        assert_eq!(names(dir.path()), Vec::<String>::new());
        let mut partial = partial_file(&target).unwrap();
        partial.write_all(b"all of it").unwrap();
        finish(partial, &target).unwrap();
        assert_eq!(names(dir.path()), ["backup"]);
        assert_eq!(fs::read(&target).unwrap(), b"all of it");
    }

    /// A backup contains all values unencrypted.
    #[cfg(unix)]
    #[test]
    fn what_lies_in_the_way_of_a_backup_neither_opens_it_to_others_nor_is_written_to() {
        use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        let partial = dir.path().join("backup.partial");
        fs::write(&partial, "of a killed process").unwrap();
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o644)).unwrap();
        finish(partial_file(&target).unwrap(), &target).unwrap();
        assert_eq!(fs::metadata(&target).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read(&target).unwrap(), b"");

        let others = dir.path().join("others");
        fs::write(&others, "theirs").unwrap();
        symlink(&others, &partial).unwrap();
        let mut made = partial_file(&target).unwrap();
        made.write_all(b"values").unwrap();
        finish(made, &target).unwrap();
        assert_eq!(fs::read(&others).unwrap(), b"theirs");
        assert_eq!(fs::read(&target).unwrap(), b"values");
    }

    #[test]
    fn two_that_are_written_at_a_time_never_end_up_in_one_file() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("backup");
        let mut first = partial_file(&target).unwrap();
        first.write_all(b"first, and whole").unwrap();
        let mut second = partial_file(&target).unwrap();
        second.write_all(b"second").unwrap();
        finish(second, &target).unwrap();
        first.write_all(b", and more").unwrap();
        assert!(finish(first, &target).is_err());
        assert_eq!(fs::read(&target).unwrap(), b"second");
    }
}
