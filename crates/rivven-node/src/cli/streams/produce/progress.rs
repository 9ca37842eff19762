//! [`ProgressFile`]: the file of `produce --progress`.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs::TryLockError,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use rivven_cluster::{TopicId, disk};
use rivven_log::Sequence;
use rivven_types::codes;
use serde::{Deserialize, Serialize};

use super::resume::Point;
use crate::cli::failure::Failure;

/// Maximum size of the progress file. A topic has up to 16,384 partitions, and each takes up to 160 bytes in the file.
const MAX_BYTES: u64 = 3 << 20;

const MODE: u32 = 0o644;

/// State of the last round of an import. A round is a range of input records that is sent as one batch per partition.
/// All records before this round are stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) topic_id: TopicId,
    /// Number of partitions over which this round's records are distributed.
    pub(super) partitions: u32,
    /// Position in the input at which the round begins. The round ends at `end`.
    pub(super) start: Point,
    pub(super) end: Point,
    /// Sequence numbers of the batches that are not yet known to be stored, by partition.
    pub(super) pending: BTreeMap<u32, Sequence>,
    /// Time at which each batch in `pending` was first sent, in milliseconds since 1970. Has entries only for the
    /// batches that may already be stored.
    #[serde(default)]
    pub(super) first_sent_ms: BTreeMap<u32, u64>,
    /// Offset after the last acknowledged record of this import, and the time of that acknowledgement, by partition. A later
    /// run can so tell that the topic has lost records, as in a restore from an older backup.
    #[serde(default)]
    pub(super) stored: BTreeMap<u32, (u64, u64)>,
}

/// Content of the progress file, in JSON, tagged with a format version.
///
/// A resumed import must assign each record to the same partition as before. So a change to the assignment rule needs a
/// new version, which is a new variant here.
#[derive(Serialize, Deserialize)]
enum Versioned {
    #[serde(rename = "rivven-produce-1")]
    First(Progress),
}

pub(super) struct ProgressFile {
    path: PathBuf,
    /// Lock that keeps out other runs. It is held on a separate file, because each write replaces the progress file
    /// with a new one.
    _lock: disk::File,
}

impl ProgressFile {
    /// Locks the progress file, so that only one import uses it at a time. A concurrent import would use other sequence
    /// numbers, and so would store the same records again.
    pub(super) fn lock(path: &Path) -> Result<Self, Failure> {
        // Refuse devices and links, because a write would replace them with a regular file.
        if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(failure(path, "is no regular file").with_remedy("name one, or a new one"));
        }
        let mut lock_path = path.as_os_str().to_owned();
        lock_path.push(".lock");
        let lock = disk::File::update(lock_path.as_ref(), MODE).map_err(|error| unusable(path, error))?;
        match lock.try_lock(false) {
            Ok(()) => Ok(Self {
                path: path.to_owned(),
                _lock: lock,
            }),
            Err(TryLockError::WouldBlock) => {
                Err(failure(path, "is in use by another `produce`").with_remedy("wait until that has ended"))
            }
            Err(TryLockError::Error(error)) => Err(unusable(path, error)),
        }
    }

    /// Reads the progress, or returns `None` for a new import. An empty file, such as `mktemp` creates, counts as a new
    /// import.
    pub(super) fn read(&self) -> Result<Option<Progress>, Failure> {
        let bytes = match disk::read(&self.path, MAX_BYTES) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| unusable(&self.path, error))?,
        };
        match serde_json::from_slice(&bytes) {
            Ok(Versioned::First(progress)) if progress.partitions > 0 => Ok(Some(progress)),
            _ if bytes.is_empty() => Ok(None),
            _ => Err(failure(&self.path, "has no progress of `produce` in it")
                .with_remedy("name a new file for a new import")),
        }
    }

    /// Writes `progress` durably, so that it survives a power cut.
    pub(super) fn write(&self, progress: &Progress) -> Result<(), Failure> {
        let json = serde_json::to_vec(&Versioned::First(progress.clone()));
        let json = json.map_err(|error| unusable(&self.path, error))?;
        disk::replace(&self.path, &json, MODE).map_err(|error| unusable(&self.path, error))
    }

    pub(super) fn of_lost_records(&self, partition: u32, end: u64) -> Failure {
        let cause = format!(
            "says that partition {partition} has records of this import up to offset {}, but the topic has lost some, \
             as in a restore from an older backup",
            end.saturating_sub(1)
        );
        failure(&self.path, &cause)
            .with_remedy("find the missing ones with `consume`, and import them with a new file")
    }

    pub(super) fn of_other_import(&self, progress: &Progress) -> Failure {
        let cause = "is of another input, other options or another topic, so nothing was stored";
        let mut remedy =
            "repeat the first command with its whole input, or name a new file for a new import".to_owned();
        if progress.pending.is_empty() {
            remedy += &format!(
                ". If the first input ended within a line, its {} records are stored, the last one cut: import the rest \
                 with a new file",
                progress.end.records
            );
        }
        failure(&self.path, cause).with_remedy(remedy)
    }
}

fn unusable(path: &Path, error: impl Display) -> Failure {
    let remedy = "it needs a directory that you can write, with free space";
    failure(path, &format!("cannot be used: {error}")).with_remedy(remedy)
}

fn failure(path: &Path, cause: &str) -> Failure {
    let cause = format!("the file {} of --progress {cause}", path.display());
    Failure::new(codes::BAD_PROGRESS_FILE, cause)
}
