//! Replica moves: rebuilds lost replicas, restores replication factors and continues the rebalance, within the
//! configured limits.

use std::collections::BTreeMap;

use rivven_types::NodeId;

use super::{
    batch::Change,
    index::Index,
    need::Need,
    view::{Availability, View},
};
use crate::{
    FLAP_MEMORY_MS, MovePhase, NodeStatus, RebalanceStatus, Step, ZoneRule,
    cell::{Cell, Slot},
    ids::PartitionKey,
};

/// Maximum number of partitions for which one round searches replicas; the next round continues after them.
const MAX_TRIED: usize = 4_096;

/// Nodes on which a new replica has stayed failed, as on a full disk, with the last time of that.
///
/// The move is reverted, and the map keeps no trace of it. The node then has the lowest load, and would be chosen again.
#[derive(Debug, Default)]
pub(super) struct FailedTargets(BTreeMap<NodeId, u64>);

impl FailedTargets {
    fn note(&mut self, view: &View<'_>, cell: &Cell) {
        let nodes = &view.map.nodes;
        let has_failed = |slot: &Slot| cell.failed_at_ms(*slot, nodes).is_some() && view.is_lost(cell, *slot);
        let failed = cell.adding().filter(has_failed);
        self.0.extend(failed.map(|slot| (nodes.id(slot), view.now_ms)));
    }
}

/// Remaining moves that may start, and the nodes that get them last.
struct Budget<'a> {
    moves: usize,
    per_node: usize,
    arrivals: BTreeMap<Slot, usize>,
    failed: &'a FailedTargets,
}

impl Budget<'_> {
    fn takes(&self, slot: Slot) -> bool {
        self.arrivals.get(&slot).copied().unwrap_or(0) < self.per_node
    }

    /// Reserves capacity for a move; `false` if the limits forbid it. Moves without copies are always allowed.
    fn reserve(&mut self, added: &[Slot]) -> bool {
        if added.is_empty() {
            return true;
        }
        if self.moves == 0 || !added.iter().all(|slot| self.takes(*slot)) {
            return false;
        }
        self.moves -= 1;
        for slot in added {
            *self.arrivals.entry(*slot).or_insert(0) += 1;
        }
        true
    }
}

/// Next steps of partitions that are moving or need to move.
pub(super) fn steps(index: &mut Index, view: &mut View<'_>, failed: &mut FailedTargets) -> Vec<Change> {
    let mut changes = Vec::new();
    failed
        .0
        .retain(|_, at_ms| view.now_ms.abs_diff(*at_ms) < FLAP_MEMORY_MS);
    for key in &index.active {
        if let Some(cell) = view.map.topics.cell(*key) {
            failed.note(view, cell);
            changes.extend(view.continue_move(*key, cell));
        }
    }
    let effective = view.map.effective();
    let mut budget = Budget {
        moves: effective.moves_in_flight().saturating_sub(index.active.len()),
        per_node: effective.moves_in_flight_per_node(),
        arrivals: index.arrivals(view.map),
        failed,
    };
    repairs(index, view, &mut budget, &mut changes);
    match view.map.rebalance().map(|running| running.status) {
        Some(RebalanceStatus::Running) => {
            let queued = index.queued.iter().take(MAX_TRIED);
            changes.extend(queued.filter_map(|key| view.begin_planned(*key, &mut budget)));
        }
        Some(RebalanceStatus::Cancelling) => {
            let done = index.done.iter().take(MAX_TRIED);
            changes.extend(done.filter_map(|key| view.begin_planned(*key, &mut budget)));
        }
        Some(RebalanceStatus::Filling | RebalanceStatus::Paused) | None => {}
    }
    changes
}

/// Starts replacing replicas, in round-robin order over all partitions that need it.
fn repairs(index: &mut Index, view: &mut View<'_>, budget: &mut Budget<'_>, changes: &mut Vec<Change>) {
    let cursor = index.cursor.take();
    let after = index.unfit.iter().filter(|key| Some(**key) > cursor);
    let before = index.unfit.iter().take_while(|key| Some(**key) <= cursor);
    let mut last = None;
    for key in after.chain(before).take(MAX_TRIED) {
        let cell = view.map.topics.cell(*key);
        changes.extend(cell.and_then(|cell| view.replace(*key, cell, budget)));
        last = Some(*key);
    }
    index.cursor = last.filter(|_| index.unfit.len() > MAX_TRIED);
}

