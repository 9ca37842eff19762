//! [`SnapshotFile`]: one verified snapshot, readable at several offsets at once.

use std::{
    fmt,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use openraft::{RaftTypeConfig, type_config::alias::SnapshotMetaOf};
use rivven_disk::File;
use rivven_types::ClusterId;

use super::{
    SnapshotError,
    format::{ChecksumReader, ChunkReader, FormatError, Header},
};
use crate::codec::EntryCodec;

/// Identity of a snapshot for a transfer between nodes: length and CRC32C of its file.
///
/// A log index does not identify the file, because two nodes can write different files for the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotTransfer {
    /// Length of the file in bytes.
    pub len: u64,
    /// CRC32C of the whole file.
    pub checksum: u32,
}

/// Permit to receive a snapshot. There is only one, because there is one leader.
#[derive(Debug)]
pub(super) struct ReceivePermit(Arc<AtomicBool>);

impl ReceivePermit {
    /// Acquires the permit, if it is free.
    pub(super) fn acquire(taken: &Arc<AtomicBool>) -> Option<Self> {
        let free = taken.compare_exchange(false, true, Ordering::AcqRel, Ordering::Acquire);
        free.ok().map(|_| Self(Arc::clone(taken)))
    }
}

impl Drop for ReceivePermit {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Snapshot on disk. Its content was verified when it was opened, and [`SnapshotFile::content`] verifies it again while
/// reading.
///
/// Cheap to clone. Stays readable while a clone exists, even after newer snapshots have replaced it. A received
/// snapshot that was never added to a store is deleted with its last clone.
pub struct SnapshotFile<C: RaftTypeConfig> {
    inner: Arc<Inner<C>>,
}

struct Inner<C: RaftTypeConfig> {
    file: File,
    transfer: SnapshotTransfer,
    header: Header<C>,
    location: Mutex<Location>,
}

/// Path of a snapshot file, and whether the store keeps the file.
#[derive(Debug)]
enum Location {
    /// Received, but not in the store yet: deleted with the last clone. The permit prevents other transfers meanwhile.
    Received { path: PathBuf, _permit: ReceivePermit },
    /// In the store, or opened from any path: never deleted on drop.
    Kept(PathBuf),
}

impl<C: RaftTypeConfig> SnapshotFile<C> {
    /// Metadata: id of the last log entry in the snapshot, and the membership at that entry.
    #[must_use]
    pub fn meta(&self) -> &SnapshotMetaOf<C> {
        &self.inner.header.meta
    }

    /// Index of the last log entry in the snapshot.
    #[must_use]
    pub fn index(&self) -> Option<u64> {
        self.meta().last_log_id.as_ref().map(|id| id.index)
    }

    /// Path of the file. The file may have been deleted since, if newer snapshots replaced it.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        match &*self.location() {
            Location::Received { path, .. } | Location::Kept(path) => path.clone(),
        }
    }

    /// Identity of the snapshot for a transfer: length and checksum of the file. Computed when the file was verified.
    #[must_use]
    pub fn transfer(&self) -> SnapshotTransfer {
        self.inner.transfer
    }

    /// Length of the file in bytes, as sent to another node.
    #[must_use]
    pub fn transfer_len(&self) -> u64 {
        self.inner.transfer.len
    }

    /// Reads up to `len` bytes of the file at `offset`, to send them to another node.
    ///
    /// # Errors
    /// Disk I/O errors. The bytes are not verified; the receiver does that.
    pub fn read_transfer(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.transfer_len().saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; len.min(left)];
        self.inner.file.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    /// Reader of the state machine's data; verifies the checksum of each chunk.
    ///
    /// A truncated file causes an error only at its end, so read to the end before using the data.
    #[must_use]
    pub fn content(&self) -> SnapshotContent<C> {
        let offset = self.inner.header.len;
        let at = FileAt {
            snapshot: self.clone(),
            offset,
        };
        SnapshotContent(ChunkReader::new(BufReader::new(at)))
    }

    /// Opens a snapshot of any cluster at any path and verifies it completely. Blocks, changes nothing, and holds at
    /// most one chunk in memory.
    ///
    /// # Errors
    /// The file cannot be read, is damaged, or was written by a newer release.
    pub fn open<K: EntryCodec<C>>(path: &Path) -> Result<Self, SnapshotError> {
        Self::verify::<K>(path).map_err(|error| error.of(path))
    }

    /// Opens and verifies the complete file at `path`.
    pub(super) fn verify<K: EntryCodec<C>>(path: &Path) -> Result<Self, FormatError> {
        let file = File::open(path)?;
        let mut input = BufReader::new(ChecksumReader::new(&file));
        let header = Header::<C>::read::<K>(&mut input)?;
        // The content ends exactly at the end of the file, so the checksum covers the whole file.
        io::copy(&mut ChunkReader::new(&mut input), &mut io::sink())?;
        let ChecksumReader { len, checksum, .. } = *input.get_ref();
        let location = Mutex::new(Location::Kept(path.to_path_buf()));
        Ok(Self {
            inner: Arc::new(Inner {
                file,
                transfer: SnapshotTransfer { len, checksum },
                header,
                location,
            }),
        })
    }

    /// Cluster that the snapshot belongs to.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.inner.header.cluster
    }

    /// Path of a received file that is not in the store yet; otherwise `None`.
    pub(super) fn received_at(&self) -> Option<PathBuf> {
        match &*self.location() {
            Location::Received { path, .. } => Some(path.clone()),
            Location::Kept(_) => None,
        }
    }

    /// Marks the file as received, but not in the store yet.
    pub(super) fn mark_received(&self, path: PathBuf, permit: ReceivePermit) {
        *self.location() = Location::Received {
            path,
            _permit: permit,
        };
    }

    /// Marks the file as added to the store, with its new path.
    pub(super) fn mark_kept(&self, path: PathBuf) {
        *self.location() = Location::Kept(path);
    }

    fn location(&self) -> MutexGuard<'_, Location> {
        self.inner.location.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: RaftTypeConfig> Drop for Inner<C> {
    fn drop(&mut self) {
        if let Location::Received { path, .. } =
            self.location.get_mut().unwrap_or_else(PoisonError::into_inner)
        {
            // If this fails, the next open of the store removes the file.
            drop(rivven_disk::remove(path));
        }
    }
}

impl<C: RaftTypeConfig> Clone for SnapshotFile<C> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<C: RaftTypeConfig> fmt::Debug for SnapshotFile<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotFile")
            .field("location", &*self.location())
            .field("last_log_id", &self.meta().last_log_id)
            .field("len", &self.transfer_len())
            .finish_non_exhaustive()
    }
}

/// Reader of the state machine's data in a snapshot; see [`SnapshotFile::content`].
pub struct SnapshotContent<C: RaftTypeConfig>(ChunkReader<BufReader<FileAt<C>>>);

impl<C: RaftTypeConfig> Read for SnapshotContent<C> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out)
    }
}

impl<C: RaftTypeConfig> fmt::Debug for SnapshotContent<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotContent").finish_non_exhaustive()
    }
}

/// Reader with its own position in a shared file.
struct FileAt<C: RaftTypeConfig> {
    snapshot: SnapshotFile<C>,
    offset: u64,
}

impl<C: RaftTypeConfig> Read for FileAt<C> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let read = self.snapshot.inner.file.read_at(out, self.offset)?;
        self.offset = self.offset.saturating_add(read as u64);
        Ok(read)
    }
}
