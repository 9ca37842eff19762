//! Files that a release has written, as valid input. `tests/released/data.rs` describes their listing.

use anyhow::{Context as _, Result};
use data_encoding::HEXLOWER;

/// Listing of the data directory and the store of a node that was killed.
pub(super) const NODE: &str = include_str!("../../../../../tests/golden/44cb7210-killed.rows");

/// Listing of a backup of keys, and of a directory with backups of records.
pub(super) const BACKUPS: &str = include_str!("../../../../../tests/golden/44cb7210-backups.rows");

pub(super) struct File {
    pub(super) path: &'static str,
    pub(super) bytes: Vec<u8>,
}

/// Files of `listing` whose path `is_wanted`.
pub(super) fn files(listing: &'static str, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<File>> {
    let mut files = Vec::new();
    for text in listing.split("file ").skip(1) {
        let mut lines = text.lines().filter_map(|line| line.split_once(' '));
        let (path, size) = lines.next().context("a file has no name")?;
        let mut bytes = vec![0; size.parse()?];
        for (position, row) in lines {
            let place = bytes.iter_mut().skip(position.parse()?);
            place
                .zip(HEXLOWER.decode(row.as_bytes())?)
                .for_each(|(byte, value)| *byte = value);
        }
        files.extend(is_wanted(path).then_some(File { path, bytes }));
    }
    Ok(files)
}
