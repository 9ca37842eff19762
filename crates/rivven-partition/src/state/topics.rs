//! Topic commands: create, delete, extend, configure.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rivven_settings::{IN_SYNC, Known, MIN_IN_SYNC, Scope, Settings};
use rivven_types::NodeId;

use super::{Effect, PartitionState, planned};
use crate::{
    MAX_PARTITIONS, MAX_TOPICS, NodeStatus, PartitionError, Topic, TopicId,
    cell::{Cell, Replica},
    ids::MAX_TOPIC_ID,
    map::history::Changed,
    topic::{Cells, check_counts, name::TopicName},
};

impl PartitionState {
    /// Creates a topic with the assignment computed by the proposer.
    pub(super) fn create_topic(
        &mut self,
        generation: u64,
        name: &str,
        (replication_factor, allow_fewer_replicas): (u16, bool),
        (settings, known): (BTreeMap<String, String>, Known),
        assignment: &[Vec<NodeId>],
    ) -> Result<Effect, PartitionError> {
        let name = TopicName::new(name)?;
        if self.map.topic(&name).is_some() {
            return Err(PartitionError::TopicExists { name: name.into() });
        }
        check_counts(assignment.len(), replication_factor)?;
        if self.map.topics.len() >= MAX_TOPICS {
            return Err(PartitionError::TooManyTopics);
        }
        if self.map.partitions + assignment.len() > MAX_PARTITIONS {
            return Err(PartitionError::TooManyPartitions);
        }
        if self.next_topic >= MAX_TOPIC_ID {
            return Err(PartitionError::TopicNumbersUsedUp);
        }
        let settings = settings.into_iter().map(|(key, value)| (key, Some(value)));
        let settings = Settings::default().with_keys(Scope::Topic, &settings.collect(), known)?;
        if settings.has_shards() && replication_factor != 1 {
            return Err(PartitionError::FixedShardSet);
        }
        let cells = self.cells(assignment, (replication_factor, allow_fewer_replicas))?;

        let id = TopicId(self.next_topic);
        self.next_topic += 1;
        let mut topic = Topic {
            id,
            name,
            replication_factor,
            allow_fewer_replicas,
            created: generation,
            settings,
            cells: Cells::default(),
        };
        match topic.is_shard_set() {
            true => self.map.partitions += cells.len(),
            false => self.count_in(&cells),
        }
        cells.into_iter().for_each(|cell| topic.cells.push(cell));
        topic.cells.shrink();
        Arc::make_mut(&mut self.map.topics).insert(topic);
        Ok(Effect {
            created: Some(id),
            ..Effect::placed(Changed::Resized(id))
        })
    }

    pub(super) fn delete_topic(&mut self, name: &str) -> Result<Effect, PartitionError> {
        let id = self.map.topic(name).ok_or(PartitionError::UnknownTopic)?.id;
        let mut effect = Effect::placed(Changed::Resized(id));
        if let Some(topic) = Arc::make_mut(&mut self.map.topics).remove(id) {
            if !topic.is_shard_set() {
                let loads = Arc::make_mut(&mut self.map.loads);
                topic.cells.iter().for_each(|cell| loads.remove(cell));
            }
            self.map.partitions -= topic.cells.len();
            let phases = topic.cells.iter().map(planned).filter(Option::is_some);
            let phases: Vec<_> = phases.map(|phase| (phase, None)).collect();
            if !phases.is_empty() {
                self.count_phases(&phases);
                effect.changed.push(Changed::Rebalance);
            }
        }
        Ok(effect)
    }

    pub(super) fn add_partitions(
        &mut self,
        id: TopicId,
        first: u32,
        assignment: &[Vec<NodeId>],
    ) -> Result<Effect, PartitionError> {
        let topic = self.resizable(id)?;
        let partitions = topic.partition_count();
        if partitions != first {
            return Err(PartitionError::PartitionCountChanged { partitions });
        }
        let factor = topic.replication_factor;
        if assignment.is_empty() {
            return Err(PartitionError::InvalidPartitionCount { partitions: 0 });
        }
        check_counts(topic.cells.len() + assignment.len(), factor)?;
        if self.map.partitions + assignment.len() > MAX_PARTITIONS {
            return Err(PartitionError::TooManyPartitions);
        }
        let cells = self.cells(assignment, (factor, topic.allow_fewer_replicas))?;
        self.count_in(&cells);
        if let Some(topic) = Arc::make_mut(&mut self.map.topics).get_mut(id) {
            cells.into_iter().for_each(|cell| topic.cells.push(cell));
        }
        Ok(Effect::placed(Changed::Resized(id)))
    }

