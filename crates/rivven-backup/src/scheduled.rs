//! Scheduled backups of the records of all topics, taken by a node.
//!
//! The node first backs up the key-value map and the replicated states, and then saves the records. Consumers store
//! offsets in that map and in those states. The order ensures that no such offset lies beyond the saved records.
//!
//! If the backup of the key-value map keeps failing, the records are saved anyway.
//!
//! Each topic is saved once in a *round*. If a topic fails, the retries leave out the topics that the round has saved.
//! Otherwise the versions that `keep` allows of a healthy topic would all be from the last few minutes.

mod copy;

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use rivven_cluster::{
    Cluster, ClusterConfig, StartError, WeakCluster, disk,
    lifecycle::{BackupKind, BackupNote, BackupSeries},
    monitoring::{ProblemKind, unix_ms},
    services::{Service, ServiceBudget, ServiceFinding, ServiceReport},
};
use rivven_log::LogError;
use rivven_types::internal::{ShellCommand, lock};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use self::copy::Copier;
use crate::{
    backups::Backups,
    directory::layout::{Kind, Layout},
    error::ArchiveError,
    loading::{self, report::LoadReport},
    manifest::{SavedTopic, TopicInfo},
    options::SaveOptions,
    progress::Progress,
};

/// Interval at which a node checks whether a backup is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Delay before a failed backup is retried.
const RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// Adds the records of all topics to the scheduled backups of this node, if any node stores records and
/// `config.backup.records` is not `false`. Runs `config.backup.copy_program` after each backup, if that is set.
///
/// The records are saved to the directory `CLUSTER-node-N-records` in `config.backup.dir`. A failure shows as
/// `backup-failed` in the status.
///
/// A node that `rivven-node backup restore` has restored also loads the records of that backup into the cluster.
///
/// # Errors
/// Fails if this function was already called for the node, or if the node has stopped.
pub fn schedule(cluster: &Cluster, config: &ClusterConfig) -> Result<(), StartError> {
    let effective = config.effective();
    let load = loading::start(cluster, &effective.data_dir.unwrap_or_default())?;
    let backup = effective.backup;
    let has_records = backup.records == Some(true);
    let Some(dir) = backup
        .dir
        .filter(|_| has_records || backup.copy_program.is_some())
    else {
        return Ok(());
    };
    let node = Some(cluster.node_id());
    let cluster_id = cluster.identity().cluster();
    let interval = Duration::from_secs(60 * backup.interval_minutes.unwrap_or_default());
    let note = |kind| BackupNote::new(kind, node, &dir, Some(interval));
    let failures = Arc::new(LastFailures::default());
    cluster.add_service(failures.clone())?;
    let (saves, saved) = watch::channel(None);
    if let Some(program) = backup.copy_program {
        let copier = Copier {
            program,
            dir: dir.clone(),
            interval,
            note: note(BackupKind::Copy),
            backups: cluster.into(),
        };
        let failures = Arc::clone(&failures);
        let finding = |message| ServiceFinding::of(ProblemKind::BackupCopyFailed, message);
        let report = move |failure: Option<String>| *lock(&failures.copy) = failure.map(finding);
        cluster
            .tasks()
            .spawn_loop("backup-copy", copier.run(saved, report));
    }
    let schedule = Schedule {
        dir: BackupSeries::new(&dir, cluster_id, node).records_dir(),
        cluster_id: cluster_id.to_string(),
        cluster: cluster.downgrade(),
        backups: cluster.into(),
        interval,
        keep: backup.keep.and_then(|keep| NonZeroUsize::new(keep as usize)),
        is_store_enabled: config.records.enabled == Some(true),
        note: has_records.then(|| note(BackupKind::Records)),
        failures,
        saves,
        load,
    };
    cluster.tasks().spawn_loop("backup-records", schedule.run());
    Ok(())
}

