//! Chooses the backup of keys to restore or export, and finds what earlier ones have beyond it.

use std::{cmp::Reverse, collections::BTreeSet, path::Path};

use rivven_cluster::{
    identity::date_text,
    lifecycle::SavedBackup,
    offline::{self, BackupContent},
};
use rivven_types::codes;

use super::{choice, directory::Directory};
use crate::cli::{
    failure::Failure,
    kv::dump::OWN_KEYS,
    output::{counted, joined, remark},
};

/// Earlier backups are loaded for a comparison until they add up to this size, so that a restore does not wait for long.
const MAX_COMPARED_BYTES: u64 = 2 << 30;

/// Start of the keys that hold the states of entities.
const ENTITY_KEYS: &str = "rivven/entities/";

/// Backup that was chosen from a directory.
pub(crate) struct Chosen {
    pub(crate) saved: SavedBackup,
    pub(crate) content: BackupContent,
    /// Earlier backups of its cluster and those of another history, the newest first.
    earlier: Vec<SavedBackup>,
}

/// Data that an earlier backup has, and the chosen one lacks.
pub(crate) struct Lack {
    pub(crate) backup: SavedBackup,
    /// Description, such as `3 keys, such as jobs/1`.
    pub(crate) what: String,
    /// Whether the chosen backup has failed to save some of it.
    pub(super) is_unsaved: bool,
}

impl Directory {
    /// Newest intact backup of keys, or the last one before `until_ms`. Warns of each one that is damaged, or may be better.
    pub(crate) fn choose_keys(&self, until_ms: Option<u64>) -> Result<Chosen, Failure> {
        let mut unusable = Vec::new();
        while let Some((saved, warnings)) = choice::newest(&self.series, until_ms, &unusable) {
            match offline::read_backup(&saved.file) {
                Ok(content) => {
                    let chosen = self.chosen(saved, content)?;
                    warnings
                        .iter()
                        .for_each(|warning| remark(&format!("warning: {warning}")));
                    return Ok(chosen);
                }
                Err(error) => remark(&format!("warning: a backup is passed over, because {error}")),
            }
            unusable.push(saved);
        }
        let time = if until_ms.is_some() {
            " from before that time"
        } else {
            ""
        };
        let cause = format!("{} has no intact backup of keys{time}", self.path.display());
        let remedy = "`rivven-node backup list` shows what it has";
        Err(Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy))
    }

    /// Backup in `file`, which need not be one of this directory.
    pub(super) fn named_keys(&self, file: &Path) -> Result<Chosen, Failure> {
        let listed = self.series.iter().flat_map(|series| &series.keys);
        let saved = listed
            .into_iter()
            .find(|saved| saved.file.file_name() == file.file_name());
        let saved = saved.ok_or_else(|| {
            let cause = format!("the directory has no backup {}", file.display());
            let remedy = "name one of `rivven-node backup list`, or name the file in place of the directory";
            Failure::new(codes::BACKUP_NOT_FOUND, cause).with_remedy(remedy)
        })?;
        let content = offline::read_backup(&saved.file)?;
        Ok(self.with_earlier(saved, content))
    }

    /// Fails if the directory is shared with a cluster that `content` does not descend from.
    fn chosen(&self, saved: &SavedBackup, content: BackupContent) -> Result<Chosen, Failure> {
        let report = &content.report;
        let ancestors = report.refoundings.iter().map(|refounding| refounding.cluster);
        let lineage = BTreeSet::from_iter(
            ancestors
                .chain([report.cluster])
                .map(|cluster| cluster.to_string()),
        );
        let clusters = BTreeSet::from_iter(self.series.iter().filter_map(|series| series.cluster.clone()));
        if !clusters.is_subset(&lineage) {
            return Err(several_clusters(clusters));
        }
        Ok(self.with_earlier(saved, content))
    }

    fn with_earlier(&self, saved: &SavedBackup, content: BackupContent) -> Chosen {
        let all = self.series.iter().flat_map(|series| &series.keys);
        let is_earlier = |other: &&SavedBackup| {
            let is_before = other.taken_s <= saved.taken_s || other.last_index < saved.last_index;
            *other != saved && (other.is_other_history || is_before)
        };
        let mut earlier = Vec::from_iter(all.filter(is_earlier).cloned());
        earlier.sort_by_key(|other| Reverse((other.is_other_history, other.taken_s, other.last_index)));
        Chosen {
            saved: saved.clone(),
            content,
            earlier,
        }
    }
}

