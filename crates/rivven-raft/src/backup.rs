//! Backups: a consistent copy of the state, read in chunks.

pub(crate) mod attachments;
mod create;
#[cfg(feature = "signed-backups")]
pub(super) mod sign;

use std::{fmt, io, panic::AssertUnwindSafe, time::Duration};

use bytes::Bytes;
use rivven_raft_client::{ReadError, Refounding, StateMachine, system::System};
use rivven_raft_store::SnapshotTransfer;
use rivven_transport_rpc::TaskGroup;
use rivven_types::explain;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    RaftNode,
    state::snapshot::SnapshotData,
    types::{SnapshotMeta, term_of},
};

/// Size of one chunk of a backup, and so the memory that a reader needs.
const PIECE_BYTES: usize = 1 << 20;

/// Error of a backup. Nothing was changed in any case.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// No quorum confirmed the current index, or the node has stopped. Retry once there is a leader, or use
    /// [`BackupOptions::stale`].
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The disk of this node has no space for a snapshot, or had none within the last minute. Free some space, or
    /// use another node.
    NoRoom {
        /// Error of the disk.
        cause: String,
    },
    /// The snapshot was not complete in time. It is still being written; a retry finds it.
    Timeout {
        /// Time waited.
        waited: Duration,
    },
    /// The state could not be encoded in memory.
    NotEncoded {
        /// Error of the encoder.
        cause: String,
    },
    /// The node has applied no entry, so it has no state. Ask another node.
    Empty,
}

explain! {
    impl BackupError -> &'static str {
        Self::Read(error @ ReadError::NoLeader { .. }) => from(error)
            remedy(
                "if the quorum does not return, save what this node has with `rivven-node backup save FILE --only keys \
                 --stale`, `GET /v1/snapshot?consistency=stale` or the backup option `stale`",
            ),
        Self::Read(error) => from(error),
        Self::NoRoom { cause } => SNAPSHOT_NOT_WRITTEN("this node has no disk space for a snapshot: {cause}")
            remedy("free some, back up from another node, or use `--stale`"),
        Self::Timeout { waited } => BACKUP_TIMEOUT("the snapshot was not written within {waited:?}")
            remedy("it is still being written, try again later"),
        Self::NotEncoded { cause } => SNAPSHOT_NOT_ENCODABLE("the snapshot cannot be encoded: {cause}")
            remedy("ask another node"),
        Self::Empty => NOT_READY("this node has no state to back up") remedy("ask a node that has its data"),
    }
}

/// Backup that is being read: the content of a snapshot file, with checksums per block and for the whole file.
///
/// Can be read until it is dropped, and uses disk space until then. [`verify_backup`](crate::recovery::verify_backup) checks
/// a stored copy; [`restore_backup`](crate::recovery::restore_backup) creates a new group from it.
pub struct Backup {
    data: SnapshotData,
    /// Length and checksum of `data`.
    transfer: SnapshotTransfer,
    /// Held while `data` takes memory, or disk space of its own.
    _memory: AssertUnwindSafe<Option<OwnedSemaphorePermit>>,
    meta: SnapshotMeta,
    tasks: TaskGroup,
    /// Offset of the next chunk.
    offset: u64,
    signed: Option<Signed>,
}

/// Signature of a backup.
struct Signed {
    /// Number of bytes of the snapshot before the signature.
    before: u64,
    /// Signature and end of the file, which replace the end of the snapshot.
    end: Bytes,
    /// CRC32C of the signed file.
    checksum: u32,
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backup")
            .field("last_log_id", &self.meta.last_log_id)
            .field("total_bytes", &self.total_bytes())
            .field("offset", &self.offset)
            .finish_non_exhaustive()
    }
}

