//! [`ArchiveError`].

use std::{
    io,
    path::{Path, PathBuf},
};

use rivven_cluster::{disk, identity::SignatureError, lifecycle::VolumeError, transport::CallError};
use rivven_group::GroupError;
use rivven_log::LogError;
use rivven_types::explain;

/// Failure of a backup, a verification or a restore. Earlier backups are unchanged, and the call can be repeated.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// A file or a stream cannot be read or written.
    Io {
        /// Path of the file or directory, or name of the stream.
        path: PathBuf,
        /// Error of the system.
        #[source]
        cause: io::Error,
    },
    /// A file or a stream has been altered, is cut short, or is missing.
    Damaged {
        /// Path of the file, or name of the stream.
        path: PathBuf,
        /// Place and kind of the damage.
        cause: String,
    },
    /// A manifest or a stream was changed after it was signed, or its signer is no node or operator of its cluster.
    NotAuthentic {
        /// Path of the file, or name of the stream.
        path: PathBuf,
        /// Result of the check.
        #[source]
        cause: SignatureError,
    },
    /// Nothing proves the origin of a backup, or of some of its records.
    NotSigned {
        /// Path of the file or directory, or name of the stream.
        path: PathBuf,
        /// Part that has no signature.
        cause: String,
    },
    /// A restore was asked for a backup whose origin nobody checks.
    NoAuthority,
    /// The directory or stream lacks the requested backup or topic, or was written by a later release.
    NotFound {
        /// Path of the directory, or name of the stream.
        path: PathBuf,
        /// Missing backup or topic.
        wanted: String,
    },
    /// The volume of the directory is not mounted, or the cluster cannot tell.
    #[error(transparent)]
    Volume(Box<VolumeError>),
    /// Another process saves into the directory.
    Locked {
        /// Directory.
        path: PathBuf,
    },
    /// The directory holds a node's own files: it is the node's data directory, or the directory of the node's records.
    OfNode {
        /// Directory.
        path: PathBuf,
    },
    /// The directory has the backups of another cluster.
    OtherCluster {
        /// Directory.
        path: PathBuf,
        /// Id of the cluster whose backups the directory holds.
        cluster_id: String,
    },
    /// Retention, a deletion or an unclean election has removed records while they were being saved.
    Changed {
        /// Topic name.
        topic: String,
        /// Number of the partition.
        partition: u32,
    },
    /// A topic cannot be read or written.
    Log {
        /// Topic name.
        topic: String,
        /// Error of the log.
        #[source]
        cause: Box<LogError>,
    },
    /// A group's offsets in a topic cannot be restored, because a member of the group is reading that topic.
    GroupReads {
        /// Group name.
        group: String,
        /// Topic name.
        topic: String,
    },
    /// The offsets of groups cannot be read or written.
    Groups(#[source] Box<GroupError>),
    /// No node has said which founding the cluster has.
    Founding(#[source] Box<CallError>),
    /// The client or the node has stopped.
    Stopped,
}

impl ArchiveError {
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |cause| Self::Io {
            path: path.to_owned(),
            cause,
        }
    }

    pub(crate) fn log(topic: &str) -> impl Fn(LogError) -> Self {
        move |cause| Self::Log {
            topic: topic.to_owned(),
            cause: Box::new(cause),
        }
    }

    pub(crate) fn damaged(path: &Path, cause: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_owned(),
            cause: cause.into(),
        }
    }

    pub(crate) fn not_authentic(path: &Path) -> impl Fn(SignatureError) -> Self {
        move |cause| Self::NotAuthentic {
            path: path.to_owned(),
            cause,
        }
    }

    pub(crate) fn not_signed(path: &Path, cause: impl Into<String>) -> Self {
        Self::NotSigned {
            path: path.to_owned(),
            cause: cause.into(),
        }
    }

    pub(crate) fn not_found(path: &Path, wanted: impl Into<String>) -> Self {
        Self::NotFound {
            path: path.to_owned(),
            wanted: wanted.into(),
        }
    }
}

explain! {
    impl ArchiveError -> &str {
        Self::Io { path, cause } if disk::is_full(cause) => DISK_FULL("{}: {cause}", path.display())
            remedy("{}", remedy(cause)),
        Self::Io { path, cause } => ARCHIVE_UNUSABLE("{}: {cause}", path.display())
            remedy("{}", remedy(cause)),
        Self::Damaged { path, cause } => BACKUP_DAMAGED("{} is damaged: {cause}", path.display())
            remedy("use another copy of it"),
        Self::NotAuthentic { path, cause } =>
            BACKUP_NOT_AUTHENTIC("{} is not authentic: {cause}", path.display())
            remedy(
                "use another copy. If it is the backup of another cluster, name the ca.pem of that \
                 cluster with --ca",
            ),
        Self::NotSigned { path, cause } =>
            BACKUP_NOT_SIGNED("{}: {cause}, as when a release before 0.1.5 has saved it", path.display())
            remedy(
                "restore it with --any-signer only if you trust the files. The next backup signs all \
                 records, if a second copy of them takes at most half of the free space",
            ),
        Self::NoAuthority => BACKUP_AUTHORITY_UNUSABLE("nothing checks who wrote the backup")
            remedy("set `Selection::authorities` to those of the cluster that it is from"),
        Self::NotFound { path, wanted } => BACKUP_NOT_FOUND("{} has no {wanted}", path.display())
            remedy("`rivven-node backup list DIR` shows what a directory has"),
        Self::Volume(error) => from(error),
        Self::Locked { path } => ARCHIVE_UNUSABLE("another backup is being written to {}", path.display())
            remedy("wait for it, or name another directory"),
        Self::OfNode { path } => ARCHIVE_UNUSABLE("{} has the data of a node", path.display())
            remedy("name a directory of its own, best on another disk"),
        Self::OtherCluster { path, cluster_id } =>
            ARCHIVE_UNUSABLE("{} has the backups of cluster {cluster_id}", path.display())
            remedy("name another directory for this one"),
        Self::Changed { topic, partition } =>
            RECORDS_CHANGED("{topic}/{partition} has lost records while it was saved")
            remedy("repeat the backup, with a longer retention if this recurs"),
        Self::Log { topic, cause } => from(cause, "topic {topic}: "),
        Self::GroupReads { group, topic } =>
            GROUP_NOT_EMPTY("group {group} has members that read topic {topic}")
            remedy("stop them, and repeat the restore"),
        Self::Groups(error) => from(error, "offsets of groups: "),
        Self::Founding(error) => from(error, "cannot learn the founding of the cluster: "),
        Self::Stopped => STOPPED("the client or node has stopped") remedy("repeat the command"),
    }
}

impl From<VolumeError> for ArchiveError {
    fn from(error: VolumeError) -> Self {
        Self::Volume(Box::new(error))
    }
}

impl From<GroupError> for ArchiveError {
    fn from(error: GroupError) -> Self {
        Self::Groups(Box::new(error))
    }
}

fn remedy(error: &io::Error) -> &'static str {
    if let Some(remedy) = disk::read_only_remedy(error) {
        return remedy;
    }
    match error.kind() {
        io::ErrorKind::NotFound => "check the path, and that its disk is mounted",
        io::ErrorKind::NotADirectory | io::ErrorKind::AlreadyExists => "name a directory",
        io::ErrorKind::PermissionDenied => "give the user of this process access there",
        io::ErrorKind::BrokenPipe => "discard the part that was written, and save again",
        _ if disk::is_full(error) => "make room there, or keep fewer backups",
        _ => "check the disk",
    }
}
