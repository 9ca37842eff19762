//! Result of the scheduled backups of a node.

use rivven_cluster::lifecycle::BackupStatus;
use serde::{Deserialize, Serialize};

/// Result of a node's scheduled backups, in the answer of `GET /v1/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStatusBody {
    /// File of the last backup that is complete and verified; `null` if there is none yet.
    pub file: Option<String>,
    /// Time of that backup in seconds since 1970-01-01 UTC, by the node's clock.
    pub taken_s: Option<u64>,
    /// Size of that backup in bytes.
    pub bytes: Option<u64>,
    /// Reason why a later attempt has failed; `null` if none has.
    pub failure: Option<String>,
}

impl From<BackupStatus> for BackupStatusBody {
    fn from(status: BackupStatus) -> Self {
        let last = status.last.as_ref();
        Self {
            file: last.map(|last| last.file.display().to_string()),
            taken_s: last.map(|last| last.taken_s),
            bytes: last.map(|last| last.bytes),
            failure: status.failure,
        }
    }
}
