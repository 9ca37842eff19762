//! [`Index`]: cache that limits each reconciliation to partitions that may have changed. It never affects decisions.

use std::collections::{BTreeMap, BTreeSet};

use super::view::{Availability, NodeView, View};
use crate::{
    MovePhase, PartitionMap,
    cell::{Cell, Slot},
    ids::PartitionKey,
    map::history::{Changed, ordered},
};

/// Partitions by node, and partitions with pending work.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Generation up to which everything is indexed; `None` before the first call.
    generation: Option<u64>,
    /// Nodes at the last call, by slot.
    seen: Vec<NodeView>,
    /// Partitions with a current or former replica on each node, by slot. May contain duplicates and outdated entries.
    held: Vec<Vec<PartitionKey>>,
    /// Partitions with each node as current or former leader, by slot. May contain duplicates and outdated entries.
    led: Vec<Vec<PartitionKey>>,
    /// Partitions to examine first in the next call: they may need a leader, now or later.
    waiting: Vec<PartitionKey>,
    /// Partitions to examine once no leader must be elected: they may need another change.
    deferred: Vec<PartitionKey>,
    /// Partitions whose new replicas are catching up.
    pub(super) active: BTreeSet<PartitionKey>,
    /// Partitions with a move of the rebalance that has not started.
    pub(super) queued: BTreeSet<PartitionKey>,
    /// Partitions with a completed move of the rebalance, to be undone if it is cancelled.
    pub(super) done: BTreeSet<PartitionKey>,
    /// Partitions that need other replicas and are in none of the sets above.
    pub(super) unfit: BTreeSet<PartitionKey>,
    /// Last partition of `unfit` that was examined, if not all could be.
    pub(super) cursor: Option<PartitionKey>,
}

impl Index {
    /// Partitions that may need another leader, and others that have changed since the last call: sorted, without
    /// duplicates.
    pub(super) fn take_urgent(&mut self, view: &View<'_>) -> Vec<PartitionKey> {
        let map = view.map;
        let since = self.generation.filter(|generation| *generation <= map.generation);
        let changes = since.and_then(|generation| map.history.after(generation).ok());
        self.generation = Some(map.generation);
        let Some(changes) = changes else {
            self.rebuild(view);
            return map.topics.replicated_cells().map(|(key, _)| key).collect();
        };
        self.held.resize_with(view.seen.len(), Vec::new);
        self.led.resize_with(view.seen.len(), Vec::new);
        let mut keys = std::mem::take(&mut self.waiting);
        for (slot, seen) in view.seen.iter().enumerate() {
            let before = self.seen.get(slot);
            if before.is_some_and(|before| seen == before || seen.is_only_suspected(*before)) {
                continue;
            }
            let held = self.held.get(slot).into_iter().flatten();
            if seen.availability == Availability::Gone {
                // Only partitions that the failed node led need another leader.
                keys.extend(self.led.get(slot).into_iter().flatten());
                self.deferred.extend(held);
            } else {
                keys.extend(held);
            }
        }
        self.seen.clone_from(&view.seen);
        let mut cursor = map.topics.cursor();
        for changed in changes {
            let (topic, partitions) = match changed {
                Changed::Partition(key) | Changed::Leader(key) => {
                    (key.topic(), key.partition()..key.partition() + 1)
                }
                Changed::Topic(id) | Changed::Resized(id) => {
                    let count = map.topics.get(id).map_or(0, crate::Topic::partition_count);
                    if count == 0 {
                        self.forget_topic(id);
                    }
                    (id, 0..count)
                }
                Changed::Node(_) | Changed::Endpoints(_) | Changed::Settings | Changed::Rebalance => continue,
            };
            if map.topics.is_shard_set(topic) {
                continue;
            }
            for key in partitions.filter_map(|partition| PartitionKey::new(topic, partition)) {
                if let Some(cell) = cursor.cell(key) {
                    self.index_cell(key, cell);
                }
                keys.push(key);
            }
        }
        self.clean_up(map);
        ordered(keys)
    }

    /// Partitions that may need a change other than an election: sorted, without duplicates.
    pub(super) fn take_deferred(&mut self) -> Vec<PartitionKey> {
        ordered(std::mem::take(&mut self.deferred))
    }

