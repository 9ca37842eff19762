//! [`Format`]: the format version of a store, which keeps earlier releases from opening files that they would misread.

use std::{
    io::{self, ErrorKind},
    num::NonZeroU32,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use rivven_cluster::disk;
use rivven_types::internal::lock;

use super::{
    dir::{MODE, Root},
    state::{State, check_version},
};

/// Text that precedes the version number in the file `format`.
const NAME: &str = "rivven-log ";

/// Newest format version of a store. This version adds the journal and record attributes. A store stays at version 1
/// until it first uses one of these two features.
const NEWEST: u32 = 2;

#[derive(Debug)]
pub(super) struct Format {
    root: Arc<Root>,
    path: PathBuf,
    version: Mutex<u32>,
}

impl Format {
    /// Reads and checks the format version of a store. If the file `format` is missing, unreadable or damaged, writes
    /// version 1.
    pub(super) fn open(root: Arc<Root>) -> io::Result<Self> {
        let path = root.path().join("format");
        let version = match disk::read(&path, 64) {
            // The `format` file is missing or unreadable, so write a new one with version 1. This is safe even if the
            // guess is wrong: the state file of each replica has its own version number, which is checked when the
            // replica is opened.
            Err(error) if error.kind() == ErrorKind::NotFound || disk::is_unreadable(&error) => {
                write(&root, &path, 1)?
            }
            bytes => {
                let text = String::from_utf8(bytes?).unwrap_or_default();
                let version = text
                    .trim_end()
                    .strip_prefix(NAME)
                    .and_then(|rest| rest.parse::<NonZeroU32>().ok());
                match version {
                    Some(version) => version.get(),
                    None => replace_damaged(&root, &path)?,
                }
            }
        };
        check_version(&path, version, NEWEST)?;
        let version = Mutex::new(version);
        Ok(Self { root, path, version })
    }

    /// Durably upgrades the store to the newest format version, if `is_needed` returns `true`.
    pub(super) fn upgrade_if(&self, is_needed: impl FnOnce() -> bool) -> io::Result<()> {
        let mut version = lock(&self.version);
        if *version < NEWEST && is_needed() {
            self.root.prepare()?;
            *version =
                write(&self.root, &self.path, NEWEST).map_err(|error| match disk::is_full(&error) {
                    true => io::Error::new(ErrorKind::StorageFull, error),
                    false => error,
                })?;
        }
        Ok(())
    }
}

/// Writes the file `format` anew, if other files show that the directory is a store. Otherwise the directory may belong
/// to another program, whose file must not be overwritten.
fn replace_damaged(root: &Root, path: &Path) -> io::Result<u32> {
    let has_state = |replica| State::peek(&root.path_of(replica)).is_some();
    let is_of_a_node = disk::exists(&root.path().join("owner.json"))?;
    if !is_of_a_node && !root.replicas()?.into_iter().any(has_state) {
        let message = format!("{} is damaged; remove it if this is a log store", path.display());
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    tracing::warn!(path = %path.display(), "the file is damaged, and is replaced");
    write(root, path, 1)
}

fn write(root: &Root, path: &Path, version: u32) -> io::Result<u32> {
    let line = format!("{NAME}{version}\n");
    root.write_essential(|| disk::replace(path, line.as_bytes(), MODE))?;
    Ok(version)
}
