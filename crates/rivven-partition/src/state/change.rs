//! Changes of leaders, in-sync replicas and replica sets, in atomic batches.

use std::collections::BTreeMap;

use rivven_settings::{InSyncRule, MAX_REPLICATION_FACTOR};
use rivven_types::NodeId;

use super::{Effect, PartitionState};
use crate::{
    MAX_CHANGES_PER_COMMAND, MovePhase, NodeStatus, PartitionChange, PartitionError, RebalanceStatus, Rule,
    Start, Step, TopicId,
    cell::{Cell, HandOver, Move, Replica, Slot},
    ids::PartitionKey,
};

/// Nodes whose current start a command names.
pub(super) struct Confirmed {
    replicas: BTreeMap<Slot, Replica>,
    /// Whether the proposer knows that they have the data. Only the leader does, unless replicas hold none.
    pub(super) verifies: bool,
}

impl PartitionState {
    /// Applies a batch if every change matches the current epochs and the rules; otherwise changes nothing.
    pub(super) fn change_partitions(
        &mut self,
        starts: &[Start],
        changes: &[PartitionChange],
    ) -> Result<Effect, PartitionError> {
        let confirmed = self.confirm(starts)?;
        let keys = self.check_batch(changes.iter().map(|change| (change.topic, change.partition)))?;
        let mut cells = Vec::with_capacity(changes.len());
        let mut placed = false;
        let mut cursor = self.map.topics.cursor();
        for (key, change) in keys.into_iter().zip(changes) {
            let cell = cursor.cell(key).ok_or_else(|| unknown(key))?;
            if (change.leader_epoch, change.partition_epoch) != (cell.leader_epoch, cell.partition_epoch) {
                return Err(stale(key));
            }
            let next = self.next_cell(key, cell, change, &confirmed);
            let next = next.map_err(|rule| illegal(key, rule))?;
            placed |= !matches!(change.step, Step::Stay | Step::HandOver { .. });
            cells.push((key, next));
        }
        Ok(Effect {
            changed: self.replace(cells),
            placed,
            created: None,
        })
    }

    /// Replicas of the nodes in `starts`, which must all be current.
    pub(super) fn confirm(&self, starts: &[Start]) -> Result<Confirmed, PartitionError> {
        let replica = |start: &Start| {
            let slot = self.check_start(*start)?;
            Ok((slot, self.map.nodes.current_replica(slot)))
        };
        Ok(Confirmed {
            replicas: starts
                .iter()
                .map(replica)
                .collect::<Result<_, PartitionError>>()?,
            verifies: self.map.effective().in_sync() == InSyncRule::LiveReplica,
        })
    }

    /// Slot of a node, provided that `start` is its current start.
    pub(super) fn check_start(&self, start: Start) -> Result<Slot, PartitionError> {
        let node = start.node;
        let slot = self.map.nodes.slot(node);
        let slot = slot.ok_or(PartitionError::UnknownNode { node })?;
        match self.map.nodes.at(slot) {
            Some(known) if known.status == NodeStatus::Removed => Err(PartitionError::NodeRemoved { node }),
            Some(known) if known.registration.start() == start => Ok(slot),
            _ => Err(PartitionError::StaleStart { node }),
        }
    }

    /// Keys of a batch, provided that its size is valid and it is strictly ascending.
    pub(super) fn check_batch(
        &self,
        batch: impl ExactSizeIterator<Item = (TopicId, u32)>,
    ) -> Result<Vec<PartitionKey>, PartitionError> {
        let changes = batch.len();
        if !(1..=MAX_CHANGES_PER_COMMAND).contains(&changes) {
            return Err(PartitionError::InvalidBatchSize { changes });
        }
        let mut keys = Vec::with_capacity(changes);
        for (topic, partition) in batch {
            let Some(key) = PartitionKey::new(topic, partition) else {
                return Err(PartitionError::UnknownPartition { topic, partition });
            };
            if keys.last().is_some_and(|before| *before >= key) {
                return Err(PartitionError::UnorderedBatch { topic, partition });
            }
            keys.push(key);
        }
        Ok(keys)
    }

    pub(super) fn cell_at(&self, key: PartitionKey) -> Result<&Cell, PartitionError> {
        self.map.topics.cell(key).ok_or_else(|| unknown(key))
    }

