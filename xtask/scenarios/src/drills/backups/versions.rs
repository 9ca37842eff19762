//! [`Versions`]: the backups that have appeared on the volume, and the check that the last ones are still there.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Context as _, Result, ensure};

use super::site::{Site, VOLUME};

/// Number of versions that the schedule and the job keep.
pub(super) const KEEP: usize = 3;

/// Name under which the keys are listed beside the topics.
pub(super) const KEYS: &str = "(keys)";

/// One backup of the keys or of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    /// Time or file name, which tells it from the others.
    id: String,
    pub(super) records: u64,
}

/// All versions that were ever seen of the keys and of each topic, the oldest first.
#[derive(Default)]
pub(super) struct Versions {
    seen: BTreeMap<String, Vec<Version>>,
    /// Topics that are deleted on purpose, so that their versions leave the volume.
    deleted: BTreeSet<String>,
}

/// Directory of the records on the volume.
pub(super) fn records_dir(site: &Site) -> Result<String> {
    let name = names(site)?.into_iter().find(|name| name.ends_with("-records"));
    Ok(format!("{VOLUME}/{}", name.context("no records are saved")?))
}

fn names(site: &Site) -> Result<BTreeSet<String>> {
    let entries = fs::read_dir(site.path(VOLUME))?.flatten();
    Ok(entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect())
}

fn on_volume(site: &Site) -> Result<BTreeMap<String, BTreeSet<Version>>> {
    let mut found = BTreeMap::<String, BTreeSet<Version>>::new();
    let files = names(site)?.into_iter().filter(|name| name.contains(".backup"));
    let of_keys = files.map(|name| Version {
        id: name.replace(".other-history", ""),
        records: 0,
    });
    found.insert(KEYS.to_owned(), of_keys.collect());
    let Ok(dir) = records_dir(site) else {
        return Ok(found);
    };
    let listed = site.json(&format!("{} list {dir}", site.for_records))?;
    let series = listed.pointer("/series/0").unwrap_or(&listed);
    let backups = series["backups"].as_array().context("no backups")?;
    ensure!(
        backups.iter().all(|backup| backup["damage"].is_null()),
        "{listed}"
    );
    for topic in backups
        .iter()
        .flat_map(|backup| backup["topics"].as_array().into_iter().flatten())
    {
        let version = Version {
            id: topic["taken_ms"].to_string(),
            records: topic["records"].as_u64().context("no count")?,
        };
        found
            .entry(topic["name"].as_str().context("no name")?.to_owned())
            .or_default()
            .insert(version);
    }
    Ok(found)
}

impl Versions {
    /// Notes the new versions. Fails if one of the last [`KEEP`] of the keys or of a topic is gone.
    pub(super) fn check(&mut self, site: &Site) -> Result<()> {
        let found = on_volume(site)?;
        for (name, versions) in &found {
            let seen = self.seen.entry(name.clone()).or_default();
            let new = Vec::from_iter(versions.iter().filter(|version| !seen.contains(version)).cloned());
            seen.extend(new);
        }
        for (name, seen) in self.seen.iter().filter(|(name, _)| !self.deleted.contains(*name)) {
            for version in seen.iter().rev().take(KEEP) {
                let is_kept = found.get(name).is_some_and(|versions| versions.contains(version));
                ensure!(
                    is_kept,
                    "{version:?} is one of the last {KEEP} of {name}, and is gone"
                );
            }
        }
        Ok(())
    }

    pub(super) fn forget(&mut self, topic: &str) {
        self.deleted.insert(topic.to_owned());
    }

    pub(super) fn of(&self, name: &str) -> &[Version] {
        self.seen.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn total(&self) -> usize {
        self.seen.values().map(Vec::len).sum()
    }
}