struct Schedule {
    cluster: WeakCluster,
    cluster_id: String,
    backups: Backups,
    dir: PathBuf,
    interval: Duration,
    keep: Option<NonZeroUsize>,
    /// Whether the configuration lets this node store records.
    is_store_enabled: bool,
    /// `None` if only the keys are saved.
    note: Option<BackupNote>,
    failures: Arc<LastFailures>,
    /// Time of the newest backup in the directory that is ready to be copied, in seconds since 1970.
    saves: watch::Sender<Option<u64>>,
    /// Load of records after a restore of this node.
    load: Option<Arc<LoadReport>>,
}

impl Schedule {
    /// Saves the records whenever a backup is due, until the node stops.
    async fn run(self) -> Option<()> {
        let before_start = self.last_backup().await.unwrap_or_default();
        let mut records_s = before_start
            .topics
            .iter()
            .map(|topic| topic.taken_ms / 1_000)
            .max();
        let mut found_s = before_start.complete_s();
        let mut rounds = Rounds::new(self.interval, before_start);
        let mut failure = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            let status = self.cluster.upgrade()?.status();
            if let Some(note) = &self.note
                && let Some(taken_s) = found_s.take_if(|_| status.controller.is_some())
            {
                note.store_found(&self.backups.kv, taken_s).await;
            }
            // The topics cannot be read yet, and the load may read the directory that a run would change.
            if self.load.as_ref().is_some_and(|load| load.is_under_way()) {
                continue;
            }
            let own = status
                .backups
                .notes()
                .iter()
                .filter(|note| note.node == Some(status.node_id));
            // A backup that lacks a state is worth a copy too.
            let incomplete_s = own.filter_map(|note| note.parts.get("keys").copied()).max();
            let keys = status.backup.unwrap_or_default();
            let keys = KeysBackup {
                taken_s: keys.last.map(|last| last.taken_s),
                has_failed: keys.failure.is_some(),
            };
            let due = rounds.poll_due(keys, Instant::now(), unix_ms());
            if let Some(round) = due.filter(|_| self.note.is_some()) {
                let saved_before = round.saved.len();
                let has_records = Box::pin(self.has_records()).await;
                if has_records {
                    failure = Box::pin(self.save(&mut round.saved)).await.err();
                }
                if let Some(error) = &failure {
                    tracing::warn!(error = ?error.to_string(), "the records are not saved");
                }
                // The nodes that store the records of these topics may answer later.
                let is_undecided = !has_records && self.has_topics();
                round.failed_at = (failure.is_some() || is_undecided).then(Instant::now);
                if round.saved.len() > saved_before {
                    records_s = Some(unix_ms() / 1_000);
                }
            }
            *lock(&self.failures.records) = failure.as_ref().and_then(|error| finding(error, keys));
            let newest_s = keys.taken_s.max(incomplete_s).max(records_s);
            self.saves
                .send_if_modified(|known| std::mem::replace(known, newest_s) != newest_s);
        }
    }

    /// Whether any node stores records, or has done so.
    async fn has_records(&self) -> bool {
        let dir = self.dir.clone();
        let has_saved = self.backups.blocking(move || Ok(disk::is_dir(&dir))).await;
        let Some(cluster) = self.cluster.upgrade() else {
            return false;
        };
        self.is_store_enabled
            || has_saved.unwrap_or(false)
            || cluster
                .health()
                .await
                .nodes
                .iter()
                .any(|node| node.store.is_some())
    }

    fn has_topics(&self) -> bool {
        let has_topics = |cluster: Cluster| cluster.partitions().assignments().topics().next().is_some();
        self.cluster.upgrade().is_some_and(has_topics)
    }

    async fn last_backup(&self) -> Option<LastBackup> {
        let layout = Layout::of(&self.dir);
        self.backups
            .blocking(move || LastBackup::read(&layout))
            .await
            .ok()
    }

    /// Saves the topics that are not in `done`, and adds their names to it.
    async fn save(&self, done: &mut BTreeSet<String>) -> Result<(), ArchiveError> {
        let mut options = self.options().await?;
        options.skipped.clone_from(done);
        let progress = Progress::default();
        let saved = self.backups.save(&self.dir, &options, &progress).await?;
        tracing::info!(
            dir = %self.dir.display(),
            number = saved.number,
            new_bytes = progress.bytes(),
            failed_topics = saved.failures.len(),
            "records saved"
        );
        for error in &saved.unreadable_offsets {
            tracing::warn!(error = ?error.to_string(), "a key of a group is left out of the backup");
        }
        done.extend(saved.topics.into_iter().map(|topic| topic.info.name));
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
        options.signer = Some(cluster.identity());
        options.note.clone_from(&self.note);
        options.raft_reserve = Some(cluster.disk_reserve());
        Ok(options)
    }
}

