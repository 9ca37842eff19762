//! Effects of the reports of nodes about their own replicas: crashes, failures, repairs and resignations.

use std::sync::Arc;

use super::{Effect, PartitionState};
use crate::{
    LeaderEpoch, NodeStatus, PartitionError, Start, TopicId,
    cell::{
        Cell, Condition, HandOver, Replica,
        condition::{Crash, FailedLead, ReplicaCommand},
    },
    ids::{PartitionKey, position::Position},
    map::history::Changed,
};

impl PartitionState {
    pub(super) fn run_replicas(&mut self, command: ReplicaCommand) -> Result<Effect, PartitionError> {
        match command {
            ReplicaCommand::Crashed { start, positions } => self.crashed(start, positions.as_deref()),
            ReplicaCommand::Fail {
                start,
                at_ms,
                replicas,
            } => self.fail_all(start, &replicas, at_ms, Self::end_suspension),
            ReplicaCommand::Suspend {
                start,
                at_ms,
                replicas,
            } => self.fail_all(start, &replicas, at_ms, Self::suspend),
            ReplicaCommand::Repaired { start, replicas } => self.change_own(start, &replicas, Self::repaired),
            ReplicaCommand::Resign { start, replicas } => self.change_own(start, &replicas, Self::resign),
            ReplicaCommand::Lacks { start, positions } => self.lacks(start, &positions),
        }
    }

    fn crashed(
        &mut self,
        start: Start,
        positions: Option<&[(TopicId, u32, Position)]>,
    ) -> Result<Effect, PartitionError> {
        let restart = self.check_restart(start)?;
        let listed = positions.unwrap_or_default();
        let keys = match listed {
            [] => Vec::new(),
            _ => self.check_batch(listed.iter().map(|(topic, partition, _)| (*topic, *partition)))?,
        };
        let crash = Crash {
            restart,
            has_positions: positions.is_some(),
        };
        let mut effect = Effect::none();
        if self.map.nodes.crash(restart.slot) != Some(crash) {
            Arc::make_mut(&mut self.map.nodes).set_crash(crash);
            effect.changed.push(Changed::Node(start.node));
        }
        effect
            .changed
            .extend(self.mark_all(restart, keys, listed, Condition::Stored));
        Ok(effect)
    }

    fn lacks(
        &mut self,
        start: Start,
        positions: &[(TopicId, u32, Position)],
    ) -> Result<Effect, PartitionError> {
        let restart = self.check_restart(start)?;
        if self.map.nodes.crash(restart.slot).map(|crash| crash.restart) != Some(restart) {
            return Err(PartitionError::StaleStart { node: start.node });
        }
        let keys = self.check_batch(positions.iter().map(|(topic, partition, _)| (*topic, *partition)))?;
        Ok(Effect {
            changed: self.mark_all(restart, keys, positions, Condition::Lacks),
            ..Effect::none()
        })
    }

    /// Marks the replica `by` of each partition with the condition for its position.
    fn mark_all(
        &mut self,
        by: Replica,
        keys: Vec<PartitionKey>,
        positions: &[(TopicId, u32, Position)],
        condition: fn(Position) -> Condition,
    ) -> Vec<Changed> {
        let cells = keys
            .into_iter()
            .zip(positions)
            .filter_map(|(key, (_, _, position))| {
                let cell = self.map.topics.cell(key)?;
                let mut next = cell.clone();
                next.mark(by, condition(*position));
                self.finish(key, cell, next)
            });
        let cells = cells.collect();
        self.replace(cells)
    }

    /// Replica under a start that follows the registered one, and every crash that is recorded.
    fn check_restart(&self, start: Start) -> Result<Replica, PartitionError> {
        let nodes = &self.map.nodes;
        let node = start.node;
        let known = nodes.slot(node).zip(nodes.get(node));
        let (slot, known) = known.ok_or(PartitionError::UnknownNode { node })?;
        if known.status == NodeStatus::Removed {
            return Err(PartitionError::NodeRemoved { node });
        }
        let offered = start.boot_epoch;
        let boot =
            u32::try_from(offered.0).map_err(|_| PartitionError::BootEpochTooLarge { node, offered })?;
        let registered = nodes.current_replica(slot);
        let restart = Replica { boot, ..registered };
        let follows = known.registration.instance == start.instance && boot > registered.boot;
        if !follows || nodes.is_unverified(restart) {
            return Err(PartitionError::StaleStart { node });
        }
        Ok(restart)
    }

