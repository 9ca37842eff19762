//! [`NodeDir`]: data directory of a node, with its identity and lock.

pub(crate) mod ballast;
mod error;
mod identity;
mod partial;
mod space_probe;

use std::{
    fs::TryLockError,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use futures_util::future::BoxFuture;
use openraft::RaftTypeConfig;
use rivven_disk::{File, is_full};
use rivven_types::{BootEpoch, ClusterId, InstanceId, NodeId};

use self::identity::{Identity, Source};
pub use self::{error::NodeDirError, partial::PartialDir};
use crate::{
    EntryCodec, LogOptions, LogOwner, RedbLogStore, SimulatedDisk, SnapshotError, SnapshotStore, StoreError,
    log::{LOG_FILE, progress_path},
};

pub(crate) const SNAPSHOTS_DIR: &str = "snapshots";
const IDENTITY_FILE: &str = "identity.json";
const PROBE_FILE: &str = "room.probe";
const LOCK_FILE: &str = "lock";

/// Files that only a directory with an identity has.
const MEMBER_FILES: [&str; 3] = [LOG_FILE, "founding.json", "founding.copy"];

/// Name of a [`PartialDir`] inside a target that exists.
const INSIDE: &str = "restore.partial";

/// Copy that `rivven-node` makes of a backup from a pipe, before it constructs the directory.
const PIPED: &str = "piped.backup.partial";

/// File in [`INSIDE`] that exists while the files are moved up to the target.
const MOVING: &str = "moving";

/// Files that only the owner of the node may read. Those with keys are made private where they are read.
const OWN_FILES: [&str; 9] = [
    LOCK_FILE,
    IDENTITY_FILE,
    "identity.copy",
    "founding.copy",
    "log.progress",
    "log.redb",
    "log.journal",
    "founding.json",
    "gossip.peers",
];

/// Data directory of one node, used by one process at a time.
///
/// Opening locks the directory, checks that it belongs to this node and cluster, and durably increments the boot epoch.
/// The lock is held until this value is dropped: drop it after closing all files in the directory.
///
/// ```
/// use rivven_raft_store::NodeDir;
/// use rivven_types::ClusterId;
///
/// # let parent = tempfile::tempdir()?;
/// # let path = parent.path().join("1");
/// let cluster = ClusterId::from_random([7; 16]);
/// let random = [42; 16]; // from the operating system
/// let first = NodeDir::open(&path, cluster, 1, random)?;
/// let instance = first.instance();
/// assert_eq!(first.boot_epoch().0, 1);
/// drop(first);
///
/// let second = NodeDir::open(&path, cluster, 1, random)?;
/// assert_eq!(second.instance(), instance);
/// assert_eq!(second.boot_epoch().0, 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct NodeDir {
    path: PathBuf,
    cluster: ClusterId,
    node: NodeId,
    instance: InstanceId,
    boot_epoch: BootEpoch,
    /// True if the log has been created. If so, a missing log is an error.
    has_log: AtomicBool,
    /// True until the log has been opened for the first time. Only until then may the whole ballast be released.
    is_starting: AtomicBool,
    _lock: DirLock,
}

/// Lock of a directory, released on drop.
#[derive(Debug)]
struct DirLock(File);

impl Drop for DirLock {
    /// Closing the file does not release the lock at once: a child process that is being spawned holds a copy of the
    /// file until it executes its program.
    fn drop(&mut self) {
        // Fails on a file system without locks, where there is nothing to release.
        drop(self.0.unlock());
    }
}

impl NodeDir {
    /// Opens the directory of `node` in `cluster`, or creates it.
    ///
    /// `random` becomes the instance id of a new directory; take it from the operating system. Blocks for a few syncs
    /// of small files. A damaged or missing `identity.json` is restored from its copy.
    ///
    /// # Errors
    /// See the [`NodeDirError`] variants. The directory of another owner remains unchanged.
    pub fn open(
        path: impl AsRef<Path>,
        cluster: ClusterId,
        node: NodeId,
        random: [u8; 16],
    ) -> Result<Self, NodeDirError> {
        let path = path.as_ref().to_path_buf();
        if is_unfinished(&path) {
            return Err(NodeDirError::RestoreUnfinished { path });
        }
        let lock = lock(&path)?;
        Self::open_locked(path, lock, (cluster, node), random)
    }

