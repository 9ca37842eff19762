//! Scheduled backups: each configured node writes its own, verifies it, and then deletes its oldest ones.

use std::{
    io::{self, Write as _},
    num::NonZeroUsize,
    sync::Arc,
    time::Duration,
};

use rivven_cluster_client::Kv;
use rivven_cluster_config::validate::BackupConfig;
use rivven_cluster_metadata::machine::ClusterState;
use rivven_disk::{File, remove};
use rivven_raft::{Backup, RaftNode};
use rivven_transport::TaskGroup;
use rivven_transport_rpc::internal::unix_ms;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{last_written::LastWritten, names::BackupName, series::BackupSeries, volume::BackupVolume};
use crate::{
    AuditEntry, AuditOutcome, BackupKind, BackupNote, BackupRun, BackupStatus, ProblemKind, SavedBackup,
    audit::actions,
    context::{BackupStates, Context},
    raft_handle::RaftHandle,
    status::Stage,
};

/// Time limit for the snapshot that a backup reads.
const SNAPSHOT_TIME: Duration = Duration::from_mins(10);

/// Interval at which a node checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time until a failed backup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the backups of this node. Never returns.
pub(super) async fn run(
    raft: Arc<RaftHandle>,
    context: Arc<Context>,
    kv: Kv,
    config: BackupConfig,
    published: watch::Sender<Option<BackupStatus>>,
    tasks: TaskGroup,
) {
    let node = raft.started().await;
    let local = &context.local;
    let interval = config.interval;
    let note = BackupNote::new(BackupKind::Keys, Some(local.node), &config.dir, Some(interval));
    let writer = Writer {
        series: BackupSeries::new(&config.dir, local.cluster, Some(local.node)),
        last_written: Arc::new(LastWritten::new(&context.config.data_dir, local.instance)),
        config,
        context: &context,
        node: &node,
        kv: &kv,
        tasks,
    };
    // An unreadable directory is reported by the first attempt.
    let last_written = Arc::clone(&writer.last_written);
    let unseen = writer.on_series(move |series| last_written.set_aside_unseen(series));
    let is_rolled_back = unseen.await.unwrap_or(false);
    let mut status = BackupStatus {
        last: writer.on_series(BackupSeries::last).await.ok().flatten(),
        failure: None,
        is_directory_missing: false,
    };
    let mut next = Next::after(status.last.as_ref().map(|last| last.taken_s), interval);
    published.send_replace(Some(status.clone()));
    let is_serving = || context.stage() == Stage::Up && node.status().leader.is_some();
    while !is_serving() {
        sleep(CHECK_INTERVAL).await;
    }
    if let Some(last) = &status.last {
        note.store_found(&kv, last.taken_s).await;
    }
    // An attempt is repeated every minute, but writes an incomplete backup only once in an interval, also across a
    // restart. Otherwise the kept backups would all be from the last few minutes.
    let last_incomplete = writer
        .on_series(BackupSeries::incomplete_name)
        .await
        .ok()
        .flatten();
    let mut next_incomplete = Next::after(last_incomplete.map(|name| name.taken_s), interval);
    // Another history shows only until this one has overtaken it, so the first backup does not wait then.
    let started = node.status();
    let is_beyond = |name: &BackupName| name.is_beyond(started.term, started.applied_index.unwrap_or(0));
    let names = writer.on_series(BackupSeries::names).await.unwrap_or_default();
    if is_rolled_back || names.iter().chain(&last_incomplete).any(is_beyond) {
        next = Next::after(None, interval);
        next_incomplete = next;
    }
    loop {
        while !is_serving() || !next.is_due(interval) {
            sleep(CHECK_INTERVAL).await;
        }
        let attempt = Box::pin(writer.attempt(next_incomplete.is_due(interval))).await;
        let (saved, run) = match attempt {
            Ok((saved, run)) => (Some(saved), run),
            Err(cause) => (None, BackupRun::now(Some(cause))),
        };
        status.failure.clone_from(&run.failure);
        status.is_directory_missing = saved.is_none() && writer.is_directory_missing().await;
        match saved {
            Some(saved) if saved.is_complete => {
                writer.announce(&saved);
                next = Next::after(Some(saved.taken_s), interval);
                next_incomplete = Next::after(None, interval);
                status.last = Some(saved);
            }
            incomplete => {
                if let Some(saved) = incomplete {
                    next_incomplete = Next::after(Some(saved.taken_s), interval);
                }
                next = Next::retry();
                let repeated = |cause| format!("it failed, and is repeated every minute: {cause}");
                status.failure = status.failure.map(repeated);
            }
        }
        context.problems.note(ProblemKind::BackupFailed, problem(&status));
        published.send_replace(Some(status.clone()));
        if let Err(cause) = note.store(&kv, Some(&run)).await {
            tracing::warn!(
                node_id = local.node,
                cause,
                "the cluster has not learned of this backup"
            );
        }
    }
}

/// Problem to report while the last attempt has failed.
fn problem(status: &BackupStatus) -> Option<String> {
    let cause = status.failure.as_ref()?;
    let last = status.last.as_ref().map_or_else(
        || "there is no backup of this node yet".to_owned(),
        |last| format!("the last good one is {}", last.file.display()),
    );
    Some(format!("scheduled backup: {cause}; {last}"))
}

/// Time of the next backup, by two clocks: one that is set to another time of day makes it early, never late.
#[derive(Clone, Copy, Debug)]
struct Next {
    due: Instant,
    /// Time of the last good backup in seconds since the Unix epoch.
    last_s: Option<u64>,
}