/// Finding about a failed backup of records; `None` if the finding about the keys probably has the same cause.
fn finding(error: &ArchiveError, keys: KeysBackup) -> Option<ServiceFinding> {
    let message = format!("scheduled backup of records: it failed, and is repeated every minute: {error}");
    let mut finding = ServiceFinding::of(ProblemKind::BackupFailed, message);
    match error {
        // Both backups need the same volume, and a quorum.
        ArchiveError::Io { .. }
        | ArchiveError::Volume(_)
        | ArchiveError::Groups(_)
        | ArchiveError::Founding(_)
            if keys.has_failed =>
        {
            return None;
        }
        ArchiveError::Log { cause, .. } if matches!(**cause, LogError::NotStored) => {
            finding.message += ". If this cluster is to store no records, set `backup.records: false`";
            finding.command = Some("rivven-node config check FILE".to_owned());
        }
        ArchiveError::Log { topic, .. } | ArchiveError::Changed { topic, .. } => {
            finding.command = Some(
                ShellCommand::new("rivven-node topic describe")
                    .operand(topic)
                    .to_string(),
            );
        }
        _ => {}
    }
    Some(finding)
}

/// Newest backup of records at the start of the node.
#[derive(Default)]
pub(crate) struct LastBackup {
    is_complete: bool,
    topics: Vec<SavedTopic>,
}

impl LastBackup {
    /// Blocks.
    pub(crate) fn read(layout: &Layout) -> Result<Self, ArchiveError> {
        let Some(name) = layout.manifests()?.pop() else {
            return Ok(Self::default());
        };
        Ok(Self {
            is_complete: name.kind == Kind::Complete,
            topics: layout.manifest(name)?.topics,
        })
    }

    /// Time of its oldest topic, in seconds since 1970; `None` if it lacks a topic, or has none.
    fn complete_s(&self) -> Option<u64> {
        let times_s = self.topics.iter().map(|topic| topic.taken_ms / 1_000);
        times_s.min().filter(|_| self.is_complete)
    }
}

/// State of the node's scheduled backups of the key-value map.
#[derive(Clone, Copy)]
pub(crate) struct KeysBackup {
    /// Time of the latest backup, in seconds since 1970.
    pub(crate) taken_s: Option<u64>,
    /// Whether the last attempt has failed.
    pub(crate) has_failed: bool,
}

/// Decides when records are saved, and of which topics. Pure.
pub(crate) struct Rounds {
    interval: Duration,
    before_start: LastBackup,
    current: Option<Round>,
}

pub(crate) struct Round {
    /// [`KeysBackup::taken_s`] at the start of this round. When that time changes, the next round begins.
    keys_s: Option<u64>,
    /// Time at which the next round begins if the backup of the key-value map is failing.
    ends: Instant,
    /// Names of the topics that this round has saved.
    pub(crate) saved: BTreeSet<String>,
    /// End of the last attempt, if it has failed.
    pub(crate) failed_at: Option<Instant>,
}

impl Rounds {
    pub(crate) const fn new(interval: Duration, before_start: LastBackup) -> Self {
        Self {
            interval,
            before_start,
            current: None,
        }
    }

