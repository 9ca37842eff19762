//! [`NodeDirError`]: errors of opening a data directory.

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_disk::{is_full, read_only_remedy};
use rivven_types::{ClusterId, NodeId, explain};

use crate::error::REPLACE;

/// Version of the `identity.json` that this build writes. Version 0 is unstable: the next release may reject it.
pub(super) const IDENTITY_VERSION: u32 = 0;

/// Error of opening a data directory. The directory is unchanged unless the variant says otherwise.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeDirError {
    /// The directory or a file in it cannot be created or written. Fix the cause, then retry.
    NotWritable {
        /// File or directory that cannot be written.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The disk or this user's quota is full. Free some space, then retry. Do not switch to another directory, because
    /// this one contains the vote of the node.
    Full {
        /// File or directory that cannot be written.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A file in the directory cannot be read. Fix the cause, then retry.
    NotReadable {
        /// File that cannot be read.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another process uses the directory. Retry after that process has ended.
    Locked {
        /// Path of the directory.
        path: PathBuf,
    },
    /// The directory belongs to a node of another cluster. A retry cannot succeed.
    ForeignCluster {
        /// Path of the directory.
        path: PathBuf,
        /// Cluster of this node.
        expected: ClusterId,
        /// Cluster that the directory belongs to.
        found: ClusterId,
    },
    /// The directory belongs to another node of this cluster. A retry cannot succeed.
    ForeignNode {
        /// Path of the directory.
        path: PathBuf,
        /// Id of this node.
        expected: NodeId,
        /// Id of the node that the directory belongs to.
        found: NodeId,
    },
    /// The directory contains no node. Check the path.
    Empty {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A new node needs an empty or missing directory. A retry cannot succeed.
    NotEmpty {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A restore into the directory is running or was interrupted. Wait for it, or repeat it.
    RestoreUnfinished {
        /// Path of the directory.
        path: PathBuf,
    },
    /// A log or a founding exists, but the identity file that names its owner is missing. A retry cannot succeed.
    IdentityMissing {
        /// Path of the identity file.
        path: PathBuf,
    },
    /// The identity file is damaged. A retry cannot succeed.
    IdentityDamaged {
        /// Path of the identity file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// A newer release wrote the identity file. A retry cannot succeed.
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
}

explain! {
    impl NodeDirError -> &'static str {
        Self::NotWritable { path, source } =>
            DATA_DIR_NOT_WRITABLE("cannot write to the data directory {}: {source}", path.display())
            remedy(
                "{}",
                read_only_remedy(source).unwrap_or("make it writable for this user, or choose another data_dir"),
            ),
        Self::Full { path, .. } =>
            DISK_FULL("the disk is full, nothing can be written to {}", path.display())
            remedy(
                "make room there, then start the node again. If `df -h` shows free space, check `df -i` \
                 and quotas",
            ),
        Self::NotReadable { path, source } =>
            DATA_DIR_NOT_READABLE("cannot read {}: {source}", path.display())
            remedy("make it readable for this user"),
        Self::Locked { path } =>
            DATA_DIR_LOCKED("the data directory {} is in use by another process", path.display())
            remedy("stop that process, or give this node its own data_dir"),
        Self::ForeignCluster { path, expected, found } => DATA_DIR_FOREIGN_CLUSTER(
                "the data directory {} belongs to cluster {found}, but this node is of cluster {expected}",
                path.display(),
            )
            remedy("use the certificates of that cluster, or another data_dir"),
        Self::ForeignNode { path, expected, found } => DATA_DIR_FOREIGN_NODE(
                "the data directory {} belongs to node {found}, but this is node {expected}",
                path.display(),
            )
            remedy(
                "start it with its own data directory, or set node_id to {found} if this is that node. If \
                 its own is lost, {REPLACE}",
            ),
        Self::Empty { path } => DATA_DIR_EMPTY("{} contains no node", path.display())
            remedy("choose the data directory of a node that has been started"),
        Self::NotEmpty { path } => DATA_DIR_NOT_EMPTY("{} is not empty", path.display())
            remedy("name a directory that does not exist yet, or move its content away"),
        Self::RestoreUnfinished { path } =>
            RESTORE_UNFINISHED("the restore of a backup into {} has not finished", path.display())
            remedy(
                "wait for it, or repeat `rivven-node backup restore`. To start empty instead, delete \
                 the `.partial` files in that directory, and those beside it that begin with its name",
            ),
        Self::IdentityMissing { path } => DATA_DIR_IDENTITY_MISSING(
                "{} is missing next to an existing log or founding, so their owner is unknown",
                path.display(),
            )
            remedy("restore the file from a backup, or {REPLACE}"),
        Self::IdentityDamaged { path, reason } =>
            DATA_DIR_IDENTITY_DAMAGED("{} is damaged ({reason})", path.display())
            remedy("restore it from a backup, or {REPLACE}"),
        Self::NewerFormat { path, found } => DATA_DIR_NEWER_FORMAT(
                "{} has format version {found}, this build reads up to {IDENTITY_VERSION}",
                path.display(),
            )
            remedy("run the release that wrote it, or a newer one"),
    }
}
