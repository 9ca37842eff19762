//! [`Ballast`]: a file that reserves disk space, so that the space can be released when the disk is full.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{File, is_simulated, remove, space};

/// If a disk has at least this much free space, the ballast file is neither created nor grown.
const AMPLE_BYTES: u64 = 16 << 30;

/// Placeholder file, named `ballast`, that reserves disk space so that other programs cannot take the space. It
/// is safe to delete the file at any time.
///
/// The file is created only if the disk has less than 16 GiB free. It also requires Linux, macOS or Windows, and a
/// file system that can allocate space without writing to it.
#[derive(Clone, Debug)]
pub struct Ballast {
    dir: PathBuf,
}

impl Ballast {
    /// Creates a handle to the ballast file in `dir`, without accessing the disk.
    #[must_use]
    pub fn of(dir: &Path) -> Self {
        let dir = dir.to_path_buf();
        Self { dir }
    }

    /// Grows the file to the size `bytes`. Does nothing if the disk would then have less free space than the size of
    /// the file.
    ///
    /// # Errors
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`]. After an error, the file has its previous size.
    pub fn hold(&self, bytes: u64) -> io::Result<()> {
        let held = self.held();
        if held >= bytes {
            return Ok(());
        }
        let needed = bytes.saturating_add(bytes - held);
        if !(needed..AMPLE_BYTES).contains(&space(&self.dir)?.free) {
            return Ok(());
        }
        // A failed allocation may have allocated some of the space, so shrink the file back.
        self.grow_to(bytes).inspect_err(|_| drop(self.shrink_to(held)))
    }

    /// Shrinks the file to `kept` bytes. Returns whether any space was freed.
    pub fn release(&self, kept: u64) -> bool {
        self.held() > kept && self.shrink_to(kept).is_ok()
    }

    /// Disk space that is really allocated to the file. This can be less than the file's length, for example if the
    /// file was copied as a sparse file.
    #[must_use]
    pub fn held(&self) -> u64 {
        if is_simulated(&self.dir) {
            return File::open(&self.path()).and_then(|file| file.size()).unwrap_or(0);
        }
        #[cfg(unix)]
        let allocated =
            |file: &fs::Metadata| std::os::unix::fs::MetadataExt::blocks(file).saturating_mul(512);
        #[cfg(not(unix))]
        let allocated = fs::Metadata::len;
        fs::metadata(self.path()).map_or(0, |file| file.len().min(allocated(&file)))
    }

    pub(crate) fn grow_to(&self, bytes: u64) -> io::Result<()> {
        match is_simulated(&self.dir) {
            // A simulated file is never sparse, so setting its length allocates the space.
            true => File::update(&self.path(), 0o600)?.set_len(bytes),
            false => allocate(&self.path(), bytes),
        }
    }

    fn shrink_to(&self, bytes: u64) -> io::Result<()> {
        match bytes {
            0 => remove(&self.path()),
            _ => File::change(&self.path())?.set_len(bytes),
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

#[cfg(any(target_os = "linux", target_os = "macos"))]
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    // A file system that shares blocks, such as btrfs, frees an allocation only as a whole. So a file that was allocated at
    // once would free nothing when it shrinks.
    const PIECE_BYTES: u32 = 256 << 10;

    let file = File::update(path, 0o600)?;
    let file = file.real().ok_or(io::ErrorKind::Unsupported)?;
    // macOS allocates from the end of a file, whatever the offset is.
    let piece = if cfg!(target_os = "linux") {
        PIECE_BYTES.into()
    } else {
        bytes
    };
    let mut offset = 0;
    while offset < bytes {
        let length = piece.min(bytes - offset);
        rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), offset, length)?;
        offset += length;
    }
    Ok(())
}

/// A file on Windows is sparse only on request, so setting its length allocates the space.
#[cfg(windows)]
fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    File::update(path, 0o600)?.set_len(bytes)
}

#[cfg(not(any(target_os = "linux", target_os = "macos", windows)))]
fn allocate(_: &Path, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
