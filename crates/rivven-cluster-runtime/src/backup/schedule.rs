//! Scheduled backups: each configured node writes its own, verifies it, and then deletes its oldest ones.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::TryFutureExt as _;
use rivven_cluster_config::validate::BackupConfig;
use rivven_disk::{File, remove, rename};
use rivven_raft::{Backup, BackupReport, internal::MISSING_DIRECTORY_REMEDY, verify_backup};
use rivven_transport::{TaskGroup, identity::IdentityWatch};
use rivven_transport_rpc::internal::unix_ms;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::names::{BackupName, Lacked, prefix, surplus};
use crate::{
    AuditEntry, AuditOutcome, BackupStatus, ProblemKind, SavedBackup, context::Context,
    raft_handle::RaftHandle, status::Stage,
};

/// Target of the log lines, which the log filters of operators may name.
const LOG_TARGET: &str = "rivven_cluster::backup::schedule";

/// Time limit for the snapshot that a backup reads.
const SNAPSHOT_TIME: Duration = Duration::from_secs(600);

/// Interval at which a node checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time until a failed backup is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the backups of this node. Never returns.
pub async fn run(
    raft: Arc<RaftHandle>,
    context: Arc<Context>,
    config: BackupConfig,
    published: watch::Sender<Option<BackupStatus>>,
    tasks: TaskGroup,
) {
    let node = raft.started().await;
    let local = &context.local;
    let interval = config.interval;
    let directory = Directory {
        path: config.dir,
        prefix: prefix(local.cluster, local.node),
        keep: config.keep,
        signer: context.identity.clone(),
        tasks,
    };
    // An unreadable directory is reported by the first attempt.
    let mut status = BackupStatus {
        last: directory.last().await.ok().flatten(),
        failure: None,
    };
    let mut next = Next::after(status.last.as_ref().map(|last| last.taken_s), interval);
    published.send_replace(Some(status.clone()));
    let is_serving = || context.stage() == Stage::Up && node.status().leader.is_some();
    while !is_serving() {
        sleep(CHECK_INTERVAL).await;
    }
    // An attempt is repeated every minute, but writes an incomplete backup only once in an interval, also across a
    // restart. Otherwise the kept backups would all be from the last few minutes.
    let last_incomplete = directory.last_incomplete().await;
    let mut next_incomplete = Next::after(last_incomplete.map(|name| name.taken_s), interval);
    // Another history shows only until this one has overtaken it, so the first backup does not wait then.
    let started = node.status();
    let is_beyond = |name: &BackupName| name.is_beyond(started.term, started.applied_index.unwrap_or(0));
    let names = directory.names().await.unwrap_or_default();
    if names.iter().chain(&last_incomplete).any(is_beyond) {
        next = Next::after(None, interval);
        next_incomplete = next;
    }
    loop {
        published.send_replace(Some(status.clone()));
        while !is_serving() || !next.is_due(interval) {
            sleep(CHECK_INTERVAL).await;
        }
        let save = async {
            let take = || node.backup(SNAPSHOT_TIME).map_err(|error| error.to_string());
            let added = context
                .services
                .add_parts(take().await?, false, SNAPSHOT_TIME)
                .await;
            let (cause, incomplete) = match added {
                Ok(added) if added.failures.is_empty() => {
                    return directory.save(added.backup, Content::Complete).await;
                }
                Ok(added) => (added.failures.join(". Also "), Some(added.backup)),
                Err(cause) => (cause, None),
            };
            if next_incomplete.is_due(interval) {
                let backup = match incomplete {
                    Some(backup) => backup,
                    None => {
                        context
                            .services
                            .add_optional_parts(take().await?, false, SNAPSHOT_TIME)
                            .await?
                            .backup
                    }
                };
                let (name, _) = directory.save(backup, Content::Incomplete).await?;
                next_incomplete = Next::after(Some(name.taken_s), interval);
                directory.delete_surplus(name).await?;
            }
            Err(format!(
                "{cause}; {} has the keys, without that service",
                directory.incomplete().display()
            ))
        };
        status.failure = match Box::pin(save).await {
            Ok((name, saved)) => {
                tracing::info!(
                    target: LOG_TARGET,
                    node_id = local.node,
                    file = %saved.file.display(),
                    bytes = saved.bytes,
                    "backup written and verified"
                );
                let file = saved.file.display().to_string();
                let audited = AuditEntry::new("backup.save", file, AuditOutcome::Done);
                context.audit.record(audited);
                next = Next::after(Some(saved.taken_s), interval);
                status.last = Some(saved);
                next_incomplete = Next::after(None, interval);
                directory.delete_surplus(name).await.err()
            }
            Err(cause) => {
                next = Next::retry();
                Some(format!("it failed, and is repeated every minute: {cause}"))
            }
        };
        context.problems.note(ProblemKind::BackupFailed, problem(&status));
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

/// Whether a backup has the data of all services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Complete,
    Incomplete,
}

/// Directory of the backups, which other nodes and programs may use too.
#[derive(Clone, Debug)]
struct Directory {
    path: PathBuf,
    prefix: String,
    keep: usize,
    signer: IdentityWatch,
    tasks: TaskGroup,
}

impl Directory {
    /// Last complete backup of this node.
    async fn last(&self) -> Result<Option<SavedBackup>, String> {
        let own = self.clone();
        self.blocking(move || {
            let complete = own.list()?.into_iter().filter(|name| name.lacked.is_none());
            let Some(name) = complete.max() else {
                return Ok(None);
            };
            let file = own.path.join(name.file_name(&own.prefix));
            let bytes = File::open(&file)?.size()?;
            Ok(Some(saved(name, file, bytes)))
        })
        .await
    }

    /// [`Self::list`] on a thread that may block.
    async fn names(&self) -> Result<Vec<BackupName>, String> {
        let own = self.clone();
        self.blocking(move || own.list()).await
    }

    /// Backups of this node that have a date in their name.
    fn list(&self) -> io::Result<Vec<BackupName>> {
        let names = rivven_disk::names(&self.path)?;
        Ok(names
            .iter()
            .filter_map(|name| BackupName::parse(name, &self.prefix))
            .collect())
    }

    /// Path of the newest backup while that is incomplete.
    fn incomplete(&self) -> PathBuf {
        self.path.join(format!("{}incomplete", self.prefix))
    }

    /// [`Self::incomplete_name`] on a thread that may block.
    async fn last_incomplete(&self) -> Option<BackupName> {
        let own = self.clone();
        self.blocking(move || own.incomplete_name()).await.ok()?
    }

    /// Dated name for the backup at [`Self::incomplete`], if there is one. Reads the whole file.
    fn incomplete_name(&self) -> io::Result<Option<BackupName>> {
        if !rivven_disk::exists(&self.incomplete())? {
            return Ok(None);
        }
        // A file that fails its verification counts as the oldest backup.
        let report = verify_backup(&self.incomplete()).ok();
        let report = report.as_ref();
        let signature = report.and_then(|report| report.signature.as_ref());
        Ok(Some(BackupName {
            term: report.map_or(0, |report| report.last.term),
            index: report.map_or(0, |report| report.last.index),
            taken_s: signature.map_or(0, |signature| signature.at_s),
            lacked: Some(report.map_or(Lacked::of([]), lacked_by)),
        }))
    }

    /// Gives the backup at [`Self::incomplete`] its dated name, under which it is kept like any other.
    fn date_incomplete(&self) -> io::Result<()> {
        let Some(name) = self.incomplete_name()? else {
            return Ok(());
        };
        rename(&self.incomplete(), &self.path.join(name.file_name(&self.prefix)))
    }

    /// Writes a backup, verifies it, and gives it its name. An interrupted one leaves a file that the next one
    /// replaces.
    async fn save(&self, backup: Backup, content: Content) -> Result<(BackupName, SavedBackup), String> {
        let partial = self.path.join(format!("{}partial", self.prefix));
        let result = self.write(backup, &partial, content).await;
        if result.is_err() {
            // Frees the space. A later attempt removes the file too.
            let _ = self.blocking(move || remove(&partial)).await;
        }
        result
    }

    async fn write(
        &self,
        backup: Backup,
        partial: &Path,
        content: Content,
    ) -> Result<(BackupName, SavedBackup), String> {
        let mut backup = backup
            .signed_by(&self.signer.current())
            .await
            .map_err(|error| format!("the snapshot cannot be read: {error}"))?;
        let path = partial.to_path_buf();
        // Values are not encrypted, so only the owner may read the file.
        let created = self.blocking(move || {
            remove(&path)?;
            File::create_new(&path, 0o600)
        });
        let file = Arc::new(created.await?);
        while let Some(bytes) = backup.next().await.map_err(|error| error.to_string())? {
            let file = Arc::clone(&file);
            self.blocking(move || (&*file).write_all(&bytes)).await?;
        }
        let mut name = BackupName {
            term: backup.last_term(),
            index: backup.last_index(),
            taken_s: unix_ms() / 1_000,
            lacked: None,
        };
        let from = partial.to_path_buf();
        let own = self.clone();
        let checksum = backup.checksum();
        let finished = self.blocking(move || {
            file.sync()?;
            let report = verify_backup(&from).map_err(io::Error::other)?;
            if report.crc32c != checksum {
                return Err(io::Error::other("the written file differs from the backup"));
            }
            let to = match content {
                Content::Complete => own.path.join(name.file_name(&own.prefix)),
                Content::Incomplete => {
                    name.lacked = Some(lacked_by(&report));
                    own.date_incomplete()?;
                    own.incomplete()
                }
            };
            rename(&from, &to)?;
            Ok((name, saved(name, to, report.bytes)))
        });
        finished.await
    }

    /// Deletes the oldest backups of this node beyond the configured number, and sets aside those of another history.
    async fn delete_surplus(&self, newest: BackupName) -> Result<(), String> {
        let own = self.clone();
        let deleted = self.blocking(move || {
            if newest.lacked.is_none() {
                own.date_incomplete()?;
            }
            let all = own.list()?;
            for name in all
                .iter()
                .filter(|name| name.is_beyond(newest.term, newest.index))
            {
                let aside = own.path.join(name.set_aside_name(&own.prefix));
                rename(&own.path.join(name.file_name(&own.prefix)), &aside)?;
                tracing::warn!(
                    target: LOG_TARGET,
                    file = %aside.display(),
                    "an earlier backup has writes that this cluster lacks; it is kept until you delete it"
                );
            }
            for name in surplus(all, newest, own.keep) {
                remove(&own.path.join(name.file_name(&own.prefix)))?;
            }
            Ok(())
        });
        deleted
            .await
            .map_err(|cause| format!("the new backup is good, but old ones cannot be deleted: {cause}"))
    }

    /// Runs disk operations, and describes their error.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let done = self.tasks.blocking(work).await.map_err(io::Error::other);
        done.flatten().map_err(|error| {
            let remedy = match error.kind() {
                io::ErrorKind::NotFound => MISSING_DIRECTORY_REMEDY,
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    "let the user of this process write there"
                }
                _ if rivven_disk::is_full(&error) => "make room there, or keep fewer backups",
                _ => "check the disk",
            };
            format!("{}: {error}; {remedy}", self.path.display())
        })
    }
}

fn lacked_by(report: &BackupReport) -> Lacked {
    let lacked = report.services.iter().filter(|(_, bytes)| bytes.is_none());
    Lacked::of(lacked.map(|(name, _)| name.as_str()))
}

fn saved(name: BackupName, file: PathBuf, bytes: u64) -> SavedBackup {
    SavedBackup {
        file,
        taken_s: name.taken_s,
        bytes,
        last_index: name.index,
    }
}