    /// Opens an existing directory of any node, to inspect or repair it while the node is stopped.
    ///
    /// Changes nothing. The boot epoch stays the same, because this process does not connect as the node.
    ///
    /// # Errors
    /// [`NodeDirError::Empty`] if the directory contains no node, [`NodeDirError::Locked`] while the node runs, and
    /// errors of the identity file.
    pub fn open_existing(path: impl AsRef<Path>) -> Result<Self, NodeDirError> {
        let path = path.as_ref().to_path_buf();
        if !rivven_disk::is_dir(&path) || !holds_files(&path) {
            return Err(NodeDirError::Empty { path });
        }
        if is_unfinished(&path) {
            return Err(NodeDirError::RestoreUnfinished { path });
        }
        // Locking would leave a file in a directory that a restore needs empty.
        if ![IDENTITY_FILE, "identity.copy", LOG_FILE]
            .iter()
            .any(|name| may_exist(&path.join(name)))
        {
            return Err(NodeDirError::Empty { path });
        }
        let lock = lock(&path)?;
        let identity_path = path.join(IDENTITY_FILE);
        match Identity::read(&identity_path)? {
            Some((identity, _)) => Ok(Self::of(path, lock, &identity)),
            None if may_exist(&path.join(LOG_FILE)) => {
                Err(NodeDirError::IdentityMissing { path: identity_path })
            }
            None => Err(NodeDirError::Empty { path }),
        }
    }

    fn open_locked(
        path: PathBuf,
        lock: DirLock,
        (cluster, node): (ClusterId, NodeId),
        random: [u8; 16],
    ) -> Result<Self, NodeDirError> {
        // Left by a process that ended during [`Self::has_room`].
        drop(rivven_disk::remove(&path.join(PROBE_FILE)));
        let identity_path = path.join(IDENTITY_FILE);
        let (mut identity, source) = match Identity::read(&identity_path)? {
            Some(found) => found,
            // Under a new identity, the node would take itself for a member and never ask to join.
            None if MEMBER_FILES.iter().any(|name| may_exist(&path.join(name))) => {
                return Err(NodeDirError::IdentityMissing { path: identity_path });
            }
            None => {
                let identity = Identity {
                    cluster,
                    node,
                    instance: InstanceId::from_random(random),
                    boot_epoch: BootEpoch(0),
                    has_log: false,
                };
                (identity, Source::File)
            }
        };
        if identity.cluster != cluster {
            let found = identity.cluster;
            return Err(NodeDirError::ForeignCluster {
                path,
                expected: cluster,
                found,
            });
        }
        if identity.node != node {
            let found = identity.node;
            return Err(NodeDirError::ForeignNode {
                path,
                expected: node,
                found,
            });
        }
        ballast::release_for_start(&path);
        if source == Source::EarlierRelease {
            // That release has changed log and vote without their progress file.
            let progress = progress_path(&path.join(LOG_FILE));
            rivven_disk::remove(&progress).map_err(|error| NodeDirError::not_written(&progress, error))?;
        }
        identity.boot_epoch = identity.boot_epoch.next();
        // Writes the file and syncs its name at every start, so that neither depends on an earlier sync.
        let written = match identity.write(&identity_path) {
            Err(error) if is_full(&error) && ballast::release_all(&path) => identity.write(&identity_path),
            written => written,
        };
        written.map_err(|error| NodeDirError::not_written(&identity_path, error))?;
        Ok(Self::of(path, lock, &identity))
    }

    const fn of(path: PathBuf, lock: DirLock, identity: &Identity) -> Self {
        Self {
            path,
            cluster: identity.cluster,
            node: identity.node,
            instance: identity.instance,
            boot_epoch: identity.boot_epoch,
            has_log: AtomicBool::new(identity.has_log),
            is_starting: AtomicBool::new(true),
            _lock: lock,
        }
    }

