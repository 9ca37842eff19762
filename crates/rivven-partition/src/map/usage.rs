//! [`Usage`]: sizes, traffic and capacities as the nodes report them. Decisions use these figures, but they are never
//! part of the replicated state.

use std::collections::BTreeMap;

use rivven_types::NodeId;

use crate::{PartitionMap, TopicId};

/// A plan relieves a full node down to this percentage of its capacity.
pub(crate) const RELIEVED_PERCENT: u64 = 80;

/// A plan fills a node up to this percentage of its capacity. New partitions and rebuilds avoid fuller nodes.
pub(crate) const FILL_PERCENT: u64 = 85;

/// Percentage of its capacity from which a node is nearly full. A planned move is dropped if the data has since grown
/// enough to reach this limit.
pub(crate) const NEARLY_FULL_PERCENT: u64 = 90;

/// A rebuild fills a node up to this percentage if no other node has room, because a missing replica is the greater
/// risk.
pub(crate) const LAST_RESORT_PERCENT: u64 = 95;

/// Size and traffic of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaLoad {
    /// Size in the storage.
    pub bytes: u64,
    /// Traffic that each replica of the partition bears, as a mean over some minutes; 0 if unknown.
    pub bytes_per_second: u64,
}

impl ReplicaLoad {
    /// Replica of this size and traffic.
    #[must_use]
    pub const fn new(bytes: u64, bytes_per_second: u64) -> Self {
        Self {
            bytes,
            bytes_per_second,
        }
    }
}

/// Limits of the storage on one node. `None` stands for a limit that is unknown, or does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageLimits {
    /// Size that all replicas together may have, including the present ones.
    pub capacity_bytes: Option<u64>,
    /// Rate at which the node sends stored data to other replicas. Plans use it to estimate their duration.
    pub copy_bytes_per_second: Option<u64>,
}

/// Report of one node about its whole storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeUsage {
    /// Size of all replicas.
    pub bytes: u64,
    /// Rate at which the node's out-of-sync replicas have recently grown.
    pub fill_bytes_per_second: u64,
    /// Limits of the storage.
    pub limits: StorageLimits,
}

/// Reports of the nodes. A partition without a report counts as empty, and a node without a report counts as unlimited.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    pub(crate) nodes: BTreeMap<NodeId, NodeUsage>,
    /// Greatest figures among the replicas of each partition.
    pub(crate) topics: BTreeMap<TopicId, Vec<ReplicaLoad>>,
    /// Sizes of the replicas that are not in sync.
    pub(crate) filled: BTreeMap<(NodeId, TopicId, u32), u64>,
}

impl Usage {
    /// Adds the report of a node about its storage.
    pub fn add_node(&mut self, node: NodeId, usage: NodeUsage) {
        self.nodes.insert(node, usage);
    }

    /// Adds the report of a node about a replica. Ignores a partition that `map` does not have.
    pub fn add_replica(
        &mut self,
        map: &PartitionMap,
        node: NodeId,
        (topic, number): (TopicId, u32),
        load: ReplicaLoad,
    ) {
        let Some(partition) = map.partition_of(topic, number) else {
            return;
        };
        let loads = self.topics.entry(topic).or_default();
        loads.resize(loads.len().max(number as usize + 1), ReplicaLoad::default());
        let Some(greatest) = loads.get_mut(number as usize) else {
            return;
        };
        greatest.bytes = greatest.bytes.max(load.bytes);
        // The traffic of a replica that catches up says nothing about its partition.
        if partition.in_sync().any(|synced| synced == node) {
            greatest.bytes_per_second = greatest.bytes_per_second.max(load.bytes_per_second);
        } else {
            self.filled.insert((node, topic, number), load.bytes);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.topics.is_empty()
    }

    pub(crate) fn node(&self, node: NodeId) -> NodeUsage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Figures of a topic by partition. The last partitions may be missing.
    pub(crate) fn topic(&self, topic: TopicId) -> &[ReplicaLoad] {
        self.topics.get(&topic).map_or(&[], Vec::as_slice)
    }

    /// Like [`Self::topic`], but faster for many topics, which must be asked for in ascending order.
    pub(crate) fn topics_in_order<'a>(&'a self) -> impl FnMut(TopicId) -> &'a [ReplicaLoad] {
        let mut reported = self.topics.iter().peekable();
        move |topic| {
            while reported.next_if(|(id, _)| **id < topic).is_some() {}
            reported
                .next_if(|(id, _)| **id == topic)
                .map_or(&[], |(_, loads)| loads)
        }
    }

    pub(crate) fn bytes(&self, topic: TopicId, number: u32) -> u64 {
        self.topic(topic)
            .get(number as usize)
            .map_or(0, |load| load.bytes)
    }

    /// Size that is `percent` of the capacity of a node; [`u64::MAX`] without a capacity.
    pub(crate) fn limit(&self, node: NodeId, percent: u64) -> u64 {
        let capacity = self.node(node).limits.capacity_bytes;
        capacity.map_or(u64::MAX, |capacity| capacity / 100 * percent)
    }

    /// Size that each node will have once all its replicas in `map` are filled, by slot. Includes moves that began
    /// after the reports.
    pub(crate) fn assigned_bytes(&self, map: &PartitionMap) -> Vec<u64> {
        let mut sums = vec![0_u64; map.nodes.len()];
        for (id, loads) in &self.topics {
            let cells = map
                .topics
                .get(*id)
                .into_iter()
                .flat_map(|topic| topic.cells.iter());
            for (cell, load) in cells.zip(loads) {
                for replica in cell.replicas() {
                    if let Some(sum) = sums.get_mut(usize::from(replica.slot)) {
                        *sum = sum.saturating_add(load.bytes);
                    }
                }
            }
        }
        sums
    }
}
