//! [`SnapshotError`]: errors of a snapshot on disk, and how to recover from them.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_types::{ClusterId, explain};

use crate::codec::CodecError;

/// Error of writing, receiving or opening a snapshot. Existing snapshots are unaffected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The disk, or the state machine while it wrote the snapshot, failed. Nothing was kept. Fix the cause, then retry.
    Io {
        /// Path of the snapshot.
        path: PathBuf,
        /// Error of the operating system or the state machine.
        source: io::Error,
    },
    /// The disk is full, so the snapshots cannot be opened. Nothing was changed. Free some space, then retry.
    Full {
        /// Path of the directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The file is damaged or incomplete. Nothing was kept. Use an older snapshot, or that of a peer.
    Damaged {
        /// Path of the snapshot.
        path: PathBuf,
        /// Description of the damage.
        detail: String,
    },
    /// A newer release wrote the file, which remains unchanged. A retry cannot succeed.
    NewerFormat {
        /// Path of the snapshot.
        path: PathBuf,
        /// Unknown part of the file: its format version, or a field of the codec.
        what: &'static str,
        /// Value of the unknown part.
        found: u64,
    },
    /// The file belongs to another cluster, and remains unchanged. A retry cannot succeed.
    Foreign {
        /// Path of the snapshot.
        path: PathBuf,
        /// Cluster of this node.
        expected: ClusterId,
        /// Cluster of the snapshot.
        found: ClusterId,
    },
    /// A peer's snapshot ends before the log of this node starts. Nothing was kept. Try another peer, or the same one
    /// later.
    TooOld {
        /// Path of the snapshot.
        path: PathBuf,
        /// Index of the last entry in the snapshot; `None` for an empty one.
        found: Option<u64>,
        /// Index that the snapshot must reach.
        needed: u64,
    },
    /// Another snapshot is being received or restored. Nothing was changed. Retry when that is finished.
    Busy,
    /// The codec cannot encode the membership. Nothing was written.
    Encode(#[source] CodecError),
}

impl SnapshotError {
    /// Adds the path to an error of the operating system.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        |source| Self::Io { path, source }
    }
}

explain! {
    impl SnapshotError -> &'static str {
        Self::Io { path, source } => SNAPSHOT_IO("the snapshot {} failed: {source}", path.display())
            remedy("check the disk and its free space"),
        Self::Full { path, .. } =>
            DISK_FULL("the disk is full, the snapshots in {} cannot be opened", path.display())
            remedy("make room there, then start the node again"),
        Self::Damaged { path, detail } =>
            SNAPSHOT_DAMAGED("the snapshot {} is damaged: {detail}", path.display())
            remedy("an older one or that of a peer takes its place"),
        Self::NewerFormat { path, what, found } => SNAPSHOT_NEWER_FORMAT(
                "the snapshot {} has {what} {found}, which this build does not know",
                path.display(),
            )
            remedy("run the release that wrote it, or a newer one"),
        Self::Foreign { path, expected, found } => SNAPSHOT_FOREIGN(
                "the snapshot {} belongs to cluster {found}, but this node is of cluster {expected}",
                path.display(),
            )
            remedy("put back the data directory of this cluster"),
        Self::TooOld { path, found, needed } => SNAPSHOT_TOO_OLD(
                "the snapshot {} reaches entry {}, but the log begins behind entry {needed}",
                path.display(),
                found.map_or_else(|| "none".to_owned(), |index| index.to_string()),
            )
            remedy("another peer may have a newer one"),
        Self::Busy => SNAPSHOT_BUSY("another snapshot is on its way in") remedy("retry once it has arrived"),
        Self::Encode(error) => SNAPSHOT_NOT_ENCODABLE("the snapshot header cannot be encoded: {error}")
            remedy("nothing was written"),
    }
}

impl From<SnapshotError> for io::Error {
    /// Keeps the [`SnapshotError`] as inner error; [`io::Error::get_ref`] returns it.
    fn from(error: SnapshotError) -> Self {
        let kind = match &error {
            SnapshotError::Io { source, .. } | SnapshotError::Full { source, .. } => source.kind(),
            SnapshotError::Damaged { .. } | SnapshotError::NewerFormat { .. } => io::ErrorKind::InvalidData,
            SnapshotError::Busy => io::ErrorKind::ResourceBusy,
            SnapshotError::Foreign { .. } | SnapshotError::TooOld { .. } | SnapshotError::Encode(_) => {
                io::ErrorKind::InvalidInput
            }
        };
        Self::new(kind, error)
    }
}
