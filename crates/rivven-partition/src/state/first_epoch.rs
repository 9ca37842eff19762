//! First epochs of new partitions, which must exceed those of a deleted topic of the same name.

use std::sync::Arc;

use super::PartitionState;
use crate::{LeaderEpoch, PartitionEpoch, TopicId};

/// Level of the feature `rivven` from which on new partitions begin above the epochs of deleted ones.
const LEVEL: u32 = 6;

impl PartitionState {
    /// Lets the new partitions of `topic`, from `first` on, begin with an epoch above the generation, once any topic was
    /// deleted. An epoch grows by one per log entry at most, so this exceeds every earlier one, and the names of deleted
    /// topics need not be kept.
    pub(super) fn raise_first_epochs(&mut self, level: u32, topic: TopicId, first: u32) {
        let has_deleted = self.next_topic > self.map.topics.len() as u64;
        if level < LEVEL || !has_deleted {
            return;
        }
        let Some(topic) = Arc::make_mut(&mut self.map.topics).get_mut(topic) else {
            return;
        };
        let epoch = self.map.generation.saturating_add(1);
        let is_shard_set = topic.is_shard_set();
        for partition in first..topic.partition_count() {
            if let Some(cell) = topic.cells.get_mut(partition) {
                // The owner of a deleted shard of the same name may act until its lease ends.
                cell.cleared &= !is_shard_set;
                cell.leader_epoch = LeaderEpoch(epoch);
                cell.partition_epoch = PartitionEpoch(epoch);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::{ApplyAt, PartitionCommand, testing::cluster};

    #[test]
    fn a_topic_that_is_created_again_continues_above_its_former_epochs() {
        for level in [5, 6] {
            let (mut state, _) = cluster(&[""]);
            let mut apply = |command| {
                let log_index = state.generation() + 1;
                state.apply(ApplyAt { log_index, level }, command).unwrap();
                let epoch = |partition| Some(state.map().leader("t", partition)?.1.0);
                (
                    state.map().topic("t").map(|topic| topic.get().id),
                    [0, 1].map(epoch),
                )
            };
            let create = || PartitionCommand::CreateTopic {
                name: "t".into(),
                replication_factor: 1,
                allow_fewer_replicas: false,
                settings: BTreeMap::new(),
                assignment: vec![vec![1]],
            };
            assert_eq!(apply(create()).1, [Some(1), None], "nothing was deleted yet");
            apply(PartitionCommand::DeleteTopic { name: "t".into() });
            let (topic, [first, _]) = apply(create());
            let (_, epochs) = apply(PartitionCommand::AddPartitions {
                topic: topic.unwrap(),
                first: 1,
                assignment: vec![vec![1]],
            });
            let now = state.generation();
            let expected = if level == 6 { [now, now + 1] } else { [1, 1] };
            assert_eq!(
                (first, epochs),
                (Some(expected[0]), expected.map(Some)),
                "level {level}"
            );
        }
    }
}
