//! Creates a backup: from a snapshot file if possible, otherwise in memory.

use std::{io, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use rivven_raft_client::{Consistency, ReadError};
use rivven_raft_store::write_snapshot;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};

use super::{Backup, BackupError};
use crate::{
    node::Inner,
    state::{
        erased::contain,
        snapshot::{SnapshotData, Snapshots},
    },
    types::{SnapshotMeta, codec::LogCodec},
};

/// Interval at which a backup repeats its request for a snapshot. The request is repeated because a snapshot that was
/// already in progress may not contain the required index.
const ASK_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of the linearizable read that determines which log index a backup must contain. The timeout is longer than
/// an election takes.
const QUORUM_TIME: Duration = Duration::from_secs(10);

impl Inner {
    pub(super) fn current_backup(&self, within: Duration) -> BoxFuture<'_, Result<Backup, BackupError>> {
        async move {
            let deadline = Instant::now() + within;
            let index = self.confirmed_index(deadline).await?;
            let create = async {
                match self.write_file(index).await? {
                    Some(backup) => Ok(backup),
                    None => self.encode_in_memory().await,
                }
            };
            let created = timeout_at(deadline, create).await;
            created.map_err(|_| BackupError::Timeout { waited: within })?
        }
        .boxed()
    }

    pub(super) fn stale_backup(&self, within: Duration) -> BoxFuture<'_, Result<Backup, BackupError>> {
        async move {
            let read = self.read_erased(Consistency::Stale, within, |_| ()).await?;
            let index = read.applied_index.ok_or(BackupError::Empty)?;
            if let Some(backup) = self.stored_file(Some(index)) {
                return Ok(backup);
            }
            let created = timeout(within, self.encode_in_memory()).await;
            created.map_err(|_| BackupError::Timeout { waited: within })?
        }
        .boxed()
    }

    /// Waits until this node has applied all acknowledged writes, and returns the applied index. If the node is still
    /// catching up, waits for it until `deadline`.
    async fn confirmed_index(&self, deadline: Instant) -> Result<Option<u64>, ReadError> {
        let left = || deadline.saturating_duration_since(Instant::now());
        let read = self.read_erased(Consistency::Linearizable, left().min(QUORUM_TIME), |_| ());
        match read.await {
            Ok(read) => Ok(read.applied_index),
            Err(ReadError::Behind { needed, .. }) => {
                self.await_applied(needed, deadline).await.map(|()| Some(needed))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns a backup from the newest snapshot file. Returns `None` unless that file includes the log entry `index`.
    fn stored_file(&self, index: Option<u64>) -> Option<Backup> {
        let (meta, data) = self.snapshots.latest()?;
        let is_usable = matches!(data, SnapshotData::File(_)) && meta.last_log_id.map(|id| id.index) >= index;
        is_usable.then(|| self.backup_of(meta, data, None))
    }

    /// Returns a backup from a snapshot file that contains `index`. Writes a new snapshot if no file contains the index
    /// yet. Returns `None` if the node has no data directory, or cannot write the snapshot.
    async fn write_file(&self, index: Option<u64>) -> Result<Option<Backup>, BackupError> {
        if matches!(self.snapshots, Snapshots::Memory(_)) {
            return Ok(None);
        }
        let mut state = self.snapshot_state.subscribe();
        let failed_before = state.borrow().failed_requests;
        loop {
            if let Some(backup) = self.stored_file(index) {
                return Ok(Some(backup));
            }
            if state.borrow_and_update().failed_requests != failed_before {
                return Ok(None);
            }
            // The state machine has failed to encode the last snapshot. Fall back to a backup in memory, which reports
            // the error of the state machine instead of blaming the disk.
            if state.borrow().has_program_failed() {
                return Ok(None);
            }
            if let Some(cause) = self.source.no_snapshot() {
                return Err(BackupError::NoRoom { cause });
            }
            let raft = self.raft().map_err(ReadError::from)?;
            self.snapshot_state.send_if_modified(|state| {
                state.requested_at = Some(Instant::now());
                false
            });
            let asked = raft.call(|raft| async move { raft.trigger().snapshot().await });
            asked.await.map_err(|fatal| ReadError::Stopped {
                cause: fatal.to_string(),
            })?;
            // Wait for the result of the snapshot, but at most for `ASK_INTERVAL`. The loop then repeats the request,
            // in case another snapshot was in progress.
            drop(timeout(ASK_INTERVAL, state.changed()).await);
        }
    }

    /// Creates a backup in memory, by encoding the current state in the format of a snapshot file.
    async fn encode_in_memory(&self) -> Result<Backup, BackupError> {
        // Allow only one backup in memory at a time on a node with a data directory. Its state may be so large that
        // only one more copy fits into memory.
        let permit = match self.snapshots {
            Snapshots::Files(_) => Arc::clone(&self.backup_memory).acquire_owned().await.ok(),
            Snapshots::Memory(_) => None,
        };
        let (system, state, meta) = self.shared.snapshot().await;
        let cluster = self.cluster();
        let encode = move || {
            let mut bytes = Vec::new();
            write_snapshot::<_, LogCodec>(cluster, &meta, &mut bytes, |out| {
                system.encode(out)?;
                contain(|| state.encode(out)).map_err(io::Error::other)?
            })?;
            Ok::<_, io::Error>((meta, SnapshotData::Memory(bytes.into()), permit))
        };
        let encoded = self
            .scope
            .group()
            .blocking(encode)
            .await
            .map_err(io::Error::other);
        let (meta, data, permit) = encoded.flatten().map_err(|error| BackupError::NotEncoded {
            cause: error.to_string(),
        })?;
        Ok(self.backup_of(meta, data, permit))
    }

    fn backup_of(
        &self,
        meta: SnapshotMeta,
        data: SnapshotData,
        memory: Option<OwnedSemaphorePermit>,
    ) -> Backup {
        Backup {
            transfer: data.transfer(),
            data,
            _memory: AssertUnwindSafe(memory),
            meta,
            tasks: self.scope.group().clone(),
            offset: 0,
            signed: None,
        }
    }
}