impl Next {
    fn after(last_s: Option<u64>, interval: Duration) -> Self {
        let now_s = unix_ms() / 1_000;
        // A backup from the future tells nothing about its age.
        let last_s = last_s.filter(|last_s| *last_s <= now_s);
        let wait = last_s.map_or(Duration::ZERO, |_| interval);
        Self {
            due: Instant::now() + wait,
            last_s,
        }
    }

    fn retry() -> Self {
        Self {
            due: Instant::now() + RETRY_INTERVAL,
            last_s: None,
        }
    }

    fn is_due(&self, interval: Duration) -> bool {
        let now_s = unix_ms() / 1_000;
        let is_old = |last_s: u64| now_s.saturating_sub(last_s) >= interval.as_secs();
        Instant::now() >= self.due || self.last_s.is_some_and(is_old)
    }
}

/// Takes the backups of one node, and writes them to its series.
struct Writer<'a> {
    series: BackupSeries,
    last_written: Arc<LastWritten>,
    config: BackupConfig,
    context: &'a Context,
    node: &'a RaftNode<ClusterState>,
    kv: &'a Kv,
    tasks: TaskGroup,
}

impl Writer<'_> {
    /// Saves a complete backup. If a state or a service fails and `may_lack` is set, saves all the rest instead.
    async fn attempt(&self, may_lack: bool) -> Result<(SavedBackup, BackupRun), String> {
        let services = &self.context.services;
        let added = services
            .add_parts(self.take().await?, BackupStates::Available, false, SNAPSHOT_TIME)
            .await;
        let (cause, incomplete) = match added {
            Ok(added) if added.failures.is_empty() => return self.save(added.backup).await,
            Ok(added) => (added.failures.join(". Also "), Some(added.backup)),
            Err(cause) => (cause, None),
        };
        let file = self.series.incomplete();
        let failure = format!("{cause}; {} has the keys, without that service", file.display());
        if !may_lack {
            return Err(failure);
        }
        let backup = match incomplete {
            Some(backup) => backup,
            None => {
                services
                    .add_parts(self.take().await?, BackupStates::None, false, SNAPSHOT_TIME)
                    .await?
                    .backup
            }
        };
        let (saved, mut run) = self.save(backup).await?;
        run.failure = Some(failure);
        Ok((saved, run))
    }

    async fn take(&self) -> Result<Backup, String> {
        self.node
            .backup(SNAPSHOT_TIME)
            .await
            .map_err(|error| error.to_string())
    }

    fn announce(&self, saved: &SavedBackup) {
        let file = saved.file.display().to_string();
        let node_id = self.context.local.node;
        tracing::info!(node_id, %file, bytes = saved.bytes, "backup written and verified");
        let audited = AuditEntry::new(actions::BACKUP_SAVE, file, AuditOutcome::Done);
        self.context.audit.record(audited);
    }

    /// Writes a backup, and adds it to the series. An interrupted one leaves a file that the next one replaces.
    async fn save(&self, backup: Backup) -> Result<(SavedBackup, BackupRun), String> {
        let dir = self.config.dir.clone();
        let node = Some(self.context.local.node);
        let volume = self.blocking(move || Ok(BackupVolume::of(&dir, node))).await?;
        volume.check(self.kv).await.map_err(|error| error.to_string())?;
        let result = self.write(backup).await;
        if result.is_err() {
            // Frees the space. A later attempt removes the file too.
            let _ = self.on_series(|series| remove(&series.partial_file())).await;
        }
        result
    }

    async fn write(&self, backup: Backup) -> Result<(SavedBackup, BackupRun), String> {
        let mut backup = backup
            .signed_by(&self.context.identity.current())
            .await
            .map_err(|error| format!("the snapshot cannot be read: {error}"))?;
        // Values are not encrypted, so only the owner may read the file.
        let created = self.on_series(|series| {
            remove(&series.partial_file())?;
            File::create_new(&series.partial_file(), 0o600)
        });
        let file = Arc::new(created.await?);
        while let Some(bytes) = backup.next().await.map_err(|error| error.to_string())? {
            let file = Arc::clone(&file);
            self.blocking(move || (&*file).write_all(&bytes)).await?;
        }
        let checksum = backup.checksum();
        let keep = NonZeroUsize::new(self.config.keep);
        let taken_s = unix_ms() / 1_000;
        let last_written = Arc::clone(&self.last_written);
        let added = self.on_series(move |series| {
            file.sync()?;
            let report = series.verify_partial(checksum)?;
            // The volume may have been absent at the start.
            last_written.set_aside_unseen(series)?;
            last_written.record(report.last);
            series.insert(&report, taken_s, keep)
        });
        added.await
    }

    async fn is_directory_missing(&self) -> bool {
        let dir = self.config.dir.clone();
        self.blocking(move || rivven_disk::exists(&dir)).await == Ok(false)
    }

    async fn on_series<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BackupSeries) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let series = self.series.clone();
        self.blocking(move || work(&series)).await
    }

    /// Runs disk operations, and describes their error.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let done = self.tasks.blocking(work).await.map_err(io::Error::other);
        done.flatten().map_err(|error| {
            let remedy = match error.kind() {
                io::ErrorKind::NotFound => "create the directory, or mount its disk",
                io::ErrorKind::PermissionDenied => "let the user of this process write there",
                _ if rivven_disk::is_full(&error) => "make room there, or keep fewer backups",
                _ => rivven_disk::read_only_remedy(&error).unwrap_or("check the disk"),
            };
            format!("{}: {error}; {remedy}", self.config.dir.display())
        })
    }
}
