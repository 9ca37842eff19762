//! Check for free disk space by writing a file.

use std::{
    io::{self, Write},
    path::Path,
};

use rivven_disk::{File, is_full};

/// Bytes written at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// Writes `bytes` to `path` and removes the file again. Returns false if the disk is full.
pub(super) fn has_space(path: &Path, bytes: u64) -> io::Result<bool> {
    let written = fill(path, bytes);
    rivven_disk::remove(path)?;
    match written {
        Ok(()) => Ok(true),
        Err(error) if is_full(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

fn fill(path: &Path, bytes: u64) -> io::Result<()> {
    rivven_disk::remove(path)?;
    let file = File::create_new(path, 0o600)?;
    // Not zeroes, because some file systems store zeroes as a hole.
    let chunk = vec![0xa5; CHUNK_BYTES];
    let mut left = bytes;
    while left > 0 {
        let len = usize::try_from(left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        let (now, _) = chunk.split_at_checked(len).unwrap_or((&chunk, &[]));
        (&file).write_all(now)?;
        left = left.saturating_sub(now.len() as u64);
    }
    // Some file systems report a full disk only now.
    file.sync_data()
}
