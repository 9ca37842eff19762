//! [`PartitionState`]: the state machine. Every command is validated completely, then applied.

mod change;
mod check;
mod condition;
mod first_epoch;
mod level2;
mod nodes;
mod rebalance;
mod reports;
mod repr;
#[cfg(test)]
mod tests;
mod topics;

use std::sync::Arc;

use rivven_settings::Known;

use crate::{
    Applied, LeaderEpoch, PartitionCommand, PartitionError, PartitionMap, PartitionResponse, TopicId,
    cell::{Cell, MovePhase, Slot, condition::ReplicaCommand},
    ids::{MAX_TOPIC_ID, PartitionKey},
    map::{
        history::{Changed, History},
        leader_history::LeaderHistory,
    },
};

/// Nodes, topics and partitions, identical on every member at the same log index.
///
/// A clone is a snapshot: it shares unchanged data and costs a few reference counts. The serialised form has a format
/// version, and deserialisation rejects states that no commands can lead to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionState {
    map: PartitionMap,
    next_topic: u64,
    /// Offset from log index to generation, see [`Self::refounded`].
    offset: u64,
}

/// Effect of an accepted command.
#[derive(Debug, Default)]
struct Effect {
    /// Changed objects; empty if the state already matched.
    changed: Vec<Changed>,
    /// Whether the change invalidates existing plans.
    placed: bool,
    /// Id of the created topic, if any.
    created: Option<TopicId>,
}

impl Effect {
    const fn none() -> Self {
        Self {
            changed: Vec::new(),
            placed: false,
            created: None,
        }
    }

    /// Effect that invalidates existing plans.
    fn placed(changed: Changed) -> Self {
        Self {
            changed: vec![changed],
            placed: true,
            created: None,
        }
    }
}

/// Log entry at which a command is applied. A log index converts to it, with level 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApplyAt {
    /// Index of the entry.
    pub log_index: u64,
    /// Finalised level of the feature `rivven` at the entry. From level 6 on, once any topic was deleted, new
    /// partitions begin with an epoch above all earlier ones.
    pub level: u32,
}

impl From<u64> for ApplyAt {
    fn from(log_index: u64) -> Self {
        Self { log_index, level: 0 }
    }
}

impl PartitionState {
    /// Applies one command of the log entry `at`.
    ///
    /// Deterministic: equal states and commands give equal states and responses on every member.
    ///
    /// # Errors
    /// Reason for refusing the command. The state is then unchanged.
    pub fn apply(&mut self, at: impl Into<ApplyAt>, command: PartitionCommand) -> PartitionResponse {
        let ApplyAt { log_index, level } = at.into();
        let extended = match &command {
            PartitionCommand::AddPartitions { topic, first, .. } => Some((*topic, *first)),
            _ => None,
        };
        let generation = self.generation_at(log_index);
        let effect = self.run(generation, level, command)?;
        let applied = self.record(generation, effect);
        let added = match applied {
            Applied::TopicCreated { topic, .. } => Some((topic, 0)),
            _ => extended,
        };
        if let Some((topic, first)) = added {
            self.raise_first_epochs(level, topic, first);
        }
        Ok(applied)
    }

    /// Applies the report of a node about its own replicas, like [`Self::apply`].
    ///
    /// # Errors
    /// Reason for refusing the command. The state is then unchanged.
    pub fn apply_replicas(&mut self, log_index: u64, command: ReplicaCommand) -> PartitionResponse {
        let effect = self.run_replicas(command)?;
        Ok(self.record(self.generation_at(log_index), effect))
    }

    /// Records the effect of an accepted command in the generations and the history.
    fn record(&mut self, generation: u64, effect: Effect) -> Applied {
        if effect.changed.is_empty() {
            let generation = self.map.generation;
            return Applied::Unchanged { generation };
        }
        self.map.generation = generation;
        if effect.placed {
            self.map.placed = generation;
        }
        self.map.leader_history.note(generation, &effect.changed);
        self.map.history.note(generation, effect.changed);
        match effect.created {
            Some(topic) => Applied::TopicCreated { generation, topic },
            None => Applied::Changed { generation },
        }
    }

    /// Adapts the state to a cluster that was recovered or restored from a backup at this log entry. The lost part of
    /// the old history may have assigned ids and epochs that are unknown here.
    ///
    /// To avoid reusing them, each epoch and the generation continue at `next` of their last value, which must be higher
    /// and keep their order. Topic ids have fewer bits, so they count as multiples of 256.
    ///
    /// All partitions lose their leader: the last leader of the old history is unknown, so the next one waits until a
    /// lease has expired.
    pub fn refounded(&mut self, log_index: u64, next: impl Fn(u64) -> u64) {
        const SCALE: u64 = 256;
        let next_topic = next(self.next_topic.saturating_mul(SCALE)).div_ceil(SCALE);
        self.refound(log_index, next_topic, &next);
    }

    /// Whether this history can have given out the topic id: it is below that of the next topic.
    #[must_use]
    pub const fn has_reached(&self, topic: TopicId) -> bool {
        topic.0 < self.next_topic
    }

