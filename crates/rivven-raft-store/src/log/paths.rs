//! Names of the files beside a log.

use std::{
    io,
    path::{Path, PathBuf},
};

/// Name of the log in a data directory.
pub(crate) const LOG_FILE: &str = "log.redb";

/// Path of the journal of the log at `path`.
pub(crate) fn journal_path(path: &Path) -> PathBuf {
    path.with_extension("journal")
}

/// Gives a file the suffix `.damaged`, if it exists. It replaces the file that was set aside before.
pub(super) fn set_aside(path: &Path) -> io::Result<()> {
    if !rivven_disk::exists(path)? {
        return Ok(());
    }
    let mut aside = path.as_os_str().to_owned();
    aside.push(".damaged");
    rivven_disk::rename(path, Path::new(&aside))
}
