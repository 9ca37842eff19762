//! [`SnapshotStore`]: snapshots in files; keeps the two newest verified ones.

mod dir;
mod error;
mod file;
mod format;
mod receive;
mod repair;
mod trailer;

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, BufWriter, Write},
    marker::PhantomData,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, atomic::AtomicBool},
};

use openraft::{RaftTypeConfig, type_config::alias::SnapshotMetaOf};
use rivven_disk::{File, PacedWriter};
use rivven_types::ClusterId;

use self::{
    dir::{DAMAGED, Name, SNAPSHOT, Unfinished, index_of, list, open_file, scan, unusable},
    file::ReceivePermit,
    format::Header,
    receive::remove_superseded,
};
pub use self::{
    error::SnapshotError,
    file::{SnapshotContent, SnapshotFile, SnapshotTransfer},
    format::write_snapshot,
    receive::SnapshotReceiver,
    repair::SnapshotGap,
    trailer::{SNAPSHOT_END_BYTES, Trailer},
};
use crate::codec::EntryCodec;

/// Number of snapshots kept. The log is purged only up to the older one, so that the older snapshot and the log can
/// replace a damaged newest one.
const KEPT: usize = 2;

/// Snapshots of one node, in their own directory.
///
/// A snapshot is written to a temporary file, synced and renamed, and its name is synced: after a power cut it is
/// complete or missing. Opening the store verifies every byte of the existing snapshots, sets damaged ones aside and
/// reports them. All methods block on disk I/O. Cheap to clone; clones share the store.
pub struct SnapshotStore<C: RaftTypeConfig, K: EntryCodec<C>> {
    dir: Arc<Directory<C>>,
    codec: PhantomData<fn() -> K>,
}

struct Directory<C: RaftTypeConfig> {
    path: PathBuf,
    cluster: ClusterId,
    state: Mutex<State<C>>,
    /// True if a snapshot is being received.
    receiving: Arc<AtomicBool>,
    /// File that shows whether another data directory has taken the place of the one around `path`.
    anchor: OnceLock<(File, PathBuf)>,
}

struct State<C: RaftTypeConfig> {
    /// Verified snapshots, at most [`KEPT`], ordered by log index, then by age.
    kept: BTreeMap<Name, SnapshotFile<C>>,
    /// Number of the next file.
    next: u64,
    /// Snapshots set aside since the store was opened.
    damaged: Vec<DamagedSnapshot>,
}

/// Treatment of a stored snapshot with the index of a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SameIndex {
    Replace,
    Keep,
}

/// Snapshot that failed its check or could not be restored, and was set aside.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedSnapshot {
    /// Path of the file, with an extension that the store ignores.
    pub path: PathBuf,
    /// Index of the last log entry in the snapshot, according to the file name.
    pub index: u64,
    /// Reason why the snapshot cannot be used.
    pub reason: String,
}

