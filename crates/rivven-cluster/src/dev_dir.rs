//! [`DevDir`]: the temporary directory of a cluster for development.

use std::{fs, io, path::Path};

use tempfile::TempDir;

/// Number of attempts to remove the directory. A thread of a node that has just ended may still add a file.
const ATTEMPTS: usize = 10;

/// Directory that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct DevDir(TempDir);

impl DevDir {
    pub(crate) fn create() -> io::Result<Self> {
        tempfile::Builder::new().prefix("rivven-dev-").tempdir().map(Self)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }
}

impl Drop for DevDir {
    fn drop(&mut self) {
        for _ in 0..ATTEMPTS {
            if fs::remove_dir_all(self.path()).is_ok() {
                return;
            }
        }
    }
}