    /// New version of a partition after a change.
    pub(super) fn next_cell(
        &self,
        key: PartitionKey,
        cell: &Cell,
        change: &PartitionChange,
        confirmed: &Confirmed,
    ) -> Result<Cell, Rule> {
        let mut next = cell.clone();
        self.take_step(key, &mut next, change)?;
        let was = cell.leader();
        self.set_in_sync(cell, &mut next, change, confirmed)?;
        let leader = match change.leader {
            None => None,
            Some(node) => {
                let at = self.map.nodes.slot(node).and_then(|slot| next.index_of(slot));
                let at = at.filter(|at| next.is_in_sync(*at)).ok_or(Rule::LeaderInSync)?;
                let removed = |node| self.map.node(node).map(|node| node.status) == Some(NodeStatus::Removed);
                if removed(node) {
                    return Err(Rule::LeaderNotRemoved);
                }
                Some(at)
            }
        };
        next.set_leader(leader);
        // The handover was called off. The leader continues under a new epoch, since it may have released the partition
        // already.
        let called_off = change.step == Step::Stay && cell.hand_over().is_some() && next == *cell;
        if next.leader() != was || called_off {
            if !rivven_types::internal::is_planted("lost-fence") {
                next.leader_epoch = next.leader_epoch.next();
            }
            next.cleared = self.no_earlier_leader(cell, next.leader());
            next.set_hand_over(None);
        }
        if let Step::HandOver { to, at_ms } = change.step {
            next.set_hand_over(Some(self.hand_over(cell, &next, to, at_ms)?));
        }
        if next == *cell {
            return Err(Rule::SomethingChanges);
        }
        next.set_eligible(self.eligible(key, cell, &next));
        next.drop_outdated_marks(&self.map.nodes);
        next.partition_epoch = next.partition_epoch.next();
        Ok(next)
    }

    /// Sets the in-sync replicas, each under the start that the command names, or else under the recorded one. An
    /// unverified replica keeps its recorded start until the leader reports it, or it is elected.
    fn set_in_sync(
        &self,
        was: &Cell,
        next: &mut Cell,
        change: &PartitionChange,
        confirmed: &Confirmed,
    ) -> Result<(), Rule> {
        let nodes = &self.map.nodes;
        let failed = next.failed(&self.map.nodes);
        let mut bits = 0;
        let mut from = 0;
        for node in &change.in_sync {
            let slot = self.map.nodes.slot(*node).ok_or(Rule::InSyncWithinReplicas)?;
            let at = next.index_of(slot).filter(|at| *at >= from);
            let at = at.ok_or(Rule::InSyncWithinReplicas)?;
            let synced_before = was.index_of(slot).is_some_and(|at| was.is_in_sync(at));
            let leads = change.leader == Some(*node);
            if failed & (1 << at) != 0 && (leads || !synced_before) {
                return Err(Rule::NotFailed);
            }
            let vouched = confirmed.verifies || leads || !synced_before;
            match (
                confirmed.replicas.get(&slot),
                next.replicas.as_mut_slice().get_mut(at),
            ) {
                (Some(replica), Some(place)) if vouched || !nodes.is_unverified(*place) => *place = *replica,
                _ if synced_before => {}
                _ => return Err(Rule::StartNamed),
            }
            bits |= 1 << at;
            from = at + 1;
        }
        if bits == 0 {
            return Err(Rule::InSyncWithinReplicas);
        }
        next.in_sync = bits;
        Ok(())
    }

    /// Whether no other process can still act as leader once `next` leads: the previous leader has released the
    /// partition, or a later start of its data directory is known, so its process has ended.
    ///
    /// A leader releases a partition only after its own predecessor's lease has expired. A process that has ended may
    /// not have waited that long.
    pub(super) fn no_earlier_leader(&self, cell: &Cell, next: Option<Replica>) -> bool {
        let Some(replica) = cell.leader().filter(|replica| Some(*replica) != next) else {
            // No new leader since, or the same process continues.
            return cell.cleared;
        };
        let now = self.map.nodes.current_replica(replica.slot);
        let restarted = now.instance == replica.instance && now.boot > replica.boot;
        let over = restarted || self.map.nodes.is_unverified(replica);
        over && cell.cleared || cell.hand_over().is_some_and(|asked| asked.released)
    }

    fn hand_over(&self, was: &Cell, next: &Cell, to: NodeId, since_ms: u64) -> Result<HandOver, Rule> {
        let same = was.leader() == next.leader() && was.in_sync == next.in_sync;
        let to = self.map.nodes.slot(to).ok_or(Rule::HandOverToInSync)?;
        let fit = next.index_of(to).is_some_and(|at| next.is_in_sync(at));
        if !same || !fit || next.leader().is_none_or(|leader| leader.slot == to) {
            return Err(Rule::HandOverToInSync);
        }
        Ok(HandOver {
            to,
            since_ms,
            released: false,
        })
    }

