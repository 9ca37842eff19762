//! [`File`]: a file on a real or a simulated disk.

use std::{
    fs::{self, OpenOptions, TryLockError},
    io::{self, ErrorKind, Read, Seek, SeekFrom, Write},
    path::Path,
    thread,
    time::Duration,
};

use crate::{
    names::{or_plain_sync, remove, rename, temporary_path},
    simulated::{self, Access, OpenFile},
};

/// Buffer size of [`write_anew`] in bytes.
const CHUNK: usize = 64 << 10;

/// Bytes of a rewritten file between two syncs. With a single sync at the end, the syncs of other processes on the same
/// disk would wait for the whole file. Smaller steps delay them no less, and triple the time of the rewrite.
const REWRITE_STEP: usize = 4 << 20;

/// Pauses between the attempts to create a file on a full disk. Some file systems free a deleted file in the background,
/// so its inode is missing for a few milliseconds.
const CREATION_PAUSES_MS: [u64; 3] = [10, 30, 100];

/// Open file. `Read` and `Write` move its position; [`Self::read_at`] and [`Self::write_all_at`] do not
/// use it. On Windows these two move it, so seek before the next `Read` or `Write`.
#[derive(Debug)]
pub struct File(Kind);

#[derive(Debug)]
enum Kind {
    Real(fs::File),
    Simulated(OpenFile),
}

