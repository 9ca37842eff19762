//! First epochs of new partitions, which must exceed those of a deleted topic of the same name.

use std::sync::Arc;

use super::PartitionState;
use crate::{Applied, LeaderEpoch, PartitionCommand, PartitionEpoch, PartitionResponse};

/// Level of the feature `rivven` from which on new partitions begin above the epochs of deleted ones.
const LEVEL: u32 = 6;

impl PartitionState {
    /// [`Self::apply`] at the finalised `level` of the feature `rivven`.
    ///
    /// From level 6 on, once any topic was deleted, new partitions begin with an epoch above the generation. An epoch
    /// grows by one per log entry at most, so this exceeds every earlier one, and the names of deleted topics need not
    /// be kept.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_at_level(
        &mut self,
        level: u32,
        log_index: u64,
        command: PartitionCommand,
    ) -> PartitionResponse {
        let extended = match &command {
            PartitionCommand::AddPartitions { topic, first, .. } => Some((*topic, *first)),
            _ => None,
        };
        let applied = self.apply_command(level, log_index, command)?;
        let added = match applied {
            Applied::TopicCreated { topic, .. } => Some((topic, 0)),
            _ => extended,
        };
        let has_deleted = self.next_topic > self.map.topics.len() as u64;
        if let Some((topic, first)) = added.filter(|_| level >= LEVEL && has_deleted)
            && let Some(topic) = Arc::make_mut(&mut self.map.topics).get_mut(topic)
        {
            let epoch = self.map.generation.saturating_add(1);
            let is_shard_set = topic.is_shard_set();
            for partition in first..topic.partition_count() {
                if let Some(cell) = topic.cells.get_mut(partition) {
                    // The owner of a deleted shard of the same name may act until its lease ends.
                    cell.cleared &= !is_shard_set;
                    (cell.leader_epoch, cell.partition_epoch) = (LeaderEpoch(epoch), PartitionEpoch(epoch));
                }
            }
        }
        Ok(applied)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::testing::cluster;

    #[test]
    fn a_topic_that_is_created_again_continues_above_its_former_epochs() {
        for level in [5, 6] {
            let (mut state, _) = cluster(&[""]);
            let mut apply = |command| {
                state
                    .apply_at_level(level, state.generation() + 1, command)
                    .unwrap();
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