impl<C, K> SnapshotStore<C, K>
where
    C: RaftTypeConfig,
    K: EntryCodec<C>,
{
    /// Opens the directory, or creates it, and verifies the snapshots in it.
    ///
    /// Damaged and unreadable snapshots are set aside; see [`Self::damaged`]. If none remains, [`Self::latest`] returns
    /// `None`, and [`Self::gap`] tells whether the node can still start.
    ///
    /// # Errors
    /// The directory is inaccessible, or contains a snapshot of another cluster or a newer release, which remains
    /// unchanged.
    pub fn open(path: impl AsRef<Path>, cluster: ClusterId) -> Result<Self, SnapshotError> {
        let path = path.as_ref().to_path_buf();
        let at = |source: io::Error| {
            let path = path.clone();
            if rivven_disk::is_full(&source) {
                return SnapshotError::Full { path, source };
            }
            SnapshotError::Io { path, source }
        };
        rivven_disk::create_dir(&path).map_err(at)?;
        let found = scan(&path)?;
        // Snapshots are synced before they are renamed. The new name may not be synced yet, but the log may be purged
        // because of it.
        rivven_disk::renew_names(&path).map_err(at)?;
        let mut state = State {
            kept: BTreeMap::new(),
            next: found.next,
            damaged: Vec::new(),
        };
        for name in found.snapshots.into_iter().rev() {
            let file = path.join(name.file(SNAPSHOT));
            match open_file::<C, K>(&file, cluster) {
                Ok(snapshot) if state.kept.len() < KEPT => {
                    state.kept.insert(name, snapshot);
                }
                Ok(_surplus) => rivven_disk::remove(&file).map_err(at)?,
                Err(error) => {
                    let reason = unusable(&file, error)?;
                    state.set_aside(&path, name, reason).map_err(at)?;
                }
            }
        }
        let dir = Directory {
            path,
            cluster,
            state: Mutex::new(state),
            receiving: Arc::default(),
            anchor: OnceLock::new(),
        };
        Ok(Self {
            dir: Arc::new(dir),
            codec: PhantomData,
        })
    }

    /// Newest valid snapshot in a directory that no process has open. Changes no files, not even damaged or temporary
    /// ones.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn newest(
        path: impl AsRef<Path>,
        cluster: ClusterId,
    ) -> Result<Option<SnapshotFile<C>>, SnapshotError> {
        let path = path.as_ref();
        for name in list(path)?.into_iter().rev() {
            let file = path.join(name.file(SNAPSHOT));
            match open_file::<C, K>(&file, cluster) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(error) => drop(unusable(&file, error)?),
            }
        }
        Ok(None)
    }

    /// Writes the content of a new snapshot with `write`, and adds the snapshot to the store.
    ///
    /// # Errors
    /// Errors of `write` and disk I/O errors. A failed snapshot is removed.
    pub fn write(
        &self,
        meta: &SnapshotMetaOf<C>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<SnapshotFile<C>, SnapshotError> {
        self.write_as(meta, SameIndex::Replace, write)
    }

    /// Like [`Self::write`], but a snapshot of the same index stays, and the older one is removed. So the log can be
    /// purged up to this index although no further entry follows.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub fn write_beside(
        &self,
        meta: &SnapshotMetaOf<C>,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<SnapshotFile<C>, SnapshotError> {
        self.write_as(meta, SameIndex::Keep, write)
    }

    /// Keeps no snapshot once the file at `path` is replaced: it would become the state of another node or cluster.
    pub(crate) fn anchored_at(self, path: PathBuf) -> Self {
        if let Ok(file) = File::open(&path) {
            self.dir.anchor.get_or_init(|| (file, path));
        }
        self
    }

    fn write_as(
        &self,
        meta: &SnapshotMetaOf<C>,
        same_index: SameIndex,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> Result<SnapshotFile<C>, SnapshotError> {
        // Check the encoding before creating a file.
        drop(Header::<C>::encode::<K>(self.dir.cluster, meta).map_err(SnapshotError::Encode)?);
        let name = Name {
            index: index_of::<C>(meta),
            number: self.state().number(),
        };
        let (unfinished, file) = Unfinished::create(&self.dir.path, name)?;
        let written = || -> io::Result<()> {
            write_snapshot::<C, K>(
                self.dir.cluster,
                meta,
                BufWriter::new(PacedWriter::new(&file)),
                write,
            )?;
            file.sync()
        };
        written().map_err(SnapshotError::at(&unfinished.path))?;
        // Verify the file, because the log may be purged because of it. Reading costs a fraction of writing.
        let snapshot = open_file::<C, K>(&unfinished.path, self.dir.cluster)?;
        self.adopt(name.index, same_index, &snapshot, &unfinished.path)?;
        unfinished.keep();
        Ok(snapshot)
    }

    /// Starts to receive a snapshot, or resumes an interrupted transfer, even of an earlier process:
    /// [`SnapshotReceiver::offset`] returns the position. The data of any other incomplete transfer is removed.
    ///
    /// # Errors
    /// [`SnapshotError::Busy`] while another snapshot is being received; disk I/O errors.
    pub fn receive(&self, transfer: SnapshotTransfer) -> Result<SnapshotReceiver<C, K>, SnapshotError> {
        let permit = ReceivePermit::acquire(&self.dir.receiving).ok_or(SnapshotError::Busy)?;
        SnapshotReceiver::open(&self.dir.path, transfer, self.dir.cluster, permit)
    }

    /// Adds a received snapshot to the store, and removes all but the two newest snapshots.
    ///
    /// `meta` is the metadata announced by the sender. Does nothing for a snapshot that is already in the store.
    ///
    /// # Errors
    /// The metadata of the snapshot differs from `meta`; disk I/O errors.
    pub fn keep(&self, meta: &SnapshotMetaOf<C>, snapshot: &SnapshotFile<C>) -> Result<(), SnapshotError> {
        let Some(from) = snapshot.received_at() else {
            return Ok(());
        };
        if snapshot.meta() != meta {
            let detail = "it is not the snapshot that was announced".into();
            return Err(SnapshotError::Damaged { path: from, detail });
        }
        self.adopt(index_of::<C>(meta), SameIndex::Replace, snapshot, &from)
    }

    /// Renames a verified file to its final name, and removes all but the two newest snapshots.
    fn adopt(
        &self,
        index: u64,
        same_index: SameIndex,
        snapshot: &SnapshotFile<C>,
        from: &Path,
    ) -> Result<(), SnapshotError> {
        if self
            .dir
            .anchor
            .get()
            .is_some_and(|(file, path)| file.is_replaced_at(path))
        {
            let cause = io::Error::other("the data directory was replaced while the node runs");
            return Err(SnapshotError::at(&self.dir.path)(cause));
        }
        let mut state = self.state();
        let name = Name {
            index,
            number: state.number(),
        };
        let to = self.dir.path.join(name.file(SNAPSHOT));
        rivven_disk::rename(from, &to).map_err(|source| {
            // A power cut could leave either name, so the snapshot must not be used.
            drop(rivven_disk::remove(&to));
            SnapshotError::at(&to)(source)
        })?;
        snapshot.mark_kept(to);
        // Of two snapshots with this index one stays, because the log may be purged up to it.
        let replaced = state.kept.keys().find(|kept| kept.index == index).copied();
        state.kept.insert(name, snapshot.clone());
        if let Some(replaced) = replaced.filter(|_| same_index == SameIndex::Replace) {
            state.discard(&self.dir.path, replaced);
        }
        while state.kept.len() > KEPT {
            let Some(oldest) = state.kept.keys().next().copied() else {
                break;
            };
            state.discard(&self.dir.path, oldest);
        }
        drop(state);
        if let Some(_no_receiver) = ReceivePermit::acquire(&self.dir.receiving) {
            remove_superseded::<C, K>(&self.dir.path, index);
        }
        Ok(())
    }

    /// Newest snapshot.
    #[must_use]
    pub fn latest(&self) -> Option<SnapshotFile<C>> {
        self.state().kept.values().next_back().cloned()
    }

    /// Index up to which the log may be purged: that of the older of two snapshots. `None` with fewer than two.
    #[must_use]
    pub fn purge_bound(&self) -> Option<u64> {
        let state = self.state();
        let older = state.kept.len().checked_sub(KEPT)?;
        state.kept.values().nth(older).and_then(SnapshotFile::index)
    }

    /// All snapshots in the store, newest first.
    #[must_use]
    pub fn kept(&self) -> Vec<SnapshotFile<C>> {
        self.state().kept.values().rev().cloned().collect()
    }

    /// Sets aside a snapshot that cannot be restored, by renaming its file. Returns the new path, or `None` if the
    /// snapshot is not in the store.
    ///
    /// The file is kept for analysis. An older snapshot or a peer's snapshot replaces it.
    ///
    /// # Errors
    /// Disk I/O errors; the snapshot then stays in the store.
    pub fn set_aside(
        &self,
        snapshot: &SnapshotFile<C>,
        reason: String,
    ) -> Result<Option<PathBuf>, SnapshotError> {
        let path = snapshot.path();
        let mut state = self.state();
        let found = state.kept.iter().find(|(_, kept)| kept.path() == path);
        let Some(name) = found.map(|(name, _)| *name) else {
            return Ok(None);
        };
        let aside = state.set_aside(&self.dir.path, name, reason);
        aside.map(Some).map_err(SnapshotError::at(&path))
    }

    /// Ignores an intact snapshot until the store is opened again, because this program cannot decode it. The file
    /// stays as it is, for a program that can. An older snapshot or a peer's snapshot is used instead.
    pub fn skip(&self, snapshot: &SnapshotFile<C>) {
        let path = snapshot.path();
        self.state().kept.retain(|_, kept| kept.path() != path);
    }

    /// Snapshots set aside: first those found when the store was opened, newest first, then later ones.
    #[must_use]
    pub fn damaged(&self) -> Vec<DamagedSnapshot> {
        self.state().damaged.clone()
    }

    fn state(&self) -> MutexGuard<'_, State<C>> {
        // No code panics in the middle of a state change.
        self.dir.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C: RaftTypeConfig> State<C> {
    fn number(&mut self) -> u64 {
        let number = self.next;
        self.next = self.next.saturating_add(1);
        number
    }

    /// Renames a snapshot so that the store ignores it.
    fn set_aside(&mut self, dir: &Path, name: Name, reason: String) -> io::Result<PathBuf> {
        let aside = dir.join(name.file(DAMAGED));
        rivven_disk::rename(&dir.join(name.file(SNAPSHOT)), &aside)?;
        tracing::warn!(path = %aside.display(), reason, "a snapshot cannot be used and was set aside");
        self.kept.remove(&name);
        self.damaged.push(DamagedSnapshot {
            path: aside.clone(),
            index: name.index,
            reason,
        });
        Ok(aside)
    }

    fn discard(&mut self, dir: &Path, name: Name) {
        self.kept.remove(&name);
        let path = dir.join(name.file(SNAPSHOT));
        if let Err(error) = rivven_disk::remove(&path) {
            // Costs disk space only; the next open removes it.
            tracing::warn!(path = %path.display(), %error, "an old snapshot could not be removed");
        }
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> Clone for SnapshotStore<C, K> {
    fn clone(&self) -> Self {
        Self {
            dir: Arc::clone(&self.dir),
            codec: PhantomData,
        }
    }
}

impl<C: RaftTypeConfig, K: EntryCodec<C>> fmt::Debug for SnapshotStore<C, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotStore")
            .field("path", &self.dir.path)
            .finish_non_exhaustive()
    }
}
