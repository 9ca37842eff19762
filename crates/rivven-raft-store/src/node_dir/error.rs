//! [`NodeDirError`]: errors of opening a data directory.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_disk::{is_full, read_only_remedy};
use rivven_types::{ClusterId, NodeId};

use crate::error::REPLACE;

/// Version of the `identity.json` that this build writes. Version 0 is unstable: the next release may reject it.
pub(super) const IDENTITY_VERSION: u32 = 0;

/// Error of opening a data directory. The directory is unchanged unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeDirError {
    /// The directory or a file in it cannot be created or written. Fix the cause, then retry.
    #[error("cannot write to the data directory {}: {source}; {}", path.display(), read_only_remedy(source).unwrap_or("make it writable for this user, or choose another data_dir"))]
    NotWritable {
        /// File or directory that cannot be written.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The disk or this user's quota is full. Free some space, then retry. Do not switch to another directory, because
    /// this one contains the vote of the node.
    #[error("the disk is full, nothing can be written to {}; make room there, then start the node again. If `df -h` shows free space, check `df -i` and quotas", path.display())]
    Full {
        /// File or directory that cannot be written.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A file in the directory cannot be read. Fix the cause, then retry.
    #[error("cannot read {}: {source}; make it readable for this user", path.display())]
    NotReadable {
        /// File that cannot be read.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another process uses the directory. Retry after that process has ended.
    #[error("the data directory {} is in use by another process; stop that process, or give this node its own data_dir", path.display())]
    Locked {
        /// Path of the directory.
        path: PathBuf,
    },
    /// The directory belongs to a node of another cluster. A retry cannot succeed.
    #[error("the data directory {} belongs to cluster {found}, but this node is of cluster {expected}; use the certificates of that cluster, or another data_dir", path.display())]
    ForeignCluster {
        /// Path of the directory.
        path: PathBuf,
        /// Cluster of this node.
        expected: ClusterId,
        /// Cluster that the directory belongs to.
        found: ClusterId,
    },
    /// The directory belongs to another node of this cluster. A retry cannot succeed.
    #[error("the data directory {} belongs to node {found}, but this is node {expected}; start it with its own data directory, or set node_id to {found} if this is that node. If its own is lost, {REPLACE}", path.display())]
    ForeignNode {
        /// Path of the directory.
        path: PathBuf,
        /// Id of this node.
        expected: NodeId,
        /// Id of the node that the directory belongs to.
        found: NodeId,
    },
    /// The directory contains no node. Check the path.
    #[error("{} contains no node; choose the data directory of a node that has been started", path.display())]
    Empty {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A new node needs an empty or missing directory. A retry cannot succeed.
    #[error("{} is not empty; name a directory that does not exist yet, or move its content away", path.display())]
    NotEmpty {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A restore into the directory is running or was interrupted. Wait for it, or repeat it.
    #[error("the restore of a backup into {} has not finished; wait for it, or repeat `rivven-node snapshot restore`. To start empty instead, delete the `.partial` files in that directory, and those beside it that begin with its name", path.display())]
    RestoreUnfinished {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A log or a founding exists, but the identity file that names its owner is missing. A retry cannot succeed.
    #[error("{} is missing next to an existing log or founding, so their owner is unknown; restore the file from a backup, or {REPLACE}", path.display())]
    IdentityMissing {
        /// Path of the identity file.
        path: PathBuf,
    },
    /// The identity file is damaged. A retry cannot succeed.
    #[error("{} is damaged ({reason}); restore it from a backup, or {REPLACE}", path.display())]
    IdentityDamaged {
        /// Path of the identity file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// A newer release wrote the identity file. A retry cannot succeed.
    #[error("{} has format version {found}, this build reads up to {IDENTITY_VERSION}; run the release that wrote it, or a newer one", path.display())]
    NewerFormat {
        /// Path of the identity file.
        path: PathBuf,
        /// Format version of the file.
        found: u64,
    },
}

impl NodeDirError {
    pub(super) fn not_written(path: &Path, source: io::Error) -> Self {
        let path = path.to_path_buf();
        if is_full(&source) {
            return Self::Full { path, source };
        }
        Self::NotWritable { path, source }
    }

    /// Stable code in kebab case.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotWritable { .. } => "data-dir-not-writable",
            Self::Full { .. } => "disk-full",
            Self::NotReadable { .. } => "data-dir-not-readable",
            Self::Locked { .. } => "data-dir-locked",
            Self::ForeignCluster { .. } => "data-dir-foreign-cluster",
            Self::ForeignNode { .. } => "data-dir-foreign-node",
            Self::Empty { .. } => "data-dir-empty",
            Self::NotEmpty { .. } => "data-dir-not-empty",
            Self::RestoreUnfinished { .. } => "restore-unfinished",
            Self::IdentityMissing { .. } => "data-dir-identity-missing",
            Self::IdentityDamaged { .. } => "data-dir-identity-damaged",
            Self::NewerFormat { .. } => "data-dir-newer-format",
        }
    }
}
