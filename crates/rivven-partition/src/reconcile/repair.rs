//! Replica moves: rebuilds lost replicas, restores replication factors and continues the rebalance, within the
//! configured limits.

use std::collections::{BTreeMap, BTreeSet};

use rivven_settings::ZoneRule;
use rivven_types::NodeId;

use super::{
    batch::Change,
    index::Index,
    need::Need,
    room::{Reports, Room},
    view::{Availability, View},
};
use crate::{
    FLAP_MEMORY_MS, MovePhase, NodeStatus, RebalanceStatus, Step, Usage,
    cell::{Cell, Slot},
    ids::PartitionKey,
    map::usage::{FILL_PERCENT, LAST_RESORT_PERCENT, NEARLY_FULL_PERCENT},
};

/// Maximum number of partitions for which one round searches replicas; the next round continues after them.
const MAX_TRIED: usize = 4_096;

/// Size below which a replica is rebuilt by count.
const SMALL_BYTES: u64 = 1 << 20;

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
    /// Removed nodes that are expected back with an empty disk.
    replaced: &'a BTreeSet<NodeId>,
    room: Room<'a>,
    has_usage: bool,
    wants_usage: &'a mut bool,
}

impl Budget<'_> {
    fn takes(&self, slot: Slot) -> bool {
        self.arrivals.get(&slot).copied().unwrap_or(0) < self.per_node
    }

    /// Reserves capacity for a move; `false` if the limits forbid it. Moves without copies are always allowed.
    fn reserve(&mut self, key: PartitionKey, added: &[Slot]) -> bool {
        if added.is_empty() {
            return true;
        }
        if self.moves == 0 || !added.iter().all(|slot| self.takes(*slot)) {
            return false;
        }
        if !self.has_usage {
            *self.wants_usage = true;
            return false;
        }
        self.moves -= 1;
        for slot in added {
            self.room.add(key, *slot);
            *self.arrivals.entry(*slot).or_insert(0) += 1;
        }
        true
    }
}