    fn refound(&mut self, log_index: u64, next_topic: u64, next: &dyn Fn(u64) -> u64) {
        self.offset = next(log_index.saturating_add(self.offset)).saturating_sub(log_index);
        let generation = self.generation_at(log_index);
        self.next_topic = next_topic.min(MAX_TOPIC_ID);
        let unled = |(key, cell): (PartitionKey, &Cell)| (key, cell.refounded(next));
        let cells = self.map.topics.cells().map(unled).collect();
        self.replace(cells);
        self.refound_lease(generation);
        self.map.generation = generation;
        self.map.placed = generation;
        // Without a history, watchers of the map read all of it again.
        self.map.history = History::new(generation);
        self.map.leader_history = LeaderHistory::new(generation);
    }

    /// Generation of a log entry. Never decreases.
    fn generation_at(&self, log_index: u64) -> u64 {
        self.map.generation.max(log_index.saturating_add(self.offset))
    }

    fn run(
        &mut self,
        generation: u64,
        level: u32,
        command: PartitionCommand,
    ) -> Result<Effect, PartitionError> {
        let known = Known {
            level2: self.map.level2.is_some(),
            level4: matches!(command, PartitionCommand::ConfigureQuotas { .. }),
            finalized: level,
        };
        match command {
            PartitionCommand::RegisterNode(registration) => self.register(registration),
            PartitionCommand::SetNodeStatus {
                node,
                boot_epoch,
                status,
                at_ms,
            } => self.set_status(node, boot_epoch, (status, at_ms)),
            PartitionCommand::SetNodeWeight { node, weight } => self.set_weight(node, weight),
            PartitionCommand::CreateTopic {
                name,
                replication_factor,
                allow_fewer_replicas,
                settings,
                assignment,
            } => {
                let fewer = allow_fewer_replicas;
                self.create_topic(
                    generation,
                    &name,
                    (replication_factor, fewer),
                    (settings, known),
                    &assignment,
                )
            }
            PartitionCommand::DeleteTopic { name } => self.delete_topic(&name),
            PartitionCommand::AddPartitions {
                topic,
                first,
                assignment,
            } => self.add_partitions(topic, first, &assignment),
            PartitionCommand::SetReplicationFactor {
                topic,
                replication_factor,
            } => self.set_replication_factor(topic, replication_factor),
            PartitionCommand::Configure { topic, changes } => {
                self.configure(generation, topic, &changes, known)
            }
            PartitionCommand::ConfigureQuotas { changes } => {
                self.configure(generation, None, &changes, known)
            }
            PartitionCommand::ChangePartitions { starts, changes } => {
                self.change_partitions(&starts, &changes)
            }
            PartitionCommand::ReportInSync {
                leader,
                starts,
                reports,
            } => self.report_in_sync(leader, &starts, reports),
            PartitionCommand::Release { leader, released } => self.release(leader, &released),
            PartitionCommand::ElectUnclean(election) => self.elect_unclean(election),
            PartitionCommand::Rebalance(command) => self.rebalance(generation, command),
            PartitionCommand::SetLeaderLease { minimum_ms, settled } => {
                Ok(self.set_leader_lease(generation, minimum_ms, settled))
            }
            PartitionCommand::KeepsMinimum(start) => self.set_keeps_minimum(start),
            PartitionCommand::RequireMajorities => Ok(self.require_majorities()),
        }
    }

    /// Read-only view. Clone it to keep it.
    #[must_use]
    pub const fn map(&self) -> &PartitionMap {
        &self.map
    }

    /// Log index of the last change; 0 before the first. Skips ahead after a [refounding](Self::refounded).
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.map.generation
    }

    /// Replaces partitions by their validated new versions and updates all counts.
    fn replace(&mut self, cells: Vec<(PartitionKey, Cell)>) -> Vec<Changed> {
        let mut changed = Vec::with_capacity(cells.len());
        let loads = Arc::make_mut(&mut self.map.loads);
        let topics = Arc::make_mut(&mut self.map.topics);
        let mut phases = Vec::new();
        let mut cells = cells.into_iter().peekable();
        while let Some(id) = cells.peek().map(|(key, _)| key.topic()) {
            // Finding a topic for a change costs more than replacing a partition, so it is done once for each run.
            let has_load = !topics.is_shard_set(id);
            let mut topic = topics.get_mut(id);
            while let Some((key, next)) = cells.next_if(|(key, _)| key.topic() == id) {
                let Some(cell) = topic
                    .as_mut()
                    .and_then(|topic| topic.cells.get_mut(key.partition()))
                else {
                    continue;
                };
                if has_load {
                    loads.remove(cell);
                    loads.add(&next);
                }
                let was = planned(cell);
                let is = planned(&next);
                if was != is {
                    phases.push((was, is));
                }
                changed.push(if leadership(cell) == leadership(&next) {
                    Changed::Partition(key)
                } else {
                    Changed::Leader(key)
                });
                *cell = next;
            }
        }
        if !phases.is_empty() {
            self.count_phases(&phases);
            changed.push(Changed::Rebalance);
        }
        changed
    }
}

/// Node that leads the partition, and the leader epoch.
fn leadership(cell: &Cell) -> (Option<Slot>, LeaderEpoch) {
    (cell.leader().map(|replica| replica.slot), cell.leader_epoch)
}

/// Phase of the partition in the rebalance, if it is part of it.
fn planned(cell: &Cell) -> Option<MovePhase> {
    let moving = cell.moving().filter(|moving| moving.planned)?;
    Some(moving.phase)
}
