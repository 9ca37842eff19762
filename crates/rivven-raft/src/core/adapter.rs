//! Adapter between the consensus core and the replicated state: applies entries, builds and installs snapshots.

use std::{
    io, iter,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt as _, Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use rivven_raft_client::system::System;
use rivven_types::internal::lock;
use tokio::{sync::watch, time::Instant};

use crate::{
    core::{node_log::NodeLogReader, prefetch::ApplyReader},
    runtime::scope::NodeScope,
    snapshots::{AppliedBytes, LogGrowth, SnapshotState},
    state::{
        applied::{Consumer, Shared},
        erased::{ErasedSnapshot, contain, decoded::Decoded},
        snapshot::{SnapshotData, Snapshots},
    },
    types::{LogEntry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig},
};

/// Maximum number of entries applied under one lock. Between batches readers get access and responses are sent.
const APPLY_BATCH: usize = 256;

/// Shortest interval at which a snapshot is verified while followers need it.
pub(crate) const VERIFICATION_INTERVAL: Duration = Duration::from_secs(10);

/// Reason why the adapter ended the core. The core itself keeps only a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The disk had no space for a file.
    Full(String),
    /// A received snapshot cannot be restored. It was set aside, and the state is unchanged.
    NotRestored(String),
}

/// First fault of a core.
pub(crate) type FaultCell = Arc<OnceLock<Fault>>;

/// Position in the log with the membership that applies there.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppliedPosition {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

impl AppliedPosition {
    pub(crate) fn of(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
        }
    }

    fn advance(&mut self, entry: &LogEntry) {
        self.last = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = &entry.payload {
            self.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
        }
    }
}

/// State machine as the consensus core sees it.
pub(crate) struct StateMachineAdapter {
    pub(crate) shared: Arc<Shared>,
    pub(crate) log: ApplyReader<NodeLogReader>,
    pub(crate) snapshots: Snapshots,
    pub(crate) snapshot_state: watch::Sender<SnapshotState>,
    pub(crate) scope: NodeScope,
    /// Position that the core believes to be applied. It starts at the newest snapshot; the state itself may be
    /// further while a restarted core replays the log.
    pub(crate) at: AppliedPosition,
    pub(crate) fault: FaultCell,
    /// Time from which on the newest snapshot is verified again before it is sent.
    pub(crate) next_verification: Instant,
}

