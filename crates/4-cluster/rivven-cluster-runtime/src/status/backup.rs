//! [`BackupStatus`]: result of the scheduled backups of a node.

pub(crate) mod note;
pub(crate) mod outlook;

use std::path::PathBuf;

use serde::Serialize;

/// Result of the scheduled backups of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupStatus {
    /// Last complete and verified backup in the directory.
    pub last: Option<SavedBackup>,
    /// Reason why a later attempt has failed. The node tries again every minute.
    pub failure: Option<String>,
    /// Whether that attempt has found no directory.
    #[serde(skip)]
    pub is_directory_missing: bool,
}

/// Backup of keys in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct SavedBackup {
    /// File that contains it.
    pub file: PathBuf,
    /// Time of the backup in seconds since the Unix epoch, by this node's clock.
    pub taken_s: u64,
    /// Size in bytes.
    pub bytes: u64,
    /// Last log index that it contains.
    pub last_index: u64,
    /// Whether it has the data of all states and services.
    pub is_complete: bool,
    /// Whether it has writes that the cluster has lost since. Such a backup is never deleted.
    pub is_other_history: bool,
}
