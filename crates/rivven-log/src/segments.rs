//! [`SegmentStore`]: replicas in checksummed segment files. `docs/formats/log.md` describes the bytes.

mod dir;
mod frame;
mod index;
mod layout;
mod log;
mod open_files;
mod reader;
mod recovery;
mod reserve;
mod salvage;
mod scan;
mod state;

use std::{
    fs::TryLockError,
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use rivven_cluster::{
    TopicId,
    disk::{self, File},
};

pub(crate) use self::scan::{extent, scan};
use self::{
    dir::{Dir, MODE, Root},
    log::Log,
    state::{State, VERSION},
};
use crate::{LogStore, StoredLog};

const DEFAULT_SEGMENT_BYTES: u64 = 64 << 20;

/// Content of the file `format`, before the version.
const FORMAT: &str = "rivven-log ";

/// [`LogStore`] that keeps each replica in a directory of checksummed segment files.
///
/// - **Damage** of synced data is reported when a replica is opened, or when the bytes are read: wrong bytes, a missing
///   segment, or a read that the disk refuses. It costs only the batches that it touches, which can be patched in place.
///   A write that a power cut has interrupted is removed.
/// - **Space.** Appends fail with [`ErrorKind::StorageFull`] while less than 64 MiB are free, or less than a quarter of
///   a file system below 256 MiB. Only Unix reports free space.
/// - **Descriptors.** At most 385 files stay open, and up to two more for each call in progress.
/// - **Retention** removes whole segments. A replica exceeds its size limit by up to a quarter, or by 64 KiB if that is
///   more, plus one append. A record stays for up to twice the age limit. Both assume frequent calls of
///   [`StoredLog::trim`], and a lowered size limit applies to new segments.
///
/// ```
/// use rivven_log::{LogStore, SegmentStore};
///
/// # let dir = tempfile::tempdir()?;
/// let store = SegmentStore::open(dir.path().join("log"))?;
/// assert_eq!(store.list()?, []);
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug)]
pub struct SegmentStore {
    root: Arc<Root>,
    segment_bytes: u64,
    /// Salt of new replicas. No decision depends on its value, so simulations stay deterministic.
    salt: u64,
}

impl SegmentStore {
    /// Opens or creates the store in `dir`, and locks it until the store and all its replicas are dropped.
    ///
    /// # Errors
    /// [`ErrorKind::ResourceBusy`] if the directory is in use, [`ErrorKind::Unsupported`] if a later release has
    /// written it, and disk I/O errors.
    pub fn open(dir: impl Into<PathBuf>) -> io::Result<Self> {
        let dir = dir.into();
        let open = || {
            disk::create_dir(&dir)?;
            let root = Root::new(dir.clone(), lock(&dir)?);
            check_format(&dir.join("format"))?;
            dir::renew_names(&dir)?;
            Ok(Self {
                root: Arc::new(root),
                segment_bytes: DEFAULT_SEGMENT_BYTES,
                salt: RandomState::new().hash_one(()),
            })
        };
        open().map_err(|error: io::Error| {
            let message = format!("cannot open the log store in {}: {error}", dir.display());
            io::Error::new(error.kind(), message)
        })
    }

    /// Sets the size from which a segment takes no further append; 64 MiB by default. Each new segment costs up to
    /// three syncs, and 16 bytes of memory. Existing segments keep their size.
    #[must_use]
    pub fn with_segment_bytes(mut self, bytes: u64) -> Self {
        self.segment_bytes = bytes.max(1);
        self
    }

    fn dir_of(&self, replica: (TopicId, u32)) -> Dir {
        Dir::new(Arc::clone(&self.root), replica)
    }
}

impl LogStore for SegmentStore {
    fn list(&self) -> io::Result<Vec<(TopicId, u32)>> {
        let mut replicas = Vec::new();
        for replica in self.root.replicas()? {
            if !self.dir_of(replica).names()?.is_empty() {
                replicas.push(replica);
            }
        }
        replicas.sort_unstable();
        Ok(replicas)
    }

    fn open(&self, replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>> {
        let dir = self.dir_of(replica);
        let is_marked = dir.check_mark()?;
        let layout = recovery::recover(&dir, self.salt)?;
        if layout.is_stored && !is_marked {
            dir::unless_full(dir.mark())?;
        }
        Ok(Box::new(Log::new(dir, layout, self.segment_bytes)))
    }

    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()> {
        let dir = self.dir_of(replica);
        dir.check_mark()?;
        // A crash then leaves an empty replica. Without a readable state it is damaged, and stays so until it is gone.
        if let Ok(state) = State::load(&dir) {
            dir::unless_full(state.cleared(0).commit(&dir))?;
        }
        dir.delete()
    }

    fn dir(&self) -> Option<&Path> {
        Some(self.root.path())
    }

    fn has_lost_files(&self, replica: (TopicId, u32)) -> bool {
        self.root.has_lost_files(replica)
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    let file = File::update(&dir.join("lock"), MODE)?;
    match file.try_lock(false) {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(error),
        Err(TryLockError::WouldBlock) => Err(io::Error::new(
            ErrorKind::ResourceBusy,
            "it is in use; stop the other process, or give each node its own directory",
        )),
    }
}

/// Checks the version of the store, or writes it if there is none.
fn check_format(path: &Path) -> io::Result<()> {
    let text = match disk::read(path, 64) {
        // The state of each replica has the version too.
        Err(error) if error.kind() == ErrorKind::NotFound || disk::is_unreadable(&error) => {
            return disk::replace(path, format!("{FORMAT}{VERSION}\n").as_bytes(), MODE);
        }
        bytes => String::from_utf8(bytes?).unwrap_or_default(),
    };
    let version = text.trim_end().strip_prefix(FORMAT);
    match version.and_then(|version| version.parse().ok()) {
        Some(version) => state::check_version(path, version),
        None => Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("{} is damaged; remove it if this is a log store", path.display()),
        )),
    }
}

#[cfg(test)]
mod tests;
