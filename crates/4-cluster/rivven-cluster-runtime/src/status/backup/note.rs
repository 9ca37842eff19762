//! [`BackupNote`]: what the cluster knows of the backups that one schedule or job makes of one kind of data.
//!
//! A note is a key below `rivven/backups/`, with JSON as its value. So it outlives the writer and its volume, and a backup
//! that never comes can be missed.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use rivven_cluster_client::{Kv, Swap};
use rivven_raft::{Consistency, keys::KvStore, recovery::BackupReport};
use rivven_transport_rpc::internal::unix_ms;
use rivven_types::{NodeId, internal::SplitMix64};
use serde::{Deserialize, Serialize};

const PREFIX: &str = "rivven/backups/";

/// Limits of what is read: the number of notes, the size of one in bytes, and the characters of a failure.
const MAX_NOTES: usize = 512;
const MAX_NOTE_BYTES: usize = 16 << 10;
const MAX_FAILURE_CHARS: usize = 1_000;

/// Number of attempts to store a note.
const ATTEMPTS: usize = 3;

const DAY_S: u64 = 86_400;

/// Time for which a volume must have room at the current growth.
const FORECAST_S: u64 = 3 * DAY_S;

/// A backup leaves `1 / RESERVE_SHARE` of its volume free, because a node on the same volume may need the space. This
/// reserve is at most [`MAX_RESERVE_BYTES`].
const RESERVE_SHARE: u64 = 10;
const MAX_RESERVE_BYTES: u64 = 2 << 30;

/// Kind of data that a [`BackupNote`] is about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum BackupKind {
    /// Keys, with the states and services.
    #[default]
    Keys,
    /// Records of topics.
    Records,
    /// Copy of the backup directory, by `backup.copy_program`.
    Copy,
}

impl BackupKind {
    /// All kinds.
    pub const ALL: &[Self] = &[Self::Keys, Self::Records, Self::Copy];

    /// Name as in JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Records => "records",
            Self::Copy => "copy",
        }
    }
}

/// Age and room of the backups that one schedule or job makes of one kind of data. Times are in seconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BackupNote {
    /// Kind of data.
    pub kind: BackupKind,
    /// Node whose schedule makes the backups; `None` for a command.
    pub node: Option<NodeId>,
    /// Directory or file of the backups, on the machine that writes them.
    pub place: String,
    /// Time between two backups; `None` if nobody has promised one.
    pub interval_s: Option<u64>,
    /// Time at which the interval was promised.
    pub since_s: u64,
    /// Time of the last backup that lacks nothing.
    pub taken_s: Option<u64>,
    /// Time of the last backup of the keys, and of each state and service.
    pub parts: BTreeMap<String, u64>,
    /// Time of the last backup of records whose run knew all topics. If a topic of that backup is missing now, it was
    /// deleted. If one of a later backup is missing, the cluster has lost it together with the note of that backup.
    pub listed_s: Option<u64>,
    /// Reason why the last run has not saved everything.
    pub failure: Option<String>,
    /// Bytes that the last run has written.
    pub written_bytes: u64,
    /// Free space that the coming backups need, at the rate of the last two.
    pub needed_bytes: u64,
    /// Space that backups may still use on the volume; `None` if that is unknown.
    pub free_bytes: Option<u64>,
}

/// Result of one run, for [`BackupNote::store`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BackupRun {
    /// Time of the run, in seconds since 1970.
    pub taken_s: u64,
    /// Reason why the run has not saved everything.
    pub failure: Option<String>,
    /// Names of the parts that it has saved.
    pub parts: Vec<String>,
    /// Whether it knew all topics, and has added a backup of records.
    pub has_listed: bool,
    /// Bytes that it has written; `None` if it has ended without a backup.
    pub written_bytes: Option<u64>,
    /// Bytes by which the directory has grown, after old backups were deleted.
    pub growth_bytes: u64,
    /// Number of backups that can be added before the first one is deleted; 0 if none is ever deleted.
    pub versions_left: u64,
    /// Result of [`Self::free_bytes_in`].
    pub free_bytes: Option<u64>,
}

impl BackupRun {
    /// Run that ends now, and has failed if there is a `failure`.
    #[must_use]
    pub fn now(failure: Option<String>) -> Self {
        Self {
            taken_s: unix_ms() / 1_000,
            failure,
            ..Self::default()
        }
    }