    /// Examines the partitions first in the next call.
    pub(super) fn wait(&mut self, keys: &[PartitionKey]) {
        self.waiting.extend(keys);
    }

    /// Examines the partitions in the next call that elects no leader.
    pub(super) fn defer(&mut self, keys: &[PartitionKey]) {
        self.deferred.extend(keys);
    }

    fn rebuild(&mut self, view: &View<'_>) {
        *self = Self {
            generation: self.generation,
            seen: view.seen.clone(),
            ..Self::default()
        };
        self.held.resize_with(view.seen.len(), Vec::new);
        self.led.resize_with(view.seen.len(), Vec::new);
        for (key, cell) in view.map.topics.replicated_cells() {
            self.index_cell(key, cell);
        }
    }

    fn index_cell(&mut self, key: PartitionKey, cell: &Cell) {
        for replica in cell.replicas() {
            if let Some(held) = self.held.get_mut(usize::from(replica.slot)) {
                held.push(key);
            }
        }
        let led = cell
            .leader()
            .and_then(|replica| self.led.get_mut(usize::from(replica.slot)));
        if let Some(led) = led {
            led.push(key);
        }
    }

    /// Removes duplicates and outdated entries from lists in which they are the majority.
    fn clean_up(&mut self, map: &PartitionMap) {
        let mut cursor = map.topics.cursor();
        for (slot, held) in (0..).zip(&mut self.held) {
            clean(held, map.loads.of(slot).replicas, |key| {
                cursor.cell(key).is_some_and(|cell| cell.index_of(slot).is_some())
            });
        }
        for (slot, led) in (0..).zip(&mut self.led) {
            clean(led, map.loads.of(slot).leaders, |key| {
                let leader = cursor.cell(key).and_then(Cell::leader);
                leader.is_some_and(|replica| replica.slot == slot)
            });
        }
        let partitions = u32::try_from(map.partitions).unwrap_or(u32::MAX);
        clean(&mut self.deferred, partitions, |key| cursor.cell(key).is_some());
    }

    /// Records the pending work of a partition that needs no immediate change, and is in none of the lists.
    pub(super) fn settle(&mut self, key: PartitionKey, cell: &Cell, view: &View<'_>) {
        let list = match cell.moving().map(|moving| moving.phase) {
            Some(MovePhase::Adding | MovePhase::Undoing) => &mut self.active,
            _ if view.is_unfit(key, cell) => &mut self.unfit,
            Some(MovePhase::Queued) => &mut self.queued,
            Some(MovePhase::Done) => &mut self.done,
            None => return,
        };
        list.insert(key);
    }

    pub(super) fn forget(&mut self, key: PartitionKey) {
        for list in [
            &mut self.active,
            &mut self.queued,
            &mut self.done,
            &mut self.unfit,
        ] {
            list.remove(&key);
        }
    }

    fn forget_topic(&mut self, id: crate::TopicId) {
        let (Some(first), after) = (
            PartitionKey::new(id, 0),
            PartitionKey::new(crate::TopicId(id.0 + 1), 0),
        ) else {
            return;
        };
        for list in [
            &mut self.active,
            &mut self.queued,
            &mut self.done,
            &mut self.unfit,
        ] {
            let mut later = list.split_off(&first);
            if let Some(after) = after {
                list.append(&mut later.split_off(&after));
            }
        }
    }

    /// Number of partitions that are moving to each node, by slot.
    pub(super) fn arrivals(&self, map: &PartitionMap) -> BTreeMap<Slot, usize> {
        let mut arrivals = BTreeMap::new();
        for cell in self.active.iter().filter_map(|key| map.topics.cell(*key)) {
            for slot in cell.adding() {
                *arrivals.entry(slot).or_insert(0) += 1;
            }
        }
        arrivals
    }
}

/// Number of surplus entries that a list may always have before it is cleaned up.
const SLACK: usize = 1_024;

/// Removes duplicates and entries that do not belong to the list, if they are the majority. `count` entries belong.
fn clean(list: &mut Vec<PartitionKey>, count: u32, mut belongs: impl FnMut(PartitionKey) -> bool) {
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    if list.len() / 2 > count.saturating_add(SLACK) {
        *list = ordered(std::mem::take(list));
        list.retain(|key| belongs(*key));
    }
}
