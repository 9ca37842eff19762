//! [`StoreError`]: errors of a log on disk, and how to recover from them.

use std::{
    error::Error,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use rivven_disk::{is_full, is_unreadable};
use rivven_types::explain;

use crate::{
    codec::CodecError,
    log_cache::OutOfOrder,
    record::{Record, RecordError},
};

/// Recovery advice in errors of a disk that can no longer be trusted.
pub(crate) const REPLACE: &str = "run `rivven-node reset --data-dir DIR`, which keeps the records, and rebuild this node with `rivven-node member replace`";

/// Recovery advice in errors of a damaged log that its node does not refill by itself.
const REBUILD: &str = "if other voters have a quorum, run `rivven-node reset --data-dir DIR`, which keeps the records, and \
    rebuild this node with `rivven-node member replace`; otherwise continue with what is readable by \
    `rivven-node recover`, or restore a backup";

/// Start of the recovery advice in errors of a log that another release may have written.
const RUN_OTHER_RELEASE: &str = "run the release that wrote it";

/// Error of opening, reading or writing the log.
///
/// Any error of the log file *poisons* the store: every later call fails with [`StoreError::Poisoned`] and the first
/// cause. Operations in progress have an unknown outcome; reopen the store to see which entries it has.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The file cannot be opened or created. Nothing was changed. Fix the cause, then retry.
    Open {
        /// Path of the log.
        path: PathBuf,
        /// Error of redb or the operating system.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The file is already open, in this or another process. Nothing was changed.
    Locked {
        /// Path of the log.
        path: PathBuf,
    },
    /// The log belongs to another node, instance or cluster. Nothing was changed; a retry cannot succeed.
    Foreign {
        /// Path of the log.
        path: PathBuf,
        /// Owner given in the options.
        expected: String,
        /// Owner recorded in the log.
        found: String,
    },
    /// The log existed and is missing. Nothing was created: a node that has lost its vote must not take part in
    /// elections.
    Missing {
        /// Path of the log.
        path: PathBuf,
    },
    /// A newer release wrote the record. Nothing was changed; a retry cannot succeed.
    NewerFormat {
        /// Path of the log.
        path: PathBuf,
        /// Record that this build cannot read.
        record: Record,
        /// Unknown part of the record: its format version, or a field of the codec.
        what: &'static str,
        /// Value of the unknown part.
        found: u64,
    },
    /// redb does not support the format of the file. Nothing was changed; a retry cannot succeed.
    OtherFormat {
        /// Path of the log.
        path: PathBuf,
        /// Error of redb.
        detail: String,
    },
    /// The file has failed its integrity check. Do not use it again; a retry cannot succeed.
    Damaged {
        /// Path of the log.
        path: PathBuf,
        /// Result of the check.
        detail: String,
    },
    /// A record is damaged or missing. Do not use the file again; a retry cannot succeed.
    DamagedRecord {
        /// Path of the log.
        path: PathBuf,
        /// Damaged record.
        record: Record,
        /// Cause of the decoding error.
        source: CodecError,
    },
    /// An entry in the middle of the log is missing. Do not use the file again; a retry cannot succeed.
    MissingEntry {
        /// Path of the log.
        path: PathBuf,
        /// Index of the missing entry.
        index: u64,
    },
    /// An entry was purged or truncated before a stream could read it. The log is intact; start a new read at its first
    /// entry.
    Overtaken {
        /// Path of the log.
        path: PathBuf,
        /// Index of the removed entry.
        index: u64,
    },
    /// The append would leave a gap or overwrite entries. Nothing was written. This is a bug in the caller.
    OutOfOrder {
        /// Index of the next entry.
        expected: u64,
        /// Index of the rejected entry.
        found: u64,
    },
    /// The entry exceeds the size limit of the store. Nothing was written; split the command.
    TooLarge {
        /// Index of the entry.
        index: u64,
        /// Encoded size of the entry in bytes.
        bytes: usize,
        /// Size limit in bytes: [`LogOptions::max_entry_bytes`](crate::LogOptions::max_entry_bytes).
        limit: usize,
    },
    /// The codec cannot encode the entry. Nothing was written.
    Encode {
        /// Index of the entry.
        index: u64,
        /// Error of the codec.
        source: CodecError,
    },
    /// The disk is full. Operations in progress have an unknown outcome. Free some space, then reopen the store.
    Full {
        /// Path of the log.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Reading, writing or syncing failed. Operations in progress have an unknown outcome.
    Io {
        /// Path of the log.
        path: PathBuf,
        /// Error of redb or the operating system.
        source: Box<dyn Error + Send + Sync>,
    },
    /// The store has stopped after an earlier error. This call has changed nothing.
    Poisoned {
        /// First error.
        #[source]
        cause: Arc<Self>,
    },
    /// The store has been dropped, but its reader is still in use. This call has changed nothing.
    Closed {
        /// Path of the log.
        path: PathBuf,
    },
}

impl StoreError {
    /// Returns whether a file of the log is damaged or missing, so that only a [`salvage`](crate::salvage()) helps.
    ///
    /// Includes [`Self::OtherFormat`], which a flipped bit can cause. A release with another format also changes the
    /// format of the vote's copy, without which there is no salvage.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Poisoned { cause } => cause.is_damage(),
            error => matches!(
                error,
                Self::Missing { .. }
                    | Self::OtherFormat { .. }
                    | Self::Damaged { .. }
                    | Self::DamagedRecord { .. }
                    | Self::MissingEntry { .. }
            ),
        }
    }

    /// Returns whether redb only reports that an earlier operation failed.
    pub(crate) fn is_previous_io(&self) -> bool {
        match self {
            Self::Io { source, .. } => matches!(source.downcast_ref(), Some(redb::Error::PreviousIo)),
            _ => false,
        }
    }

    pub(crate) fn from_record(path: &Path, record: Record, error: RecordError) -> Self {
        let path = path.to_path_buf();
        match error {
            RecordError::Newer { what, found } => Self::NewerFormat {
                path,
                record,
                what,
                found,
            },
            RecordError::Damaged(source) => Self::DamagedRecord { path, record, source },
        }
    }

    /// Converts an operating system error of opening or creating the log.
    pub(crate) fn not_opened(path: &Path, source: io::Error) -> Self {
        let path = path.to_path_buf();
        if is_full(&source) {
            return Self::Full { path, source };
        }
        if source.kind() == ErrorKind::InvalidData {
            let detail = source.to_string();
            return Self::Damaged { path, detail };
        }
        Self::Open {
            path,
            source: source.into(),
        }
    }

    /// Converts a redb error of a store in use.
    pub(crate) fn from_redb(path: &Path, error: impl Into<redb::Error>) -> Self {
        let path = path.to_path_buf();
        match error.into() {
            redb::Error::Io(source) if is_full(&source) => Self::Full { path, source },
            redb::Error::Corrupted(detail) => Self::Damaged { path, detail },
            redb::Error::DatabaseClosed => Self::Closed { path },
            // Table types differ from those that this store creates, or the file is shorter than its header says: the
            // file was damaged or changed by other software.
            error @ (redb::Error::TableTypeMismatch { .. }
            | redb::Error::TableIsMultimap(_)
            | redb::Error::TableIsNotMultimap(_)
            | redb::Error::TypeDefinitionChanged { .. }
            | redb::Error::TableDoesNotExist(_)) => Self::Damaged {
                path,
                detail: error.to_string(),
            },
            redb::Error::Io(source) if is_corrupt(&source) => Self::Damaged {
                path,
                detail: source.to_string(),
            },
            other => Self::Io {
                path,
                source: other.into(),
            },
        }
    }

    /// Converts a redb error of opening the store.
    pub(crate) fn from_open(path: &Path, error: redb::DatabaseError) -> Self {
        let path = path.to_path_buf();
        match error {
            redb::DatabaseError::DatabaseAlreadyOpen => Self::Locked { path },
            redb::DatabaseError::Storage(redb::StorageError::Corrupted(detail))
                if detail.starts_with(OTHER_FORMAT) =>
            {
                Self::OtherFormat { path, detail }
            }
            redb::DatabaseError::Storage(redb::StorageError::Corrupted(detail)) => {
                Self::Damaged { path, detail }
            }
            error @ redb::DatabaseError::UpgradeRequired(_) => Self::OtherFormat {
                path,
                detail: error.to_string(),
            },
            // redb returns this kind for a file without its magic number.
            redb::DatabaseError::Storage(redb::StorageError::Io(source)) if is_corrupt(&source) => {
                let detail = source.to_string();
                Self::Damaged { path, detail }
            }
            redb::DatabaseError::Storage(redb::StorageError::Io(source)) => Self::not_opened(&path, source),
            other => Self::Open {
                path,
                source: other.into(),
            },
        }
    }
}