    /// Run that has just saved the backup of keys that `report` describes.
    #[must_use]
    pub fn of_keys(report: &BackupReport) -> Self {
        let (saved, lacked): (Vec<_>, Vec<_>) =
            report.services.iter().partition(|(_, bytes)| bytes.is_some());
        let lacked = Vec::from_iter(lacked.iter().map(|(name, _)| name.as_str())).join(", ");
        let states = report.states.keys().map(|name| format!("state {name}"));
        let services = saved.iter().map(|(name, _)| format!("service {name}"));
        Self {
            parts: ["keys".to_owned()]
                .into_iter()
                .chain(states)
                .chain(services)
                .collect(),
            written_bytes: Some(report.bytes),
            ..Self::now((!lacked.is_empty()).then(|| format!("the backup lacks {lacked}")))
        }
    }

    /// Space that backups may still use on the volume of `dir`; `None` if its size is unknown. Blocks.
    ///
    /// They leave a tenth of the volume free, or 2 GiB if that is less.
    #[must_use]
    pub fn free_bytes_in(dir: &Path) -> Option<u64> {
        let space = rivven_disk::space(dir).ok()?;
        let reserve = (space.size / RESERVE_SHARE).min(MAX_RESERVE_BYTES);
        Some(space.free.saturating_sub(reserve))
    }
}

impl BackupNote {
    /// Note of the schedule of `node`, or of a command, before its first run.
    #[must_use]
    pub fn new(kind: BackupKind, node: Option<NodeId>, place: &Path, interval: Option<Duration>) -> Self {
        let place = std::path::absolute(place).unwrap_or_else(|_| place.to_owned());
        let place: PathBuf = place.components().collect();
        Self {
            kind,
            node,
            place: place.display().to_string(),
            interval_s: interval.map(|interval| interval.as_secs()),
            since_s: unix_ms() / 1_000,
            ..Self::default()
        }
    }

    /// Key of the note. All commands that promise no interval share one, so single backups leave no further keys.
    #[must_use]
    pub fn key(&self) -> String {
        let kind = self.kind.as_str();
        match (self.node, self.interval_s) {
            (Some(node), _) => format!("{PREFIX}{kind}/node-{node}"),
            (None, Some(_)) => {
                let bytes = self.place.bytes();
                let hash = bytes.fold(0, |hash, byte| SplitMix64::mix(hash ^ u64::from(byte)));
                format!("{PREFIX}{kind}/job-{hash:016x}")
            }
            (None, None) => format!("{PREFIX}{kind}/command"),
        }
    }

    /// Time after which the next backup is overdue: two intervals after the last, or two days without an interval.
    #[must_use]
    pub fn due_s(&self) -> u64 {
        let last_s = match self.interval_s {
            Some(_) => self.taken_s.unwrap_or_default().max(self.since_s),
            None => self.taken_s.unwrap_or(self.since_s),
        };
        last_s.saturating_add(self.interval_s.unwrap_or(DAY_S).saturating_mul(2))
    }

    /// Returns this note, with the history of the `stored` one and the result of `run`.
    #[must_use]
    pub fn after(&self, stored: Option<&Self>, run: Option<&BackupRun>) -> Self {
        let mut note = stored.unwrap_or(self).clone();
        let is_new_place = note.place != self.place;
        if is_new_place || note.interval_s != self.interval_s {
            note.since_s = self.since_s;
            note.interval_s = self.interval_s;
        }
        if is_new_place {
            note = Self {
                taken_s: note.taken_s,
                parts: note.parts,
                ..self.clone()
            };
        }
        let Some(run) = run else {
            return note;
        };
        if let Some(written) = run.written_bytes {
            // The first run copies everything, and so says nothing about the next.
            let is_first = is_new_place || note.taken_s.is_none();
            note.forecast(if is_first { 0 } else { written }, run);
        }
        note.free_bytes = run.free_bytes;
        if run.has_listed {
            note.listed_s = Some(run.taken_s);
        }
        let failure = run.failure.as_ref();
        note.failure = failure.map(|failure| failure.chars().take(MAX_FAILURE_CHARS).collect());
        if failure.is_none() {
            note.taken_s = Some(run.taken_s);
            // A clock that was ahead must not postpone the next finding.
            note.since_s = note.since_s.min(run.taken_s);
            note.parts.clear();
        }
        note.parts
            .extend(run.parts.iter().map(|part| (part.clone(), run.taken_s)));
        note
    }

