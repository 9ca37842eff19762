//! Leader balancing after nodes return, with hysteresis against oscillation.

use super::{
    batch::Change,
    view::{Availability, View},
};
use crate::{
    LEADER_IMBALANCE_MIN, MAX_FLAPS, MAX_LEADER_MOVES_PER_RECONCILE, Node, NodeStatus, Step,
    cell::{Cell, Slot},
    ids::PartitionKey,
};

/// State in which balancing found no possible move. Balancing is skipped until the state changes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LastAttempt {
    generation: u64,
    recipients: Vec<bool>,
}

/// Leader moves that even out the leaderships per weight; none while the imbalance is below the threshold.
///
/// Every move lowers the sum of squares over weights, so repeated calls terminate.
pub(super) fn moves(view: &View<'_>, last_attempt: &mut Option<LastAttempt>) -> Vec<Change> {
    let slots = 0..Slot::try_from(view.seen.len()).unwrap_or(Slot::MAX);
    let recipients: Vec<bool> = slots.clone().map(|slot| is_recipient(view, slot)).collect();
    let leads: Vec<u64> = slots.map(|slot| view.map.loads.of(slot).leaders.into()).collect();
    let balance = Balance::new(view, recipients, leads);
    let least = balance.levels(|slot| balance.takes(slot)).min();
    let most = balance.levels(|_| true).max();
    let even = match (least, most) {
        (Some(least), Some(most)) => most.saturating_sub(least) <= balance.threshold,
        _ => true,
    };
    let here = LastAttempt {
        generation: view.map.generation,
        recipients: balance.recipients.clone(),
    };
    if even || last_attempt.as_ref() == Some(&here) {
        return Vec::new();
    }
    let uneven = |cell: &Cell| {
        let best = balance.best(view, cell);
        best.is_some_and(|(_, _, gap)| gap > balance.threshold)
    };
    let mut moves = Vec::new();
    if view.map.topics.replicated_cells().any(|(_, cell)| uneven(cell)) {
        // First only moves from nodes above the mean to nodes below it, which are never reversed; if there are none,
        // any move that improves the balance.
        moves = balance.clone().greedy(view, true);
        if moves.is_empty() {
            moves = balance.greedy(view, false);
        }
    }
    *last_attempt = moves.is_empty().then_some(here);
    moves
}

/// Fixed-point factor for comparing counts divided by weights.
const SCALE: u64 = 1 << 20;

/// Leaderships and weights of all nodes, by slot.
#[derive(Clone)]
struct Balance {
    recipients: Vec<bool>,
    leads: Vec<u64>,
    weights: Vec<u64>,
    /// Level of a node with exactly its share of leaderships.
    mean: u64,
    /// Tolerated difference between levels.
    threshold: u64,
}

impl Balance {
    fn new(view: &View<'_>, recipients: Vec<bool>, leads: Vec<u64>) -> Self {
        let slots = 0..Slot::try_from(leads.len()).unwrap_or(Slot::MAX);
        let weights: Vec<u64> = slots.map(|slot| view.weight(slot).max(1)).collect();
        let total: u64 = leads.iter().sum();
        let taking = weights.iter().zip(&recipients).filter(|(_, takes)| **takes);
        let weight: u64 = taking.map(|(weight, _)| *weight).sum();
        let mean = level(total, weight.max(1));
        let percent = view.map.effective().leader_imbalance_percent();
        let least = level(LEADER_IMBALANCE_MIN, u64::from(crate::NORMAL_WEIGHT));
        Self {
            recipients,
            leads,
            weights,
            mean,
            threshold: least.max(mean / 100 * percent),
        }
    }

    fn takes(&self, slot: usize) -> bool {
        self.recipients.get(slot).copied().unwrap_or(false)
    }

    fn level(&self, slot: Slot) -> u64 {
        let slot = usize::from(slot);
        let count = self.leads.get(slot).copied().unwrap_or(0);
        level(count, self.weights.get(slot).copied().unwrap_or(1))
    }

    /// Levels of the nodes that `which` selects.
    fn levels(&self, which: impl Fn(usize) -> bool) -> impl Iterator<Item = u64> {
        let nodes = self.leads.iter().zip(&self.weights).enumerate();
        nodes
            .filter(move |(slot, _)| which(*slot))
            .map(|(_, (count, weight))| level(*count, *weight))
    }

