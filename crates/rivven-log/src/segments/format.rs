//! The format version of a store, which keeps earlier releases from opening files that they would misread.

use std::{
    io::{self, ErrorKind},
    num::NonZeroU32,
    path::Path,
};

use rivven_cluster::disk;

use super::{
    dir::{MODE, Root, unless_full},
    state::{State, check_version},
};
use crate::error::unusable;

/// Text that precedes the version number in the file `format`.
const NAME: &str = "rivven-log ";

/// Newest format version of a store. It adds the journal and record attributes, so each store of version 1 is also one
/// of version 2.
const NEWEST: u32 = 2;

/// Checks the format version of a store, and raises it to the newest. Writes the file `format` anew if it is missing,
/// unreadable or damaged.
pub(super) fn check(root: &Root) -> io::Result<()> {
    let path = root.path().join("format");
    let bytes = match disk::read(&path, 64) {
        // This is safe even if a later release has written the store: the state file of each replica has its own version
        // number, which is checked when the replica is opened.
        Err(error) if error.kind() == ErrorKind::NotFound || disk::is_unreadable(&error) => {
            return root.write_essential(|| write(&path));
        }
        bytes => bytes?,
    };
    let Some(version) = parse(&bytes) else {
        return replace_damaged(root, &path);
    };
    check_version(&path, version.get(), NEWEST)?;
    if version.get() < NEWEST {
        // A store on a full disk must open, so that its records can be deleted. The next start tries again.
        unless_full(write(&path))?;
    }
    Ok(())
}

fn parse(bytes: &[u8]) -> Option<NonZeroU32> {
    let line = str::from_utf8(bytes).ok()?.trim_end();
    line.strip_prefix(NAME)?.parse().ok()
}

/// Writes the file `format` anew, if other files show that the directory is a store. Otherwise the directory may belong
/// to another program, whose file must not be overwritten.
fn replace_damaged(root: &Root, path: &Path) -> io::Result<()> {
    let has_state = |replica| State::peek(&root.path_of(replica)).is_some();
    let is_of_a_node = disk::exists(&root.path().join("owner.json"))?;
    if !is_of_a_node && !root.replicas()?.into_iter().any(has_state) {
        let cause = format!("{} is damaged", path.display());
        return Err(unusable(
            ErrorKind::InvalidData,
            cause,
            "remove it if this is a log store",
        ));
    }
    tracing::warn!(path = %path.display(), "the file is damaged, and is replaced");
    root.write_essential(|| write(path))
}

fn write(path: &Path) -> io::Result<()> {
    disk::replace(path, format!("{NAME}{NEWEST}\n").as_bytes(), MODE)
}
