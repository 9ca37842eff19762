//! Operations on file names and directories.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use crate::simulated;

/// Creates a directory and its missing parents with mode 700, and makes their names durable.
///
/// # Errors
/// Disk I/O errors. A directory whose name could not be synced is removed, so that the next call creates it again.
pub fn create_dir(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !is_dir(dir);
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    for dir in missing.into_iter().rev() {
        match make_dir(dir) {
            // Another process created it first.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && is_dir(dir) => {}
            other => other?,
        }
        if let Err(error) = sync_parent(dir) {
            drop(remove_dir(dir));
            return Err(error);
        }
    }
    Ok(())
}

/// Returns whether a directory exists at `path`.
#[must_use]
pub fn is_dir(path: &Path) -> bool {
    match simulated::disk_of(path) {
        Some(disk) => disk.is_ok_and(|disk| disk.names(path).is_ok()),
        None => path.is_dir(),
    }
}

fn make_dir(path: &Path) -> io::Result<()> {
    if let Some(disk) = simulated::disk_of(path) {
        return disk?.make_dir(path);
    }
    #[cfg_attr(not(unix), expect(unused_mut, reason = "only Unix has modes"))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

/// Removes an empty directory. It may return after a power cut, until [`sync_dir`] of its parent.
///
/// # Errors
/// It is missing or not empty, or disk I/O errors.
pub fn remove_dir(path: &Path) -> io::Result<()> {
    match simulated::disk_of(path) {
        Some(disk) => disk?.remove_dir(path),
        None => fs::remove_dir(path),
    }
}

/// Returns whether a file or directory exists at `path`.
///
/// # Errors
/// Disk I/O errors that hide the answer.
pub fn exists(path: &Path) -> io::Result<bool> {
    match simulated::disk_of(path) {
        Some(disk) => Ok(disk?.exists(path)),
        None => path.try_exists(),
    }
}

/// File names in a directory, unsorted. Invalid UTF-8 is replaced.
///
/// # Errors
/// Disk I/O errors.
pub fn names(dir: &Path) -> io::Result<Vec<String>> {
    if let Some(disk) = simulated::disk_of(dir) {
        return disk?.names(dir);
    }
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

/// Whether this process can create and replace files in `dir`. Mounted secrets are read-only.
#[must_use]
pub fn is_writable(dir: &Path) -> bool {
    #[cfg(unix)]
    if simulated::disk_of(dir).is_none() {
        return rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok();
    }
    is_dir(dir)
}

/// Removes a file if it exists. After a power cut the file may exist again, unless the directory is synced.
///
/// # Errors
/// Disk I/O errors.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = match simulated::disk_of(path) {
        Some(disk) => disk?.remove(path),
        None => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Renames a synced file within its directory, and makes the new name durable.
///
/// # Errors
/// Disk I/O errors. A power cut may then leave either name.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    match simulated::disk_of(to) {
        Some(disk) => disk?.rename(from, to)?,
        None => fs::rename(from, to)?,
    }
    sync_parent(to)
}

/// Makes the names in a directory durable.
///
/// Syncing a file does not cover its name. Does nothing on Windows, which cannot open a directory and orders metadata
/// writes itself. Also succeeds on a file system that has no sync for directories, as some network file systems.
///
/// # Errors
/// Disk I/O errors. Another sync does not help: see [`renew_names`](crate::renew_names).
pub fn sync_dir(path: &Path) -> io::Result<()> {
    if let Some(disk) = simulated::disk_of(path) {
        return disk?.sync_dir(path);
    }
    if cfg!(windows) {
        return Ok(());
    }
    let dir = fs::File::open(path)?;
    unless_unsupported(or_plain_sync(dir.sync_all(), &dir))
}

/// Repeats a sync of `file` with fsync(2) if the file system has refused its kind.
///
/// On macOS, the standard library syncs with `F_FULLFSYNC`, which SMB shares do not support. No write has failed then.
#[cfg(unix)]
pub(crate) fn or_plain_sync(synced: io::Result<()>, file: &fs::File) -> io::Result<()> {
    use rustix::io::{Errno, retry_on_intr};

    let is_refused = |error: &io::Error| Errno::from_io_error(error) == Some(Errno::NOTSUP);
    match synced {
        Err(error) if cfg!(target_vendor = "apple") && is_refused(&error) => {
            Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
        }
        other => other,
    }
}

#[cfg(not(unix))]
pub(crate) const fn or_plain_sync(synced: io::Result<()>, _: &fs::File) -> io::Result<()> {
    synced
}

/// fsync(2) returns `EINVAL` for a file that does not support it. No write has failed then.
fn unless_unsupported(synced: io::Result<()>) -> io::Result<()> {
    match synced {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        other => other,
    }
}

/// Path of the temporary file whose content replaces `path`.
pub(crate) fn temporary_path(path: &Path) -> PathBuf {
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    new.into()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match path.parent() {
        // The parent of a bare relative file name is the empty path.
        Some(parent) if parent.as_os_str().is_empty() => sync_dir(Path::new(".")),
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}