    /// Leader of a partition, index of the best other replica to lead it, and the difference of their levels.
    fn best(&self, view: &View<'_>, cell: &Cell) -> Option<(Slot, usize, u64)> {
        if cell.hand_over().is_some() {
            return None;
        }
        let leader = cell.leader()?.slot;
        let replicas = cell.replicas().iter().enumerate();
        let complete = cell.in_sync & view.intact(cell);
        let recipients = replicas.filter(|(at, replica)| {
            complete & (1 << at) != 0
                && self.takes(replica.slot.into())
                && !cell.has_resigned(replica.slot, &view.map.nodes)
        });
        let (at, recipient) = recipients.min_by_key(|(_, replica)| self.level(replica.slot))?;
        let gap = self.level(leader).saturating_sub(self.level(recipient.slot));
        Some((leader, at, gap))
    }

    /// Whether moving one leadership from `leader` to `recipient` lowers the sum of squares over weights.
    fn gains(&self, leader: Slot, recipient: Slot) -> bool {
        let count = |slot: Slot| self.leads.get(usize::from(slot)).copied().unwrap_or(0);
        let weight = |slot: Slot| self.weights.get(usize::from(slot)).copied().unwrap_or(1);
        let after = (2 * count(recipient) + 1) * weight(leader);
        after < (2 * count(leader)).saturating_sub(1) * weight(recipient)
    }

    /// Moves partitions in order, wherever a move improves the balance.
    fn greedy(mut self, view: &View<'_>, across_mean: bool) -> Vec<Change> {
        let mut moves = Vec::new();
        for (key, cell) in view.map.topics.replicated_cells() {
            if moves.len() == MAX_LEADER_MOVES_PER_RECONCILE {
                break;
            }
            let Some((leader, at, _)) = self.best(view, cell) else {
                continue;
            };
            let Some(recipient) = cell.replicas().get(at).map(|replica| replica.slot) else {
                continue;
            };
            let across = self.level(leader) > self.mean && self.level(recipient) < self.mean;
            if !self.gains(leader, recipient) || across_mean && !across {
                continue;
            }
            self.count(leader, false);
            self.count(recipient, true);
            moves.push(move_leader(view, key, cell, at));
        }
        moves
    }

    fn count(&mut self, slot: Slot, more: bool) {
        if let Some(count) = self.leads.get_mut(usize::from(slot)) {
            *count = if more { *count + 1 } else { count.saturating_sub(1) };
        }
    }
}

const fn level(count: u64, weight: u64) -> u64 {
    count * SCALE * 100 / weight
}

/// Moves leadership to the replica at index `at`, or asks the current leader to release it.
fn move_leader(view: &View<'_>, key: PartitionKey, cell: &Cell, at: usize) -> Change {
    let (leader, step) = match cell.replicas().get(at) {
        Some(to) if view.asks_leaders() => {
            let leader = cell.leader().and_then(|replica| cell.index_of(replica.slot));
            (leader, view.request_release(*to))
        }
        _ => (Some(at), Step::Stay),
    };
    Change {
        key,
        in_sync: cell.in_sync,
        leader,
        step,
    }
}

/// Whether balancing may give leaders to a node: it is alive, active, and has been back and able to lead for long
/// enough.
pub(super) fn is_recipient(view: &View<'_>, slot: Slot) -> bool {
    view.of(slot).availability == Availability::Available && is_settled(view, slot)
}

/// Whether a node has been active for long enough to get work from nodes that do it well.
pub(super) fn is_settled(view: &View<'_>, slot: Slot) -> bool {
    let node = view.map.nodes.at(slot);
    let settled = |node: &Node| {
        let hold_ms = view.map.effective().leader_return_hold_ms() << node.flaps.min(MAX_FLAPS);
        // A time in the future comes from another controller's clock; waiting for it could take forever.
        let up = view.now_ms.checked_sub(node.since_ms);
        up.is_none_or(|up| up >= hold_ms)
    };
    !view.has_failed_to_lead(slot)
        && node.is_some_and(|node| node.status == NodeStatus::Active && settled(node))
}