impl File {
    /// Opens a file for reading.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn open(path: &Path) -> io::Result<Self> {
        Self::open_as(path, Access::Read, 0)
    }

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn change(path: &Path) -> io::Result<Self> {
        Self::open_as(path, Access::Change, 0)
    }

    /// Opens a file for reading and writing; creates it with `mode` if it does not exist.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn update(path: &Path, mode: u32) -> io::Result<Self> {
        Self::open_as(path, Access::Update, mode)
    }

    /// Creates a new file with `mode`.
    ///
    /// # Errors
    /// Disk I/O errors; [`ErrorKind::AlreadyExists`] if the file exists.
    pub fn create_new(path: &Path, mode: u32) -> io::Result<Self> {
        Self::open_as(path, Access::New, mode)
    }

    fn open_as(path: &Path, access: Access, mode: u32) -> io::Result<Self> {
        if let Some(disk) = simulated::disk_of(path) {
            return Ok(Self(Kind::Simulated(disk?.open(path, access)?)));
        }
        let mut options = OpenOptions::new();
        match access {
            Access::Read => options.read(true),
            Access::Change => options.read(true).write(true),
            Access::Update => options.read(true).write(true).create(true).truncate(false),
            Access::New => options.read(true).write(true).create_new(true),
        };
        cfg_select! {
            unix => { std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode); }
            _ => { let _ = mode; }
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "only a real disk gets here, on a thread that may block"
        )]
        for pause_ms in CREATION_PAUSES_MS {
            match options.open(path) {
                Err(error) if is_full(&error) => thread::sleep(Duration::from_millis(pause_ms)),
                opened => return opened.map(Self::from),
            }
        }
        options.open(path).map(Self::from)
    }

    /// Standard library file; `None` on a simulated disk.
    #[cfg(unix)]
    pub(crate) const fn real(&self) -> Option<&fs::File> {
        match &self.0 {
            Kind::Real(file) => Some(file),
            Kind::Simulated(_) => None,
        }
    }

    /// Whether `path` still names this file, which it does not once the file is deleted or replaced. Outside Unix, any
    /// file at `path` counts as this one.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn is_at(&self, path: &Path) -> io::Result<bool> {
        let is_same = match &self.0 {
            #[cfg(unix)]
            Kind::Real(file) => fs::metadata(path).and_then(|named| {
                use std::os::unix::fs::MetadataExt as _;
                let open = file.metadata()?;
                Ok((open.dev(), open.ino()) == (named.dev(), named.ino()))
            }),
            #[cfg(not(unix))]
            Kind::Real(_) => fs::exists(path),
            Kind::Simulated(file) => file.is_at(path),
        };
        match is_same {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            other => other,
        }
    }

    /// Whether another file is known to have taken the place of this one at `path`.
    #[must_use]
    pub fn is_replaced_at(&self, path: &Path) -> bool {
        matches!(self.is_at(path), Ok(false)) && matches!(crate::names::exists(path), Ok(true))
    }

    /// Length of the file in bytes.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn size(&self) -> io::Result<u64> {
        match &self.0 {
            Kind::Real(file) => Ok(file.metadata()?.len()),
            Kind::Simulated(file) => file.len(),
        }
    }

    /// Truncates the file, or extends it with zeroes.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn set_len(&self, len: u64) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.set_len(len),
            Kind::Simulated(file) => file.set_len(len),
        }
    }

    /// Reads bytes at `offset`, independent of the file's position. Returns 0 at the end of the file.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        match &self.0 {
            #[cfg(unix)]
            Kind::Real(file) => std::os::unix::fs::FileExt::read_at(file, out, offset),
            #[cfg(windows)]
            Kind::Real(file) => std::os::windows::fs::FileExt::seek_read(file, out, offset),
            Kind::Simulated(file) => file.read_at(out, offset),
        }
    }

    /// Fills `out` with the bytes at `offset`, independent of the file's position.
    ///
    /// # Errors
    /// Disk I/O errors; [`ErrorKind::UnexpectedEof`] if the file is too short.
    pub fn read_exact_at(&self, mut out: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !out.is_empty() {
            match self.read_at(out, offset) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => {
                    offset = offset.saturating_add(read as u64);
                    out = out.get_mut(read..).unwrap_or_default();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes bytes at `offset`, independent of the file's position; the file grows as needed.
    ///
    /// # Errors
    /// Disk I/O errors. An unknown part of the bytes may have been written.
    pub fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            #[cfg(unix)]
            Kind::Real(file) => std::os::unix::fs::FileExt::write_all_at(file, bytes, offset),
            #[cfg(windows)]
            Kind::Real(file) => seek_write_all(file, bytes, offset),
            Kind::Simulated(file) => file.write_at(bytes, offset),
        }
    }

    /// Syncs the content written through this file, and its length if that has changed.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub fn sync_data(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => or_plain_sync(file.sync_data(), file),
            Kind::Simulated(file) => file.sync(),
        }
    }

    /// Syncs the content written through this file, and all its metadata.
    ///
    /// # Errors
    /// Disk I/O errors. Everything written since the last successful sync may be lost, and another sync does not help:
    /// the content must be written again.
    pub fn sync(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => or_plain_sync(file.sync_all(), file),
            Kind::Simulated(file) => file.sync(),
        }
    }

    /// Locks the file until [`Self::unlock`], exclusively or shared with other readers.
    ///
    /// # Errors
    /// [`TryLockError::WouldBlock`] if another process or handle holds a conflicting lock.
    pub fn try_lock(&self, shared: bool) -> Result<(), TryLockError> {
        match &self.0 {
            Kind::Real(file) if shared => file.try_lock_shared(),
            Kind::Real(file) => file.try_lock(),
            Kind::Simulated(file) => file.try_lock(),
        }
    }

    /// Releases the lock.
    ///
    /// # Errors
    /// Disk I/O errors.
    pub fn unlock(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Real(file) => file.unlock(),
            Kind::Simulated(file) => {
                file.unlock();
                Ok(())
            }
        }
    }

    /// Makes this file, located at `path`, durable even if an earlier sync failed: writes a copy and renames it to
    /// `path`, or, if the disk has no space for a copy, rewrites the file in place. Returns the copy, locked, if there
    /// is one.
    ///
    /// A copy is safer, because a failed sync may also have lost the file's metadata. Holes are preserved. An
    /// interrupted call leaves the file as it was.
    ///
    /// On Windows the file is always rewritten in place, because only some of its file systems can replace an open file.
    ///
    /// # Errors
    /// Disk I/O errors. The file cannot be trusted then.
    pub fn renew(&self, path: &Path) -> io::Result<Option<Self>> {
        if cfg!(windows) && matches!(self.0, Kind::Real(_)) {
            return self.write_anew().map(|()| None);
        }
        let new = temporary_path(path);
        remove(&new)?;
        match self.copy_to(&new) {
            Ok(copy) => match rename(&new, path) {
                Ok(()) => Ok(Some(copy)),
                Err(error) => {
                    // The rename may have happened: a locked file must not stay at `path`.
                    drop(copy.unlock());
                    Err(error)
                }
            },
            Err(error) => {
                drop(remove(&new));
                if !is_full(&error) {
                    return Err(error);
                }
                self.write_anew().map(|()| None)
            }
        }
    }

    fn copy_to(&self, path: &Path) -> io::Result<Self> {
        let copy = Self::create_new(path, 0o600)?;
        let len = self.size()?;
        // Cannot block: the copy is new. Errors are ignored because some file systems have no locks.
        drop(copy.try_lock(false));
        copy.set_len(len)?;
        let read = |at, out: &mut [u8]| self.read_exact_at(out, at).map(|()| !is_zero(out));
        let write = |at, bytes: &[u8]| copy.write_all_at(bytes, at);
        write_chunks(len, &read, &write, &|| copy.sync_data())?;
        #[cfg(unix)]
        if let (Some(from), Some(to)) = (self.real(), copy.real()) {
            crate::owner::copy_access(from, to)?;
        }
        copy.sync()?;
        Ok(copy)
    }

    pub(crate) fn write_anew(&self) -> io::Result<()> {
        let read = |at, out: &mut [u8]| {
            self.read_exact_at(out, at)?;
            Ok(!is_zero(out) || !self.is_hole(at, out.len()))
        };
        write_anew(
            self.size()?,
            read,
            |at, bytes| self.write_all_at(bytes, at),
            || self.sync(),
        )
    }

    /// Returns whether the file system reports these bytes as a hole.
    fn is_hole(&self, at: u64, len: usize) -> bool {
        #[cfg(target_os = "linux")]
        if let Some(file) = self.real() {
            use rustix::{fs, io::Errno};
            return match fs::seek(file, fs::SeekFrom::Data(at)) {
                Ok(data) => data >= at.saturating_add(len as u64),
                // No data from `at` to the end of the file.
                Err(error) => error == Errno::NXIO,
            };
        }
        let _ = (at, len);
        false
    }
}

