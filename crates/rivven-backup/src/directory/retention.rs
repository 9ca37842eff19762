//! Decides which backups of a directory are deleted. Pure.
//!
//! A *version* of a topic is what one run has saved of it. A run that fails on a topic, or that was not asked for it,
//! carries the topic's last version over into its own manifest, and so adds no version.
//!
//! With the limit `keep`, a directory keeps:
//!
//! - its newest `keep` backups
//! - for each topic of the newest backup, the backups that have saved its newest `keep` versions
//! - all backups of another history, which count towards neither of these rules
//! - a backup of each version that is not known to be from the founding of the running cluster, or from one of its ancestors
//!
//! So the runs that save one topic never displace the versions of another. A topic that was deleted from the cluster is
//! not in the newest backup, and leaves the directory with the last backup that has it.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroUsize,
};

use rivven_cluster::TopicId;

use super::layout::{Kind, ManifestName};
use crate::{
    error::ArchiveError,
    manifest::{Manifest, SavedTopic},
};

/// Ids of some foundings. `None` stands for the versions that name no founding.
pub(crate) type FoundingIds = BTreeSet<Option<String>>;

/// Returns the oldest backup of each version that has records and `is_foreign`, unless a backup of another history has that
/// version too. `names` are all backups, the oldest first, and `read` reads the manifest of one.
pub(super) fn holders(
    names: &[ManifestName],
    is_foreign: impl Fn(&SavedTopic) -> bool,
    read: impl Fn(ManifestName) -> Result<Manifest, ArchiveError>,
) -> BTreeSet<ManifestName> {
    let (set_aside, current): (Vec<ManifestName>, Vec<ManifestName>) =
        names.iter().partition(|name| name.kind == Kind::OtherHistory);
    let mut versions = BTreeMap::new();
    for name in set_aside.into_iter().chain(current) {
        for topic in read(name).unwrap_or_default().topics {
            if topic.records() > 0 && is_foreign(&topic) {
                versions.entry((topic.id, topic.taken_ms)).or_insert(name);
            }
        }
    }
    let holders = versions.into_values();
    holders.filter(|name| name.kind != Kind::OtherHistory).collect()
}

/// Returns the backups to delete. `names` are all backups, the oldest first, and `read` reads the manifest of one.
pub(super) fn surplus(
    names: &[ManifestName],
    keep: NonZeroUsize,
    read: impl Fn(ManifestName) -> Result<Manifest, ArchiveError>,
) -> Vec<ManifestName> {
    let keep = keep.get();
    let mut topics: Option<BTreeMap<String, Versions>> = None;
    let mut newer_backups = 0;
    let mut older = Vec::new();
    for &name in names.iter().rev() {
        let manifest = read(name);
        if let Ok(manifest) = &manifest {
            let unseen = |topic: &SavedTopic| (topic.info.name.clone(), Versions::default());
            topics.get_or_insert_with(|| manifest.topics.iter().map(unseen).collect());
        }
        if name.kind == Kind::OtherHistory {
            continue;
        }
        // A manifest that only could not be read this time may have a version of any topic.
        let may_be_needed = matches!(manifest, Err(ArchiveError::Io { .. }))
            && topics
                .iter()
                .flatten()
                .any(|(_, versions)| versions.0.len() < keep);
        if newer_backups >= keep && !may_be_needed {
            older.push(name);
        }
        let Ok(manifest) = manifest else { continue };
        newer_backups += 1;
        for topic in &manifest.topics {
            if let Some(versions) = topics
                .as_mut()
                .and_then(|topics| topics.get_mut(&topic.info.name))
            {
                versions.note(topic, name, keep);
            }
        }
    }
    let versions = topics.iter().flatten().flat_map(|(_, versions)| &versions.0);
    let needed: BTreeSet<ManifestName> = versions.map(|version| version.backup).collect();
    older.retain(|name| !needed.contains(name));
    older
}

/// Newest versions of one topic, the newest first.
#[derive(Default)]
struct Versions(Vec<Version>);

struct Version {
    id: TopicId,
    taken_ms: u64,
    /// Oldest backup that has this version. Its run has reported the version as saved, under this number.
    backup: ManifestName,
}

impl Versions {
    /// Records that `backup` has `topic`. Call it for the newest backup first.
    fn note(&mut self, topic: &SavedTopic, backup: ManifestName, keep: usize) {
        let is_same = |version: &&mut Version| version.id == topic.id && version.taken_ms == topic.taken_ms;
        if let Some(version) = self.0.last_mut().filter(is_same) {
            version.backup = backup;
        } else if self.0.len() < keep {
            self.0.push(Version {
                id: topic.id,
                taken_ms: topic.taken_ms,
                backup,
            });
        }
    }
}