    /// Returns the current round if an attempt is due. The caller records the result of the attempt in it.
    pub(crate) fn poll_due(&mut self, keys: KeysBackup, now: Instant, now_ms: u64) -> Option<&mut Round> {
        let Some(round) = &self.current else {
            return self.resume(keys, now, now_ms);
        };
        if keys.taken_s != round.keys_s || keys.has_failed && now >= round.ends {
            return Some(self.current.insert(Round {
                keys_s: keys.taken_s,
                ends: now + self.interval,
                saved: BTreeSet::new(),
                failed_at: None,
            }));
        }
        let is_retry_due = round.failed_at.is_some_and(|at| now >= at + RETRY_INTERVAL);
        self.current.as_mut().filter(|_| is_retry_due)
    }

    /// Continues the round that was current when the node stopped, so that a restart adds no version of a topic.
    fn resume(&mut self, keys: KeysBackup, now: Instant, now_ms: u64) -> Option<&mut Round> {
        // Wait for a backup of the key-value map that is due, because it begins a new round.
        let is_recent = |taken_s: u64| (now_ms / 1_000).saturating_sub(taken_s) < self.interval.as_secs();
        if !keys.has_failed && !keys.taken_s.is_some_and(is_recent) {
            return None;
        }
        let last = std::mem::take(&mut self.before_start);
        let topic_count = last.topics.len();
        let mut saved = BTreeSet::new();
        let mut oldest = Duration::ZERO;
        for topic in last.topics {
            // A time in the future tells nothing about the age of a version.
            let age = now_ms.checked_sub(topic.taken_ms).map(Duration::from_millis);
            let follows_keys = Some(topic.taken_ms / 1_000) >= keys.taken_s;
            if let Some(age) = age.filter(|age| follows_keys && *age < self.interval) {
                oldest = oldest.max(age);
                saved.insert(topic.info.name);
            }
        }
        let is_due = !last.is_complete || saved.is_empty() || saved.len() < topic_count;
        let round = self.current.insert(Round {
            keys_s: keys.taken_s,
            ends: now + self.interval.saturating_sub(oldest),
            saved,
            failed_at: None,
        });
        is_due.then_some(round)
    }
}

/// Findings about the last attempts; `None` for one that has succeeded.
#[derive(Default)]
struct LastFailures {
    records: Mutex<Option<ServiceFinding>>,
    copy: Mutex<Option<ServiceFinding>>,
}

impl Service for LastFailures {
    fn name(&self) -> &str {
        "rivven-backup"
    }

    fn schedules_backups(&self) -> bool {
        true
    }

    fn budget(&self) -> ServiceBudget {
        let mut budget = ServiceBudget::default();
        budget.never_blocks = true;
        budget
    }

    fn report(&self) -> ServiceReport {
        let mut report = ServiceReport::default();
        report.findings.extend(lock(&self.records).clone());
        report.findings.extend(lock(&self.copy).clone());
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_of_a_topic_has_its_own_command_even_while_the_keys_fail() {
        let keys = KeysBackup {
            taken_s: None,
            has_failed: true,
        };
        let command = |error| finding(&error, keys).unwrap().command.unwrap();
        let changed = ArchiveError::Changed {
            topic: "orders".to_owned(),
            partition: 0,
        };
        assert_eq!(command(changed), "rivven-node topic describe orders");
        let not_stored = ArchiveError::log("orders")(LogError::NotStored);
        assert_eq!(command(not_stored), "rivven-node config check FILE");
    }

    #[test]
    fn a_failure_of_the_volume_is_reported_unless_the_keys_fail_too() {
        let error = ArchiveError::io("saved".as_ref())(std::io::ErrorKind::StorageFull.into());
        for has_failed in [false, true] {
            let keys = KeysBackup {
                taken_s: None,
                has_failed,
            };
            assert_eq!(finding(&error, keys).is_none(), has_failed);
        }
    }
}