explain! {
    impl StoreError -> &'static str {
        Self::Open { path, source } => LOG_NOT_OPENED("cannot open the log {}: {source}", path.display())
            remedy("check the path, its permissions and the disk"),
        Self::Locked { path } => LOG_LOCKED("the log {} is already open", path.display())
            remedy("stop the other process first"),
        Self::Foreign { path, expected, found } =>
            LOG_FOREIGN("the log {} belongs to {found}, but this is {expected}", path.display())
            remedy("put back the log of this node, or {REPLACE}"),
        Self::Missing { path } => LOG_MISSING("the log {} is missing", path.display()) remedy("{REBUILD}"),
        Self::NewerFormat { path, record, what, found } => LOG_NEWER_FORMAT(
                "{record} of the log {} has {what} {found}, which this build does not know",
                path.display(),
            )
            remedy("{RUN_OTHER_RELEASE}, or a newer one"),
        Self::OtherFormat { path, detail } => LOG_OTHER_FORMAT(
                "the log {} is of another file format, or its first page is damaged: {detail}",
                path.display(),
            )
            remedy("{RUN_OTHER_RELEASE}; if no other release ever did, {REPLACE}"),
        Self::Damaged { path, detail } => LOG_DAMAGED("the log {} is damaged: {detail}", path.display())
            remedy("{REBUILD}"),
        Self::DamagedRecord { path, record, source } =>
            LOG_DAMAGED("{record} of the log {} is damaged: {source}", path.display())
            remedy("{REBUILD}"),
        Self::MissingEntry { path, index } =>
            LOG_DAMAGED("entry {index} of the log {} is missing", path.display())
            remedy("{REBUILD}"),
        Self::Overtaken { path, index } =>
            LOG_OVERTAKEN("entry {index} of the log {} was removed while it was being read", path.display())
            remedy("read again from where the log begins"),
        Self::OutOfOrder { expected, found } =>
            LOG_OUT_OF_ORDER("an entry with index {found} was appended where index {expected} comes next")
            remedy("nothing was written"),
        Self::TooLarge { index, bytes, limit } =>
            ENTRY_TOO_LARGE("entry {index} has {bytes} bytes encoded, the limit is {limit}")
            remedy("nothing was written, split the command"),
        Self::Encode { index, source } => ENTRY_NOT_ENCODABLE("entry {index} cannot be encoded: {source}")
            remedy("nothing was written"),
        Self::Full { path, .. } => DISK_FULL("the disk is full, the log {} cannot grow", path.display())
            remedy(
                "make room, the store can then be reopened with nothing lost that was acknowledged. If \
                 `df -h` shows free space, check `df -i` and quotas",
            ),
        Self::Io { path, source } => LOG_IO("the log {} failed: {source}", path.display())
            remedy("check the disk, then restart the node"),
        Self::Poisoned { cause } => from(cause, "the log is stopped after an earlier error: "),
        Self::Closed { path } => LOG_CLOSED("the log {} is closed", path.display()),
    }
}

