//! [`Ballast`]: a file that reserves disk space, so that the space can be released when the disk is full.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::{File, FileSystem, allocation::try_allocate, is_full, is_simulated, remove, space};

/// If a disk reports at least this much free space, the ballast file grows only where a trial can confirm the space.
const AMPLE_BYTES: u64 = 16 << 30;

/// Placeholder file, named `ballast`, that reserves disk space so that other programs cannot take the space. It
/// is safe to delete the file at any time.
///
/// The file requires Linux, macOS or Windows, and a file system that can allocate space without writing to it. Where
/// [`allocatable`](crate::allocatable) is unsupported, it is created only if the disk has less than 16 GiB free.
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
    /// Disk I/O errors, and [`io::ErrorKind::Unsupported`]. An error of a [full](is_full) disk means that the disk
    /// reports enough space but refuses it, as under a quota. After an error, the file has its previous size.
    pub fn hold(&self, bytes: u64) -> io::Result<()> {
        let held = self.held();
        if held >= bytes {
            return Ok(());
        }
        let needed = bytes.saturating_add(bytes - held);
        if !self.has_room(needed)? {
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
        let allocated = cfg_select! {
            unix => |file: &fs::Metadata| std::os::unix::fs::MetadataExt::blocks(file).saturating_mul(512),
            _ => fs::Metadata::len,
        };
        fs::metadata(self.path()).map_or(0, |file| file.len().min(allocated(&file)))
    }

    pub(crate) fn grow_to(&self, bytes: u64) -> io::Result<()> {
        match is_simulated(&self.dir) {
            // A simulated file is never sparse, so setting its length allocates the space.
            true => File::update(&self.path(), 0o600)?.set_len(bytes),
            false => allocate(&self.path(), bytes),
        }
    }

    fn has_room(&self, bytes: u64) -> io::Result<bool> {
        let free = space(&self.dir)?.free;
        // A released file must not take back the inode that it has freed.
        if free < bytes || FileSystem::of(&self.dir).lacks_inodes {
            return Ok(false);
        }
        // A trial that takes much of the free space would disturb other writers.
        if free / 4 < bytes {
            return Ok(true);
        }
        match try_allocate(&self.dir, bytes) {
            Ok(granted) if granted < bytes => Err(io::ErrorKind::QuotaExceeded.into()),
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(free < AMPLE_BYTES),
            Err(error) => Err(error),
        }
    }

    fn shrink_to(&self, bytes: u64) -> io::Result<()> {
        if bytes == 0 {
            return remove(&self.path());
        }
        let shrunk = File::change(&self.path())?.set_len(bytes);
        if !shrunk.as_ref().is_err_and(is_full) {
            return shrunk;
        }
        // A file system that copies on write may need space to shrink a file, and still be able to delete it.
        remove(&self.path())?;
        // The space is free even if the rest cannot be held again.
        drop(self.grow_to(bytes));
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.dir.join("ballast")
    }
}

cfg_select! {
    any(target_os = "linux", target_os = "macos") => {
        fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
            // A file system that shares blocks, such as btrfs, frees an allocation only as a whole. So a file that
            // was allocated at once would free nothing when it shrinks.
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
    }
    windows => {
        /// A file on Windows is sparse only on request, so setting its length allocates the space.
        fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
            File::update(path, 0o600)?.set_len(bytes)
        }
    }
    _ => {
        fn allocate(_: &Path, _: u64) -> io::Result<()> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }
}