impl Backup {
    /// Size of the backup in bytes.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        match &self.signed {
            Some(signed) => signed.before + signed.end.len() as u64,
            None => self.transfer.len,
        }
    }

    /// CRC32C of all bytes.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        match &self.signed {
            Some(signed) => signed.checksum,
            None => self.transfer.checksum,
        }
    }

    /// Index of the last log entry in the backup.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }

    /// Term of the last log entry in the backup.
    #[must_use]
    pub fn last_term(&self) -> u64 {
        self.meta.last_log_id.as_ref().map_or(0, term_of)
    }

    /// Next chunk, of at most 1 MiB; `None` after the last.
    ///
    /// Cancel safety: no data is lost if the future is dropped.
    ///
    /// # Errors
    /// Error of the disk. Silent corruption is only found by verifying the complete backup.
    pub async fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.offset >= self.total_bytes() {
            return Ok(None);
        }
        let left = match &self.signed {
            Some(signed) if self.offset >= signed.before => {
                self.offset = self.total_bytes();
                return Ok(self.signed.as_ref().map(|signed| signed.end.clone()));
            }
            Some(signed) => signed.before - self.offset,
            None => self.total_bytes() - self.offset,
        };
        let piece = self.read(self.offset, left).await?;
        self.offset = self.offset.saturating_add(piece.len() as u64);
        Ok(Some(piece))
    }

    /// Reads the next bytes of the snapshot: at least one, at most `most` and [`PIECE_BYTES`].
    async fn read(&self, offset: u64, most: u64) -> io::Result<Bytes> {
        let len = usize::try_from(most).map_or(PIECE_BYTES, |most| most.min(PIECE_BYTES));
        let data = self.data.clone();
        let read = self.tasks.blocking(move || data.read_transfer(offset, len));
        let piece = read.await.map_err(io::Error::other)??;
        if piece.is_empty() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(piece)
    }
}

/// Options of [`RaftNode::backup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Time limit for the backup to become available.
    pub within: Duration,
    /// Whether the backup is [stale](Self::stale). Default `false`.
    pub is_stale: bool,
}

impl BackupOptions {
    /// Default options, with a time limit.
    #[must_use]
    pub const fn within(within: Duration) -> Self {
        Self {
            within,
            is_stale: false,
        }
    }

    /// Saves the state that this node has applied, without a quorum and without a write to its disk. The backup may
    /// lack acknowledged writes: among several nodes, prefer the highest [`Backup::last_index`].
    ///
    /// Unless the newest snapshot is current, the encoded state is in memory while the backup exists, and a second
    /// such backup waits for its end.
    #[must_use]
    pub const fn stale(mut self) -> Self {
        self.is_stale = true;
        self
    }
}

impl From<Duration> for BackupOptions {
    fn from(within: Duration) -> Self {
        Self::within(within)
    }
}

impl<S: StateMachine> RaftNode<S> {
    /// Creates a backup of the state, with everything that was acknowledged on any node before this call.
    ///
    /// A node with a data directory reads the backup from its newest snapshot, and writes a new one first if that
    /// is too old; the node continues to work meanwhile. Without a data directory, or if its files were deleted, the
    /// encoded state is in memory while the backup exists. A backup never stops the node.
    ///
    /// Waits for a quorum for at most 10 s; a [stale](BackupOptions::stale) backup needs none. A [`Duration`] in place
    /// of the options is the time limit.
    ///
    /// Cancel safety: a dropped future may leave a newer snapshot behind.
    ///
    /// # Errors
    /// No backup was available in time; [`BackupError`] gives the reason.
    pub async fn backup(&self, options: impl Into<BackupOptions>) -> Result<Backup, BackupError> {
        let BackupOptions { within, is_stale } = options.into();
        match is_stale {
            true => self.inner().stale_backup(within).await,
            false => self.inner().current_backup(within).await,
        }
    }

    /// Restores and recoveries that founded this group again, newest first. Empty for most groups.
    pub async fn refoundings(&self) -> Vec<Refounding> {
        let read = |system: &System| system.refoundings.iter().cloned().collect();
        let mut refoundings: Vec<Refounding> = self.inner().shared.read_system(read).await;
        refoundings.reverse();
        refoundings
    }
}