impl View<'_> {
    /// Whether a partition needs other replicas and no queued move of the rebalance provides them.
    pub(super) fn is_unfit(&self, key: PartitionKey, cell: &Cell) -> bool {
        let queued = cell.moving().filter(|moving| moving.phase == MovePhase::Queued);
        if let Some(queued) = queued {
            return queued.target.iter().any(|slot| self.of(*slot).lost);
        }
        let topic = self.map.topics.get(key.topic());
        let wanted = topic.map_or(0, |topic| usize::from(topic.replication_factor));
        cell.replicas().len() != wanted
            || cell.replicas().iter().any(|replica| self.of(replica.slot).lost)
            || cell.failed(&self.map.nodes) != 0
    }

    /// Next step of a partition whose new replicas are catching up.
    fn continue_move(&self, key: PartitionKey, cell: &Cell) -> Option<Change> {
        let moving = cell.active_move()?;
        let place = |slot: &Slot| cell.index_of(*slot);
        let synced = |slot: &Slot| place(slot).is_some_and(|at| cell.is_in_sync(at));
        let bits = |slots: &[Slot]| {
            let places = slots.iter().filter(|slot| synced(slot)).filter_map(place);
            places.fold(0, |bits, at| bits | 1 << at)
        };
        let ready = cell.adding().all(|slot| synced(&slot));
        // Replicas are removed only while enough others certainly have all data.
        let suffices = |slots: &[Slot]| self.is_enough(key, bits(slots) & self.intact(cell), slots.len());
        if ready && suffices(&moving.target) {
            let in_sync = bits(&moving.target);
            return self.end(key, cell, in_sync, Step::Finish);
        }
        // A target node was lost during the move.
        let lost = cell.adding().any(|slot| self.is_lost(cell, slot));
        if lost && suffices(&moving.prior) {
            let in_sync = bits(&moving.prior);
            return self.end(key, cell, in_sync, Step::Revert);
        }
        None
    }

    /// Removes replicas; moves leadership first if the leader is among them.
    fn end(&self, key: PartitionKey, cell: &Cell, in_sync: u32, step: Step) -> Option<Change> {
        let leader = cell.leader().and_then(|replica| cell.index_of(replica.slot));
        let stays = |at: usize| in_sync & (1 << at) != 0;
        if leader.is_none_or(stays) {
            return Some(Change {
                key,
                in_sync,
                leader,
                step,
            });
        }
        let next = self.least(cell, in_sync, Availability::Available)?;
        if !self.asks_leaders() {
            return Some(Change {
                key,
                in_sync,
                leader: Some(next),
                step,
            });
        }
        let to = cell.replicas().get(next).filter(|_| cell.hand_over().is_none())?;
        Some(Change {
            key,
            in_sync: cell.in_sync,
            leader,
            step: self.request_release(*to),
        })
    }

    fn is_enough(&self, key: PartitionKey, in_sync: u32, replicas: usize) -> bool {
        let topic = self.map.topic_of(key.topic());
        let enough = topic.map_or(1, |topic| topic.effective().min_in_sync());
        let count = usize::try_from(in_sync.count_ones()).unwrap_or(usize::MAX);
        count > 0 && count >= enough.min(replicas)
    }

    /// Starts a move of the rebalance or its reversal; drops the move if it has become impossible.
    fn begin_planned(&self, key: PartitionKey, budget: &mut Budget<'_>) -> Option<Change> {
        let cell = self.map.topics.cell(key)?;
        let moving = cell.moving()?;
        let target = match moving.phase {
            MovePhase::Queued => &moving.target,
            MovePhase::Done => &moving.prior,
            MovePhase::Adding | MovePhase::Undoing => return None,
        };
        let added = target
            .iter()
            .copied()
            .filter(|slot| cell.index_of(*slot).is_none());
        let added: Vec<Slot> = added.collect();
        if added.iter().any(|slot| self.of(*slot).lost) {
            return Some(self.with_step(key, cell, Step::Forget));
        }
        let reached = added
            .iter()
            .all(|slot| self.of(*slot).availability == Availability::Available);
        let ids = target.iter().map(|slot| self.map.nodes.id(*slot));
        (reached && budget.reserve(&added)).then(|| self.with_step(key, cell, Step::Begin(ids.collect())))
    }

    /// Starts moving a partition to suitable replicas, if there are any.
    fn replace(&mut self, key: PartitionKey, cell: &Cell, budget: &mut Budget<'_>) -> Option<Change> {
        // Running moves and leader changes come first.
        if cell.active_move().is_some() || !matches!(self.need(cell), Need::Settled) {
            return None;
        }
        let queued = cell.moving().filter(|moving| moving.phase == MovePhase::Queued);
        if queued.is_some_and(|queued| queued.target.iter().any(|slot| self.of(*slot).lost)) {
            // A target node of the queued move was lost.
            return Some(self.with_step(key, cell, Step::Forget));
        }
        let mut target = self.target(key, cell, budget)?;
        let added = target
            .iter()
            .copied()
            .filter(|slot| cell.index_of(*slot).is_none());
        let added: Vec<Slot> = added.collect();
        let same = target
            .iter()
            .copied()
            .eq(cell.replicas().iter().map(|replica| replica.slot));
        // The state refuses a target with a removed node, which is left if there are too few replacements.
        let nodes = &self.map.nodes;
        target.retain(|slot| {
            nodes
                .at(*slot)
                .is_some_and(|node| node.status != NodeStatus::Removed)
        });
        if same || target.is_empty() || !budget.reserve(&added) {
            return None;
        }
        added.iter().for_each(|slot| self.add_replica(*slot));
        let ids = target.iter().map(|slot| self.map.nodes.id(*slot));
        Some(self.with_step(key, cell, Step::Begin(ids.collect())))
    }

    /// Suitable replicas of a partition: existing ones keep their positions, lost ones are replaced if possible,
    /// missing ones are appended, surplus ones are dropped.
    fn target(&self, key: PartitionKey, cell: &Cell, budget: &Budget<'_>) -> Option<Vec<Slot>> {
        let topic = self.map.topic_of(key.topic())?;
        let wanted = usize::from(topic.replication_factor);
        let zones = topic.effective().zones();
        let rebuilds = self.map.effective().rebuilds();
        let mut target: Vec<Slot> = cell.replicas().iter().map(|replica| replica.slot).collect();
        while target.len() > wanted {
            let surplus = self.surplus(cell, &target)?;
            target.retain(|slot| *slot != surplus);
        }
        for at in 0..target.len() {
            let lost = target.get(at).copied().filter(|slot| self.is_lost(cell, *slot));
            if let Some(lost) = lost.filter(|_| rebuilds) {
                let others: Vec<Slot> = target.iter().copied().filter(|slot| *slot != lost).collect();
                if let Some(successor) = self.pick(cell, &others, zones, budget)
                    && let Some(place) = target.get_mut(at)
                {
                    *place = successor;
                }
            }
        }
        while target.len() < wanted {
            let Some(more) = self.pick(cell, &target, zones, budget) else {
                break;
            };
            target.push(more);
        }
        Some(target)
    }

    /// Replica to drop from a partition with too many: lost ones first, then out-of-sync ones, then those on the
    /// fullest nodes; the leader last.
    fn surplus(&self, cell: &Cell, target: &[Slot]) -> Option<Slot> {
        let rank = |slot: &Slot| {
            let complete = cell.in_sync & self.intact(cell);
            let synced = cell.index_of(*slot).is_some_and(|at| complete & (1 << at) != 0);
            let leads = cell.leader().is_some_and(|leader| leader.slot == *slot);
            (self.of(*slot).lost, !synced, !leads, self.replica_load(*slot))
        };
        target.iter().copied().max_by_key(rank)
    }

    /// Node for an additional replica besides `others`: one without a failed new replica, then in the zone with the
    /// fewest of them, then the least loaded.
    fn pick(&self, cell: &Cell, others: &[Slot], zones: ZoneRule, budget: &Budget<'_>) -> Option<Slot> {
        let nodes = &self.map.nodes;
        let zone = |slot: Slot| nodes.at(slot).and_then(|node| node.zone());
        let crowd = |slot: Slot| others.iter().filter(|other| zone(**other) == zone(slot)).count();
        let fit = |slot: &Slot| {
            let takes = nodes.at(*slot).is_some_and(|node| node.takes_replicas());
            takes
                && self.of(*slot).availability == Availability::Available
                && budget.takes(*slot)
                && !others.contains(slot)
                && cell.index_of(*slot).is_none()
                && (zones == ZoneRule::Preferred || crowd(*slot) == 0)
        };
        let slots = (0..).map_while(|slot| nodes.at(slot).map(|_| slot));
        let has_failed = |slot: Slot| budget.failed.0.contains_key(&nodes.id(slot));
        slots
            .filter(fit)
            .min_by_key(|slot| (has_failed(*slot), crowd(*slot), self.replica_load(*slot)))
    }

    /// Change that only executes `step`, without affecting leader and in-sync replicas.
    fn with_step(&self, key: PartitionKey, cell: &Cell, step: Step) -> Change {
        Change {
            key,
            in_sync: cell.in_sync,
            leader: cell.leader().and_then(|replica| cell.index_of(replica.slot)),
            step,
        }
    }
}
