//! Sums of the figures that the nodes report about topics and consumer groups.

use std::collections::BTreeMap;

use rivven_cluster_runtime::{GroupStatus, TopicStatus};

use super::survey::Survey;

pub(super) fn topics(survey: &Survey) -> Vec<TopicStatus> {
    let mut sums = BTreeMap::<&str, TopicStatus>::new();
    for part in survey.reports().flat_map(|(_, report)| &report.built_in.topics) {
        let Some(sum) = sums.get_mut(part.name.as_str()) else {
            sums.insert(&part.name, part.clone());
            continue;
        };
        sum.partitions = sum.partitions.max(part.partitions);
        let counts = sum.counted_partitions.zip(part.counted_partitions);
        sum.counted_partitions = counts.map(|(sum, part)| sum.saturating_add(part));
        sum.records = sum.records.saturating_add(part.records);
        sum.backup_taken_s = sum.backup_taken_s.max(part.backup_taken_s);
        sum.bytes = sum.bytes.saturating_add(part.bytes);
        sum.lag = sum.lag.saturating_add(part.lag);
    }
    sums.into_values().collect()
}

pub(super) fn groups(survey: &Survey) -> Vec<GroupStatus> {
    let mut sums = BTreeMap::<&str, GroupStatus>::new();
    for part in survey.reports().flat_map(|(_, report)| &report.built_in.groups) {
        let sum = sums.entry(&part.name).or_default();
        sum.name.clone_from(&part.name);
        sum.members = sum.members.max(part.members);
        sum.summed_groups = sum.summed_groups.max(part.summed_groups);
        sum.lag = sum.lag.saturating_add(part.lag);
    }
    sums.into_values().collect()
}