    fn forecast(&mut self, written: u64, run: &BackupRun) {
        // A single large run, as after an import, is no rate.
        let rate = written.min(self.written_bytes);
        let runs = (FORECAST_S / self.interval_s.unwrap_or(DAY_S).max(1)).max(2);
        let until_kept = rate.saturating_mul(run.versions_left);
        let growth = rate.min(run.growth_bytes).saturating_mul(runs);
        // The next backup is written before an old one is deleted.
        self.needed_bytes = written.saturating_add(until_kept.max(growth));
        self.written_bytes = written;
    }

    /// Note with the key of this one, as the cluster has it.
    ///
    /// # Errors
    /// The key cannot be read.
    pub async fn load(&self, kv: &Kv) -> Result<Option<Self>, String> {
        let entry = kv.get(&self.key(), Consistency::Linearizable).await;
        let entry = entry.map_err(|error| error.to_string())?;
        Ok(entry.and_then(|entry| decode(&entry.value)))
    }

    /// Adds `run` to the note in the cluster. Without a run, it only promises the interval.
    ///
    /// # Errors
    /// Cause of the last attempt. The writer needs the permission to write `rivven/backups/`.
    pub async fn store(&self, kv: &Kv, run: Option<&BackupRun>) -> Result<(), String> {
        self.change(kv, &|stored| Some(self.after(stored.as_ref(), run)))
            .await
    }

    /// Tells the cluster of a complete backup from `taken_s` that a schedule has found at its start.
    ///
    /// A restored cluster does not know of the last backup. Without this call, a
    /// backup would seem overdue until the next one. A failure is only logged.
    pub async fn store_found(&self, kv: &Kv, taken_s: u64) {
        // A backup from the future tells nothing about its age.
        let found_s = Some(taken_s).filter(|taken_s| *taken_s <= unix_ms() / 1_000);
        let with_found = |stored: Option<Self>| {
            let mut note = self.after(stored.as_ref(), None);
            note.taken_s = note.taken_s.max(found_s);
            Some(note)
        };
        if let Err(cause) = self.change(kv, &with_found).await {
            tracing::warn!(cause, "the cluster has not learned of the last {self}");
        }
    }

    /// Replaces the stored note with the result of `change`, unless that is `None`.
    pub(crate) async fn change(
        &self,
        kv: &Kv,
        change: &(dyn Fn(Option<Self>) -> Option<Self> + Sync),
    ) -> Result<(), String> {
        let key = self.key();
        let attempt = || async {
            let entry = kv.get(&key, Consistency::Linearizable).await;
            let entry = entry.map_err(|error| error.to_string())?;
            let stored = entry.as_ref().and_then(|entry| decode(&entry.value));
            let Some(note) = change(stored.clone()).filter(|note| Some(note) != stored.as_ref()) else {
                return Ok(());
            };
            let value = serde_json::to_vec(&note).map_err(|error| error.to_string())?;
            let revision = entry.map(|entry| entry.mod_revision);
            match kv.swap(&key, revision, Some(value.into())).await {
                Ok(Swap::Done { .. }) => Ok(()),
                Ok(_) => Err(format!("another program has changed the key {key}")),
                Err(error) => Err(error.to_string()),
            }
        };
        for _ in 1..ATTEMPTS {
            if Box::pin(attempt()).await.is_ok() {
                return Ok(());
            }
        }
        Box::pin(attempt()).await
    }
}

/// Names the kind and the writer, as in `backup of keys in /mnt/backups by node 1`.
impl fmt::Display for BackupNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let subject = match self.kind {
            BackupKind::Keys => "backup of keys in",
            BackupKind::Records => "backup of records in",
            BackupKind::Copy => "copy of",
        };
        write!(f, "{subject} {}", self.place.escape_debug())?;
        self.node.map_or(Ok(()), |node| write!(f, " by node {node}"))
    }
}

fn decode(value: &[u8]) -> Option<BackupNote> {
    let note = (value.len() <= MAX_NOTE_BYTES).then(|| serde_json::from_slice(value));
    note?.ok()
}

/// All notes that this release understands.
pub(crate) fn all_in(kv: &KvStore) -> Vec<BackupNote> {
    let entries = kv.prefix(PREFIX).take(MAX_NOTES);
    let notes = entries.filter_map(|(key, entry)| decode(&entry.value).filter(|note| note.key() == key));
    notes.collect()
}
