//! Backups in a directory. Each backup has its own manifest, and all backups share the files of batches.
//!
//! Bytes that a manifest covers are never overwritten, and a manifest is written only after its batches are synced. So
//! an interrupted backup cannot harm an earlier backup.

pub(crate) mod layout;
pub(crate) mod reader;
mod reread;
pub(crate) mod retention;
pub(crate) mod writer;

use std::{collections::BTreeMap, path::Path};

use rivven_cluster::identity::Authorities;

use self::layout::Layout;
use crate::{
    error::ArchiveError,
    manifest::{SavedTopic, count},
    progress::Progress,
};

/// Backup in a directory, from [`list`].
#[derive(Debug)]
#[non_exhaustive]
pub struct Listed {
    /// Number of the backup. Later backups have higher numbers.
    pub number: u64,
    /// Whether the backup has records that the cluster has since lost. Such a backup is never deleted automatically.
    pub is_other_history: bool,
    /// Topics of the backup, or an error if its manifest is damaged.
    pub topics: Result<Vec<SavedTopic>, ArchiveError>,
}

/// Backups in `dir`, the oldest first. Blocks.
///
/// # Errors
/// The directory cannot be read, or has no backup.
pub fn list(dir: &Path) -> Result<impl DoubleEndedIterator<Item = Listed> + use<>, ArchiveError> {
    list_in(Layout::of(dir))
}

fn list_in(layout: Layout) -> Result<impl DoubleEndedIterator<Item = Listed>, ArchiveError> {
    Ok(layout.expected_manifests()?.into_iter().map(move |name| Listed {
        number: name.number,
        is_other_history: name.kind == layout::Kind::OtherHistory,
        topics: layout.manifest(name).map(|manifest| manifest.topics),
    }))
}

/// Reads all backups in `dir`, and returns an error for each damaged file. With `authorities`, also returns one for each
/// backup that no node or operator under them has signed. Blocks.
///
/// # Errors
/// As [`list`].
pub fn verify(
    dir: &Path,
    authorities: Option<&Authorities>,
    progress: &Progress,
) -> Result<Vec<ArchiveError>, ArchiveError> {
    let mut layout = Layout::of(dir);
    layout.authorities = authorities.cloned();
    let mut unproven = BTreeMap::new();
    let mut damage = Vec::new();
    let mut files = BTreeMap::new();
    // Collect each file once, from the newest backup that uses it. Backups share files and only append to them, so
    // checking the part that the newest backup uses also checks the parts that older backups use.
    for listed in list_in(layout.clone())?.rev() {
        for topic in listed
            .topics
            .map_err(|error| damage.push(error))
            .unwrap_or_default()
        {
            if let (Some(_), Err(error)) = (&layout.authorities, topic.require_proven(&layout.root)) {
                unproven.insert(topic.info.name.clone(), error);
            }
            for file in topic.files() {
                let (_, _, backups) = files.entry(file.name()).or_insert_with(|| {
                    progress.expect(count(&file.offsets));
                    (
                        topic.info.name.clone(),
                        file.clone(),
                        listed.number..=listed.number,
                    )
                });
                *backups = listed.number..=*backups.end();
            }
        }
    }
    damage.extend(unproven.into_values());
    damage.extend(layout.heads(layout.authorities.as_ref()).err());
    for (topic, file, backups) in files.values() {
        if let Err(mut found) = reader::check(&layout, topic, file, progress) {
            if let ArchiveError::Damaged { cause, .. } = &mut found.error {
                let users = match backups.clone().into_inner() {
                    (first, last) if first == last => format!("backup {last} uses"),
                    (first, last) => format!("backups {first} to {last} use"),
                };
                *cause = format!("{cause} ({users} the file)");
            }
            damage.push(found.error);
        }
    }
    Ok(damage)
}