    /// Applies `change` to those listed partitions that have the listed leader epoch and a replica on the node of
    /// `start`.
    fn change_own(
        &mut self,
        start: Start,
        replicas: &[(TopicId, u32, LeaderEpoch)],
        change: impl Fn(&Self, &mut Cell, Own),
    ) -> Result<Effect, PartitionError> {
        let by = self.map.nodes.current_replica(self.check_start(start)?);
        let keys = self.check_batch(replicas.iter().map(|(topic, partition, _)| (*topic, *partition)))?;
        let cells = keys.into_iter().zip(replicas).filter_map(|(key, (_, _, epoch))| {
            let cell = self.map.topics.cell(key)?;
            let at = cell.index_of(by.slot).filter(|_| cell.leader_epoch == *epoch)?;
            let mut next = cell.clone();
            change(self, &mut next, Own { by, bit: 1 << at });
            self.finish(key, cell, next)
        });
        let cells = cells.collect();
        Ok(Effect {
            changed: self.replace(cells),
            ..Effect::none()
        })
    }

    /// Version `next` of a partition with everything that follows from its changes; `None` if there are none.
    fn finish(&self, key: PartitionKey, was: &Cell, mut next: Cell) -> Option<(PartitionKey, Cell)> {
        let nodes = &self.map.nodes;
        let sets = |cell: &Cell| (cell.in_sync, cell.failed(nodes), cell.suspended(nodes));
        if sets(&next) != sets(was) {
            next.set_eligible(self.eligible(key, was, &next));
        }
        next.drop_outdated_marks(&self.map.nodes);
        (next != *was).then(|| {
            next.partition_epoch = next.partition_epoch.next();
            (key, next)
        })
    }

    /// Fails replicas, after `prepare` has recorded whether their data is intact.
    fn fail_all(
        &mut self,
        start: Start,
        replicas: &[(TopicId, u32, LeaderEpoch)],
        at_ms: u64,
        prepare: fn(&Self, &mut Cell, Own),
    ) -> Result<Effect, PartitionError> {
        let led = self.map.leaders_of(start.node);
        let effect = self.change_own(start, replicas, |state, cell, own| {
            prepare(state, cell, own);
            state.fail(cell, own, at_ms);
        })?;
        if self.map.leaders_of(start.node) < led {
            let by = self.map.nodes.current_replica(self.check_start(start)?);
            Arc::make_mut(&mut self.map.nodes).set_failed_lead(FailedLead { by, at_ms });
        }
        Ok(effect)
    }

    fn suspend(&self, cell: &mut Cell, Own { by, bit }: Own) {
        if cell.failed(&self.map.nodes) & bit == 0 {
            cell.mark(by, Condition::Suspended);
        }
    }

    fn end_suspension(&self, cell: &mut Cell, Own { by, bit }: Own) {
        if cell.suspended(&self.map.nodes) & bit != 0 {
            cell.retain_marks(|mark| mark.by != by || mark.condition != Condition::Suspended);
        }
    }

    fn fail(&self, cell: &mut Cell, Own { by, bit }: Own, at_ms: u64) {
        let nodes = &self.map.nodes;
        if cell.failed(nodes) & bit != 0 {
            return;
        }
        cell.mark(by, Condition::Failed { at_ms });
        if cell.leader().is_some_and(|leader| leader.slot == by.slot) {
            // This process has stopped acting, and its earlier starts have ended. So `cleared` still tells whether a
            // leader before them can act.
            cell.cleared |= cell.hand_over().is_some_and(|asked| asked.released);
            cell.set_leader(None);
            cell.end_epoch();
        }
        // The last intact replica stays recorded, so that it can lead again after its repair.
        if cell.in_sync & cell.intact(nodes) != 0 {
            cell.in_sync &= !bit;
        }
    }

    fn repaired(&self, cell: &mut Cell, own @ Own { by, bit }: Own) {
        self.end_suspension(cell, own);
        if cell.failed(&self.map.nodes) & bit != 0 {
            cell.retain_marks(|mark| mark.by != by || !matches!(mark.condition, Condition::Failed { .. }));
            cell.end_epoch();
        }
    }

    /// Records a hand-over whose leader has released the partition. The controller completes it.
    fn resign(&self, cell: &mut Cell, Own { by, bit }: Own) {
        if cell.leader() != Some(by) {
            return;
        }
        let others = cell.in_sync & cell.intact(&self.map.nodes) & !bit;
        let Some(to) = cell.among(others).next() else {
            // Without a successor the leader continues, under a new epoch.
            return cell.end_epoch();
        };
        cell.mark(by, Condition::Resigned);
        cell.set_hand_over(Some(HandOver {
            to: to.slot,
            since_ms: 0,
            released: true,
        }));
    }
}

/// Replica of the reporting node in a partition.
#[derive(Clone, Copy)]
struct Own {
    /// Replica under the reporting start.
    by: Replica,
    /// Bit of its index.
    bit: u32,
}