pub(super) fn several_clusters(clusters: BTreeSet<String>) -> Failure {
    let cause = format!(
        "the directory has backups of the clusters {}",
        joined(clusters, ", ")
    );
    Failure::new(codes::BAD_PARAMETER, cause).with_remedy("choose one with --cluster ID")
}

/// Keys below `prefix` that a user can miss: none with a lease, and none of the cluster's own unless `prefix` asks for them.
pub(crate) fn user_keys<'a>(
    content: &'a BackupContent,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, &'a [u8])> {
    let wants_own = prefix.starts_with(OWN_KEYS);
    let entries = content.keys.prefix(prefix);
    let wanted = entries
        .filter(move |(key, entry)| entry.lease.is_none() && (wants_own || !key.starts_with(OWN_KEYS)));
    wanted.map(|(key, entry)| (key, entry.value.as_ref()))
}

/// Keys of the stored entities.
pub(super) fn entity_keys(content: &BackupContent) -> impl Iterator<Item = &str> {
    user_keys(content, ENTITY_KEYS).map(|(key, _)| key)
}

/// Names of the topics, states and services in a backup.
pub(super) fn parts(content: &BackupContent) -> BTreeSet<String> {
    let report = &content.report;
    let topics = content.topics.iter().map(|name| format!("topic {name}"));
    let states = report.states.keys().map(|name| format!("state {name}"));
    let services = report.services.iter().filter(|(_, bytes)| bytes.is_some());
    topics
        .chain(states)
        .chain(services.map(|(name, _)| format!("service {name}")))
        .collect()
}

impl Chosen {
    /// Finds what earlier backups have beyond this one, each thing in the newest backup that has it. With a `prefix`, it
    /// compares only the keys below that.
    pub(crate) fn lacks(&self, prefix: Option<&str>) -> Vec<Lack> {
        let mut known_parts = parts(&self.content);
        let mut known_keys = BTreeSet::new();
        let mut lacks = Vec::new();
        let mut compared_bytes = 0;
        for (index, backup) in self.earlier.iter().enumerate() {
            if compared_bytes > MAX_COMPARED_BYTES {
                let left = counted((self.earlier.len() - index) as u64, "earlier backup");
                remark(&format!(
                    "warning: {left} of keys are not compared with the chosen one, to save time"
                ));
                break;
            }
            compared_bytes += backup.bytes;
            // A damaged backup has nothing to offer.
            let Ok(content) = offline::read_backup(&backup.file) else {
                continue;
            };
            let keys = user_keys(&content, prefix.unwrap_or_default()).map(|(key, _)| key);
            let keys = keys.chain(entity_keys(&content).filter(|_| prefix.is_none()));
            let mut keys = keys
                .filter(|key| self.content.keys.get(key).is_none() && known_keys.insert((*key).to_owned()));
            let keys = keys
                .next()
                .map(|first| format!("{}, such as {first:?}", counted(1 + keys.count() as u64, "key")));
            let mut parts = parts(&content);
            parts.retain(|part| prefix.is_none() && known_parts.insert(part.clone()));
            let is_unsaved = !self.saved.is_complete && parts.iter().any(|part| !part.starts_with("topic "));
            let what = joined(parts.into_iter().chain(keys), ", ");
            if !what.is_empty() {
                let backup = backup.clone();
                lacks.push(Lack {
                    backup,
                    what,
                    is_unsaved,
                });
            }
        }
        lacks
    }
}

impl std::fmt::Display for Lack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let date = date_text(self.backup.taken_s);
        write!(
            f,
            "the chosen backup lacks {}, which the one of {date} has: {}",
            self.what,
            self.backup.file.display()
        )
    }
}
