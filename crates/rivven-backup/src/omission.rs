//! [`Omission`]: records that an earlier backup has, and the chosen one lacks. Pure.

use std::collections::BTreeMap;

use crate::manifest::{SavedTopic, count};

/// Records of one topic that an earlier backup has, and the chosen one lacks. They were deleted, have expired or were lost
/// in between.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Omission {
    /// Name of the topic. The chosen backup may lack it altogether.
    pub topic: String,
    /// Number of the earlier backup that has most of these records.
    pub backup: u64,
    /// Time of that backup, in milliseconds since 1970.
    pub taken_ms: u64,
    /// Number of these records.
    pub records: u64,
}

/// Omissions of the `chosen` topics. `earlier` has the topics of each backup with its number, the newest first. With
/// `is_whole`, it also finds the topics that were not chosen, and are older than the chosen backup.
pub(crate) fn find(
    chosen: &[SavedTopic],
    is_whole: bool,
    earlier: impl Iterator<Item = (u64, Vec<SavedTopic>)>,
) -> Vec<Omission> {
    let by_name = BTreeMap::from_iter(chosen.iter().map(|topic| (&topic.info.name, topic)));
    let chosen_ms = chosen
        .iter()
        .map(|topic| topic.taken_ms)
        .max()
        .unwrap_or(u64::MAX);
    let mut found = BTreeMap::<String, Omission>::new();
    for (backup, topics) in earlier {
        for topic in topics {
            let records = match by_name.get(&topic.info.name) {
                Some(later) if topic.taken_ms < later.taken_ms => lacked(&topic, later),
                None if is_whole && topic.taken_ms < chosen_ms => topic.records(),
                Some(_) | None => 0,
            };
            if records > found.get(&topic.info.name).map_or(0, |known| known.records) {
                let omission = Omission {
                    topic: topic.info.name.clone(),
                    backup,
                    taken_ms: topic.taken_ms,
                    records,
                };
                found.insert(topic.info.name, omission);
            }
        }
    }
    found.into_values().collect()
}

/// Number of records in `earlier` whose offsets `later` lacks.
fn lacked(earlier: &SavedTopic, later: &SavedTopic) -> u64 {
    if earlier.id != later.id {
        return earlier.records();
    }
    let pairs = earlier.partitions.iter().zip(&later.partitions);
    let shared = pairs.map(|(one, other)| {
        count(&(one.offsets.start.max(other.offsets.start)..one.offsets.end.min(other.offsets.end)))
    });
    earlier
        .records()
        .saturating_sub(shared.fold(0, u64::saturating_add))
}