    pub(super) fn set_replication_factor(
        &mut self,
        id: TopicId,
        replication_factor: u16,
    ) -> Result<Effect, PartitionError> {
        let topic = self.resizable(id)?;
        check_counts(topic.cells.len(), replication_factor)?;
        if topic.replication_factor == replication_factor {
            return Ok(Effect::none());
        }
        if let Some(topic) = Arc::make_mut(&mut self.map.topics).get_mut(id) {
            topic.replication_factor = replication_factor;
        }
        let mut effect = Effect::placed(Changed::Topic(id));
        if self.map.requires_majorities {
            effect.changed.extend(self.refresh_eligible(Some(id)));
        }
        Ok(effect)
    }

    pub(super) fn configure(
        &mut self,
        generation: u64,
        topic: Option<TopicId>,
        changes: &BTreeMap<String, Option<String>>,
        known: Known,
    ) -> Result<Effect, PartitionError> {
        let mut effect = match topic {
            Some(id) => self.configure_topic(id, changes, known)?,
            None => self.configure_cluster(generation, changes, known)?,
        };
        if !effect.changed.is_empty()
            && [IN_SYNC, MIN_IN_SYNC]
                .iter()
                .any(|key| changes.contains_key(*key))
        {
            effect.changed.extend(self.refresh_eligible(topic));
        }
        Ok(effect)
    }

    fn configure_cluster(
        &mut self,
        generation: u64,
        changes: &BTreeMap<String, Option<String>>,
        known: Known,
    ) -> Result<Effect, PartitionError> {
        let next = self.map.settings.with_keys(Scope::Cluster, changes, known)?;
        if next == self.map.settings {
            return Ok(Effect::none());
        }
        let lease_ms = self.map.leader_lease_ms();
        self.map.settings = next;
        self.note_lease(generation, lease_ms);
        Ok(Effect::placed(Changed::Settings))
    }

    fn configure_topic(
        &mut self,
        id: TopicId,
        changes: &BTreeMap<String, Option<String>>,
        known: Known,
    ) -> Result<Effect, PartitionError> {
        let topic = self.map.topics.get(id).ok_or(PartitionError::UnknownTopic)?;
        let next = topic.settings.with_keys(Scope::Topic, changes, known)?;
        if next.has_shards() != topic.is_shard_set() {
            return Err(PartitionError::FixedShardSet);
        }
        if next == topic.settings {
            return Ok(Effect::none());
        }
        if let Some(topic) = Arc::make_mut(&mut self.map.topics).get_mut(id) {
            topic.settings = next;
        }
        Ok(Effect::placed(Changed::Topic(id)))
    }

    /// Topic that may get other numbers of partitions and replicas. Another number of shards would give a key a second
    /// owner.
    fn resizable(&self, id: TopicId) -> Result<&Topic, PartitionError> {
        match self.map.topics.get(id) {
            None => Err(PartitionError::UnknownTopic),
            Some(topic) if topic.is_shard_set() => Err(PartitionError::FixedShardSet),
            Some(topic) => Ok(topic),
        }
    }

    fn count_in(&mut self, cells: &[Cell]) {
        let loads = Arc::make_mut(&mut self.map.loads);
        cells.iter().for_each(|cell| loads.add(cell));
        self.map.partitions += cells.len();
    }

    /// New partitions with the given assignment. All replicas are in sync, since all are empty.
    fn cells(
        &self,
        assignment: &[Vec<NodeId>],
        (replication_factor, allow_fewer): (u16, bool),
    ) -> Result<Vec<Cell>, PartitionError> {
        let most = usize::from(replication_factor);
        let fewest = if allow_fewer { 1 } else { most };
        let cell = |(partition, nodes): (usize, &Vec<NodeId>)| {
            let replicas = nodes.len();
            if !(fewest..=most).contains(&replicas) {
                return Err(PartitionError::WrongReplicaCount { partition, replicas });
            }
            Ok(Cell::new(&self.replicas(partition, nodes)?))
        };
        assignment.iter().enumerate().map(cell).collect()
    }

    fn replicas(&self, partition: usize, nodes: &[NodeId]) -> Result<Vec<Replica>, PartitionError> {
        let mut seen = BTreeSet::new();
        let replica = |&node: &NodeId| {
            if !seen.insert(node) {
                return Err(PartitionError::DuplicateReplica { partition, node });
            }
            let slot = self.map.nodes.slot(node);
            let slot = slot.ok_or(PartitionError::UnknownNode { node })?;
            let known = self.map.nodes.at(slot);
            if known.is_none_or(|known| known.status == NodeStatus::Removed) {
                return Err(PartitionError::NodeRemoved { node });
            }
            Ok(self.map.nodes.current_replica(slot))
        };
        nodes.iter().map(replica).collect()
    }
}
