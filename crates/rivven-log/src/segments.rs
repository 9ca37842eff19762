//! [`SegmentStore`]: replicas in checksummed segment files. `docs/formats/log.md` describes the bytes.

mod dir;
mod format;
mod frame;
mod hidden_limit;
mod index;
mod journal;
mod layout;
mod log;
mod open_files;
mod reader;
mod recovery;
mod replica;
mod reserve;
mod salvage;
mod scan;
mod state;

use std::{
    fs::TryLockError,
    hash::{BuildHasher as _, RandomState},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use rivven_cluster::{
    TopicId,
    disk::{self, File, Space},
};
use rivven_types::{Explanation, codes};

use self::{
    dir::{Dir, MODE, Name, Root},
    journal::Journal,
    log::Log,
    replica::Replica,
    state::State,
};
pub(crate) use self::{
    dir::{is_incomplete, set_incomplete},
    hidden_limit::max_reserve,
    journal::journaled,
    reserve::reserved,
    scan::{extent, scan},
};
use crate::{Batch, LogStore, StoredLog, error::unusable};

const DEFAULT_SEGMENT_BYTES: u64 = 64 << 20;

/// [`LogStore`] that keeps each replica in a directory of checksummed segment files.
///
/// - **Syncs.** Replicas that are written at the same time share a journal, and so one sync. Its batches take up to
///   192 MiB of memory, or [less](LogStore::limit_memory), until [`LogStore::flush`] or a checkpoint moves them to their segments.
/// - **Damage** of synced data is reported when a replica is opened, or when the bytes are read: wrong bytes, a missing
///   segment, or a read that the disk refuses. It costs only the batches that it touches, which can be patched in place.
///   A write that a power cut has interrupted is removed.
/// - **Space.** Appends fail with [`ErrorKind::StorageFull`] while less than 64 MiB are free, or less than a quarter of
///   a file system below 256 MiB, or less than [`LogStore::keep_free`] asks for. Only Unix reports free space. On
///   Linux, the store also [finds quotas](LogStore::find_hidden_limit) that the free space does not show.
/// - **Descriptors.** At most 386 files stay open, and up to two more for each call in progress.
/// - **Retention** removes whole segments, and the beginning of one if that is worth copying its rest. A replica exceeds
///   its size limit by up to a quarter, or by 64 KiB if that is more, plus one append. A record stays for up to twice
///   the age limit. Both assume frequent calls of [`StoredLog::trim`].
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
    journal: Arc<Journal>,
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
            let root = Arc::new(Root::new(dir.clone(), lock(&dir)?));
            let salt = RandomState::new().hash_one(());
            root.mark_if_left_behind()?;
            let journal = Arc::new(Journal::open(Arc::clone(&root), salt)?);
            dir::renew_names(&dir)?;
            Ok(Self {
                root,
                journal,
                segment_bytes: DEFAULT_SEGMENT_BYTES,
                salt,
            })
        };
        open().map_err(|error: io::Error| {
            let inner = error
                .get_ref()
                .and_then(|inner| inner.downcast_ref::<Explanation>());
            let mut explanation = inner
                .cloned()
                .unwrap_or_else(|| Explanation::new(codes::STORE_UNUSABLE, &error));
            if let Some(remedy) = disk::read_only_remedy(&error) {
                explanation = explanation.and_remedy(remedy);
            }
            let context = format!("cannot open the log store in {}: ", dir.display());
            io::Error::new(error.kind(), explanation.after(context))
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
        let mut replicas = self.journal.replicas();
        for replica in self.root.replicas()? {
            if !self.dir_of(replica).names()?.is_empty() {
                replicas.push(replica);
            }
        }
        replicas.sort_unstable();
        replicas.dedup();
        Ok(replicas)
    }

    fn open(&self, replica: (TopicId, u32)) -> io::Result<Box<dyn StoredLog>> {
        let dir = self.dir_of(replica);
        let is_marked = dir.check_mark()?;
        let layout = self.root.write_essential(|| recovery::recover(&dir, self.salt))?;
        if layout.is_stored && !is_marked {
            dir::unless_full(dir.mark())?;
        }
        let log = Log::new(dir, layout, self.segment_bytes);
        Ok(Box::new(Replica::open(replica, Arc::clone(&self.journal), log)?))
    }

    fn delete(&self, replica: (TopicId, u32)) -> io::Result<()> {
        let dir = self.dir_of(replica);
        dir.check_mark()?;
        let journaled_end = self.journal.batches(replica).last().map_or(0, Batch::end);
        self.journal.note_removed(replica, u64::MAX);
        match self.journal.reset(replica) {
            Err(error) if disk::is_full(&error) => {
                remove_segments(&dir, journaled_end).map_err(|_| error)?;
                self.journal.reset(replica)?;
            }
            reset => reset?,
        }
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
        self.journal.has_lost_files(replica)
    }

    fn space(&self) -> Option<Space> {
        self.root.space()
    }

    fn find_hidden_limit(&self) -> bool {
        let limit = &self.root.hidden_limit;
        // The quota may have been raised, or files may have been deleted.
        if limit.is_found() {
            limit.expire();
        }
        self.root.space().is_some() && limit.is_found()
    }

    fn shares_syncs(&self) -> bool {
        true
    }

    fn flush(&self) -> io::Result<bool> {
        self.journal.tidy()
    }

    fn keep_free(&self, bytes: u64) {
        self.root.reserve.wanted.store(bytes, Relaxed);
        self.root.hold_ballast();
        self.journal.check_room();
    }

    fn limit_memory(&self, bytes: usize) {
        self.journal
            .max_bytes
            .store(bytes.min(journal::MAX_BYTES), Relaxed);
    }
}

/// Makes room for the reset of a replica that is being deleted. It then continues at `journaled_end` or later, so that a
/// crash leaves it empty although the journal still has its batches.
fn remove_segments(dir: &Dir, journaled_end: u64) -> io::Result<()> {
    let state = State::load(dir)?;
    state.cleared(state.end.offset.max(journaled_end)).commit(dir)?;
    let mut names = dir.names()?;
    names.retain(|name| *name != Name::State);
    dir.remove_all(&names)
}

fn lock(dir: &Path) -> io::Result<File> {
    let file = File::update(&dir.join("lock"), MODE)?;
    match file.try_lock(false) {
        Ok(()) => Ok(file),
        Err(TryLockError::Error(error)) => Err(error),
        Err(TryLockError::WouldBlock) => Err(unusable(
            ErrorKind::ResourceBusy,
            "it is in use",
            "stop the other process, or give each node its own directory",
        )),
    }
}

#[cfg(test)]
mod tests;