impl StateMachineAdapter {
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.scope
            .group()
            .blocking(work)
            .await
            .map_err(io::Error::other)?
    }

    /// Writes another snapshot if the newest one was damaged on the disk. A follower would otherwise refuse it again
    /// and again.
    async fn replace_damaged_snapshot(&mut self) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let begin = Instant::now();
        let damaged = self.blocking(move || Ok(snapshots.damaged_latest())).await?;
        // A large snapshot takes at most a twentieth of the time.
        self.next_verification = Instant::now() + VERIFICATION_INTERVAL.max(begin.elapsed() * 20);
        let Some((data, cause)) = damaged else {
            return Ok(());
        };
        let Some(mut task) = self.try_create_snapshot_builder(false).await else {
            return Ok(());
        };
        tracing::error!(cause, "the newest snapshot is damaged; another one replaces it");
        task.build_snapshot().await?;
        let snapshots = self.snapshots.clone();
        let set_aside = move || {
            // Errors are ignored: the file may be gone, and the next start looks again.
            if snapshots.damaged_latest().is_none() {
                drop(snapshots.set_aside(&data, &cause));
            }
            Ok(())
        };
        self.blocking(set_aside).await
    }

    async fn builder(&self) -> SnapshotTask {
        // Read before the state is taken, so that the state contains at least this much.
        let reach = self.shared.growth().reach();
        let (system, state, meta) = self.shared.snapshot().await;
        SnapshotTask {
            snapshot: Mutex::new(Some((system, state))),
            meta,
            snapshots: self.snapshots.clone(),
            snapshot_state: self.snapshot_state.clone(),
            growth: Arc::clone(self.shared.growth()),
            reach,
            consumer: self.shared.consumer.clone(),
            is_requested: self.snapshot_state.borrow().is_requested(Instant::now()),
            scope: self.scope.clone(),
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotTask;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.at.last, self.at.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            // `ready_chunks` would allocate a whole batch for each entry.
            let ready = iter::from_fn(|| entries.next().now_or_never()?);
            let mut batch: Vec<_> = iter::once(first).chain(ready).take(APPLY_BATCH).collect();
            for (entry, _) in batch.iter_mut().flatten() {
                self.log.complete(entry).await?;
                self.at.advance(entry);
            }
            for (responder, reply) in self.shared.apply(batch).await? {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotTask> {
        // A snapshot beyond the index that the core knows to be committed would violate its invariants.
        let caught_up = self.shared.applied_index() <= self.at.last.map(|id| id.index);
        let may_write = self.snapshot_state.borrow().may_write(Instant::now());
        if force || (caught_up && may_write) {
            Some(self.builder().await)
        } else {
            None
        }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotTask {
        self.builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let shared = Arc::clone(&self.shared);
        let snapshots = self.snapshots.clone();
        let fault = Arc::clone(&self.fault);
        let installed = meta.clone();
        let install = move || {
            // Stored before the state changes, because the log up to the snapshot may be purged afterwards.
            snapshots.keep(&installed, &snapshot).inspect_err(|error| {
                if lacks_resource(error) {
                    let _ = fault.set(Fault::Full(error.to_string()));
                }
            })?;
            let decoded = decode_or_set_aside(&shared, &snapshots, &installed, &snapshot);
            let decoded = decoded.inspect_err(|error| {
                let _ = fault.set(Fault::NotRestored(error.to_string()));
            })?;
            decoded.map_or(Ok(()), |decoded| {
                shared.restore(&installed, decoded, snapshot.len())
            })
        };
        self.blocking(install).await?;
        self.at = AppliedPosition::of(meta);
        self.snapshot_state.send_modify(SnapshotState::was_kept);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SnapshotData>>, io::Error> {
        if Instant::now() >= self.next_verification {
            self.replace_damaged_snapshot().await?;
        }
        let snapshots = self.snapshots.clone();
        let latest = self.blocking(move || Ok(snapshots.latest())).await?;
        Ok(latest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Decodes a received snapshot; `None` if the state is already as far. One that cannot be restored is set aside, so
/// that the leader, which has the original, sends it again. Blocks.
fn decode_or_set_aside(
    shared: &Shared,
    snapshots: &Snapshots,
    meta: &SnapshotMeta,
    data: &SnapshotData,
) -> io::Result<Option<Decoded>> {
    shared.decode(meta, data).or_else(|error| {
        let cause = error.to_string();
        let aside = snapshots.set_aside(data, &cause)?;
        Err(io::Error::other(format!("{cause}; {aside}")))
    })
}

/// Whether an error is the lack of disk space or of a file descriptor. Other parts of the process can cause both, and both
/// end without a repair.
fn lacks_resource(error: &io::Error) -> bool {
    rivven_disk::is_full(error) || rivven_disk::is_out_of_descriptors(error)
}

/// Writer that remembers whether it has failed, which tells an error of the disk from one of the program.
struct WatchedWriter<'a> {
    out: &'a mut dyn io::Write,
    has_failed: bool,
}

impl io::Write for WatchedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes).inspect_err(|_| self.has_failed = true)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush().inspect_err(|_| self.has_failed = true)
    }
}

/// Pause after a snapshot for a backup has failed.
const FAILED_REQUEST_PAUSE: Duration = Duration::from_secs(1);

/// Task that writes a snapshot while later entries are applied.
pub(crate) struct SnapshotTask {
    /// In a mutex only because the core requires the task to be `Sync`.
    snapshot: Mutex<Option<(System, Box<dyn ErasedSnapshot>)>>,
    meta: SnapshotMeta,
    snapshots: Snapshots,
    snapshot_state: watch::Sender<SnapshotState>,
    growth: Arc<LogGrowth>,
    reach: AppliedBytes,
    consumer: Option<Arc<dyn Consumer>>,
    /// True if a backup has asked for the snapshot.
    is_requested: bool,
    scope: NodeScope,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotTask {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot<SnapshotData>, io::Error> {
        let taken = lock(&self.snapshot).take();
        let Some((system, state)) = taken else {
            return Err(io::Error::other("a snapshot task runs only once"));
        };
        if let Some(consumer) = self.consumer.clone() {
            let is_secured = consumer.secure().await;
            // A received snapshot may have overtaken this one meanwhile.
            if !is_secured || self.previous().meta.last_log_id > self.meta.last_log_id {
                let postpone = |state: &mut SnapshotState| state.postponed(Instant::now());
                self.snapshot_state.send_modify(postpone);
                return Ok(self.previous());
            }
        }
        let meta = self.meta.clone();
        let snapshots = self.snapshots.clone();
        let beside = self.growth.is_reclaiming();
        let write = move || {
            let mut is_program_error = false;
            let write = |out: &mut dyn io::Write| {
                system.encode(out)?;
                let mut out = WatchedWriter {
                    out,
                    has_failed: false,
                };
                let encoded = contain(|| state.encode(&mut out)).map_err(io::Error::other)?;
                is_program_error = encoded.is_err() && !out.has_failed;
                encoded
            };
            let written = snapshots.write(&meta, beside, write);
            (
                written.map(|snapshot| Snapshot { meta, snapshot }),
                is_program_error,
            )
        };
        let written = self.scope.group().blocking(write).await;
        let (written, is_program_error) = written.map_err(io::Error::other)?;
        match written {
            Ok(snapshot) => {
                self.growth.kept(self.reach, snapshot.snapshot.len());
                self.snapshot_state.send_modify(SnapshotState::was_kept);
                Ok(snapshot)
            }
            Err(error) if lacks_resource(&error) => Ok(self.not_written(&error)),
            // The state in memory may be the last copy, and the backup its rescue.
            Err(error) if self.is_requested => {
                tracing::error!(%error, "the snapshot for a backup cannot be written; the backup is made in memory");
                let failed = |state: &mut SnapshotState| state.failed_requests += 1;
                self.snapshot_state.send_modify(failed);
                // If a snapshot is also due, the next attempt would begin at once.
                tokio::time::sleep(FAILED_REQUEST_PAUSE).await;
                Ok(self.previous())
            }
            // Every node would fail at the same entry, and the log still has all data.
            Err(error) if is_program_error => Ok(self.not_encoded(&error)),
            Err(error) => Err(error),
        }
    }
}

impl SnapshotTask {
    /// Keeps the log and schedules another attempt after an error of the state machine.
    fn not_encoded(&self, error: &io::Error) -> Snapshot<SnapshotData> {
        tracing::error!(%error, "the program cannot encode a snapshot; the log is kept and the snapshot is retried");
        let cause =
            format!("the program's `encode_snapshot` has failed: {error}; deploy a corrected program");
        let failed = |state: &mut SnapshotState| state.program_failed(cause, Instant::now());
        self.snapshot_state.send_modify(failed);
        self.previous()
    }

    /// Keeps the log and schedules another attempt if disk space or descriptors are lacking.
    fn not_written(&self, error: &io::Error) -> Snapshot<SnapshotData> {
        match rivven_disk::is_full(error) {
            true => {
                tracing::warn!(%error, "no disk space for a snapshot; the log is kept and the snapshot is retried")
            }
            false => {
                tracing::warn!(%error, "no descriptor for a snapshot; the log is kept and the snapshot is retried")
            }
        }
        let failed = |state: &mut SnapshotState| state.failed(error.to_string(), Instant::now());
        self.snapshot_state.send_modify(failed);
        self.previous()
    }

    /// Result of a failed snapshot that changes nothing; any error would end the core.
    fn previous(&self) -> Snapshot<SnapshotData> {
        let known = self.snapshots.latest();
        let (meta, snapshot) =
            known.unwrap_or_else(|| (SnapshotMeta::default(), SnapshotData::Memory(Bytes::new())));
        Snapshot { meta, snapshot }
    }
}