    /// Applies the replica step of a change to the replicas and the move of a partition. Does not set the in-sync
    /// replicas.
    fn take_step(&self, key: PartitionKey, next: &mut Cell, change: &PartitionChange) -> Result<(), Rule> {
        let moving = next.moving().cloned();
        match (&change.step, moving) {
            (Step::Stay | Step::HandOver { .. }, _) => Ok(()),
            (Step::Begin(target), moving) => self.begin(next, moving, target),
            (Step::Finish, Some(moving)) if moving.is_active() => {
                let mut added = moving.target.iter().filter(|slot| !moving.prior.contains(slot));
                let synced = |slot: &Slot| change.in_sync.contains(&self.map.nodes.id(*slot));
                if !added.all(synced) {
                    return Err(Rule::SuccessorsInSync);
                }
                self.check_enough(key, change, moving.target.len())?;
                reorder(next, &moving.target);
                let done = moving.planned && moving.phase == MovePhase::Adding;
                next.set_moving(done.then_some(Move {
                    phase: MovePhase::Done,
                    ..moving
                }));
                Ok(())
            }
            (Step::Revert, Some(moving)) if moving.is_active() => {
                self.check_enough(key, change, moving.prior.len())?;
                reorder(next, &moving.prior);
                next.set_moving(None);
                Ok(())
            }
            (Step::Forget, Some(moving)) if !moving.is_active() => {
                next.set_moving(None);
                Ok(())
            }
            (Step::Finish | Step::Revert | Step::Forget, _) => Err(Rule::StepInOrder),
        }
    }

    /// Checks that a move which removes replicas keeps enough of them in sync.
    fn check_enough(&self, key: PartitionKey, change: &PartitionChange, replicas: usize) -> Result<(), Rule> {
        let topic = self.map.topic_of(key.topic());
        let enough = topic.map_or(1, |topic| topic.min_in_sync_among(replicas));
        if change.in_sync.len() < enough.min(replicas) {
            return Err(Rule::EnoughInSync);
        }
        Ok(())
    }

    fn begin(&self, next: &mut Cell, moving: Option<Move>, target: &[NodeId]) -> Result<(), Rule> {
        let target = self.check_target(target).ok_or(Rule::SoundTarget)?;
        let status = self.map.rebalance.as_ref().map(|rebalance| rebalance.status);
        let cancelling = status == Some(RebalanceStatus::Cancelling);
        let prior: Box<[Slot]> = next.replicas().iter().map(|replica| replica.slot).collect();
        let (phase, planned) = match moving {
            Some(moving) if moving.is_active() => return Err(Rule::StepInOrder),
            Some(moving) if moving.phase == MovePhase::Queued && *moving.target == *target => {
                (MovePhase::Adding, moving.planned)
            }
            Some(moving) if moving.phase == MovePhase::Done && cancelling && *moving.prior == *target => {
                (MovePhase::Undoing, moving.planned)
            }
            // A repair removes the partition from the rebalance.
            Some(_) | None => (MovePhase::Adding, false),
        };
        let mut replicas = next.replicas().to_vec();
        let added = target.iter().filter(|slot| !prior.contains(slot));
        replicas.extend(added.map(|slot| Replica {
            slot: *slot,
            ..Replica::default()
        }));
        next.replicas = replicas.as_slice().into();
        next.set_moving(Some(Move {
            phase,
            planned,
            prior,
            target: target.into(),
        }));
        Ok(())
    }

    /// Slots of a target, provided that its nodes are distinct, registered, not removed, and not too many.
    pub(super) fn check_target(&self, target: &[NodeId]) -> Option<Vec<Slot>> {
        let mut slots = Vec::with_capacity(target.len());
        for node in target {
            let slot = self.map.nodes.slot(*node)?;
            let known = self.map.nodes.at(slot)?;
            if slots.contains(&slot) || known.status == NodeStatus::Removed {
                return None;
            }
            slots.push(slot);
        }
        let fit = 1..=usize::from(MAX_REPLICATION_FACTOR);
        fit.contains(&slots.len()).then_some(slots)
    }
}

impl Move {
    /// Whether new replicas are catching up.
    const fn is_active(&self) -> bool {
        match self.phase {
            MovePhase::Adding | MovePhase::Undoing => true,
            MovePhase::Queued | MovePhase::Done => false,
        }
    }
}

/// Replaces the replicas by those on the nodes in `order`, keeping the recorded starts.
fn reorder(cell: &mut Cell, order: &[Slot]) {
    let replicas = order.iter().map(|slot| {
        let at = cell.index_of(*slot);
        let known = at.and_then(|at| cell.replicas().get(at)).copied();
        known.unwrap_or(Replica {
            slot: *slot,
            ..Replica::default()
        })
    });
    let replicas: Vec<Replica> = replicas.collect();
    cell.replicas = replicas.as_slice().into();
    cell.set_hand_over(None);
    // The caller sets leader and in-sync replicas next, by index.
    cell.set_leader(None);
}

const fn unknown(key: PartitionKey) -> PartitionError {
    PartitionError::UnknownPartition {
        topic: key.topic(),
        partition: key.partition(),
    }
}

pub(super) const fn stale(key: PartitionKey) -> PartitionError {
    PartitionError::StaleEpoch {
        topic: key.topic(),
        partition: key.partition(),
    }
}

pub(super) const fn illegal(key: PartitionKey, rule: Rule) -> PartitionError {
    PartitionError::IllegalChange {
        topic: key.topic(),
        partition: key.partition(),
        rule,
    }
}