    /// Opens the log of this node; creates it at the first start.
    ///
    /// Sets `options.owner` to this node. If the log has existed before and is missing, this is an error: a node that
    /// has lost its vote could elect a second leader.
    ///
    /// # Errors
    /// [`StoreError::Missing`], and the errors of [`RedbLogStore::open`].
    pub fn open_log<C, K>(&self, mut options: LogOptions) -> Result<RedbLogStore<C, K>, StoreError>
    where
        C: RaftTypeConfig,
        K: EntryCodec<C>,
    {
        let path = self.log_path();
        self.check_log(may_exist(&path))?;
        options.owner = Some(self.owner());
        let is_starting = self.is_starting.swap(false, Ordering::Relaxed);
        let log = match RedbLogStore::open(&path, options.clone()) {
            // The replay of a full journal can need the part of the ballast that was kept for a later start.
            Err(StoreError::Full { .. }) if is_starting && ballast::release_all(&self.path) => {
                RedbLogStore::open(&path, options)?
            }
            opened => opened?,
        };
        self.remember_log()?;
        Ok(log)
    }

    /// Opens the log of this node on a simulated disk; creates it at the first start. The rest of the directory is on
    /// the real disk. Also returns the writer task, which the caller must run.
    ///
    /// # Errors
    /// As [`Self::open_log`].
    pub fn open_simulated_log<C, K>(
        &self,
        disk: &SimulatedDisk,
        mut options: LogOptions,
    ) -> Result<(RedbLogStore<C, K>, BoxFuture<'static, ()>), StoreError>
    where
        C: RaftTypeConfig,
        K: EntryCodec<C>,
    {
        self.check_log(may_exist(&disk.path().join(LOG_FILE)))?;
        if !self.has_log.load(Ordering::Relaxed) {
            // A power cut interrupted the creation; on a real disk, the file would not have its final name yet.
            disk.wipe();
        }
        options.owner = Some(self.owner());
        let opened = RedbLogStore::open_simulated(disk, self.log_path(), options)?;
        self.remember_log()?;
        Ok(opened)
    }

    /// Returns an error if the log must exist and does not.
    fn check_log(&self, exists: bool) -> Result<(), StoreError> {
        let had_log = self.has_log.load(Ordering::Relaxed);
        // A snapshot also proves that there was a log.
        if !exists && (had_log || holds_files(&self.snapshots_path())) {
            let path = self.log_path();
            return Err(StoreError::Missing { path });
        }
        Ok(())
    }

    /// Durably records that the log exists.
    fn remember_log(&self) -> Result<(), StoreError> {
        if !self.has_log.load(Ordering::Relaxed) {
            let identity = Identity {
                cluster: self.cluster,
                node: self.node,
                instance: self.instance,
                boot_epoch: self.boot_epoch,
                has_log: true,
            };
            let written = identity.write(&self.path.join(IDENTITY_FILE));
            written.map_err(|error| StoreError::not_opened(&self.log_path(), error))?;
            self.has_log.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Opens the snapshots of this node.
    ///
    /// # Errors
    /// The errors of [`SnapshotStore::open`].
    pub fn open_snapshots<C, K>(&self) -> Result<SnapshotStore<C, K>, SnapshotError>
    where
        C: RaftTypeConfig,
        K: EntryCodec<C>,
    {
        Ok(SnapshotStore::open(self.snapshots_path(), self.cluster)?.anchored_at(self.path.join(LOCK_FILE)))
    }

    /// Returns whether the file system of the log has space for `bytes` more. Blocks while it writes that many bytes
    /// and removes them again.
    ///
    /// The free space that the file system reports can be larger than what the process may use, because of quotas and
    /// reserved blocks. Without that space, it releases the [ballast](crate::DiskReserve) and tries again.
    ///
    /// # Errors
    /// Writing failed for a reason other than a full disk.
    pub fn has_room(&self, bytes: u64) -> io::Result<bool> {
        let has_space = || space_probe::has_space(&self.path.join(PROBE_FILE), bytes);
        Ok(has_space()? || ballast::release_for_log(&self.path) && has_space()?)
    }

    /// Size of the log's journal; 0 without one. Opening the log can take as much space again. Blocks.
    #[must_use]
    pub fn journal_bytes(&self) -> u64 {
        ballast::journal_bytes(&self.path)
    }

    /// Owner of the log, as recorded in the log file.
    #[must_use]
    pub const fn owner(&self) -> LogOwner {
        LogOwner {
            cluster: self.cluster,
            node: self.node,
            instance: self.instance,
        }
    }

    /// Whether a node has created its log in this directory, in this or an earlier process.
    #[must_use]
    pub fn has_log(&self) -> bool {
        self.has_log.load(Ordering::Relaxed)
    }

    /// Path of the directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Path of the log file.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.path.join(LOG_FILE)
    }

    /// Path of the snapshot directory.
    #[must_use]
    pub fn snapshots_path(&self) -> PathBuf {
        self.path.join(SNAPSHOTS_DIR)
    }

    /// Cluster that the directory belongs to.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Node that the directory belongs to.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.node
    }

    /// Instance id: constant for the lifetime of the directory, different after a lost disk.
    #[must_use]
    pub const fn instance(&self) -> InstanceId {
        self.instance
    }

    /// Number of times the directory has been opened, including this time.
    #[must_use]
    pub const fn boot_epoch(&self) -> BootEpoch {
        self.boot_epoch
    }
}

/// Creates the directory if necessary, and locks it.
fn lock(path: &Path) -> Result<DirLock, NodeDirError> {
    rivven_disk::create_dir(path).map_err(|error| NodeDirError::not_written(path, error))?;
    let lock_path = path.join(LOCK_FILE);
    let not_written = |error| NodeDirError::not_written(&lock_path, error);
    let file = File::update(&lock_path, 0o600).map_err(not_written)?;
    match file.try_lock(false) {
        Ok(()) => {
            make_private(path);
            Ok(DirLock(file))
        }
        Err(TryLockError::WouldBlock) => Err(NodeDirError::Locked {
            path: path.to_path_buf(),
        }),
        Err(TryLockError::Error(source)) => Err(not_written(source)),
    }
}

/// Restricts the files of the node to their owner. Earlier releases let all users read some of them, the log with all
/// replicated data among them.
///
/// Others can no longer add or replace files in the directory, but still list it: it can hold files of other programs,
/// which stay as they are.
fn make_private(dir: &Path) {
    rivven_disk::restrict_dir(dir, 0o755);
    rivven_disk::restrict_dir(&dir.join(SNAPSHOTS_DIR), 0o700);
    for name in OWN_FILES {
        // A missing file is created with the right mode.
        if let Ok(file) = File::open(&dir.join(name)) {
            file.make_private();
        }
    }
}

/// Returns whether a restore into `dir` is running or was interrupted, in it or beside it.
fn is_unfinished(dir: &Path) -> bool {
    let exists = |path: &Path| rivven_disk::exists(path).unwrap_or(false);
    let inside = dir.join(INSIDE);
    let beside = |extension: &str| {
        let mut name = dir.components().as_path().as_os_str().to_owned();
        name.push(format!(".{extension}"));
        PathBuf::from(name)
    };
    let traces = || [inside.clone(), dir.join(PIPED), beside("partial"), beside(PIPED)];
    exists(&inside.join(MOVING))
        || (!may_exist(&dir.join(IDENTITY_FILE)) && traces().iter().any(|path| exists(path)))
}

/// Returns whether a file exists. Also true if the disk cannot tell.
fn may_exist(path: &Path) -> bool {
    rivven_disk::exists(path).unwrap_or(true)
}

/// Returns whether `dir` contains any files. Also true if it cannot be read.
fn holds_files(dir: &Path) -> bool {
    match rivven_disk::names(dir) {
        Ok(names) => !names.is_empty(),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests;