/// Passes the offset with each write. A separate seek would race with the reads and writes of other threads, which move
/// the position too.
#[cfg(windows)]
fn seek_write_all(file: &fs::File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let written = std::os::windows::fs::FileExt::seek_write(file, bytes, offset)?;
        if written == 0 {
            return Err(ErrorKind::WriteZero.into());
        }
        offset = offset.saturating_add(written as u64);
        bytes = bytes.get(written..).unwrap_or_default();
    }
    Ok(())
}

/// Returns whether an error means that the disk or this user's quota is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// Rewrites the first `len` bytes of a file in place, so that `sync` writes them to the disk even if an earlier sync
/// failed. `read` returns whether the bytes must be written; bytes in a hole need not be. A large file is also synced in
/// between.
///
/// An interrupted call leaves each byte as it was on the disk or in the cache.
///
/// # Errors
/// Disk I/O errors. The content cannot be trusted then.
pub fn write_anew(
    len: u64,
    read: impl Fn(u64, &mut [u8]) -> io::Result<bool>,
    write: impl Fn(u64, &[u8]) -> io::Result<()>,
    sync: impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let attempt = || write_chunks(len, &read, &write, &sync).and_then(|()| sync());
    // Retry once: the first sync may report a failed write of an earlier process.
    attempt().or_else(|_| attempt())
}

/// Writes the chunks that `read` selects, and syncs after each [`REWRITE_STEP`]. The caller syncs the rest.
fn write_chunks(
    len: u64,
    read: &impl Fn(u64, &mut [u8]) -> io::Result<bool>,
    write: &impl Fn(u64, &[u8]) -> io::Result<()>,
    sync: &impl Fn() -> io::Result<()>,
) -> io::Result<()> {
    let mut unsynced = 0;
    let mut chunk = vec![0; usize::try_from(len).unwrap_or(CHUNK).min(CHUNK)];
    for at in (0..len).step_by(CHUNK) {
        chunk.truncate(usize::try_from(len - at).unwrap_or(CHUNK));
        if read(at, &mut chunk)? {
            write(at, &chunk)?;
            unsynced += chunk.len();
        }
        if unsynced >= REWRITE_STEP {
            sync()?;
            unsynced = 0;
        }
    }
    Ok(())
}

impl From<fs::File> for File {
    fn from(file: fs::File) -> Self {
        Self(Kind::Real(file))
    }
}

impl Read for &File {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::Real(file) => (&*file).read(out),
            Kind::Simulated(file) => file.read(out),
        }
    }
}

impl Write for &File {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            Kind::Real(file) => (&*file).write(bytes),
            Kind::Simulated(file) => file.write(bytes),
        }
    }

    /// Does nothing: there is no buffer. See [`File::sync`].
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for &File {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        match &self.0 {
            Kind::Real(file) => (&*file).seek(to),
            Kind::Simulated(file) => file.seek(to),
        }
    }
}
