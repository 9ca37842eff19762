//! Backups: a consistent copy of the state, read in chunks.

#[cfg(feature = "signed-backups")]
pub(super) mod sign;

use std::{fmt, io, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use openraft::async_runtime::watch::WatchReceiver;
use rivven_raft_proto::{Consistency, ReadError, Refounding, StateMachine, system::System};
use rivven_raft_store::write_snapshot;
use rivven_transport_rpc::TaskGroup;
use tokio::time::{Instant, timeout_at};

use crate::{
    RaftNode,
    node::Inner,
    state::snapshot::{SnapshotData, Snapshots},
    types::{SnapshotMeta, codec::LogCodec, term_of},
};

/// Size of one chunk of a backup, and so the memory that a reader needs.
const PIECE_BYTES: usize = 1 << 20;

/// Interval at which a snapshot is requested again. One that was already in progress may not contain the required
/// index.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

/// Error of a backup. Nothing was changed in any case.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// No quorum confirmed the current index, or the node has stopped. Retry once there is a leader.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The disk of this node has no space for a snapshot, or had none within the last minute. Free some space, or
    /// use another node.
    #[error("this node has no disk space for a snapshot: {cause}; free some, or back up from another node")]
    NoRoom {
        /// Error of the disk.
        cause: String,
    },
    /// The snapshot was not complete in time. It is still being written; a retry finds it.
    #[error("the snapshot was not written within {waited:?}; it is still being written, try again later")]
    Timeout {
        /// Time waited.
        waited: Duration,
    },
    /// The snapshot of a node without a data directory could not be encoded.
    #[error("the snapshot cannot be encoded: {cause}; ask a node with a data directory")]
    NotEncoded {
        /// Error of the encoder.
        cause: String,
    },
}

impl BackupError {
    /// Stable code in kebab case, listed in `docs/errors.md`.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Read(error) => error.code(),
            Self::NoRoom { .. } => "snapshot-not-written",
            Self::Timeout { .. } => "backup-timeout",
            Self::NotEncoded { .. } => "snapshot-not-encodable",
        }
    }
}

/// Backup that is being read: the content of a snapshot file, with checksums per block and for the whole file.
///
/// Can be read until it is dropped, and uses disk space until then. [`verify_backup`](crate::verify_backup) checks
/// a stored copy; [`restore_backup`](crate::restore_backup) creates a new group from it.
pub struct Backup {
    data: SnapshotData,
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
            None => self.data.transfer().len,
        }
    }

    /// CRC32C of all bytes.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        match &self.signed {
            Some(signed) => signed.checksum,
            None => self.data.transfer().checksum,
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

impl<S: StateMachine> RaftNode<S> {
    /// Creates a backup of the state, with everything that was acknowledged on any node before this call.
    ///
    /// A node with a data directory reads the backup from its newest snapshot, and writes a new one first if that
    /// is too old; the node continues to work meanwhile. Without a data directory the encoded state is in memory
    /// while the backup exists.
    ///
    /// Cancel safety: a dropped future may leave a newer snapshot behind.
    ///
    /// # Errors
    /// No backup was available within `within`; [`BackupError`] gives the reason.
    pub async fn backup(&self, within: Duration) -> Result<Backup, BackupError> {
        self.inner().backup(within).await
    }

    /// Restores and recoveries that founded this group again, newest first. Empty for most groups.
    pub async fn refoundings(&self) -> Vec<Refounding> {
        let read = |system: &System| system.refoundings.iter().cloned().collect();
        let mut refoundings: Vec<Refounding> = self.inner().shared.read_system(read).await;
        refoundings.reverse();
        refoundings
    }
}

impl Inner {
    fn backup(&self, within: Duration) -> BoxFuture<'_, Result<Backup, BackupError>> {
        async move {
            let deadline = Instant::now() + within;
            let confirmed = self
                .read_erased(Consistency::Linearizable, within, |_| ())
                .await?;
            let snapshot = self.snapshot_from(confirmed.applied_index);
            let late = |_| BackupError::Timeout { waited: within };
            let (meta, data) = timeout_at(deadline, snapshot).await.map_err(late)??;
            let data = match data {
                SnapshotData::Memory(content) => self.framed(&meta, content).await?,
                data @ SnapshotData::File(_) => data,
            };
            Ok(Backup {
                data,
                meta,
                tasks: self.scope.group().clone(),
                offset: 0,
                signed: None,
            })
        }
        .boxed()
    }

    /// Returns a snapshot that contains `index`, and has one written if necessary.
    async fn snapshot_from(&self, index: Option<u64>) -> Result<(SnapshotMeta, SnapshotData), BackupError> {
        let mut metrics = self.source.metrics();
        let found = |snapshots: &Snapshots| {
            let latest = snapshots.latest();
            latest.filter(|(meta, _)| meta.last_log_id.map(|id| id.index) >= index)
        };
        loop {
            if let Some(found) = found(&self.snapshots) {
                return Ok(found);
            }
            let raft = self.raft().map_err(ReadError::from)?;
            let asked = raft.call(|raft| async move { raft.trigger().snapshot().await });
            asked.await.map_err(|fatal| ReadError::Stopped {
                cause: fatal.to_string(),
            })?;
            // Waits for the snapshot, or asks again after the interval if another snapshot was in progress.
            let pause = Instant::now() + ASK_INTERVAL;
            while Instant::now() < pause && found(&self.snapshots).is_none() {
                let stopped = |_| ReadError::Stopped {
                    cause: "the consensus core has ended".into(),
                };
                if let Ok(news) = timeout_at(pause, metrics.changed()).await {
                    news.map_err(stopped)?;
                }
            }
            if let Some(cause) = self.source.no_snapshot() {
                return Err(BackupError::NoRoom { cause });
            }
        }
    }

    /// Encodes a snapshot in memory in the format of a file.
    async fn framed(&self, meta: &SnapshotMeta, content: Bytes) -> Result<SnapshotData, BackupError> {
        let (cluster, meta) = (self.transport.local().cluster, meta.clone());
        let frame = move || {
            let mut bytes = Vec::new();
            write_snapshot::<_, LogCodec>(cluster, &meta, &mut bytes, |out| out.write_all(&content))?;
            Ok::<_, io::Error>(bytes)
        };
        let framed = self.scope.group().blocking(frame).await.map_err(io::Error::other);
        let bytes = framed.flatten().map_err(|error| BackupError::NotEncoded {
            cause: error.to_string(),
        })?;
        Ok(SnapshotData::Memory(bytes.into()))
    }
}
