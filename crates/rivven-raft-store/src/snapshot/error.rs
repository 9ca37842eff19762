//! [`SnapshotError`]: errors of a snapshot on disk, and how to recover from them.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_types::ClusterId;

use crate::codec::CodecError;

/// Error of writing, receiving or opening a snapshot. Existing snapshots are unaffected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// The disk, or the state machine while it wrote the snapshot, failed. Nothing was kept. Fix the cause, then retry.
    #[error("the snapshot {} failed: {source}; check the disk and its free space", path.display())]
    Io {
        /// Path of the snapshot.
        path: PathBuf,
        /// Error of the operating system or the state machine.
        source: io::Error,
    },
    /// The disk is full, so the snapshots cannot be opened. Nothing was changed. Free some space, then retry.
    #[error("the disk is full, the snapshots in {} cannot be opened; make room there, then start the node again", path.display())]
    Full {
        /// Path of the directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The file is damaged or incomplete. Nothing was kept. Use an older snapshot, or that of a peer.
    #[error("the snapshot {} is damaged: {detail}; an older one or that of a peer takes its place", path.display())]
    Damaged {
        /// Path of the snapshot.
        path: PathBuf,
        /// Description of the damage.
        detail: String,
    },
    /// A newer release wrote the file, which remains unchanged. A retry cannot succeed.
    #[error("the snapshot {} has {what} {found}, which this build does not know; run the release that wrote it, or a newer one", path.display())]
    NewerFormat {
        /// Path of the snapshot.
        path: PathBuf,
        /// Unknown part of the file: its format version, or a field of the codec.
        what: &'static str,
        /// Value of the unknown part.
        found: u64,
    },
    /// The file belongs to another cluster, and remains unchanged. A retry cannot succeed.
    #[error("the snapshot {} belongs to cluster {found}, but this node is of cluster {expected}; put back the data directory of this cluster", path.display())]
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
    #[error("the snapshot {} reaches entry {}, but the log begins behind entry {needed}; another peer may have a newer one", path.display(), found.map_or_else(|| "none".to_owned(), |index| index.to_string()))]
    TooOld {
        /// Path of the snapshot.
        path: PathBuf,
        /// Index of the last entry in the snapshot; `None` for an empty one.
        found: Option<u64>,
        /// Index that the snapshot must reach.
        needed: u64,
    },
    /// Another snapshot is being received or restored. Nothing was changed. Retry when that is finished.
    #[error("another snapshot is on its way in; retry once it has arrived")]
    Busy,
    /// The codec cannot encode the membership. Nothing was written.
    #[error("the snapshot header cannot be encoded: {0}; nothing was written")]
    Encode(#[source] CodecError),
}

impl SnapshotError {
    /// Stable code in kebab case.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Io { .. } => "snapshot-io",
            Self::Full { .. } => "disk-full",
            Self::Damaged { .. } => "snapshot-damaged",
            Self::NewerFormat { .. } => "snapshot-newer-format",
            Self::Foreign { .. } => "snapshot-foreign",
            Self::TooOld { .. } => "snapshot-too-old",
            Self::Busy => "snapshot-busy",
            Self::Encode(_) => "snapshot-not-encodable",
        }
    }

    /// Adds the path to an error of the operating system.
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_path_buf();
        |source| Self::Io { path, source }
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
