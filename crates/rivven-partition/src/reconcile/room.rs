//! [`Room`]: the bytes stored on each node during one round of the reconciler, including the new replicas that the
//! round has already assigned.

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeMap,
    sync::Arc,
};

use crate::{PartitionMap, TopicId, Usage, cell::Slot, ids::PartitionKey};

/// Size reports on which the reconciler bases its decisions.
#[derive(Debug)]
pub(super) struct Reports {
    /// Reported sizes. `None` while the reports are being fetched; the reconciler then delays copies of replicas.
    pub(super) usage: Option<Arc<Usage>>,
    /// Whether the reconciler needs size reports. Set if its last round has postponed copying a replica because no
    /// sizes were available.
    pub(super) are_wanted: bool,
}

impl Default for Reports {
    fn default() -> Self {
        Self {
            usage: Some(Arc::default()),
            are_wanted: false,
        }
    }
}

/// Bytes stored on each node. They are computed on first use, because most rounds of the reconciler start no copy of a
/// replica.
pub(super) struct Room<'a> {
    map: &'a PartitionMap,
    usage: &'a Usage,
    /// Bytes that each node will have once all its replicas are complete, indexed by slot.
    assigned: OnceCell<Vec<Cell<u64>>>,
    /// Cache of the number of replicas on each node, by topic. A topic is counted when it is first looked up.
    topics: BTreeMap<TopicId, BTreeMap<Slot, u64>>,
}

impl<'a> Room<'a> {
    pub(super) const fn new(map: &'a PartitionMap, usage: &'a Usage) -> Self {
        Self {
            map,
            usage,
            assigned: OnceCell::new(),
            topics: BTreeMap::new(),
        }
    }

    pub(super) fn add(&mut self, key: PartitionKey, slot: Slot) {
        if let Some(sum) = self.sum(slot) {
            sum.set(sum.get().saturating_add(self.size(key)));
        }
        if let Some(counts) = self.topics.get_mut(&key.topic()) {
            *counts.entry(slot).or_default() += 1;
        }
    }

    /// Number of replicas of a topic on a node.
    pub(super) fn replicas(&mut self, topic: TopicId, slot: Slot) -> u64 {
        let counts = self.topics.entry(topic).or_insert_with(|| {
            let cells = self
                .map
                .topics
                .get(topic)
                .into_iter()
                .flat_map(|topic| topic.cells.iter());
            let mut counts = BTreeMap::new();
            for replica in cells.flat_map(|cell| cell.replicas()) {
                *counts.entry(replica.slot).or_default() += 1;
            }
            counts
        });
        counts.get(&slot).copied().unwrap_or(0)
    }

    /// Whether the node at `slot` stays within `percent` of its capacity if it gets a replica of the partition `key`.
    pub(super) fn fits(&self, key: PartitionKey, slot: Slot, percent: u64) -> bool {
        self.bytes(slot).saturating_add(self.size(key)) <= self.usage.limit(self.map.nodes.id(slot), percent)
    }

    pub(super) fn size(&self, key: PartitionKey) -> u64 {
        self.usage.bytes(key.topic(), key.partition())
    }

    pub(super) fn bytes(&self, slot: Slot) -> u64 {
        self.sum(slot).map_or(0, Cell::get)
    }

    fn sum(&self, slot: Slot) -> Option<&Cell<u64>> {
        let count = || {
            self.usage
                .assigned_bytes(self.map)
                .into_iter()
                .map(Cell::new)
                .collect()
        };
        self.assigned.get_or_init(count).get(usize::from(slot))
    }
}
