//! [`Omission`]: records that an earlier backup has, and the chosen one lacks. Pure.

use std::{
    collections::BTreeMap,
    ops::Range,
    path::{Path, PathBuf},
};

use rivven_cluster::TopicId;

use crate::manifest::{SavedTopic, count};

/// Records of one topic that an earlier backup has, and the chosen one lacks. They were deleted, have expired or were lost
/// in between.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Omission {
    /// Name of the topic. The chosen backup may lack it altogether.
    pub topic: String,
    /// Directory of the earlier backup that has most of these records.
    pub dir: PathBuf,
    /// Number of that backup in its directory.
    pub backup: u64,
    /// Time of that backup, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Whether that backup is protected from deletion, because the cluster has lost records of it.
    pub is_other_history: bool,
    /// Number of these records in that backup.
    pub records: u64,
    /// Number of these records that only further backups have.
    pub further_records: u64,
}

/// Backup with which the chosen one is compared.
pub(crate) struct Compared<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) number: u64,
    pub(crate) is_other_history: bool,
    pub(crate) topics: Vec<SavedTopic>,
}

/// Offsets that the chosen backup lacks, of all topics that had one name.
#[derive(Default)]
struct Lacked(BTreeMap<(TopicId, usize), Vec<Range<u64>>>);

/// Omissions of the `chosen` topics. Among backups that have equally many records, it names the first of `compared`. With
/// `is_whole`, it also finds the topics that were not chosen, and are older than the chosen backup.
pub(crate) fn find<'a>(
    chosen: &[SavedTopic],
    is_whole: bool,
    compared: impl Iterator<Item = Compared<'a>>,
) -> Vec<Omission> {
    let by_name = BTreeMap::from_iter(chosen.iter().map(|topic| (&topic.info.name, topic)));
    let chosen_ms = chosen
        .iter()
        .map(|topic| topic.taken_ms)
        .max()
        .unwrap_or(u64::MAX);
    let mut found = BTreeMap::<String, Omission>::new();
    let mut lacked = BTreeMap::<String, Lacked>::new();
    for backup in compared {
        for topic in &backup.topics {
            let name = &topic.info.name;
            let later = by_name.get(name).copied();
            let is_earlier = match later {
                Some(later) => topic.taken_ms < later.taken_ms,
                None => is_whole && topic.taken_ms < chosen_ms,
            };
            if !is_earlier {
                continue;
            }
            let records = lacked.entry(name.clone()).or_default().add(topic, later);
            if records > found.get(name).map_or(0, |known| known.records) {
                let omission = Omission {
                    topic: name.clone(),
                    dir: backup.dir.to_owned(),
                    backup: backup.number,
                    taken_ms: topic.taken_ms,
                    is_other_history: backup.is_other_history,
                    records,
                    further_records: 0,
                };
                found.insert(name.clone(), omission);
            }
        }
    }
    for (name, omission) in &mut found {
        let all = lacked.remove(name).map_or(0, Lacked::count);
        omission.further_records = all.saturating_sub(omission.records);
    }
    found.into_values().collect()
}

impl Lacked {
    /// Adds the offsets that `earlier` has and `later` lacks, and returns their number.
    fn add(&mut self, earlier: &SavedTopic, later: Option<&SavedTopic>) -> u64 {
        let later = later.filter(|later| later.id == earlier.id);
        let mut records = 0_u64;
        for (number, partition) in earlier.partitions.iter().enumerate() {
            let had = &partition.offsets;
            let kept = later.and_then(|later| later.partitions.get(number));
            let kept = kept.map_or(0..0, |partition| partition.offsets.clone());
            let before = had.start..had.end.min(kept.start);
            let after = had.start.max(kept.end)..had.end;
            for range in [before, after].into_iter().filter(|range| !range.is_empty()) {
                records = records.saturating_add(count(&range));
                self.0.entry((earlier.id, number)).or_default().push(range);
            }
        }
        records
    }

    /// Number of distinct offsets.
    fn count(self) -> u64 {
        let mut records = 0_u64;
        for mut ranges in self.0.into_values() {
            ranges.sort_by_key(|range| range.start);
            let mut end = 0;
            for range in ranges {
                records = records.saturating_add(range.end.saturating_sub(range.start.max(end)));
                end = range.end.max(end);
            }
        }
        records
    }
}