/// Next steps of partitions that are moving or need to move.
pub(super) fn steps(
    index: &mut Index,
    view: &mut View<'_>,
    replaced: &BTreeSet<NodeId>,
    failed: &mut FailedTargets,
    reports: &mut Reports,
) -> Vec<Change> {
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
    let no_usage = Usage::default();
    let mut budget = Budget {
        moves: effective.moves_in_flight().saturating_sub(index.active.len()),
        per_node: effective.moves_in_flight_per_node(),
        arrivals: index.arrivals(view.map),
        failed,
        replaced,
        room: Room::new(view.map, reports.usage.as_deref().unwrap_or(&no_usage)),
        has_usage: reports.usage.is_some(),
        wants_usage: &mut reports.are_wanted,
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
        // To complete a cancelled move would copy the partition there and back.
        let is_cancelled = moving.planned
            && moving.phase == MovePhase::Adding
            && self
                .map
                .rebalance()
                .is_some_and(|running| running.status == RebalanceStatus::Cancelling);
        let loses_copy =
            cell.adding().any(|slot| synced(&slot)) && !cell.removing().all(|slot| synced(&slot));
        if is_cancelled && !loses_copy && suffices(&moving.prior) {
            return self.end(key, cell, bits(&moving.prior), Step::Revert);
        }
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
        let enough = topic.map_or(1, |topic| topic.min_in_sync_among(replicas));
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
        // The data may have grown since the plan. A cancel returns a replica to a node that was as full before.
        let percent = if moving.phase == MovePhase::Queued {
            NEARLY_FULL_PERCENT
        } else {
            LAST_RESORT_PERCENT
        };
        let has_turn = reached && budget.moves > 0 && added.iter().all(|slot| budget.takes(*slot));
        if has_turn && !added.iter().all(|slot| budget.room.fits(key, *slot, percent)) {
            return Some(self.with_step(key, cell, Step::Forget));
        }
        let ids = target.iter().map(|slot| self.map.nodes.id(*slot));
        (reached && budget.reserve(key, &added))
            .then(|| self.with_step(key, cell, Step::Begin(ids.collect())))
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
        if same || target.is_empty() || !budget.reserve(key, &added) {
            return None;
        }
        added.iter().for_each(|slot| self.add_replica(*slot));
        let ids = target.iter().map(|slot| self.map.nodes.id(*slot));
        Some(self.with_step(key, cell, Step::Begin(ids.collect())))
    }

    /// Suitable replicas of a partition: existing ones keep their positions, lost ones are replaced if possible,
    /// missing ones are appended, surplus ones are dropped.
    fn target(&self, key: PartitionKey, cell: &Cell, budget: &mut Budget<'_>) -> Option<Vec<Slot>> {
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
            if let Some(lost) = lost.filter(|slot| rebuilds && !self.awaits_disk(*slot, budget)) {
                let others: Vec<Slot> = target.iter().copied().filter(|slot| *slot != lost).collect();
                if let Some(successor) = self.pick(key, cell, &others, zones, budget)
                    && let Some(place) = target.get_mut(at)
                {
                    *place = successor;
                }
            }
        }
        while target.len() < wanted {
            let Some(more) = self.pick(key, cell, &target, zones, budget) else {
                break;
            };
            target.push(more);
        }
        Some(target)
    }

    /// Whether the replicas of a node still wait for its new disk.
    fn awaits_disk(&self, slot: Slot, budget: &Budget<'_>) -> bool {
        self.map.nodes.at(slot).is_some_and(|node| {
            budget.replaced.contains(&node.id())
                && self.now_ms.abs_diff(node.since_ms) < self.map.effective().rebuild_hold_ms()
        })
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
    /// fewest of them, then one with room, then with the least of the topic, then the least loaded.
    fn pick(
        &self,
        key: PartitionKey,
        cell: &Cell,
        others: &[Slot],
        zones: ZoneRule,
        budget: &mut Budget<'_>,
    ) -> Option<Slot> {
        let nodes = &self.map.nodes;
        let zone = |slot: Slot| nodes.at(slot).and_then(|node| node.zone());
        let crowd = |slot: Slot| others.iter().filter(|other| zone(**other) == zone(slot)).count();
        let fit = |slot: &Slot| {
            let takes = nodes.at(*slot).is_some_and(|node| node.takes_replicas());
            takes
                && self.of(*slot).availability == Availability::Available
                && !others.contains(slot)
                && cell.index_of(*slot).is_none()
                && (zones == ZoneRule::Preferred || crowd(*slot) == 0)
        };
        let slots = (0..).map_while(|slot| nodes.at(slot).map(|_| slot));
        let has_failed = |slot: Slot| budget.failed.0.contains_key(&nodes.id(slot));
        let mut able: Vec<Slot> = slots.filter(fit).collect();
        let free = able.iter().copied().find(|slot| budget.takes(*slot))?;
        if budget.moves == 0 || !budget.has_usage {
            // No copy begins in this round, so the choice is not worth a count.
            return Some(free);
        }
        able.retain(|slot| budget.room.fits(key, *slot, LAST_RESORT_PERCENT));
        // A better node that is only busy is worth the wait.
        let rank = |slot: &Slot| {
            (
                has_failed(*slot),
                crowd(*slot),
                !budget.room.fits(key, *slot, FILL_PERCENT),
            )
        };
        let best = able.iter().map(rank).min()?;
        able.retain(|slot| rank(slot) == best && budget.takes(*slot));
        let room = &mut budget.room;
        able.into_iter().min_by_key(|slot| {
            let weight = self.weight(*slot).max(1);
            let of_topic = (room.replicas(key.topic(), *slot) << 30) / weight;
            // Small partitions would all go to the node with the fewest bytes.
            let bytes = if room.size(key) < SMALL_BYTES {
                0
            } else {
                room.bytes(*slot) / weight
            };
            (of_topic, bytes, self.replica_load(*slot))
        })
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
