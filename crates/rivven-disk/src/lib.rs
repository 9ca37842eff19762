//! Durable file operations that survive failed syncs and power cuts, and a simulated disk that has both.
//!
//! After a failed sync Linux marks the pages of a file as clean: reads return the new content, but a power cut loses
//! it. A process cannot know whether a sync failed before it started. Two rules therefore apply to a file that must not
//! be lost:
//!
//! 1. A change is acknowledged only after its sync has succeeded.
//! 2. Content that an earlier process may have left unsynced is rewritten and synced before it is trusted: by
//!    [`replace`] for a small file, [`File::renew`] for a large file, [`renew_names`] for the names in a directory.
//!
//! Every function works both on real file systems and on [`SimulatedFiles`], so tests with thousands of power cuts run
//! the production code.
#![doc = ""]
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod access;
mod allocation;
mod ballast;
mod descriptors;
mod file;
mod file_system;
mod names;
#[cfg(unix)]
mod owner;
mod paced;
mod pages;
mod simulated;
mod space;
mod unreadable;

use std::{
    io::{self, Read, Write},
    path::Path,
};

use self::names::temporary_path;
pub use self::{
    allocation::allocatable,
    ballast::Ballast,
    file::{File, is_full},
    names::{create_dir, exists, is_dir, is_writable, names, remove, remove_dir, rename, sync_dir},
    paced::PacedWriter,
    pages::Pages,
    simulated::{DiskCounts, SimulatedFiles, volume::SimulatedVolume},
    space::{Space, space},
};

// For the other crates of this workspace. These may change in any release.
#[doc(hidden)]
pub use self::{
    access::{is_foreign, is_open_for_writing, restrict_dir},
    descriptors::{is_out_of_descriptors, max_open_files},
    file::write_anew,
    file_system::{FileSystem, read_only_remedy},
    paced::PacedSync,
    simulated::is_simulated,
    unreadable::is_unreadable,
};

/// Reads a small file, or the first `most` bytes of a larger one.
///
/// # Errors
/// Disk I/O errors.
pub fn read(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    (&File::open(path)?).take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Replaces the content of a small file atomically and durably: a crash leaves either the old or the new content.
///
/// A new file gets `mode` on Unix, for example `0o600` for a secret. The new content is written to a temporary file
/// first, whose name ends in `.new`.
///
/// # Errors
/// Disk I/O errors. A power cut may then leave either content, and reading the file does not tell which: repeat the
/// call before trusting the file.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let new = temporary_path(path);
    // Left by an interrupted call.
    remove(&new)?;
    let written = File::create_new(&new, mode).and_then(|file| {
        (&file).write_all(bytes)?;
        file.sync()
    });
    if let Err(error) = written {
        // Free the space: the disk may be full.
        drop(remove(&new));
        return Err(error);
    }
    rename(&new, path)
}

/// Makes the names in a directory durable even if an earlier sync failed: creates and removes a temporary file, so that
/// the kernel writes the directory again.
///
/// # Errors
/// Disk I/O errors. The names cannot be trusted then.
pub fn renew_names(dir: &Path) -> io::Result<()> {
    let probe = dir.join("names.new");
    remove(&probe)?;
    drop(File::create_new(&probe, 0o600)?);
    remove(&probe)?;
    sync_dir(dir)
}

#[cfg(test)]
mod tests;