/// Start of redb's message for a file of a newer redb, which has no error variant of its own.
const OTHER_FORMAT: &str = "Expected file format version";

/// Converts the error of a read, so that unreadable bytes count as damage like wrong ones.
pub(crate) fn of_read(error: io::Error) -> io::Error {
    if !is_unreadable(&error) {
        return error;
    }
    io::Error::new(
        ErrorKind::InvalidData,
        format!("the disk cannot read a part of it: {error}"),
    )
}

/// Returns whether a file is truncated, unreadable or lacks redb's magic number.
fn is_corrupt(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

impl From<OutOfOrder> for StoreError {
    fn from(OutOfOrder { expected, found }: OutOfOrder) -> Self {
        Self::OutOfOrder { expected, found }
    }
}

impl From<StoreError> for io::Error {
    /// Keeps the [`StoreError`] as inner error; [`io::Error::get_ref`] returns it.
    fn from(error: StoreError) -> Self {
        let kind = match &error {
            StoreError::Full { .. } => ErrorKind::StorageFull,
            StoreError::OutOfOrder { .. } | StoreError::TooLarge { .. } | StoreError::Encode { .. } => {
                ErrorKind::InvalidInput
            }
            StoreError::NewerFormat { .. }
            | StoreError::OtherFormat { .. }
            | StoreError::Damaged { .. }
            | StoreError::DamagedRecord { .. }
            | StoreError::MissingEntry { .. } => ErrorKind::InvalidData,
            StoreError::Poisoned { cause } if matches!(**cause, StoreError::Full { .. }) => {
                ErrorKind::StorageFull
            }
            StoreError::Open { .. }
            | StoreError::Locked { .. }
            | StoreError::Foreign { .. }
            | StoreError::Missing { .. }
            | StoreError::Overtaken { .. }
            | StoreError::Io { .. }
            | StoreError::Poisoned { .. }
            | StoreError::Closed { .. } => ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use rivven_types::Explain as _;

    use super::*;

    #[test]
    fn a_damage_without_its_remedy_ends_with_its_cause() {
        let path = PathBuf::from("log");
        let missing = StoreError::Missing { path: path.clone() };
        assert_eq!(missing.explain().cause, "the log log is missing");
        let detail = "version 9".to_owned();
        let cause = StoreError::OtherFormat { path, detail }.explain().cause;
        assert!(cause.ends_with(": version 9"), "{cause}");
    }
}
