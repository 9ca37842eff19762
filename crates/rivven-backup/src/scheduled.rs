//! Scheduled backups of the records of all topics, taken by a node.
//!
//! The node first backs up the key-value map and the replicated states, and then saves the records. Consumers store
//! offsets in that map and in those states. The order ensures that no such offset lies beyond the saved records.
//!
//! If the backup of the key-value map keeps failing, the records are saved anyway.

use std::{
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, ClusterConfig, ProblemKind, StartError, WeakCluster,
    services::{Service, ServiceBudget, ServiceFinding, ServiceReport},
};
use tokio::time::{Instant, sleep};

use crate::{
    backups::Backups,
    directory::layout::{Kind, Layout},
    error::ArchiveError,
    lock,
    manifest::TopicInfo,
    progress::Progress,
    save::SaveOptions,
};

/// Interval at which a node checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Delay before a failed backup is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Adds the records of all topics to the scheduled backups of this node, if `config.backup.records` is set.
///
/// The records are saved to the directory `CLUSTER-node-N-records` in `config.backup.dir`. A failure shows as
/// `backup-failed` in the status.
///
/// # Errors
/// Fails if this function was already called for the node, or if the node has stopped.
pub fn schedule(cluster: &Cluster, config: &ClusterConfig) -> Result<(), StartError> {
    let backup = config.effective().backup;
    let Some(dir) = backup.dir.filter(|_| backup.records == Some(true)) else {
        return Ok(());
    };
    let cluster_id = cluster.status().cluster_id;
    let schedule = Schedule {
        dir: dir.join(format!("{cluster_id}-node-{}-records", cluster.node_id())),
        cluster_id,
        cluster: cluster.downgrade(),
        backups: cluster.into(),
        interval: Duration::from_secs(60 * backup.interval_minutes.unwrap_or_default()),
        keep: backup.keep.and_then(|keep| NonZeroUsize::new(keep as usize)),
        failure: Arc::default(),
    };
    cluster.add_service(schedule.failure.clone())?;
    cluster.tasks().spawn(schedule.run());
    Ok(())
}

struct Schedule {
    cluster: WeakCluster,
    cluster_id: String,
    backups: Backups,
    dir: PathBuf,
    interval: Duration,
    keep: Option<NonZeroUsize>,
    failure: Arc<LastFailure>,
}

impl Schedule {
    /// Saves the records whenever a backup is due, until the node stops.
    async fn run(self) -> Option<()> {
        let before_start_s = self.last_complete_s().await;
        let mut last: Option<Attempt> = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let keys = self.cluster.upgrade()?.status().backup.unwrap_or_default();
            let keys_s = keys.last.map(|last| last.taken_s);
            let is_due = match &last {
                None => keys_s > before_start_s || keys.failure.is_some(),
                Some(last) if last.has_failed => last.ended.elapsed() >= RETRY_INTERVAL,
                Some(last) => {
                    keys_s != last.keys_s || keys.failure.is_some() && last.ended.elapsed() >= self.interval
                }
            };
            if is_due {
                let failure = Box::pin(self.save()).await.err();
                last = Some(Attempt {
                    keys_s,
                    ended: Instant::now(),
                    has_failed: failure.is_some(),
                });
                *lock(&self.failure.0) = failure.map(|error| {
                    format!("scheduled backup of records: it failed, and is repeated every minute: {error}")
                });
            }
        }
    }

    /// Time of the last backup in seconds since 1970, or `None` if that backup is incomplete. Also returns `None` if
    /// the time lies in the future, because the backup's age is then unknown.
    async fn last_complete_s(&self) -> Option<u64> {
        let layout = Layout::of(&self.dir);
        let read = move || {
            let last = layout
                .manifests()?
                .pop()
                .filter(|name| name.kind == Kind::Complete);
            last.map(|name| layout.manifest(name)).transpose()
        };
        let manifest = self.backups.blocking(read).await.ok()??;
        let taken_ms = manifest.topics.iter().map(|topic| topic.taken_ms).max()?;
        (taken_ms <= rivven_cluster::unix_ms()).then_some(taken_ms / 1_000)
    }

    async fn save(&self) -> Result<(), ArchiveError> {
        let options = self.options().await?;
        let progress = Progress::default();
        let saved = self.backups.save(&self.dir, &options, &progress).await?;
        tracing::info!(
            dir = %self.dir.display(),
            number = saved.number,
            new_bytes = progress.bytes(),
            failed_topics = saved.failures.len(),
            "records saved"
        );
        saved.failures.into_iter().next().map_or(Ok(()), Err)
    }

    async fn options(&self) -> Result<SaveOptions, ArchiveError> {
        // The result of this scan is not used. The scan is a linearizable read, so it brings this node's partition map
        // up to date. With an outdated map, newly created topics would look deleted.
        self.backups.groups.scan("").next().await?;
        let cluster = self.cluster.upgrade().ok_or(ArchiveError::Stopped)?;
        let map = cluster.partitions().assignments();
        let topics = map.topics().map(|topic| TopicInfo {
            name: topic.name.to_string(),
            replication_factor: topic.replication_factor,
            settings: topic
                .settings
                .iter()
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        });
        let mut options = SaveOptions::new(self.cluster_id.clone(), topics.collect());
        options.is_whole_cluster = true;
        options.keep = self.keep;
        options.raft_reserve = Some(cluster.disk_reserve());
        Ok(options)
    }
}

struct Attempt {
    /// Time of the node's latest backup of the key-value map, as known when this attempt began, in seconds since 1970.
    /// When that time changes, the records are saved again.
    keys_s: Option<u64>,
    ended: Instant,
    has_failed: bool,
}

/// Error message of the last attempt, or `None` if it has succeeded.
#[derive(Default)]
struct LastFailure(Mutex<Option<String>>);

impl Service for LastFailure {
    fn name(&self) -> &str {
        "rivven-backup"
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        report.findings.extend(
            lock(&self.0)
                .as_ref()
                .map(|message| ServiceFinding::of(ProblemKind::BackupFailed, message)),
        );
        report
    }
}
